"""Copies of the script's state, from which it can be put back.

A Moment is taken at the start of every step, so it has only what is cheap: numbers and references. A Snapshot has
tensors too. It is taken when the script is about to change them in a way that must not count.

The copies lie on the host, since a model may nearly fill its accelerator.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
from collections.abc import Container, Iterator
from typing import Any, Callable

import torch

from ..core import devices, transfers
from ..core.buffers import BufferValues, assign
from ..core.model import Model, is_same
from ..core.optimizers import inner_optimizers, state_tensors
from ..core.serial import is_numpy
from . import scalers, values
from .catchup import Place
from .place import Here, Site, set_variable
from .samplers import Cursor, Span
from .variables import Frame, Path, Roots

# Decides from the present value whether a variable or an attribute gets its old one. Only variables have a frame.
Filter = Callable[["Frame | None", Any, Any], bool]

SHORT = 64  # items of a list that is copied in every step; a longer one is expected only to grow


@dataclasses.dataclass
class Targets:
    """The objects that a Snapshot copies."""

    mappings: list[Any] = dataclasses.field(default_factory=list)
    containers: list[Any] = dataclasses.field(default_factory=list)
    growing: list[list[Any]] = dataclasses.field(default_factory=list)
    generators: list[Any] = dataclasses.field(default_factory=list)
    scalers: list[Any] = dataclasses.field(default_factory=list)
    tensors: list[Any] = dataclasses.field(default_factory=list)

    def add(self, value: Any, cheaply: bool) -> None:
        """Adds plain data. cheaply leaves out what would slow down a step."""
        if values.is_generator(value):
            self.generators.append(value)
        elif values.is_tensor(value):
            if not value.is_inference() and (value.numel() == 1 or not cheaply):
                self.tensors.append(value)
        elif is_numpy(value):
            if value.shape and value.flags.writeable and not cheaply:
                self.tensors.append(value)
        elif values.is_container(value):
            self._add_container(value, cheaply)

    def _add_container(self, container: Any, cheaply: bool) -> None:
        items = values.items_of(container)
        if cheaply and type(container) is list:
            self.growing.append(container)
        elif not issubclass(type(container), tuple) and (len(items) <= values.MOST_ITEMS or not cheaply):
            self.containers.append(container)

        if len(items) <= (SHORT if cheaply else values.MOST_ITEMS):
            for item in items:
                if type(item) not in values.SCALARS:
                    self.add(item, cheaply)


class Snapshot:
    """Copies of some objects."""

    def __init__(self, targets: Targets) -> None:
        self.targets = targets
        self.mappings = [dict(mapping) for mapping in targets.mappings]
        self._containers = [values.copy_of(container) for container in targets.containers]
        self._tails = [(len(each), each[-SHORT:]) for each in targets.growing]
        self._generators = [values.get_state(generator) for generator in targets.generators]
        self.scalers = list(map(scalers.copy_state, targets.scalers))
        self._tensors = copies_of(targets.tensors)
        self._optimizers: dict[torch.optim.Optimizer, dict[Any, Any]] = {}
        self._moments: list[tuple[torch.Tensor, torch.Tensor]] = []  # the tensors of these optimizers, and their values

    @staticmethod
    def of_values(pairs: list[tuple[torch.Tensor, torch.Tensor]]) -> Snapshot:
        """Returns a Snapshot of tensors whose copies exist already."""
        snapshot = Snapshot(Targets())
        snapshot.targets.tensors = [tensor for tensor, _ in pairs]
        snapshot._tensors = [value for _, value in pairs]
        return snapshot

    def add_optimizer(self, optimizer: torch.optim.Optimizer) -> None:
        """Copies the state of an optimizer too, unless that was done."""
        if optimizer not in self._optimizers and "state" in vars(optimizer):
            # The values go back into the same tensors, since the script may have views of them.
            tensors = list(state_tensors(optimizer).values())
            self._moments += zip(tensors, copies_of(tensors))
            self._optimizers[optimizer] = _clone(optimizer.state, kept=set(map(id, tensors)))
        for inner in inner_optimizers(optimizer):
            self.add_optimizer(inner)

    def present(self) -> Snapshot:
        """Returns a Snapshot of the same objects as they are now. Restoring it undoes restoring this one."""
        targets = self.targets
        now = Snapshot(dataclasses.replace(targets, containers=targets.containers + targets.growing, growing=[]))
        now._optimizers = {optimizer: dict(optimizer.state) for optimizer in self._optimizers}
        now._moments = [(tensor, old if is_same(tensor, old) else copies_of([tensor])[0]) for tensor, old in self._moments]
        return now

    @contextlib.contextmanager
    def in_place(self) -> Iterator[None]:
        """Puts the copies back for a while."""
        present = self.present()
        self.restore()
        try:
            yield
        finally:
            present.restore()

    def restore(self, accept: Filter | None = None) -> None:
        """Puts the copies back. With accept, only those entries of mappings that it accepts."""
        targets = self.targets
        self.restore_mappings(accept)
        for container, items in zip(targets.containers, self._containers):
            values.refill(container, items)
        for growing, (length, tail) in zip(targets.growing, self._tails):
            growing[length - len(tail) :] = tail
        for generator, state in zip(targets.generators, self._generators):
            values.set_state(generator, state)
        for scaler, state in zip(targets.scalers, self.scalers):
            scalers.restore_state(scaler, state)

        for tensor, value in zip(targets.tensors, self._tensors):
            if is_numpy(tensor):
                tensor[...] = value
            else:
                assign(tensor, value)
        for tensor, value in self._moments:
            assign(tensor, value)
        for optimizer, state in self._optimizers.items():
            values.refill(optimizer.state, {key: copy.copy(each) for key, each in state.items()})

    def restore_mappings(self, accept: Filter | None, removes: bool = True) -> None:
        """Is restore for the mappings alone. removes also applies to the entries that are new."""
        for mapping, old in zip(self.targets.mappings, self.mappings):
            for key in [key for key in mapping if removes and key not in old]:
                if accept is None or accept(None, key, mapping[key]):
                    del mapping[key]
            for key, value in old.items():
                if key not in mapping or (mapping[key] is not value and (accept is None or accept(None, key, mapping[key]))):
                    mapping[key] = value


class ModelSnapshot(Snapshot):
    """Copies of all parameters and buffers. If the script replaces a buffer, its copy goes into the new tensor."""

    def __init__(self, model: Model) -> None:
        super().__init__(Targets(tensors=model.weights()))
        self._model = model

    def present(self) -> Snapshot:
        self.targets.tensors = self._model.weights()
        return super().present()

    def restore(self, accept: Filter | None = None) -> None:
        self.targets.tensors = self._model.weights()
        super().restore(accept)


def copies_of(arrays: list[Any]) -> list[Any]:
    """Returns copies of tensors and arrays. A single number stays on its device, so that no step waits for it."""
    if not devices.in_use:
        return list(map(_clone, arrays))
    moved = transfers.on_host(each if devices.holds(each) and each.numel() > 1 else None for each in arrays)
    return [_clone(each) if on_host is None else on_host for each, on_host in zip(arrays, moved)]


def copies_by_number(gradients: dict[int, torch.Tensor]) -> dict[int, torch.Tensor]:
    """Is copies_of for the values of a dict."""
    return dict(zip(gradients, copies_of(list(gradients.values()))))


def _clone(value: Any, kept: Container[int] = ()) -> Any:
    """Returns a deep copy, in which the tensors with the ids in kept are the originals."""
    if isinstance(value, torch.Tensor):
        return value if id(value) in kept else value.detach().clone()
    if isinstance(value, dict):
        return {key: _clone(item, kept) for key, item in value.items()}
    return [_clone(item, kept) for item in value] if isinstance(value, list) else copy.copy(value)


def only_data(frame: Frame | None, key: Any, value: Any) -> bool:
    """Is the Filter that leaves objects as they are, such as an iterator that the script has replaced."""
    return values.is_data(value)


def restore_variables(roots: Roots, now: Roots, here: Here, accept: Filter) -> None:
    """Gives the variables of the running functions their earlier values."""
    running = {frame.name: (frame, variables) for frame, variables in now}
    for old_frame, old in roots:
        frame, variables = running.get(old_frame.name, (old_frame, {}))
        for name, value in variables.items():
            if name in old and old[name] is not value and name not in frame.own and accept(frame, name, value):
                write_variable(here, frame, name, old[name])


def write_variable(here: Here, frame: Frame, name: str, value: object) -> None:
    """Sets a variable of a running function, or a global one."""
    running = here.frames[frame.depth]
    if frame.is_global:
        running.f_globals[name] = value
    else:
        set_variable(running, name, value)


@dataclasses.dataclass
class FeedValues:
    """How far the script has come in a feed. position is that of its open cursor: walk, position and index."""

    cursor: Cursor | None
    position: tuple[int, int, int] | None
    held: list[Span]


@dataclasses.dataclass
class Moment:
    """The script's state at the start of a step, without the tensors that only an update changes.

    Attributes:
        witnesses: For each variable with such tensors, one of them and some of its elements. They show later whether the
            script has updated that variable.
        positions: The digests of the script's own iterators.
        passed: The batches that the script turns out to have left out before, and that place.steps lacks.
    """

    site: Site
    place: Place
    loss: float
    roots: Roots
    objects: Snapshot
    witnesses: list[tuple[Any, torch.Tensor, list[Any]]]
    buffers: BufferValues
    seeds: dict[str, Any]
    pending: dict[int, torch.Tensor]
    tracks: dict[str, dict[str, Any]]
    feeds: dict[str, FeedValues]
    positions: dict[Path, int]
    passed: int = 0
