"""Finds the script's own state: the counters, averaged models and further optimizers in its variables.

The search begins at the variables of the functions that are running, and follows dicts, lists, modules, closures and the
attributes of objects. A path names each value alike on all peers. A value is state if training has changed it, or if it
was made from the weights. Everything else, such as options and data, stays as each start of the script sets it.

What the search can neither enter nor copy is opaque. It is watched, so that no change goes unreported; see doubts.py.
"""

from __future__ import annotations

import collections
import dataclasses
import types
from collections.abc import Iterable
from typing import Any, Union

import torch
from torch import nn

from ..core.aliases import Addresses, extent
from ..core.model import Model
from ..core.serial import is_numpy
from ..core.state.schedules import SCHEDULERS
from . import opaque, source, values
from .holders import HIDDEN, hidden_parts, holder_of, is_central, is_connected
from .place import Here, Site, variables_of
from .scalers import is_scaler

Path = tuple[Union[str, int], ...]

MOST_KEYS = 256  # of a container that is followed item by item in the first round
MOST_OBJECTS = 1024  # the same in the second round
ROUND_DEPTH = 6  # objects and containers, not counting submodules, after which the rest is left to the second round
MOST_VALUES = 5000  # that the second round visits for one variable, not counting modules and tensors
SMALL_MODULE = 1 << 22  # parameters of a module that is state even if it is constant, since it may be random

MODULE_PARTS = ("_modules", "_parameters", "_buffers")
MODULE_INTERNALS = frozenset(vars(nn.Module())) - {"training", *MODULE_PARTS}
OPTIMIZER_INTERNALS = frozenset(("state", "param_groups", "defaults", "step", "zero_grad"))


@dataclasses.dataclass
class Frame:
    """The variables of one running function, or of a module.

    Attributes:
        depth: Its index among the frames of a Here.
        is_global: Whether it stands for the global variables of that frame.
        scratch: The variables that the script sets again before it reads them.
        own: The variables that are never state, such as those that hold a batch.
    """

    name: str
    depth: int
    is_global: bool
    scope: source.Scope
    scratch: set[str]
    own: set[str]
    tallies: set[str]


# Frames, each with a copy of its variables.
Roots = list[tuple[Frame, dict[str, Any]]]


@dataclasses.dataclass
class Slot:
    """A place that holds plain data."""

    holder: Any
    value: Any
    frame: Frame | None  # if the slot is a variable
    owner: object  # the innermost object that it belongs to


@dataclasses.dataclass
class Opaque:
    """A place that holds anything else. It does not keep the value alive, since dropping an iterator ends its loop.

    Attributes:
        depth: For opaque.digest. It is 0 if the search has entered the value, so that only its class and length count.
    """

    holder: Any
    kind: opaque.Kind
    depth: int


class Search:
    """One walk through the script's variables.

    A first round takes the short paths through the script's own objects. A second takes the rest, such as the objects of
    libraries. So a value that both refer to is named as in the script.

    Attributes:
        slots: The plain data.
        objects: The modules, optimizers and schedulers, without submodules.
        holders: All mappings on the way.
        opaque: All else that the script may still read.
        unsearched: The variables that hold too many objects to visit them all.
    """

    def __init__(self, roots: Roots, weights: set[int], leaves: Any) -> None:
        self.slots: dict[Path, Slot] = {}
        self.objects: dict[Path, Any] = {}
        self.holders: dict[Path, Any] = {}
        self.opaque: dict[Path, Opaque] = {}
        self.unsearched: set[Path] = set()

        self._leaves = leaves  # paths that were plain data before
        self._seen: dict[int, object] = dict.fromkeys(weights)  # holding the values keeps their ids from being reused
        self._running = {frame.name for frame, _ in roots}
        self._dead = {(frame.name, name) for frame, _ in roots for name in frame.scratch}
        self._later: collections.deque[tuple[Path, Slot]] = collections.deque()
        self._is_first_round = True
        self._visited: collections.Counter[Path] = collections.Counter()

        for frame, variables in roots:
            for name, value in variables.items():
                if not name.startswith("__") and name not in frame.own:
                    self._visit((frame.name, name), Slot(variables, value, frame, None), ROUND_DEPTH)

        self._is_first_round = False
        while self._later:
            self._visit(*self._later.popleft(), ROUND_DEPTH)
        self._seen.clear()

    def is_read_again(self, path: Path) -> bool:
        """Returns whether the script may read the variable of a path before it sets it anew."""
        return path[:2] not in self._dead

    def _visit(self, path: Path, slot: Slot, depth: int) -> None:
        value = slot.value
        if type(value) in values.SCALARS:
            self.slots[path] = slot
            return
        if id(value) in self._seen or (type(value) is types.ModuleType and value.__name__ in self._running):
            if not values.is_data(value):  # the script may switch between objects that other variables hold too
                self._watch(path, slot, 0)
            return

        is_leaf = self._is_leaf(path, slot)
        holder = None if is_leaf else holder_of(value)
        if holder is not None and self._must_wait(path, value, holder, depth):
            self._defer(path, slot)
            return

        self._seen[id(value)] = value
        if is_leaf:
            self.slots[path] = slot
        elif holder is None or not self._may_enter(path, value, holder):
            self._watch(path, slot, opaque.DEPTH)
        else:
            self._watch(path, slot, 0)
            self._enter(path, slot, holder, depth)

        hidden = hidden_parts(value)
        for key, item in hidden.items():
            self._defer((*path, HIDDEN, key), Slot(hidden, item, None, value))

    def _must_wait(self, path: Path, value: Any, holder: Any, depth: int) -> bool:
        is_long = values.is_container(value) and len(holder) > MOST_KEYS and path[-1] not in MODULE_PARTS
        return depth == 0 or (self._is_first_round and (is_long or not is_central(value)))

    def _may_enter(self, path: Path, value: Any, holder: Any) -> bool:
        if self._is_first_round or issubclass(type(value), nn.Module) or path[-1] in MODULE_PARTS:
            return True
        if is_connected(value) and not is_central(value):
            return False

        if len(holder) > MOST_OBJECTS or self._visited[path[:2]] > MOST_VALUES:
            self.unsearched.add(path[:2])
            return False
        self._visited[path[:2]] += len(holder)
        return True

    def _enter(self, path: Path, slot: Slot, holder: Any, depth: int) -> None:
        value = slot.value
        is_submodule = path[-2] == "_modules"
        if issubclass(type(value), (nn.Module, torch.optim.Optimizer, *SCHEDULERS)) and not is_submodule:
            self.objects[path] = value
        if not isinstance(holder, (list, tuple)):
            self.holders[path] = holder

        owner = slot.owner if values.is_container(value) or is_submodule else value
        for key, item in _parts(value, holder):
            part = Slot(holder, item, None, owner)
            if issubclass(type(value), torch.utils.data.Dataset):
                self._visit_in_data_set((*path, key), part)
            else:
                is_free = key in MODULE_PARTS or path[-1] in MODULE_PARTS
                self._visit((*path, key), part, depth if is_free else depth - 1)

    def _visit_in_data_set(self, path: Path, slot: Slot) -> None:
        """Leaves out the samples and caches. The numbers of a data set without a variable may describe a cache."""
        is_number = type(slot.value) in values.SCALARS
        if values.is_generator(slot.value) or (is_number and self._is_first_round):
            self._visit(path, slot, ROUND_DEPTH)
        elif is_number:
            self._watch(path, slot, 0)
        elif callable(slot.value) or issubclass(type(slot.value), torch.utils.data.Dataset):  # a transform, or a Subset's
            self._defer(path, slot)

    def _defer(self, path: Path, slot: Slot) -> None:
        if path[:2] not in self._dead:
            self._later.append((path, slot))

    def _watch(self, path: Path, slot: Slot, depth: int) -> None:
        is_structure = path[-1] in MODULE_PARTS or path[-2] == "_modules"
        if not (is_structure or path[:2] in self._dead or opaque.is_irrelevant(slot.value)):
            self.opaque[path] = Opaque(slot.holder, opaque.kind_of(slot.value), depth)

    def _is_leaf(self, path: Path, slot: Slot) -> bool:
        """Returns whether a value is state as a whole, or not at all. A small dict may mix options with counters."""
        value = slot.value
        if path[-1] in MODULE_PARTS:
            return False
        replaced = path in self._leaves or (slot.frame is not None and path[-1] in slot.frame.scope.loop_variables)
        if issubclass(type(value), dict) and not replaced and 0 < dict.__len__(value) <= MOST_KEYS:
            if all(type(key) in (str, int) for key in dict.keys(value)):
                return False
        return values.is_data(value)


def _parts(value: Any, holder: Any) -> list[tuple[Any, Any]]:
    if isinstance(holder, (list, tuple)):
        return list(enumerate(holder))

    kind = type(value)
    if issubclass(kind, nn.Module):
        return [
            (key, item) for key, item in holder.items() if key not in MODULE_INTERNALS and (key not in MODULE_PARTS or item)
        ]
    parts = [(key, item) for key, item in list(holder.items()) if type(key) in (str, int) and not str(key).startswith("__")]
    if issubclass(kind, torch.optim.Optimizer):
        return [(key, item) for key, item in parts if key not in OPTIMIZER_INTERNALS]
    return parts


class Variables:
    """Knows which of the script's values are state.

    Attributes:
        found: The result of the last search.
        state: The paths of the values that newcomers and checkpoints get.
        changed: The paths of the values that have changed since they were first seen.
        baselines: The fingerprint of each value when it was first seen.
    """

    def __init__(self, model: Model, kept: list[Any]) -> None:
        self._model = model
        self._kept = kept
        self._frames: dict[tuple[Site, bool], list[Frame]] = {}
        self._own: dict[source.Scope, set[str]] = {}
        self._fetched_attributes: set[str] = set()
        self._known_holders: set[Path] = set()
        self._at_join: set[int] = set()  # the ids of the tensors that are not made from the weights
        self._shapes = {p.shape for p in model.names if p.dim()}
        self._weight_numbers: dict[int, int] = {}  # the index in Model.weights, by address
        self._weight_memory = Addresses([])  # including the state of optimizers

        self.found = Search([], set(), ())
        self.state: set[Path] = set()
        self.changed: set[Path] = set()
        self.baselines: dict[Path, Any] = {}

    def roots(self, here: Here, looks_ahead: bool = False) -> Roots:
        """Returns copies of the variables of the running functions, without the tensors that the script is done with."""
        frames = self._frames.get((here.site, looks_ahead))
        if frames is None:
            frames = self._frames[here.site, looks_ahead] = self._describe(here.site, looks_ahead)

        roots = []
        for frame in frames:
            running = here.frames[frame.depth]
            variables = dict(running.f_globals if frame.is_global else variables_of(running))
            for name in frame.scratch:
                value = variables.get(name)
                if type(value) in (torch.Tensor, tuple, list, dict) and not values.is_scalar(value):
                    del variables[name]
            roots.append((frame, variables))
        return roots

    def _describe(self, site: Site, looks_ahead: bool) -> list[Frame]:
        frames: dict[str, Frame] = {}
        innermost = site.loops[-1].level if site.loops else None
        for level in site.levels:
            has_state = level.is_script or any(loop.level is level for loop in site.framework_loops)
            if not has_state or (looks_ahead and level in site.wrappers):
                continue
            scope = level.scope
            top = source.module_scope(level.code.co_filename)
            if (level.is_script or scope.sets_globals) and scope is not top and level.module not in frames:
                frames[level.module] = Frame(level.module, level.depth, True, top, set(), set(), top.tallies)

            own = self._own.setdefault(scope, set(scope.own_variables))
            scratch = scope.scratch_at(level.line)

            # A loop that fetches ahead may be at a forward pass, with tensors that are made from this peer's samples.
            if looks_ahead and innermost is not None and level.depth > innermost.depth:
                continue
            if looks_ahead and level is innermost:
                scratch |= source.set_in_turn(site.loops[-1].node, level.line)
            frames[level.name] = Frame(level.name, level.depth, scope is top, scope, scratch, own, scope.tallies)
        return list(frames.values())

    def note_fetch(self, site: Site) -> None:
        """Notes the variables in which the script keeps a batch that it has fetched ahead."""
        innermost = site.loops[-1].level.depth if site.loops else 0
        for level in site.levels:
            if level.depth >= innermost:
                self.note_own(level.scope, level.scope.fetched_at(level.line))
                self._fetched_attributes |= level.scope.attributes_set_at(level.line)

    def is_fetched(self, attribute: Any, value: Any) -> bool:
        """Returns whether an attribute holds such a batch, as in a prefetcher."""
        return attribute in self._fetched_attributes and not isinstance(value, (int, float))

    def note_own(self, scope: source.Scope, names: Iterable[str]) -> None:
        """Notes that some variables are not state."""
        self._own.setdefault(scope, set(scope.own_variables)).update(names)

    def search(self, roots: Roots) -> Search:
        """Walks through the variables, without noting anything."""
        weights = self._model.weights()
        found = Search([*roots, self.given()], set(map(id, weights)), self.baselines)
        for path in [path for path in found.slots if not self._fetched_attributes.isdisjoint(path[2:])]:
            if any(self.is_fetched(key, found.slots[path].value) for key in path[2:]):
                del found.slots[path]

        found.opaque = {path: each for path, each in found.opaque.items() if self._fetched_attributes.isdisjoint(path[2:])}

        self._weight_numbers = {tensor.data_ptr(): i for i, tensor in enumerate(weights)}
        for each in found.objects.values():
            states = vars(each).get("state", {}).values() if isinstance(each, torch.optim.Optimizer) else ()
            for state in states:
                tensors = state.values() if isinstance(state, dict) else ()
                weights += filter(values.is_tensor, tensors)
        self._weight_memory = Addresses(map(extent, weights))
        return found

    def given(self) -> tuple[Frame, dict[str, Any]]:
        """Returns a root for what the script has given to join and keep, since no variable need hold that."""
        frame = Frame("ringrun", -1, True, source.module_scope(""), set(), set(), set())
        objects = [*self._model.models, *self._kept]
        return frame, {str(i): each for i, each in enumerate(objects)}

    def is_weight(self, value: Any) -> bool:
        """Returns whether a value is a tensor or an array in the memory of a parameter, a buffer or an optimizer's state."""
        return (values.is_tensor(value) or is_numpy(value)) and self._weight_memory.overlaps(extent(value))

    def weight_number(self, tensor: torch.Tensor) -> int:
        """Returns the index of such a tensor in Model.weights, or -1."""
        return self._weight_numbers.get(tensor.data_ptr(), -1)

    def note_join(self, here: Here) -> None:
        """Notes which tensors exist at join, and are not copies of the weights."""
        prints = {(p.shape, tuple(values.sample(p))) for p in self._model.names}
        for slot in self.search(self.roots(here)).slots.values():
            for tensor in values.tensors_in(slot.value):
                if tensor.shape in self._shapes and (tensor.shape, tuple(values.sample(tensor))) not in prints:
                    self._at_join.add(id(tensor))

    def look(self, roots: Roots) -> None:
        """Searches the variables, and notes what has changed."""
        self.found = self.search(roots)
        small: dict[int, bool] = {}
        for path, slot in self.found.slots.items():
            if path in self.changed or self.is_weight(slot.value):
                continue

            now = values.fingerprint(slot.value)
            if path not in self.baselines:
                self.baselines[path] = now
                is_new_attribute = path[:-1] in self._known_holders
                if is_new_attribute or (slot.frame is not None and path[-1] in slot.frame.scope.loop_variables):
                    self.changed.add(path)
                elif self._is_derived(slot, small):
                    self.state.add(path)
            elif type(now) is not type(self.baselines[path]) or now != self.baselines[path]:
                self.changed.add(path)

        self.state |= self.changed
        self._known_holders.update(self.found.holders)

    def _is_derived(self, slot: Slot, small: dict[int, bool]) -> bool:
        """Returns whether a value may differ in a later start of the script, though it has not changed."""
        owner = slot.owner
        if isinstance(owner, SCHEDULERS) or is_scaler(slot.value):
            return True
        if isinstance(owner, nn.Module) and isinstance(slot.value, nn.Parameter):
            if id(owner) not in small:
                small[id(owner)] = sum(p.numel() for p in owner.parameters() if values.is_tensor(p)) <= SMALL_MODULE
            if small[id(owner)]:
                return True

        tensors = [tensor for tensor in values.tensors_in(slot.value) if not self.is_weight(tensor)]
        return any(tensor.shape in self._shapes and id(tensor) not in self._at_join for tensor in tensors)


def is_tally(frame: Frame, name: str, value: Any) -> bool:
    """Returns whether a variable holds numbers that the script only reports."""
    return name in frame.tallies and all(not tensor.dim() for tensor in values.tensors_in(value))


def describe(path: Path) -> str:
    """Returns a path as the script would write it."""
    return ".".join(str(key) for key in path[1:] if key not in (*MODULE_PARTS, HIDDEN))
