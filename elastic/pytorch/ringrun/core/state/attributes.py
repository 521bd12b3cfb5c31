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
from collections.abc import Iterable, MutableMapping
from typing import Any, Callable

import torch
from torch.utils.data import Dataset

from .. import devices, serial
from ..errors import refusal
from ..model import is_same, unequal_pairs
from ..views import is_script_module
from .storable import SCALARS
from .variables import names_in

MOST_ITEMS = 1000  # the items of a larger container are compared by their identity
MOST_COPIED = 1 << 17  # a larger container is compared by its length
MOST_ELEMENTS = 1 << 20  # a larger tensor is compared by torch's count of its changes, unless it is a buffer

SEQUENCES = (list, collections.deque)
CONTAINERS = (dict, set, tuple, *SEQUENCES)
MAPPINGS = (dict, MutableMapping)  # dict comes first, since its test is faster
ABSENT = object()
OUTSIDE = "<variables>"  # in a Path, leads from an object to the result of variables_of

Path = tuple[Any, ...]  # the name of a Root, and the keys below it


@dataclasses.dataclass
class Root:
    """The attributes of an object, and which of them are watched.

    Attributes:
        is_input: Whether a loss may depend on them. The others are watched only in order to undo a step.
    """

    entries: MutableMapping[Any, Any]
    includes: Callable[[Any], bool] = lambda _: True
    has_buffers: bool = False
    is_input: bool = True

    @staticmethod
    def without(owner: Any, names: Iterable[str]) -> Root:
        """Returns the Root for all other attributes of an object."""
        excluded = frozenset(names)
        return Root(vars(owner), lambda name: name not in excluded)


Roots = dict[str, Root]


@dataclasses.dataclass
class Place:
    """An attribute or an item, with the value that it had, and a copy of that value's contents."""

    path: Path
    holder: Any
    value: Any
    contents: Any = None

    @property
    def name(self) -> str:
        return ".".join(str(key) for key in self.path if key is not OUTSIDE)

    def present(self) -> Any:
        """Returns the value that it has now, or ABSENT."""
        key = self.path[-1]
        if isinstance(self.holder, MAPPINGS):
            return self.holder.get(key, ABSENT)
        return self.holder[key] if key < len(self.holder) else ABSENT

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
        if isinstance(value, dict):
            return list(value) != list(self.contents) or any(map(operator.is_not, value.values(), self.contents.values()))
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

    def undo(self, is_in_place: bool = False) -> None:
        """Returns to the earlier value, after a change. is_in_place lets a tensor keep its memory and its other names."""
        key, value = self.path[-1], self.value
        if value is ABSENT:
            self.holder.pop(key, None)
            return
        if not self.can_undo():
            raise refusal(f"a step changes {self.name}, which is too large to be undone: change it in a hook after the step")

        if self.present() is not value:
            self.holder[key] = value
        if not self.has_changed():  # also if the variable has another Place, which has been undone
            return
        if isinstance(self.contents, int):
            for _ in self.appended() or ():
                value.pop()
        elif not torch.is_tensor(value):
            refill(value, self.contents)
        elif (is_in_place or isinstance(self.holder, tuple)) and value.shape == self.contents.shape:
            with torch.inference_mode(value.is_inference()):
                value.detach().copy_(self.contents)
        else:  # a backward pass may still need the changed tensor
            self.holder[key] = self.contents.clone()


class Snapshot:
    """The attributes of some objects at one time. It enters containers, and the objects whose state a new peer gets.

    Attributes:
        unseen: The names of the values in which a change could go unnoticed.
    """

    depth = 6
    most_copied = MOST_COPIED
    most_elements = MOST_ELEMENTS

    def __init__(self, roots: Roots) -> None:
        self.places: list[Place] = []
        self.unseen: list[str] = []
        self._keys: list[tuple[Path, Root, set[Any]]] = []
        self._entered = {id(root.entries) for root in roots.values()}
        for name, root in roots.items():
            self._enter((name,), root, self.most_elements)

    def changes(self) -> list[Place]:
        """Returns the places that have changed since, the outer ones first."""
        remote = {}
        if devices.in_use:
            remote = {i: (each.value.detach(), each.contents) for i, each in enumerate(self.places) if each.is_on_device()}
        unequal = set(unequal_pairs(remote))

        found = [place for i, place in enumerate(self.places) if (i in unequal if i in remote else place.has_changed())]
        return found + self._added()

    def _added(self) -> list[Place]:
        found = []
        for path, root, keys in self._keys:
            if keys.issuperset(root.entries):
                continue
            added = [key for key in list(root.entries) if key not in keys and root.includes(key)]
            found += [Place((*path, key), root.entries, ABSENT) for key in added]
        return found

    def _enter(self, path: Path, root: Root, most_elements: int = MOST_ELEMENTS) -> None:
        entries = list(root.entries.items())  # another thread may add to them
        self._keys.append((path, root, {key for key, _ in entries}))
        for key, value in entries:
            if root.includes(key):
                self._add(Place((*path, key), root.entries, value), sys.maxsize if root.has_buffers else most_elements)

    def _add(self, place: Place, most_elements: int) -> None:
        self.places.append(place)
        value = place.value
        if type(value) in SCALARS:
            return
        if len(place.path) > self.depth:
            self.unseen.append(place.name)
            return

        # What has two names is watched under the first.
        is_object = self._enters(value)
        has_attributes = is_object and type(value).__dictoffset__ and not isinstance(value, (type, *CONTAINERS))
        identity = id(vars(value) if has_attributes else value)
        if identity in self._entered:
            return
        self._entered.add(identity)

        if is_object:
            self._enter_object(place)
        if isinstance(value, dict) and type(value).items not in (dict.items, collections.OrderedDict.items):
            return  # it computes its values, as the tables of transformers do by importing a model
        if isinstance(value, CONTAINERS):
            self._add_container(place, most_elements)
        elif serial.is_numpy(value) and value.size <= self.most_elements:
            place.contents = value.copy()
        elif serial.is_tensor(value) and value.requires_grad and value.is_leaf:
            return
        elif serial.is_tensor(value) and value.numel() <= most_elements:
            place.contents = value.detach().clone()
        elif serial.is_tensor(value) and not value.is_inference() and self._may_refuse(place):
            place.contents = value._version
        elif torch.is_tensor(value) or serial.is_numpy(value):
            self.unseen.append(place.name)

    def _add_container(self, place: Place, most_elements: int) -> None:
        value = place.value
        if isinstance(value, dict) and len(value) <= MOST_ITEMS:
            self._enter(place.path, Root(value), most_elements)
            return

        if len(value) > self.most_copied:
            place.contents = len(value) if self._may_refuse(place) else None
            self.unseen.append(place.name)
            return
        if not isinstance(value, tuple):
            place.contents = list(value) if isinstance(value, SEQUENCES) else copy.copy(value)

        if len(value) > MOST_ITEMS:
            if self._has_place(next(iter(value.values() if isinstance(value, dict) else value)), place.path):
                self.unseen.append(place.name)
        elif not isinstance(value, set):
            for i, item in enumerate(value):
                if self._has_place(item, place.path):
                    self._add(Place((*place.path, i), value, item), most_elements // len(value))

    def _enters(self, value: Any) -> bool:
        return is_carried_object(value)

    def _enter_object(self, place: Place) -> None:
        self._enter(place.path, Root(vars(place.value)))

    def _may_refuse(self, place: Place) -> bool:
        """Returns whether to look for changes in a value that is too large to be copied, and so to be undone."""
        return True

    def _has_place(self, item: Any, path: Path) -> bool:
        """Returns whether an item of the sequence at a path is watched by more than its identity."""
        # Most dicts in a list are the outputs of earlier steps, which would be slow to copy.
        has_meters = isinstance(item, dict) and self._enters(next(iter(item.values()), None))
        return has_meters or isinstance(item, list) or self._enters(item)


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
        refill(own, value)
    else:
        holder[path[-1]] = value


def is_script_class(kind: Any) -> bool:
    """Returns whether the user has written a class."""
    return is_script_module(str(kind.__module__))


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
                names[each.__module__].update(names_in(inspect.unwrap(method).__code__))
    return {module: Root(vars(sys.modules[module]), names[module].__contains__) for module in sorted(names)}


def is_carried_object(value: Any) -> bool:
    """Returns whether a new peer gets an object's changes. What a data set changes in itself is a cache."""
    kind: type = type(value)
    if kind not in (types.SimpleNamespace, argparse.Namespace) and not _accumulates(kind) and not is_script_class(kind):
        return False
    others = (dict, set, *SEQUENCES, type, torch.nn.Module, torch.optim.Optimizer, Dataset)
    return hasattr(value, "__dict__") and not isinstance(value, others)


@functools.cache
def _accumulates(kind: type) -> bool:
    """Returns whether a class has the interface of a meter, a metric or an online estimator, and is not a progress bar.

    The other objects of libraries hold caches, connections and paths, which must not be sent to a peer.
    """
    is_meter = hasattr(kind, "update") and (hasattr(kind, "reset") or hasattr(kind, "compute"))
    return (is_meter and not hasattr(kind, "refresh")) or hasattr(kind, "partial_fit")


def refill(container: Any, contents: Any) -> None:
    """Replaces the contents of a container or an array."""
    if serial.is_numpy(container):
        container[...] = contents
        return

    contents = copy.copy(contents)
    container.clear()
    if isinstance(container, SEQUENCES):
        container.extend(contents)
    else:
        container.update(contents)
