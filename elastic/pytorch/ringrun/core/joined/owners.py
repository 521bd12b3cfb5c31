"""Finds an owner in the converted script for each value of a checkpoint of ringrun.join.

A variable goes to the first of these that can hold it:

    1. the declared object of its name
    2. the item of its name in a declared dict
    3. the plain variable of its name
    4. for an attribute or an item, such as trainer.best, the item of that last name in a declared dict

A name counts only if it is unambiguous on both sides. The kept objects have no names, and are known by their keys.
"""

from __future__ import annotations

import collections
import itertools
import json
from typing import Any

import torch
from torch.optim import Optimizer

from .. import serial
from ..devices import GradScaler
from ..state import attributes
from ..state.attributes import ABSENT, Roots
from ..state.declared import Declared
from ..state.objects import generator_state, set_generator_state
from ..state.schedules import is_scheduler
from ..state.storable import SCALARS
from ..state.watch import storage_of
from ..views import attributes_of
from . import stored
from .stored import Checkpoint, Variable

Home = tuple[Any, Any]  # a mapping or a list, and a key in it


class Owners:
    """Hands the values out in two stages, since a script may set its plain variables until its loop begins.

    Attributes:
        given_optimizers: The declared ones that stand for those of join, in its order.
        kept_numbers: The place in Checkpoint.kept that each declared object has got, by its name.
    """

    def __init__(self, checkpoint: Checkpoint, declared: Declared) -> None:
        self.given_optimizers: list[Optimizer] = []
        self.kept_numbers: dict[str, int] = {}
        self._checkpoint = checkpoint
        self._declared = declared
        self._objects = {name: declared.objects()[name] for name in declared.names}
        self._waiting: list[Variable] = []
        self._placed: list[Variable] = []
        self._lost_optimizers: list[str] = []
        self._filled: set[int] = set()  # the ids of the owners that have got something

        weights = declared.model.weights()
        self._tensors = checkpoint.tensors + weights[::-1]  # see serial.Given
        self._taken = set(map(storage_of, weights))  # storages that must not be overwritten

        variables = checkpoint.variables
        self._uses = collections.Counter(name for _, name in {(each.function, each.name) for each in variables})
        self._uses_of_keys = collections.Counter(each.keys[0] for each in variables if len(each.keys) == 1)

    def give_declared(self, roots: Roots) -> None:
        """Loads the optimizers and the declared state."""
        self._load_optimizers(roots)
        homes = [(each, self._declared_homes(each, roots)) for each in self._checkpoint.variables]
        self._load_kept(homes)

        # With local steps the variables may be newer than the kept objects, so they come last.
        for variable, candidates in homes:
            if not self._give(variable, candidates):
                self._waiting.append(variable)

    def give_plain(self, roots: Roots) -> None:
        """Hands out what is left."""
        of_torch = {each.name for each, _ in self._checkpoint.objects}
        waiting, self._waiting = self._waiting, []
        for variable in waiting:
            if self._give(variable, self._plain_homes(variable, roots)):
                continue

            key = variable.keys[0] if len(variable.keys) == 1 and variable.name not in of_torch else None
            is_unique = self._uses_of_keys[key] == 1 and not self._uses[key]
            if not (is_unique and self._give(variable, self._items_named(key), keys=())):
                self._waiting.append(variable)

    def unowned(self) -> list[str]:
        """Returns the names of the values that training has changed, and that have no owner."""
        with_owner = {each.name for each in self._placed}
        lost = [each for each in self._waiting if each.has_changed and not self._is_in_kept(each)]
        names = [each.full_name if each.name in with_owner else each.name for each in lost]

        # A variable may have had the same value, and the schedulers within a SequentialLR were also kept on their own.
        known = {each.part for each in self._placed + lost}
        loaded = json.dumps([self._checkpoint.kept[i] for i in self.kept_numbers.values()])
        loaded += json.dumps([each.encoded for each in self._placed + lost if not each.keys])
        for i, content in self._unclaimed_kept():
            keys = [key for key in _items_of(content) if str(key) not in known and not self._items_named(key)]
            if keys and json.dumps(content) not in loaded:
                names.append(f"kept.{i}.{keys[0]}" if len(keys) == 1 else f"kept.{i} (with {keys[0]})")
        return list(dict.fromkeys(self._lost_optimizers + names))

    def unfilled(self) -> list[str]:
        """Returns the names of the declared objects for which the checkpoint has nothing."""
        optimizers = {f"optimizer {i}": each for i, each in enumerate(self._declared.optimizers, 1)}
        return [name for name, each in {**optimizers, **self._objects}.items() if id(each) not in self._filled]

    # Finding the owners.

    def _declared_homes(self, variable: Variable, roots: Roots) -> list[Home]:
        homes: list[Home] = []
        if self._uses[variable.name] == 1:
            homes += [(self._objects, variable.name)] if variable.name in self._objects else []
            homes += self._items_named(variable.name)

        # An object may be declared under another name than that of its variable, or within a SequentialLR.
        declared = [*self._objects.values(), *self._declared.optimizers]
        for each in declared:
            declared.extend(attributes_of(each).get("_schedulers", ()))
        for holder, key in self._plain_homes(variable, roots):
            homes += [(holder, key)] if any(holder[key] is each for each in declared) else []
        return homes

    def _items_named(self, key: Any) -> list[Home]:
        found = [(each, key) for each in self._objects.values() if isinstance(each, dict) and key in each]
        return found if len(found) == 1 else []

    def _plain_homes(self, variable: Variable, roots: Roots) -> list[Home]:
        holders = {function: root.entries for function, root in roots.items() if variable.name in root.entries}
        if variable.function in holders:
            return [(holders[variable.function], variable.name)]
        is_unique = len(holders) == 1 and self._uses[variable.name] <= 1
        return [(holder, variable.name) for holder in holders.values() if is_unique]

    # Optimizers.

    def _load_optimizers(self, roots: Roots) -> None:
        own = self._declared.optimizers
        further = []
        for saved, kind in self._checkpoint.further_optimizers:
            found = [_value_at(_follow(home, saved.keys)) for home in self._plain_homes(saved, roots)]
            named = [each for each in found if isinstance(each, Optimizer) and stored.kind_of(each) == kind]
            further.append((saved, kind, named))

        has_name = {each for _, _, named in further for each in named}
        candidates = sorted(own, key=has_name.__contains__)
        self.given_optimizers = stored.load_given_optimizers(self._checkpoint.common, candidates)
        self._filled.update(map(id, self.given_optimizers))

        for saved, kind, named in further:
            free = [each for each in own if id(each) not in self._filled and each not in has_name]
            fitting = named or [each for each in free if stored.kind_of(each) == kind]
            if fitting:
                stored.load_further_optimizer(self._checkpoint, saved, fitting[0])
                self._filled.add(id(fitting[0]))
            else:
                self._lost_optimizers.append(saved.full_name)

    # Kept objects.

    def _load_kept(self, homes: list[tuple[Variable, list[Home]]]) -> None:
        tensors = self._checkpoint.common.tensors
        for name, owner in self._objects.items():
            own = owner if isinstance(owner, dict) else owner.state_dict()
            by_name = {each.part: each.encoded for each, found in homes if found and _value_at(found[0]) is owner}
            number = self._choose_kept(own, by_name)
            if number is None:
                continue

            self.kept_numbers[name] = number
            self._filled.add(id(owner))
            content = serial.decode(self._checkpoint.kept[number], tensors, own)
            if isinstance(owner, dict):
                self._merge(owner, content)
            else:
                owner.load_state_dict(content)

        # The converted script may have gathered the items of several objects in one dict.
        for _, content in self._unclaimed_kept():
            for key, encoded in _items_of(content).items():
                for holder, _ in self._items_named(key) if "last_epoch" not in _items_of(content) else ():
                    holder[key] = self._merge(holder[key], serial.decode(encoded, tensors, holder[key]))
                    self._filled.add(id(holder))

    def _choose_kept(self, own: Any, by_name: dict[str, Any]) -> int | None:
        """Returns the kept object with the keys of a state_dict. Of several, the first with most equal values counts."""
        if not isinstance(own, dict):
            return None
        expected = {**_items_of(serial.encode(own, [])), **by_name}

        likeness = {}
        for i, content in self._unclaimed_kept():
            items = _items_of(content)
            if _public(items) == _public(own) != set():
                likeness[i] = sum(expected.get(key) == item for key, item in items.items() if not _is_tensor(item))
        return max(likeness, key=likeness.__getitem__, default=None)

    def _unclaimed_kept(self) -> list[tuple[int, Any]]:
        return [(i, each) for i, each in enumerate(self._checkpoint.kept) if i not in self.kept_numbers.values()]

    def _is_in_kept(self, variable: Variable) -> bool:
        """Returns whether a value has come with a kept object, whose variable has another name now."""
        for number in self.kept_numbers.values():
            content = self._checkpoint.kept[number]
            item = _items_of(content).get(variable.part, ABSENT) if variable.keys else content
            if item == variable.encoded or _is_tensor(item):
                return True
        return False

    # Writing.

    def _give(self, variable: Variable, homes: list[Home], keys: tuple[Any, ...] | None = None) -> bool:
        """Puts a value below the first home that has a place for it. keys replace those of the variable."""
        for home in homes:
            place = _follow(home, variable.keys if keys is None else keys)
            if place is not None and self._write(place, variable.encoded):
                self._placed.append(variable)
                self._filled.update((id(home[0]), id(_value_at(home))))
                return True
        return False

    def _write(self, place: Home, encoded: Any) -> bool:
        holder, key = place
        own = _value_at(place)
        own = None if own is ABSENT else own
        new = serial.decode(encoded, self._tensors, own, self._checkpoint.head.get("on_device"))

        # A declared object cannot be replaced.
        is_declared = any(own is each for each in self._objects.values())
        if not _is_data(own) or (is_declared and not isinstance(new, dict)):
            return False

        merged = self._merge(own, new)
        if merged is own and own is not None:
            return True
        if is_declared or isinstance(holder, tuple):
            return False
        holder[key] = merged
        return True

    def _merge(self, own: Any, new: Any) -> Any:
        """Returns what a place is to hold. Its present value is changed if it can be, since it may have other names."""
        if own is new:
            return own
        if generator_state(own) is not None:
            set_generator_state(own, new)
        elif isinstance(own, GradScaler):
            if new:  # the state of a disabled one is empty
                own.load_state_dict(new)
        elif serial.is_tensor(own) and serial.is_tensor(new) and self._take(own, new):
            own.detach().copy_(new)
        elif isinstance(own, dict) and isinstance(new, (dict, list)):  # one with tensors as keys was stored as a list
            pairs = new.items() if isinstance(new, dict) else zip(list(own), new)
            merged = {key: self._merge(own.get(key), item) for key, item in pairs}
            own.clear()
            own.update(merged)
        elif isinstance(own, (list, set, collections.deque)) and isinstance(new, list):
            present = itertools.chain(list(own), itertools.repeat(None))
            attributes.refill(own, [self._merge(mine, item) for mine, item in zip(present, new)])
        else:
            return new
        return own

    def _take(self, own: torch.Tensor, new: torch.Tensor) -> bool:
        """Returns whether a tensor may be overwritten. A view may show the data set, or the weights."""
        is_whole = own._base is None and not own.is_inference()  # the attribute is in torch 1.13 to 2.16
        is_free = is_whole and (own.shape, own.dtype) == (new.shape, new.dtype) and storage_of(own) not in self._taken
        self._taken.add(storage_of(own))
        return is_free


def _follow(home: Home, keys: tuple[Any, ...]) -> Home | None:
    """Returns the place to which some keys lead, or None if the script has none."""
    for key in keys:
        value = _value_at(home)
        holder = value if isinstance(value, (dict, list, tuple)) else attributes_of(value)

        # Training may add items to a dict, and torch adds attributes. Any other attribute may have another name now.
        may_be_new = isinstance(value, (dict, Optimizer)) or is_scheduler(value)
        home = holder, key
        if str(key).startswith("__") or (_value_at(home) is ABSENT and not may_be_new):
            return None
    return home


def _value_at(home: Home | None) -> Any:
    if home is None:
        return ABSENT
    holder, key = home
    if isinstance(holder, (list, tuple)):
        return holder[key] if key in range(len(holder)) else ABSENT
    return holder[key] if key in holder else ABSENT


def _is_data(value: Any) -> bool:
    is_plain = type(value) in SCALARS or serial.is_tensor(value) or serial.is_numpy(value)
    return is_plain or isinstance(value, (*attributes.CONTAINERS, GradScaler)) or generator_state(value) is not None


def _items_of(encoded: Any) -> dict[Any, Any]:
    """Returns the encoded items of an encoded dict. The result is empty for any other value."""
    pairs = encoded.get("dict", []) if isinstance(encoded, dict) else []
    return {serial.decode(key, []): item for key, item in pairs if not _is_tensor(key)}


def _is_tensor(encoded: Any) -> bool:
    return isinstance(encoded, dict) and "tensor" in encoded


def _public(content: dict[Any, Any]) -> set[Any]:
    """Returns the keys of a state_dict, without those that differ between versions of torch."""
    return {key for key in content if not str(key).startswith("_") and key != "verbose"}
