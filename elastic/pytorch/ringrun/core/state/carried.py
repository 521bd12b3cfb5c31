"""What training has changed in the script's variables and objects, for a newcomer or a resumed run.

Only the changes travel. So what a process has set up for itself, such as its paths, its files and its data, stays its own.
Nothing is compared in an ordinary step: the changes are found when the state is dumped.
"""

from __future__ import annotations

import collections
import contextlib
import json
import secrets
from collections.abc import Iterable
from typing import Any, Callable, TypedDict

import torch
from torch.optim import Optimizer

from .. import serial
from ..environment import resumes_anyway
from ..errors import refusal
from ..views import attributes_of
from . import attributes, literals, metrics, packing
from .attributes import ABSENT, CONTAINERS, Path, Place, Root, Roots
from .changed_settings import Versions
from .loading import Loading
from .objects import (
    REMEDY,
    Missing,
    ObjectDecoder,
    ObjectEncoder,
    belongs_to_process,
    generator_state,
    set_generator_state,
)
from .schedules import is_scheduler
from .storable import SCALARS
from .watch import Watch, is_stateful, mark_of_tensor, storage_of

KNOWN = "<known>"  # begins the Path of a known object
MOST_BATCH_BYTES = 1 << 12  # of the tensors in a variable of a micro-batch. A loss is carried, and the logits are not

# The kinds of an Entry.
REBOUND = "rebound"
DELETED = "deleted"
MUTATED = "mutated"


class Entry(TypedDict):
    """The stored form of one change.

    Attributes:
        path, value: Encoded. The value of a mutated place is its contents.
        is_new: Whether the place did not exist before training.
        first: A literals.sketch of its value then.
    """

    kind: str
    path: list[Any]
    value: Any
    is_new: bool
    first: Any


class Carried:
    """The changes since this object was made.

    Args:
        known: The objects that every process has, and whose state travels in another way.
        weights: Returns the tensors that do so.
        data: The data sets and samplers. Their attributes are carried if training assigns them.
        carries_objects: Whether the other objects with a state_dict are carried. Otherwise they must not change.
        parts: Further known values, by name. Their number may differ between processes.

    Attributes:
        of_batches: The variables that are assigned for every micro-batch.
        has_own_batch: Whether this process has assigned them, so that a load leaves them alone.
        starts: The first values of the places in the last load.
    """

    def __init__(
        self,
        roots: Roots,
        known: Iterable[Any],
        weights: Callable[[], list[torch.Tensor]] = list,
        data: Iterable[Any] = (),
        carries_objects: bool = True,
        parts: dict[str, Any] | None = None,
    ) -> None:
        known, data = list(known), [each for each in data if attributes_of(each)]
        shallow = {f"the loader's {name}": Root(vars(each)) for name, each in attributes.by_class(data).items()}

        self.of_batches: set[Path] = set()
        self.has_own_batch = False
        self.starts: list[Versions] = []

        self._roots = roots
        self._known = [*known, *(parts or {}).values()]
        self._weights = weights
        self._carries_objects = carries_objects
        self._timers = literals.Timers()
        self._watch = Watch(roots, shallow, [*self._known, *data], self._known_tensors())
        self.loading = Loading(self._watch, shallow, list(dict.fromkeys(map(type, data))))

        self._places = {place.path: place for place in self._watch.places}
        self._references = _name_objects(known, parts or {}, self._watch.places)
        self._paths = {id(each): path for path, each in reversed(self._references.items())}  # the first of each
        self._stateful = self._find_stateful()
        self._first_marks = self._marks()
        self._dumped: tuple[int, list[Any]] = 0, []  # the stamp of the last dump, and the values that it has withheld
        self._loaded = 0  # the stamp of the last load

    def objects(self) -> dict[str, Any]:
        """Returns the carried objects whose state_dict may have settings, by name."""
        return {name: each for name, each in self._stateful.items() if not isinstance(each, torch.nn.Module)}

    def changed_objects(self) -> dict[str, Any]:
        """Returns the objects whose state_dict has changed, by name."""
        return {name: self._stateful[name] for name, mark in self._marks().items() if mark != self._first_marks[name]}

    def changed_places(self) -> list[Place]:
        """Returns the places that training has changed, apart from the variables that every micro-batch assigns."""
        with self.loading.paused():
            changes = self._changes()
        return [place for kind, place in changes if kind == MUTATED or place.path not in self.of_batches]

    # Finding the changes.

    def _find_stateful(self) -> dict[str, Any]:
        found = {}
        seen = set(map(id, self._known))
        for place in self._watch.places:
            value = place.value
            if not is_stateful(value) or id(value) in seen:
                continue
            seen.add(id(value))

            if self._carries_objects:
                is_wanted = not isinstance(value, Optimizer)
            else:  # the attributes of the script's own objects are carried, and its state_dict may only gather others
                is_wanted = is_scheduler(value) or not attributes.is_carried_object(value)
            if is_wanted:
                found[place.name] = value
        return found

    def _known_tensors(self) -> list[torch.Tensor]:
        found = [*self._weights(), *(each for each in self._known if torch.is_tensor(each))]
        for each in self._known:
            if isinstance(each, torch.nn.Module):
                found += [*each.parameters(recurse=False), *each.buffers(recurse=False)]
        return found

    def _marks(self) -> dict[str, Any]:
        if not self._stateful:
            return {}
        known = set(map(storage_of, self._known_tensors()))
        return {name: _mark_of_state(each.state_dict(), known) for name, each in self._stateful.items()}

    def _changes(self) -> list[tuple[str, Place]]:
        """Returns the changes that are the run's, and not only this process's."""
        found = [(MUTATED, place) for place in self._watch.mutated()]
        for place in self._watch.rebound():
            value = place.present()
            if value is ABSENT:
                found += [(DELETED, place)] if len(place.path) > 2 else []
            elif not (belongs_to_process(value) or self._timers.is_timer(place.value, value) or _is_method(value)):
                found.append((REBOUND, place))
        return [(kind, place) for kind, place in found if not self.loading.covers(place.path)]

    # Dumping.

    def state_dict(self) -> dict[str, Any]:
        """Returns the changes, as plain values and tensors."""
        with self.loading.paused():
            changes = self._changes()

        encoder = ObjectEncoder(self._weights(), self._paths)
        entries = []
        lost = []
        for kind, place in changes:
            if all(_is_plain(key) or id(key) in self._paths for key in place.path):
                entries.append(self._entry(kind, place, encoder))
            else:
                lost.append(self._places.get(place.path[:2], place).name)

        # A teacher model is large, and usually stays as every process has loaded it.
        changed = self.changed_objects()
        states = {**self.objects(), **changed} if self._carries_objects else {}
        counts = metrics.dump(metrics.metrics_in(self._roots))
        lost += [name for name, count in counts.items() if packing.stored_size(count) is None]
        record = {
            "entries": entries,
            "states": {name: encoder.encode(each.state_dict(), name) for name, each in states.items()},
            "of batches": list(self.of_batches),
            "of loading": [path for path in self.loading.paths if all(type(key) in SCALARS for key in path)],
        }

        self._dumped = 1 + secrets.randbits(62), encoder.withheld
        return {
            "stamp": self._dumped[0],
            "record": json.dumps(record),
            "tensors": encoder.tensors,
            "metrics": {name: counts[name] for name in counts if name not in lost},
            "lost": lost,
            "undeclared": [] if self._carries_objects else list(changed),
        }

    def _entry(self, kind: str, place: Place, encoder: ObjectEncoder) -> Entry:
        name = _name_of(place)
        value = place.present()
        if kind == DELETED:
            encoded = None
        elif kind == MUTATED:
            encoded = _encode_contents(place.value, name, encoder)
        elif place.path in self.of_batches and _tensor_bytes(value) > MOST_BATCH_BYTES:
            encoded = encoder.withhold(Missing(name, "the tensors of a micro-batch"), name)
        else:
            encoded = encoder.encode(value, name)

        path = [encoder.encode(key, name) for key in place.path]
        return Entry(kind=kind, path=path, value=encoded, is_new=place.value is ABSENT, first=_first_of(kind, place))

    # Loading.

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        """Replaces this process's changes with those of another, or with its own earlier ones.

        Raises:
            Error: If the run has state that could not be stored, and this process lacks it.
        """
        with self.loading.paused():
            lost = self._load_record(saved) if "record" in saved else self._load_values(saved)
        metrics.load(metrics.metrics_in(self._roots), saved.get("metrics", {}))

        if saved.get("stamp") == self._dumped[0] or resumes_anyway():
            return
        if saved.get("undeclared"):
            raise refusal(f"{undeclared(saved['undeclared'][0])}. This process lacks its state")
        if lost := [*saved["lost"], *lost]:
            raise refusal(
                f"training has changed {', '.join(list(dict.fromkeys(lost))[:5])}, but this process cannot restore that: "
                f"{REMEDY}. To resume without it, pass -checkpoint-anyway"
            )

    def _load_record(self, saved: dict[str, Any]) -> list[str]:
        """Returns the names of the places that this process lacks."""
        record = json.loads(saved["record"])
        is_own = saved["stamp"] == self._dumped[0]
        is_repeated = saved["stamp"] == self._loaded
        self._loaded = saved["stamp"]
        self.loading.paths.update(map(tuple, record["of loading"]))
        if not self.has_own_batch:
            self.of_batches = set(map(tuple, record["of batches"]))

        # A value may refer to any earlier one, so all are decoded in the order of the dump.
        decoder = ObjectDecoder(saved["tensors"], self._weights(), self._references, self._dumped[1] if is_own else [])
        changes = []
        for entry in record["entries"]:
            value = decoder.decode(entry["value"])
            changes.append((entry, tuple(map(decoder.decode, entry["path"])), value))

        lost = self._undo({(entry["kind"] == MUTATED, path) for entry, path, _ in changes})
        self.starts = []
        for entry, path, value in changes:
            is_in_use = self.has_own_batch and path in self.of_batches and entry["kind"] == REBOUND
            is_made_again = is_repeated and type(value) is Missing  # a hook may have done that since the first load
            if not is_in_use and not is_made_again and not self._apply(entry, path, value):
                lost.append(".".join(map(str, path)))

        for name, state in record["states"].items():
            own = self._stateful.get(name)
            decoded = decoder.decode(state, None if own is None else own.state_dict())
            if own is not None:
                own.load_state_dict(decoded)
        return lost

    def _undo(self, kept: set[tuple[bool, Path]]) -> list[str]:
        """Undoes this process's changes, except those that a load replaces. Returns the names of any that remain."""
        remaining = []
        for kind, place in self._changes():
            if (kind == MUTATED, place.path) in kept:
                continue
            if kind == MUTATED:
                if not self._watch.undo_within(place):
                    remaining.append(_name_of(place))
            elif place.value is ABSENT:
                place.holder.pop(place.path[-1], None)
            elif place.path not in self.of_batches:
                place.holder[place.path[-1]] = place.value
        return remaining

    def _apply(self, entry: Entry, path: Path, value: Any) -> bool:
        """Makes one change. Returns False if this process has no place for it, although it may need the value."""
        own = self._places.get(path)
        if own is not None and not entry["is_new"] and entry["first"] is not None:
            first = _first_of(entry["kind"], own)
            if first is not None:
                self.starts.append(Versions(_name_of(own), entry["first"], literals.sketch(value), first))

        if entry["kind"] == MUTATED and own is not None and self._refill(own, value):
            return True

        # Only some processes may have made an object, as the one that reports. But a renamed function hides a variable.
        holder = self._watch.holders.get(path[:-1])
        if holder is None:
            has_root = path[:1] in self._watch.holders
            return has_root or entry["is_new"] or path in self.of_batches or self._carries_objects
        if entry["kind"] == DELETED:
            holder.pop(path[-1], None)
            return True

        holder[path[-1]] = value
        return own is not None or entry["is_new"] or path[:-1] not in self._watch.dicts

    def _refill(self, own: Place, contents: Any) -> bool:
        """Changes a first value in place, since the script may have other names for it. Returns False if it cannot."""
        value = own.value
        if contents is value:  # an iterator of this process
            return True
        if type(contents) is Missing:
            for place in self._watch.places:
                if place.value is value and not isinstance(place.holder, tuple):
                    with contextlib.suppress(IndexError):
                        place.holder[place.path[-1]] = contents
            return True

        if serial.is_tensor(value) and serial.is_tensor(contents):
            with torch.inference_mode(value.is_inference()):
                if (value.shape, value.dtype) == (contents.shape, contents.dtype):
                    value.detach().copy_(contents)
                else:
                    value.data = contents.to(value.device)
        elif generator_state(value) is not None and type(contents) is type(value):
            set_generator_state(value, generator_state(contents))
        elif serial.is_numpy(value) and serial.is_numpy(contents) and value.shape == contents.shape:
            attributes.refill(value, contents)
        elif isinstance(value, CONTAINERS) and type(contents) is type(_plain_copy(value)):
            attributes.refill(value, contents)
        else:
            return False
        return True

    def _load_values(self, saved: dict[str, Any]) -> list[str]:
        """Loads the state of a release that has stored only plain values. Returns the names of the places that remain."""
        lost = self._undo({(is_mutated, path) for path in saved["changed"] for is_mutated in (False, True)})
        for path, value in saved["changed"].items():
            with contextlib.suppress(LookupError, TypeError):  # this process has not made the object
                attributes.assign(self._roots, path, value)
        for name in saved["states"].keys() & self._stateful.keys():
            self._stateful[name].load_state_dict(saved["states"][name])
        return lost


def undeclared(name: str) -> str:
    """Returns the refusal of an object with a state_dict that the loop of a Replica changes."""
    name = name.partition(".")[2]
    keyword = name.rpartition(".")[2]
    return (
        f"training changes the state_dict of {name}, which is not declared, so a replacement or a resumed run would lack "
        f"it: pass it to Replica, as in Replica(model, optimizer, {keyword if keyword.isidentifier() else 'other'}=…), or "
        "an optimizer as in Replica(model, [first, second])"
    )


def _name_objects(known: list[Any], parts: dict[str, Any], places: list[Place]) -> dict[Path, Any]:
    """Returns the objects that a value may refer to, by paths that are the same in every process."""
    named: dict[Path, Any] = {}
    counts: collections.Counter[str] = collections.Counter()
    for each in known:
        kind = type(each).__name__
        counts[kind] += 1
        named[KNOWN, counts[kind], kind] = each
    named.update(((KNOWN, name), each) for name, each in parts.items())

    for place in places:
        if type(place.value) not in SCALARS and all(type(key) in SCALARS for key in place.path):
            named[place.path] = place.value
    return named


def _name_of(place: Place) -> str:
    """Returns the name of a place as the script has it."""
    return place.name.removeprefix("__main__.")


def _first_of(kind: str, place: Place) -> Any:
    """Returns a sketch of a place's first value, or None if that is not known or not a candidate for a setting."""
    if type(place.value) in SCALARS or (serial.is_numpy(place.value) and not place.value.shape):
        return literals.sketch(place.value)
    has_copy = serial.is_tensor(place.contents) or serial.is_numpy(place.contents)
    return literals.sketch(place.contents) if has_copy and kind == MUTATED else None


def _encode_contents(value: Any, name: str, encoder: ObjectEncoder) -> Any:
    if serial.is_tensor(value):
        return encoder.encode_contents(value.detach(), name)
    if isinstance(value, CONTAINERS):
        return encoder.encode_contents(_plain_copy(value), name)
    return encoder.withhold(value, name) if hasattr(type(value), "__next__") else encoder.encode_contents(value, name)


def _plain_copy(container: Any) -> Any:
    """Returns the contents of a container of any class."""
    if isinstance(container, dict):
        return dict(container)
    return set(container) if isinstance(container, set) else list(container)


def _is_plain(key: Any) -> bool:
    """Returns whether another process can make a key that is equal to this one."""
    if type(key) in (tuple, frozenset):
        return all(map(_is_plain, key))
    return type(key) in (*SCALARS, bytes) or serial.is_numpy(key)


def _tensor_bytes(value: Any) -> int:
    encoder = ObjectEncoder([], {})
    encoder.encode(value, "")
    return sum(each.numel() * each.element_size() for each in encoder.tensors)


def _mark_of_state(state: Any, known: set[int]) -> Any:
    """Returns something that changes with a state_dict, apart from the tensors with the known storages."""
    if isinstance(state, dict):
        marks = {str(key): _mark_of_state(item, known) for key, item in state.items()}
        return {key: mark for key, mark in marks.items() if mark is not None}
    if isinstance(state, (list, tuple)):
        return [_mark_of_state(item, known) for item in state]
    if serial.is_tensor(state):  # a state_dict may compute its tensors, whose counts of changes then stay 0
        return None if storage_of(state) in known else mark_of_tensor(state)
    return repr(state) if type(state) in SCALARS or serial.is_numpy(state) else None


def _is_method(value: Any) -> bool:
    """Returns whether a value is a wrapper of a method, which frameworks and drivers put on their objects."""
    return callable(value) and (hasattr(value, "__wrapped__") or hasattr(value, "__self__"))
