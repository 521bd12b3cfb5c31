"""Finds, undoes and repeats the changes to the attributes of some objects, such as a module's list of losses."""

from __future__ import annotations

import argparse
import collections
import copy
import dataclasses
import functools
import inspect
import operator
import sys
import types
from typing import Any, Callable, Dict, Iterable, Iterator, Tuple

import torch
from torch.utils.data import Dataset

from ...core import devices, serial
from ...core.errors import is_our_module, is_script_file, refusal
from ...core.model import is_same, unequal_pairs
from ...core.storable import SCALARS

DEPTH = 6
MOST_ITEMS = 1000  # a larger container is compared by its length
MOST_ELEMENTS = 1 << 20  # a larger tensor is compared by torch's count of its changes, unless it is a buffer

SEQUENCES = (list, collections.deque)
ABSENT = object()

Path = Tuple[Any, ...]  # the name of a Root, and the keys below it


@dataclasses.dataclass
class Root:
    """The attributes of an object, and which of them are watched."""

    entries: dict[Any, Any]
    includes: Callable[[Any], bool] = lambda _: True
    has_buffers: bool = False

    @staticmethod
    def without(owner: Any, names: Iterable[str]) -> Root:
        """Returns the Root for all other attributes of an object."""
        excluded = frozenset(names)
        return Root(vars(owner), lambda name: name not in excluded)


Roots = Dict[str, Root]


@dataclasses.dataclass
class Place:
    """An attribute or an item, with the value that it had, and a copy of that value's contents."""

    path: Path
    holder: Any
    value: Any
    contents: Any = None

    @property
    def name(self) -> str:
        return ".".join(map(str, self.path))

    def present(self) -> Any:
        """Returns the value that it has now, or ABSENT."""
        key = self.path[-1]
        exists = key in self.holder if isinstance(self.holder, dict) else key < len(self.holder)
        return self.holder[key] if exists else ABSENT

    def is_on_device(self) -> bool:
        """Returns whether it has the same tensor as before, whose comparison would wait for an accelerator."""
        return devices.holds(self.contents) and self.present() is self.value

    def has_changed(self) -> bool:
        """Returns whether it has another value. A change within one of the value's own Places does not count."""
        value = self.present()
        if value is not self.value:
            return not (type(value) is type(self.value) and type(value) in SCALARS and value == self.value)
        if self.contents is None:
            return False

        if isinstance(self.contents, int):
            return bool(self.contents != (value._version if torch.is_tensor(value) else len(value)))
        if isinstance(value, SEQUENCES):
            return len(value) != len(self.contents) or self.appended() is None
        if torch.is_tensor(value):
            return not is_same(value.detach(), self.contents)
        if serial.is_numpy(value):
            return bool(value.tobytes() != self.contents.tobytes())
        return bool(value != self.contents)

    def appended(self) -> list[Any] | None:
        """Returns the new items of a list, or None if it has changed in another way."""
        value = self.present()
        if self.value is ABSENT and getattr(self.holder, "default_factory", None) is list and type(value) is list:
            return list(value)
        if value is not self.value or not isinstance(value, SEQUENCES):
            return None

        is_large = isinstance(self.contents, int)
        length = self.contents if is_large else len(self.contents)
        if len(value) < length or not (is_large or all(map(operator.is_, value, self.contents))):
            return None
        return [value[i] for i in range(length, len(value))]

    def can_undo(self) -> bool:
        """Returns whether enough of the earlier value is known."""
        return not isinstance(self.contents, int) or self.present() is not self.value or self.appended() is not None

    def undo(self) -> None:
        """Returns to the earlier value, after a change."""
        key, value = self.path[-1], self.value
        if value is ABSENT:
            self.holder.pop(key, None)
            return
        if not self.can_undo():
            raise refusal(f"a step changes {self.name}, which is too large to be undone: change it in a hook after the step")

        was_replaced = self.present() is not value
        if was_replaced:
            self.holder[key] = value
            if not self.has_changed():
                return
        if isinstance(self.contents, int):
            for _ in self.appended() or ():
                value.pop()
        elif torch.is_tensor(value):  # a backward pass may still need the changed tensor
            self.holder[key] = self.contents.clone()
        else:
            _refill(value, self.contents)


class Snapshot:
    """The attributes of some objects at one time. It enters containers, meters, and objects of the script's classes."""

    def __init__(self, roots: Roots) -> None:
        self.places: list[Place] = []
        self._keys: list[tuple[Path, Root, set[Any]]] = []
        self._entered = {id(root.entries) for root in roots.values()}
        for name, root in roots.items():
            self._enter((name,), root)

    def changes(self) -> list[Place]:
        """Returns the places that have changed since, the outer ones first."""
        remote = {}
        if devices.in_use:
            remote = {i: (each.value.detach(), each.contents) for i, each in enumerate(self.places) if each.is_on_device()}
        unequal = set(unequal_pairs(remote))

        found = [place for i, place in enumerate(self.places) if (i in unequal if i in remote else place.has_changed())]
        for path, root, keys in self._keys:
            added = [key for key in root.entries if key not in keys and root.includes(key)]
            found += [Place((*path, key), root.entries, ABSENT) for key in added]
        return found

    def _enter(self, path: Path, root: Root) -> None:
        self._keys.append((path, root, set(root.entries)))
        for key, value in root.entries.items():
            if root.includes(key):
                self._add(Place((*path, key), root.entries, value), root.has_buffers)

    def _add(self, place: Place, is_buffer: bool = False) -> None:
        self.places.append(place)
        value = place.value
        if type(value) in SCALARS or len(place.path) > DEPTH:
            return

        # What has two names is watched under the first.
        content = vars(value) if _is_plain_object(value) else value
        if id(content) in self._entered:
            return
        self._entered.add(id(content))

        if isinstance(content, (dict, set, *SEQUENCES)) and len(content) > MOST_ITEMS:
            place.contents = len(content) if content is value else None
        elif isinstance(content, dict):
            self._enter(place.path, Root(content))
        elif isinstance(value, set) or (serial.is_numpy(value) and value.size <= MOST_ELEMENTS):
            place.contents = value.copy()
        elif isinstance(value, SEQUENCES):
            place.contents = list(value)
            self._add_items(place)
        elif isinstance(value, tuple) and len(value) <= MOST_ITEMS:
            self._add_items(place)
        elif serial.is_tensor(value) and not value.requires_grad and not value.is_inference():
            place.contents = value.clone() if is_buffer or value.numel() <= MOST_ELEMENTS else value._version

    def _add_items(self, place: Place) -> None:
        for i, item in enumerate(place.value):
            # Most dicts in a list are the outputs of earlier steps, which would be slow to copy.
            has_meters = isinstance(item, dict) and _is_plain_object(next(iter(item.values()), None))
            if has_meters or isinstance(item, list) or _is_plain_object(item):
                self._add(Place((*place.path, i), place.value, item))


def find_holder(roots: Roots, path: Path) -> Any:
    """Returns the dict or the list that has the last key of a path."""
    holder: Any = roots[path[0]].entries
    for key in path[1:-1]:
        holder = holder[key]
        if not isinstance(holder, (dict, tuple, *SEQUENCES)):
            holder = vars(holder)
    return holder


def assign(roots: Roots, path: Path, value: Any) -> None:
    """Sets an attribute. A container keeps its identity, since the script may have other names for it."""
    holder = find_holder(roots, path)
    own = Place(path, holder, ABSENT).present()
    if type(own) is type(value) and isinstance(own, (dict, set, *SEQUENCES)):
        _refill(own, value)
    else:
        holder[path[-1]] = value


def is_script_class(kind: Any) -> bool:
    """Returns whether the user has written a class."""
    file = getattr(sys.modules.get(kind.__module__), "__file__", None)
    return kind.__module__ == "__main__" or (
        file is not None and is_script_file(file) and not is_our_module(kind.__module__)
    )


def by_class(owners: Iterable[Any]) -> dict[str, Any]:
    """Returns objects by names that are the same in every process."""
    named: dict[str, Any] = {}
    for owner in owners:
        name = type(owner).__name__
        while name in named:
            name += "'"
        named[name] = owner
    return named


def globals_of(owners: Iterable[Any]) -> Roots:
    """Returns the global variables that the script's methods of some objects name."""
    classes = {base for owner in owners for base in type(owner).__mro__ if is_script_class(base)}
    names: dict[str, set[str]] = collections.defaultdict(set)
    for each in classes:
        for method in vars(each).values():
            if isinstance(method, types.FunctionType):
                names[each.__module__].update(_names_in(inspect.unwrap(method).__code__))
    return {module: Root(vars(sys.modules[module]), names[module].__contains__) for module in sorted(names)}


def _names_in(code: types.CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from _names_in(constant)


def _is_plain_object(value: Any) -> bool:
    """Returns whether a value is an object such as a meter. What a data set changes in itself is a cache."""
    kind: type = type(value)
    if kind not in (types.SimpleNamespace, argparse.Namespace) and not _accumulates(kind) and not is_script_class(kind):
        return False
    others = (dict, set, *SEQUENCES, type, torch.nn.Module, torch.optim.Optimizer, Dataset)
    return hasattr(value, "__dict__") and not isinstance(value, others)


@functools.lru_cache(maxsize=None)
def _accumulates(kind: type) -> bool:
    """Returns whether a class has the interface of a meter, a metric or an online estimator, and is not a progress bar.

    The other objects of libraries hold caches, connections and paths, which must be neither undone nor sent to a peer.
    """
    is_meter = hasattr(kind, "update") and (hasattr(kind, "reset") or hasattr(kind, "compute"))
    return (is_meter and not hasattr(kind, "refresh")) or hasattr(kind, "partial_fit")


def _refill(container: Any, contents: Any) -> None:
    if serial.is_numpy(container):
        container[...] = contents
        return

    contents = copy.copy(contents)
    container.clear()
    if isinstance(container, SEQUENCES):
        container.extend(contents)
    else:
        container.update(contents)
