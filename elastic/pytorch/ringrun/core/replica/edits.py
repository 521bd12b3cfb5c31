"""Notices that a script has changed its data set, of which the loader's running workers have older copies."""

from __future__ import annotations

import collections
import itertools
import types
from typing import Any

import torch

from ..samples import MOST_ITEMS
from ..serial import is_numpy, is_tensor
from ..state.storable import SCALARS

MOST_PLACES = 256  # that are watched, from the outside in
OFTEN = 4  # changes of one place, after which only those count whose number is a power of two


class Edits:
    """The attributes of a data set, and of what it contains, such as its transforms."""

    def __init__(self, dataset: Any) -> None:
        self._dataset = dataset
        self._marks = _marks_of(dataset)
        self._counts: collections.Counter[str] = collections.Counter()

    def take(self) -> list[str]:
        """Returns the places that have changed since the last call. A cache or a counter is named ever more rarely."""
        earlier, self._marks = self._marks, _marks_of(self._dataset)
        if earlier == self._marks:
            return []

        changed = [place for place, mark in self._marks.items() if place not in earlier or earlier[place] != mark]
        self._counts.update(changed)
        return [place for place in changed if self._counts[place] <= OFTEN or _is_power_of_two(self._counts[place])]


def _is_power_of_two(number: int) -> bool:
    return number & (number - 1) == 0


def _marks_of(dataset: Any) -> dict[str, Any]:
    """Returns, by its path, something that changes with each value."""
    marks: dict[str, Any] = {}
    seen = set()
    queue = collections.deque([("dataset", dataset)])
    while queue and len(marks) < MOST_PLACES:
        path, value = queue.popleft()
        marks[path] = _mark_of(value)
        if type(value) not in SCALARS and id(value) not in seen:
            seen.add(id(value))
            queue.extend(_parts_of(path, value))
    return marks


def _mark_of(value: Any) -> Any:
    if type(value) in SCALARS:
        return [value]  # in a list, NaN equals itself
    if is_tensor(value):
        return id(value), 0 if value.is_inference() else value._version
    if is_numpy(value):
        return id(value), value.flat[:: value.size // 64 + 1].tobytes()
    return id(value), len(value) if isinstance(value, (list, dict, set)) else 0


def _parts_of(path: str, value: Any) -> list[tuple[str, Any]]:
    if isinstance(value, (list, tuple)):
        return [(f"{path}[{i}]", item) for i, item in enumerate(value[:MOST_ITEMS])]
    if isinstance(value, dict):
        return [(f"{path}[{key!r}]", item) for key, item in itertools.islice(value.items(), MOST_ITEMS)]
    if isinstance(value, (type, types.ModuleType, torch.Tensor)):
        return []

    # The transforms of torchvision are modules. Their weights, like those of any model, are left out.
    attributes = getattr(value, "__dict__", {}).items()
    is_module = isinstance(value, torch.nn.Module)
    return [(f"{path}.{name}", item) for name, item in attributes if not (is_module and name.startswith("_"))]
