"""Finds what training has changed in the script's variables, and in the objects that they lead to."""

from __future__ import annotations

import dataclasses
import enum
import gc
import itertools
import operator
import types
import zlib
from collections.abc import Iterable
from typing import Any

import torch

from .. import serial
from ..errors import is_our_module, is_ours
from ..views import View, cells_of, slots_of
from . import outlines
from .attributes import (
    MOST_ITEMS,
    OUTSIDE,
    SEQUENCES,
    Path,
    Place,
    Root,
    Roots,
    Snapshot,
    is_carried_object,
    is_script_class,
)
from .declared import digest_of
from .objects import generator_state, is_resource, set_generator_state
from .storable import SCALARS
from .variables import BOUND, is_script_code, variables_of

MOST_HASHED = 1 << 24  # the bytes of an array. Of a larger one only a sample is compared
FEW_ITEMS = 16  # the items of a longer container share the room for copies

OF_TORCH = frozenset(vars(torch.nn.Module()))  # the hooks, the parameters and the mode of a module


@dataclasses.dataclass
class _Marked:
    """A value whose Place cannot show a change, with its first result of _mark_of. state is that of a generator."""

    place: Place
    mark: Any
    state: Any


class Watch(Snapshot):
    """A Snapshot that tells a place with another value from a value with other contents.

    It also enters closures, the script's classes and the attributes of modules, and sees generators and iterators move.

    Args:
        shallow: Further Roots, whose values are watched only by their identity.
        excluded: The objects that are not entered.
        weights: The tensors whose changes do not count, also under other names.

    Attributes:
        holders: The mapping that has the places below each path.
        dicts: Those of these paths that lead to a dict, and not to attributes or variables.
    """

    depth = 12

    def __init__(
        self, roots: Roots, shallow: Roots | None = None, excluded: Iterable[Any] = (), weights: Iterable[Any] = ()
    ) -> None:
        self.holders: dict[Path, Any] = {}
        self.dicts: set[Path] = set()
        self._excluded = set(map(id, excluded))
        self._weights = set(map(storage_of, weights))
        self._shallow = {(name,) for name in shallow or ()}
        self._marks: dict[int, _Marked] = {}  # by the ids of their values
        super().__init__({**roots, **(shallow or {})})
        self._named = [place for place in self.places if not isinstance(place.holder, (tuple, *SEQUENCES))]
        self._copied = [(place, _pinned(place)) for place in self.places if place.contents is not None]

    def rebound(self) -> list[Place]:
        """Returns the variables, attributes and items of dicts that have another value, or none, or are new."""
        return [place for place in self._named if place.present() is not place.value and place.has_changed()] + self._added()

    def mutated(self) -> list[Place]:
        """Returns a place for each first value that has changed within, wherever that value is now."""
        found = {id(place.value): place for place, pinned in self._copied if pinned.has_changed()}
        for identity, marked in self._marks.items():
            if identity not in found and _mark_of(marked.place.value) != marked.mark:
                found[identity] = marked.place
        return list(found.values())

    def undo_within(self, place: Place) -> bool:
        """Undoes the change of a result of mutated, and returns False if too little is known for that."""
        marked = self._marks.get(id(place.value))
        if marked is not None and marked.state is not None:
            set_generator_state(place.value, marked.state)
            return True

        pinned = _pinned(place)
        if place.contents is None or not pinned.can_undo() or not pinned.has_changed():
            return False
        pinned.undo(is_in_place=True)
        return True

    def _enter(self, path: Path, root: Root, most_elements: int = 0) -> None:
        self.holders[path] = root.entries
        super()._enter(path, root, most_elements or self.most_elements)

    def _add(self, place: Place, most_elements: int) -> None:
        value = place.value
        kind: type = type(value)
        if issubclass(kind, torch.nn.Module) and place.path[:1] not in self._shallow:
            self.places.append(place)
            self._enter_modules(place)
            return

        is_weight = serial.is_tensor(value) and value.numel() and storage_of(value) in self._weights
        if is_weight or id(value) in self._excluded or place.path[:1] in self._shallow or is_resource(kind):
            self.places.append(place)
            return

        is_new = id(value) not in self._entered
        super()._add(place, most_elements)
        is_copied = isinstance(place.contents, torch.Tensor) or serial.is_numpy(place.contents)
        if is_new and kind not in SCALARS and not is_copied and (mark := _mark_of(value)) is not None:
            self._marks[id(value)] = _Marked(place, mark, generator_state(value))

    def _add_container(self, place: Place, most_elements: int) -> None:
        value = place.value
        if isinstance(value, dict):
            self.dicts.add(place.path)
            most_elements = most_elements * FEW_ITEMS // max(len(value), FEW_ITEMS) or 1

        # Nested lists of data would get a Place for each of their items.
        if isinstance(value, (tuple, *SEQUENCES)) and most_elements // FEW_ITEMS < len(value) <= MOST_ITEMS:
            place.contents = None if isinstance(value, tuple) else list(value)
        else:
            super()._add_container(place, most_elements)

    def _enter_modules(self, place: Place) -> None:
        """Enters the attributes of the script's modules, and the numbers of the others, such as the rate of a dropout."""
        for name, module in place.value.named_modules():
            attributes = vars(module)
            if id(attributes) in self._entered or _is_metric(module):
                continue
            self._entered.add(id(attributes))

            numbers = {key for key, value in attributes.items() if type(value) in (int, float, bool)} - OF_TORCH
            is_own = is_script_class(type(module))
            root = Root.without(module, OF_TORCH) if is_own else Root(attributes, numbers.__contains__)
            self._enter((*place.path, name or OUTSIDE), root)

    def _enters(self, value: Any) -> bool:
        is_bound = type(value) in BOUND and type(value) is not types.BuiltinMethodType
        has_slots = is_script_class(type(value)) and bool(slots_of(value))
        is_object = is_carried_object(value) and not isinstance(value, enum.Enum)
        return is_object or is_bound or has_slots or is_script_code(value)

    def _enter_object(self, place: Place) -> None:
        value = place.value
        if isinstance(value, type):
            bases = [base for base in reversed(value.__mro__) if is_script_code(base)]
            outside = View({name: (base, name) for base in bases for name in vars(base) if _may_hold_state(base, name)})
        elif type(value) is types.FunctionType:
            outside = View(cells_of(value))
        else:
            outside = variables_of(value) if type(value) in BOUND else View(slots_of(value))

        if is_carried_object(value) or (type(value) is types.FunctionType and vars(value)):
            self._enter(place.path, Root(vars(value), lambda name: name != "__wrapped__"))
        if outside or slots_of(value):
            self._enter((*place.path, OUTSIDE), Root(outside))

    def _has_place(self, item: Any, path: Path) -> bool:
        return type(item) not in SCALARS


def is_stateful(value: Any) -> bool:
    """Returns whether a value has a state_dict. A loader or a data set does not count: the run keeps the position."""
    kind = type(value)
    has_methods = hasattr(kind, "state_dict") and hasattr(kind, "load_state_dict")
    return has_methods and (isinstance(value, torch.nn.Module) or not hasattr(kind, "__iter__"))


def storage_of(tensor: torch.Tensor) -> int:
    """Returns a number that a tensor shares with its views."""
    return int(tensor.data_ptr() - tensor.storage_offset() * tensor.element_size()) if serial.is_tensor(tensor) else 0


def mark_of_tensor(tensor: torch.Tensor) -> tuple[int, int]:
    """Returns numbers that change with a large tensor. Torch does not count a change through .data, so it has a sample."""
    # Tensor._version counts the changes in place. Tried with torch 1.13 and 2.16.
    return 0 if tensor.is_inference() else tensor._version, digest_of([tensor])


def _may_hold_state(kind: type, name: str) -> bool:
    """Returns whether an attribute of a class is a variable, or a method with a closure."""
    value = vars(kind)[name]
    if type(value) is types.FunctionType:
        return bool(set(value.__code__.co_freevars) - {"__class__"})
    return name[:2] != "__" and not hasattr(type(value), "__get__")


def _pinned(place: Place) -> Place:
    """Returns a Place that still has the first value."""
    return dataclasses.replace(place, holder={place.path[-1]: place.value})


def _is_metric(module: torch.nn.Module) -> bool:
    return any(str(base.__module__).startswith("torchmetrics.") for base in type(module).__mro__)


def _mark_of(value: Any) -> Any:
    """Returns something that changes with a value of which there is no copy, or None if nothing does."""
    if serial.is_tensor(value):
        return mark_of_tensor(value)
    if serial.is_numpy(value):
        is_small = value.nbytes <= MOST_HASHED
        return zlib.crc32((value if is_small else value.flat[:: value.size // outlines.SAMPLED | 1]).tobytes())
    if (state := generator_state(value)) is not None:
        return serial.dumps(state)
    if hasattr(type(value), "__next__"):
        return None if _is_the_loop(value) else _position_of(value)

    if type(value) in (dict, list) and len(value) > MOST_ITEMS:  # such as the average of a model with many tensors
        items = itertools.islice(value.values() if type(value) is dict else value, 0, None, len(value) // FEW_ITEMS)
        return [mark_of_tensor(each) for each in items if serial.is_tensor(each)] or None
    return None


def _parts_of(iterator: Any, depth: int = 4) -> list[Any]:
    """Returns an iterator, and those that it reads from."""
    found = [iterator]
    kind: type = type(iterator)
    if not depth or is_resource(kind):
        return found

    if isinstance(iterator, types.GeneratorType):
        inner = gc.get_referents(iterator, iterator.gi_frame)
    else:
        inner = list(getattr(iterator, "__dict__", {}).values()) or gc.get_referents(iterator)
    for each in inner:
        for item in each if type(each) is tuple and len(each) <= FEW_ITEMS else [each]:
            if hasattr(type(item), "__next__"):
                found += _parts_of(item, depth - 1)
    return found


def _is_the_loop(iterator: Any) -> bool:
    """Returns whether an iterator yields the batches of the run, whose position a new process gets."""
    for part in _parts_of(iterator):
        frame = part.gi_frame if isinstance(part, types.GeneratorType) else None
        if is_our_module(type(part).__module__) or (frame is not None and (part.gi_running or is_ours(frame))):
            return True
    return False


def _position_of(iterator: Any) -> list[Any]:
    """Returns what can be seen of an iterator's position."""
    found: list[Any] = []
    for part in _parts_of(iterator):
        if isinstance(part, types.GeneratorType):
            frame = part.gi_frame
            found.append(frame and frame.f_lasti)
            variables = list(frame.f_locals.values()) if frame else []
        else:
            found.append(repr(part) if type(part) is itertools.count else operator.length_hint(part, -1))
            variables = [] if is_carried_object(part) else list(getattr(part, "__dict__", {}).values())
        found += [repr(each) if type(each) in SCALARS else id(each) for each in variables]
    return found
