"""The trained weights and the optimizers' state in the file of one team.

The file has an array for the weights, and one for each kind of state. A parameter has the same offset in all of them.

The first array usually covers the memory in which the peer reads the weights. The peer needs at least 32 bits, so if the
model has parameters of 16 bits, all parameters move into that array as the state does, and are staged for the peer.
"""

from __future__ import annotations

import copy
import ctypes
import dataclasses
import mmap
import struct
import zlib
from typing import IO, Any, Callable

import torch

from . import blocks, pages
from .aliases import Users
from .blocks import Call, Piece
from .lending import GradientBuffer
from .model import Model, has_bytes_of, travels_as
from .regions import Region
from .team import ARRAYS, Block, Outcome, Team

FORGIVE_EVERY = 4  # updates; a script that writes to its weights more often would pay a page fault for each page


class Disturbance(Exception):
    """The script must make this update by itself. The text says why; it is empty if another member has ended the team."""


class Means(GradientBuffer):
    """The mean gradients as the script sees them: in a private mapping, so that a change is noticed."""

    def __init__(self, model: Model, file: IO[bytes], base: int) -> None:
        memory = mmap.mmap(file.fileno(), model.trained_bytes, flags=mmap.MAP_PRIVATE, offset=base)
        super().__init__(model, memory, [model.offsets[id(p)] for p in model.trained])
        self.by_parameter = dict(zip(map(id, model.trained), self.tensors))
        self.watch = pages.Watch(pages.address_of(self.memory), model.trained_bytes)

    def original(self, p: torch.Tensor, gradient: torch.Tensor) -> torch.Tensor:
        """Returns the mean of a parameter if the gradient is an alias or a copy of it, and otherwise the gradient."""
        mean = self.by_parameter.get(id(p))
        if mean is None or gradient.is_sparse or not gradient.is_cpu or gradient.dtype != p.dtype:
            return gradient
        if gradient.dtype != mean.dtype:
            return mean if travels_as(p) == mean.dtype and has_bytes_of(gradient, mean) else gradient
        return mean if gradient.is_set_to(mean) or torch.equal(gradient, mean) else gradient


@dataclasses.dataclass
class Plan:
    """The blocks of a call, for as long as its tensors stay the same.

    Attributes:
        tensors: What _describe has returned for it.
        arrays, gradients: The tensors of each block, in the file.
        versions: Empty views of the parameters. Autograd notices an update by a write to these.
    """

    tensors: list[Any]
    signature: int
    pieces: list[Piece]
    blocks: list[Block]
    arrays: list[list[torch.Tensor]]
    gradients: list[torch.Tensor]
    versions: list[torch.Tensor]


class Hosted:
    """A model in the file of a team. Tensors move there at their first update.

    Attributes:
        moved: The tensors that lie in Team.private, by their array and the id of their parameter.
    """

    def __init__(self, model: Model, weights: Region, team: Team, free: Callable[[int, int], None]) -> None:
        """free is called with the address and the length of the memory that a tensor has left."""
        self.team = team
        self.moved: dict[tuple[int, int], torch.Tensor] = {}

        self._model = model
        self._weights = weights
        self._free = free
        self._covers = all(p.dtype == travels_as(p) for p in model.trained)
        self._has_weights = False
        self._bases = [team.arrays_at + array * weights.length for array in range(ARRAYS)]
        self._shared = [pages.address_of(team.shared) + base for base in self._bases]
        self._own = [pages.address_of(team.private) + base for base in self._bases]
        if self._covers:
            self._own[0] = weights.address
        self._weights_watch = pages.Watch(self._own[0], weights.length)
        self._state_watch = pages.Watch(self._own[1], (ARRAYS - 1) * weights.length)
        self._plans: dict[tuple[int, int], Plan] = {}  # by the ids of the means and of the first parameter
        self._forgiven_at = -FORGIVE_EVERY

    def update(self, call: Call, means: Means, step: int) -> Outcome:
        """Makes a call together with the other members.

        Raises:
            Disturbance: If it has changed no value.
        """
        self._check_writes(means, step)
        call = copy.copy(call)
        call.gradients = list(map(means.original, call.parameters, call.gradients))
        ages = call.ages()
        key = id(means), id(call.parameters[0])
        plan = self._plans.get(key)
        if plan is None or plan.tensors != _describe(call, ages):
            self._check_tensors(call, means)
            self._adopt(call)
            plan = self._plans[key] = self._plan(call, ages, means)

        def apply(i: int, in_file: bool) -> None:
            piece = plan.pieces[i]
            arrays = plan.arrays[i] if in_file else self._own_arrays(piece, len(call.states))
            call.apply(arrays, plan.gradients[i], piece.first, ages[piece.first])

        numbers = [
            step,
            ages[0],
            1 if call.factor is None else float(call.factor),
            *(each or 0 for each in call.options.values()),
        ]
        signature = zlib.crc32(struct.pack(f"{len(numbers)}d", *numbers), plan.signature)
        outcome = self.team.update(plan.blocks, signature, apply)

        if call.counters:
            torch._foreach_add_(call.counters, 1)
        for empty in plan.versions:
            empty.zero_()
        return outcome

    def take_over(self) -> bool:
        """Makes the file this script's own memory if all other members have died, and returns whether it did."""
        faults = pages.count_faults()
        if not self._has_weights or (self._covers and not self._weights.is_covered) or not self.team.is_deserted():
            return False
        if self._weights_watch.is_written(faults) or self._state_watch.is_written(faults):
            return False

        team = self.team
        pages.map_over(pages.address_of(team.private), len(team.private), team.file, 0, private=False)
        if self._covers:
            self._weights.take_over(team.file, self._bases[0])
        return True

    def _check_writes(self, means: Means, step: int) -> None:
        faults = pages.count_faults()
        if means.watch.is_written(faults):
            raise Disturbance("the script changes the mean gradients, as clipping outside of replica.step does")
        if self.team.has_ended:
            raise Disturbance
        if not self._has_weights:
            return

        if self._state_watch.is_written(faults):
            raise Disturbance("the script changes the optimizer's state itself")
        if not self._covers:
            if self._weights_watch.is_written(faults):
                raise Disturbance("the script changes weights itself")
        elif self._weights.is_written(faults) or not self._weights.is_covered:
            if step - self._forgiven_at < FORGIVE_EVERY or not self._weights.forgive():
                raise Disturbance("the script changes weights itself")
            self._forgiven_at = step

    def _check_tensors(self, call: Call, means: Means) -> None:
        if len(set(map(id, call.parameters))) < len(call.parameters):
            raise Disturbance("the optimizer has a parameter twice")

        for i, (p, gradient) in enumerate(zip(call.parameters, call.gradients)):
            offset = self._model.offsets.get(id(p))
            if offset is None:
                raise Disturbance("the script trains a parameter that was frozen when it joined the run")
            mean = means.by_parameter[id(p)]
            has_left = (self._covers or (0, id(p)) in self.moved) and p.data_ptr() != self._own[0] + offset
            if has_left or p.stride() != mean.stride():
                raise Disturbance(f"the script has replaced the memory of {self._model.names[p]}")
            if gradient is not mean:
                raise Disturbance("the script replaces the mean gradients, or adds up those of several batches")
            if any(each[i] is not None and (each[i].dtype, each[i].shape) != (p.dtype, p.shape) for each in call.states):
                raise Disturbance(
                    f"the optimizer's state of {self._model.names[p]} differs from that parameter in dtype or shape"
                )

    def _adopt(self, call: Call) -> None:
        """Moves the weights and the state of a call into the file. Each tensor is freed before the next is copied."""
        arrays = [[] if self._covers else call.parameters, *call.states]
        moving = []
        for array, tensors in enumerate(arrays):
            for i, (p, tensor) in enumerate(zip(call.parameters, tensors)):
                if (array, id(p)) not in self.moved:
                    if tensor is not None and Users(tensor).count() > 1:
                        what = "the optimizer's state" if array else "the weights"
                        raise Disturbance(f"the script has a view of {what} of {self._model.names[p]}")
                    moving.append((array, i))
                elif tensor is None or tensor.data_ptr() != self._own[array] + self._model.offsets[id(p)]:
                    raise Disturbance("the script replaces the optimizer's state")

        if self._covers and not self._has_weights:
            self._fill(self._bases[0], self._weights.address, self._weights.length)
            self._weights.cover(self.team.file, self._bases[0])
            self._has_weights = True

        # SGD knows its first step by a missing state, so that is created only when nothing can fail any more.
        for array, i in sorted(moving, key=lambda place: arrays[place[0]][place[1]] is None):
            arrays[array][i] = self._move(arrays[array][i], call.parameters[i], array)
            self._has_weights = True

    def _move(self, tensor: torch.Tensor | None, p: torch.Tensor, array: int) -> torch.Tensor:
        offset = self._bases[array] + self._model.offsets[id(p)]
        view = self._model.view(offset, p, p.dtype, self.team.private)
        if tensor is None:
            tensor = view
        else:
            is_laid_out = tensor.is_cpu and tensor.stride() == view.stride()
            source = tensor if is_laid_out else torch.empty_like(view).copy_(tensor)
            address, length = source.data_ptr(), p.numel() * p.element_size()
            self._fill(offset, address, length)
            tensor.data = view
            self._free(address, length)

        self.moved[array, id(p)] = tensor
        return tensor

    def _fill(self, offset: int, source: int, length: int) -> None:
        """Copies bytes from an address into the file. Each member writes a part of them, and compares the rest."""
        team = self.team
        target = pages.address_of(team.shared) + offset
        low, high = (length * member // team.members for member in (team.member, team.member + 1))
        pages.populate(target + low, high - low)
        ctypes.memmove(target + low, source + low, high - low)

        outcome = team.barrier(offset + length)
        if outcome is Outcome.ENDED:
            raise Disturbance
        is_equal = pages.are_equal(target, source, low) and pages.are_equal(target + high, source + high, length - high)
        if outcome is Outcome.UNLIKE or not is_equal:
            raise Disturbance("the peers have different weights, or different states of their optimizers")

    def _plan(self, call: Call, ages: list[float], means: Means) -> Plan:
        offsets = [self._model.offsets[id(p)] for p in call.parameters]
        pieces = blocks.cut(call, offsets, ages, self.team.members)
        used = 1 + len(call.states)
        return Plan(
            tensors=_describe(call, ages),
            signature=zlib.crc32(repr((pieces, used, [age - ages[0] for age in ages])).encode()),
            pieces=pieces,
            blocks=[piece.block(self._shared[:used], self._own[:used]) for piece in pieces],
            arrays=[[piece.within(self.team.shared, base) for base in self._bases[:used]] for piece in pieces],
            gradients=[piece.mean(means.memory) for piece in pieces],
            versions=list(map(_empty_view, call.parameters)),
        )

    def _own_arrays(self, piece: Piece, states: int) -> list[torch.Tensor]:
        arrays = [piece.within(self.team.private, base) for base in self._bases[: 1 + states]]
        if self._covers:
            arrays[0] = piece.within(self._model.weights_memory, 0)
        return arrays


def _empty_view(p: torch.Tensor) -> torch.Tensor:
    """Returns a tensor that shares the version counter of a parameter, and does not count as a user of its memory."""
    view = p.detach()
    view.data = p.new_empty(0)
    return view


def _describe(call: Call, ages: list[float]) -> list[Any]:
    """Returns all that a Plan depends on."""
    described: list[Any] = [age - ages[0] for age in ages]
    for tensors in (call.parameters, call.gradients, *call.states):
        described += [None if each is None or each.is_sparse else (each.data_ptr(), each.stride()) for each in tensors]
    return described
