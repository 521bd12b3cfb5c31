"""Tells what the loading of batches changes from what training changes.

A data set fills caches and moves cursors while it is read, and a new process does that for itself. But training may also
steer it, as by raising the level of a curriculum. Only the moment of a change shows which of the two it is.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from ..views import attributes_of
from .attributes import ABSENT, MOST_ITEMS, Path, Roots
from .variables import is_script_code, script_variables_of
from .watch import Watch

# All variables are compared around so many of a process's first loads, and of those that begin an epoch.
THOROUGH_LOADS = 2
THOROUGH_EPOCHS = 2

FEW_ITEMS = 64  # of a container that the data's code uses. A longer one is compared by its length


class Loading:
    """Collects the places that change while batches are loaded.

    Args:
        data: The attributes of the data sets and samplers.
        classes: The classes of these.

    Attributes:
        paths: Those places.
    """

    def __init__(self, watch: Watch, data: Roots, classes: list[type]) -> None:
        self.paths: set[Path] = set()
        self._watch = watch
        self._data = data

        # A stream may move a cursor in a closure or in a global variable, in any load.
        users = [*classes, *(each for root in data.values() for each in root.entries.values())]
        views = [script_variables_of(each) for each in users if is_script_code(each)]
        self._used = [(view, name) for view in views for name in view]
        self._contents: list[list[Any]] = []  # of those variables, when this load began

        self._loads = 0
        self._epochs = 0
        self._attributes: dict[str, dict[str, Any]] | None = None  # of data, when this load began
        self._changed: set[Path] | None = None  # all changes at that time, if this load is compared thoroughly

    def covers(self, path: Path) -> bool:
        """Returns whether a place belongs to the loading."""
        return bool(self.paths) and any(path[:length] in self.paths for length in range(2, len(path) + 1))

    @contextlib.contextmanager
    def watching(self, begins_epoch: bool, begins_batch: bool = True) -> Iterator[None]:
        """Surrounds a load. The further micro-batches and the trials of a batch must not use up the thorough loads."""
        self._loads += begins_batch
        is_thorough = begins_batch and self._loads <= THOROUGH_LOADS
        if begins_batch and begins_epoch and not is_thorough:
            self._epochs += 1
            is_thorough = self._epochs <= THOROUGH_EPOCHS

        self._begin(is_thorough)
        try:
            yield
        finally:
            self._end()

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Surrounds the reading or the replacing of the state, which may come within a load."""
        is_loading, is_thorough = self._attributes is not None, self._changed is not None
        self._end()
        yield
        if is_loading:
            self._begin(is_thorough)

    def _begin(self, is_thorough: bool) -> None:
        self._attributes = {name: dict(root.entries) for name, root in self._data.items()}
        self._contents = [_contents_of(view.get(name)) for view, name in self._used]
        self._changed = self._changed_paths() if is_thorough else None

    def _end(self) -> None:
        for name, before in (self._attributes or {}).items():
            present = self._data[name].entries
            self.paths.update((name, key) for key, value in present.items() if before.get(key, ABSENT) is not value)

        for (view, name), contents in list(zip(self._used, self._contents)):
            now = _contents_of(view.get(name))
            if len(now) != len(contents) or not all(map(_is_same, now, contents)):
                self._add_variable(name.rstrip("'").rpartition(".")[2], now[0])
                self._used = [each for each in self._used if each[0] is not view or each[1] != name]
        self._contents = []

        # A cache that has got one item will get others.
        for path in self._changed_paths() - self._changed if self._changed is not None else ():
            self.paths.add(path[:-1] if path[:-1] in self._watch.dicts else path)
        self._attributes = self._changed = None

    def _add_variable(self, name: str, value: Any) -> None:
        for place in self._watch.places:
            is_named = type(place.path[-1]) is str and place.path[-1] == name and place.present() is value
            if is_named or (place.value is value and isinstance(value, (dict, list, set))):
                self.paths.add(place.path)

    def _changed_paths(self) -> set[Path]:
        return {place.path for place in [*self._watch.rebound(), *self._watch.mutated()]}


def _contents_of(value: Any) -> list[Any]:
    """Returns a value, and the items or the length of a container."""
    if not isinstance(value, (dict, list, set)):
        return [value]
    if len(value) > FEW_ITEMS:
        return [value, len(value)]
    return [value, *(value.values() if isinstance(value, dict) else value)]


def _is_same(a: Any, b: Any) -> bool:
    return a is b or (type(a) is type(b) is int and a == b)


def data_sets_in(dataset: Any) -> list[Any]:
    """Returns a data set, and those that it wraps as Subset and ConcatDataset do."""
    found = [dataset]
    for each in found:
        attributes = attributes_of(each)
        parts = attributes.get("datasets")
        for inner in [attributes.get("dataset"), *(parts if isinstance(parts, (list, tuple)) else ())]:
            if attributes_of(inner) and len(found) < MOST_ITEMS:
                found.append(inner)
    return found
