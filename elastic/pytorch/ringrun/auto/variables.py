"""Finds the script's own state: the counters, averaged models and further optimizers in its variables.

The search begins at the variables of the functions that are running, and follows dicts, lists, modules, closures and the
attributes of objects. A path names each value alike on all peers. A value is state if training has changed it, or if it
was made from the weights. Everything else, such as options and data, stays as each start of the script sets it.
"""

from __future__ import annotations

import dataclasses
import types
from typing import Any, Dict, Iterable, List, Tuple, Union

import torch
from torch import nn

from ..core.aliases import Addresses, extent
from ..core.model import Model
from ..core.serial import is_numpy
from . import source, values
from .holders import holder_of
from .place import Here, Site, variables_of
from .schedules import SCHEDULERS

Path = Tuple[Union[str, int], ...]

MOST_KEYS = 256  # of a container that is followed item by item
DEEPEST = 6  # objects and containers on a path, not counting submodules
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
Roots = List[Tuple[Frame, Dict[str, Any]]]


@dataclasses.dataclass
class Slot:
    """A place that holds plain data."""

    holder: Any
    value: Any
    frame: Frame | None  # if the slot is a variable
    owner: object  # the innermost object that it belongs to


class Search:
    """One walk through the script's variables.

    Attributes:
        slots: The plain data.
        objects: The modules, optimizers and schedulers, without submodules.
        holders: All mappings on the way.
    """

    def __init__(self, roots: Roots, weights: set[int], leaves: Any) -> None:
        self.slots: dict[Path, Slot] = {}
        self.objects: dict[Path, Any] = {}
        self.holders: dict[Path, Any] = {}
        self._leaves = leaves  # paths that were plain data before
        self._seen = set(weights)
        self._running = {frame.name for frame, _ in roots}

        for frame, variables in roots:
            for name, value in variables.items():
                if not name.startswith("__") and name not in frame.own:
                    self._visit((frame.name, name), Slot(variables, value, frame, None), DEEPEST)

    def _visit(self, path: Path, slot: Slot, depth: int) -> None:
        value = slot.value
        if type(value) in values.SCALARS:
            self.slots[path] = slot
            return
        if id(value) in self._seen or (type(value) is types.ModuleType and value.__name__ in self._running):
            return
        self._seen.add(id(value))

        if self._is_leaf(path, slot):
            self.slots[path] = slot
            return
        holder = holder_of(value)
        is_long = holder is value and len(holder) > MOST_KEYS and path[-1] not in MODULE_PARTS
        if holder is None or is_long or depth == 0:
            return

        is_submodule = path[-2] == "_modules"
        if issubclass(type(value), (nn.Module, torch.optim.Optimizer, *SCHEDULERS)) and not is_submodule:
            self.objects[path] = value
        if not isinstance(holder, (list, tuple)):
            self.holders[path] = holder

        owner = slot.owner if holder is value or is_submodule else value
        for key, item in _parts(value, holder):
            self._visit(
                (*path, key), Slot(holder, item, None, owner), depth if is_submodule or key in MODULE_PARTS else depth - 1
            )

    def _is_leaf(self, path: Path, slot: Slot) -> bool:
        """Returns whether a value is state as a whole, or not at all. A small dict may mix options with counters."""
        value = slot.value
        if path[-1] in MODULE_PARTS:
            return False
        replaced = path in self._leaves or (slot.frame is not None and path[-1] in slot.frame.scope.loop_variables)
        if issubclass(type(value), dict) and not replaced and 0 < len(value) <= MOST_KEYS:
            if all(type(key) in (str, int) for key in value):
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
    if issubclass(kind, torch.utils.data.Dataset):  # what else changes there is a cache
        return [(key, item) for key, item in parts if type(item) in values.SCALARS or values.is_generator(item)]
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
            if not level.is_script or (looks_ahead and level in site.wrappers):
                continue
            scope = level.scope
            top = source.module_scope(level.code.co_filename)
            if scope is not top and level.module not in frames:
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
        if isinstance(owner, SCHEDULERS):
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
    return ".".join(str(key) for key in path[1:] if key not in MODULE_PARTS)
