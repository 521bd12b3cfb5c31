"""The trained weights and the optimizers' state in the file of one team.

The file has an array for the weights, and one for each kind of state. A parameter has the same offset in all of them.
"""

from __future__ import annotations

import ctypes
import dataclasses
import mmap
import struct
import zlib
from typing import IO, Any

import torch

from . import blocks, pages
from .aliases import Users
from .blocks import Call, Piece
from .lending import GradientBuffer
from .model import Model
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
        if mean is None or gradient.is_sparse or not gradient.is_cpu or gradient.dtype != mean.dtype:
            return gradient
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
        states: The tensors of optimizers that have moved, by their array and the id of their parameter.
    """

    def __init__(self, model: Model, weights: Region, team: Team) -> None:
        self.team = team
        self.states: dict[tuple[int, int], torch.Tensor] = {}

        self._model = model
        self._weights = weights
        self._has_weights = False
        self._bases = [team.arrays_at + array * weights.length for array in range(ARRAYS)]
        self._shared = [pages.address_of(team.shared) + base for base in self._bases]
        self._own = [weights.address] + [pages.address_of(team.private) + base for base in self._bases[1:]]
        self._state_watch = pages.Watch(self._own[1], (ARRAYS - 1) * weights.length)
        self._plans: dict[tuple[int, int], Plan] = {}  # by the ids of the means and of the first parameter
        self._forgiven_at = -FORGIVE_EVERY

    def update(self, call: Call, means: Means, step: int) -> Outcome:
        """Makes a call together with the other members.

        Raises:
            Disturbance: If it has changed no value.
        """
        self._check_writes(means, step)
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

        numbers = [step, ages[0], *(each or 0 for each in call.options.values())]
        signature = zlib.crc32(struct.pack(f"{len(numbers)}d", *numbers), plan.signature)
        outcome = self.team.update(plan.blocks, signature, apply)

        if call.counters:
            torch._foreach_add_(call.counters, 1)
        for empty in plan.versions:
            empty.zero_()
        return outcome

    def _check_writes(self, means: Means, step: int) -> None:
        faults = pages.count_faults()
        if means.watch.is_written(faults):
            raise Disturbance("the script changes the mean gradients, as clipping does")
        if self.team.has_ended:
            raise Disturbance
        if not self._has_weights:
            return

        if self._state_watch.is_written(faults):
            raise Disturbance("the script changes the optimizer's state itself")
        if self._weights.is_written(faults) or not self._weights.is_covered:
            if step - self._forgiven_at < FORGIVE_EVERY or not self._weights.forgive():
                raise Disturbance("the script changes weights itself")
            self._forgiven_at = step

    def _check_tensors(self, call: Call, means: Means) -> None:
        if len(set(map(id, call.parameters))) < len(call.parameters):
            raise Disturbance("the optimizer has a parameter twice")

        for i, (p, gradient) in enumerate(zip(call.parameters, call.gradients)):
            offset = self._model.offsets.get(id(p))
            if offset is None:
                raise Disturbance("the script trains a parameter that was frozen at ringrun.join")
            mean = means.by_parameter[id(p)]
            if p.data_ptr() != self._weights.address + offset or p.stride() != mean.stride():
                raise Disturbance(f"the script has replaced the memory of {self._model.names[p]}")
            if gradient is not mean:
                raise Disturbance("the script replaces the mean gradients, or adds up those of several batches")
            if any(each[i] is not None and (each[i].dtype, each[i].shape) != (p.dtype, p.shape) for each in call.states):
                raise Disturbance(
                    f"the optimizer's state of {self._model.names[p]} differs from that parameter in dtype or shape"
                )

    def _adopt(self, call: Call) -> None:
        """Moves the weights and the state of a call into the file. The first member writes them, and all compare."""
        moving = []
        for array, tensors in enumerate(call.states, 1):
            for i, (p, tensor) in enumerate(zip(call.parameters, tensors)):
                if (array, id(p)) not in self.states:
                    if tensor is not None and Users(tensor).count() > 1:
                        raise Disturbance(f"the script has a view of the optimizer's state of {self._model.names[p]}")
                    moving.append((array, i, self._state_of(p, array, self.team.shared), tensor))
                elif tensor is None or tensor.data_ptr() != self._own[array] + self._model.offsets[id(p)]:
                    raise Disturbance("the script replaces the optimizer's state")
        if self._has_weights and not moving:
            return

        self._fill([(place, tensor) for _, _, place, tensor in moving if tensor is not None])
        if not self._has_weights:
            self._weights.cover(self.team.file, self._bases[0])
            self._has_weights = True

        for array, i, _, tensor in moving:
            p = call.parameters[i]
            view = self._state_of(p, array, self.team.private)
            if tensor is None:
                call.states[array - 1][i] = tensor = view
            tensor.data = view
            self.states[array, id(p)] = tensor

    def _fill(self, states: list[tuple[torch.Tensor, torch.Tensor]]) -> None:
        weights = self._shared[0], self._weights.address, 0 if self._has_weights else self._weights.length
        if self.team.member == 0:
            ctypes.memmove(*weights)
            for place, tensor in states:
                place.copy_(tensor)

        outcome = self.team.barrier(len(states))
        if outcome is Outcome.ENDED:
            raise Disturbance
        if outcome is Outcome.UNLIKE or not pages.are_equal(*weights) or not all(torch.equal(*pair) for pair in states):
            raise Disturbance("the peers have different weights, or different states of their optimizers")

    def _state_of(self, p: torch.Tensor, array: int, memory: mmap.mmap) -> torch.Tensor:
        return self._model.view(self._bases[array] + self._model.offsets[id(p)], p, p.dtype, memory)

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
            gradients=[piece.within(means.memory, 0) for piece in pieces],
            versions=[p.detach().as_strided((0,), (1,)) for p in call.parameters],
        )

    def _own_arrays(self, piece: Piece, states: int) -> list[torch.Tensor]:
        state = [piece.within(self.team.private, base) for base in self._bases[1 : 1 + states]]
        return [piece.within(self._model.weights_memory, 0), *state]


def _describe(call: Call, ages: list[float]) -> list[Any]:
    """Returns all that a Plan depends on."""
    described: list[Any] = [age - ages[0] for age in ages]
    for tensors in (call.parameters, call.gradients, *call.states):
        described += [None if each is None or each.is_sparse else (each.data_ptr(), each.stride()) for each in tensors]
    return described
