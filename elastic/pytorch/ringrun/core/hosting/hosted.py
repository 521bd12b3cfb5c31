"""The trained weights and the optimizers' state in the Store of a host.

The file has an array for the weights, and one for each kind of state. A parameter has the same offset in all of them.

The first array usually covers the memory in which the peer reads the weights. The peer needs at least 32 bits, so if the
model has parameters of 16 bits, all parameters move into that array as the state does, and are staged for the peer.
"""

from __future__ import annotations

import copy
import ctypes
import dataclasses
import struct
import zlib
from typing import Any, Callable

import torch

from .. import huge, pages
from ..aliases import Users
from ..model import Model, travels_as
from ..optimizers import state_tensors
from ..regions import Region
from . import blocks
from .blocks import Call, Piece
from .means import Means
from .store import Store
from .team import ARRAYS, Block, Outcome, Slot, Team

FORGIVE_EVERY = 4  # updates; a script that writes to its weights more often would pay a page fault for each page
NO_STORE = 0  # as a signature


class Disturbance(Exception):
    """The script must make this update by itself. The text says why; it is empty if another member has ended the team."""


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
    """A model in a Store. Tensors move there at their first update.

    Attributes:
        moved: The tensors that lie in Store.private, by their array and the id of their parameter.
        is_own: Whether this script is the last user of the file, and writes to it directly.
    """

    def __init__(self, model: Model, weights: Region, store: Store, free: Callable[[int, int], None]) -> None:
        """free is called with the address and the length of the memory that a tensor has left."""
        self.store = store
        self.is_own = False
        self.moved: dict[tuple[int, int], torch.Tensor] = {}

        self._model = model
        self._weights = weights
        self._free = free
        self._covers = all(p.dtype == travels_as(p) for p in model.trained)
        self._has_weights = False
        self._bases = [store.arrays_at + array * weights.length for array in range(ARRAYS)]
        self._shared = [pages.address_of(store.shared) + base for base in self._bases]
        self._own = [pages.address_of(store.private) + base for base in self._bases]
        if self._covers:
            self._own[0] = weights.address
        self._weights_watch = pages.Watch(self._own[0], weights.length)
        self._state_watch = pages.Watch(self._own[1], (ARRAYS - 1) * weights.length)
        self._plans: dict[tuple[int, int], Plan] = {}  # by the ids of the means and of the first parameter
        self._forgiven_at = -FORGIVE_EVERY

    def update(self, team: Team, call: Call, means: Means, step: int) -> Outcome:
        """Makes a call together with the other members.

        Raises:
            Disturbance: If it has changed no value.
        """
        self._check_writes(team, means, step)
        call = copy.copy(call)
        call.gradients = list(map(means.original, call.parameters, call.gradients))
        ages = call.ages()
        key = id(means), id(call.parameters[0])
        plan = self._plans.get(key)
        if plan is None or plan.tensors != _describe(call, ages):
            self._check_tensors(call, means)
            self._adopt(team, call)
            plan = self._plans[key] = self._plan(call, ages, means, team.members)

        def apply(i: int, slot: Slot | None) -> None:
            piece = plan.pieces[i]
            age = ages[piece.first]
            if slot is None:
                call.apply(self._own_arrays(piece, len(call.states)), plan.gradients[i], piece.first, age)
            else:
                slot.save(plan.blocks[i])
                call.apply(plan.arrays[i], plan.gradients[i], piece.first, age)

        numbers = [
            step,
            ages[0],
            1 if call.factor is None else float(call.factor),
            *(each or 0 for each in call.options.values()),
        ]
        signature = zlib.crc32(struct.pack(f"{len(numbers)}d", *numbers), plan.signature)
        outcome = team.update(plan.blocks, signature, apply)

        if call.counters:
            torch._foreach_add_(call.counters, 1)
        for empty in plan.versions:
            empty.zero_()
        return outcome

    # When the members change.

    def continue_with(self, team: Team) -> bool:
        """Returns whether a new team keeps this Store. All members must have the same tensors in it, and no other script.

        A member without a Store calls team.compare(NO_STORE) instead.
        """
        self._plans.clear()
        if self.is_own or not self._is_unwritten():
            team.compare(NO_STORE)
            return False

        self._find_borrowed()
        contents = sorted((array, self._model.offsets[p]) for array, p in self.moved)
        self.store.enlist(team.number)
        outcome = team.compare(1 + zlib.crc32(repr((self.store.inode, contents)).encode()))
        if outcome is not Outcome.PASSED:
            return outcome is Outcome.ENDED  # then the team writes nothing

        is_safe = self.store.has_only_team()
        outcome = team.compare(is_safe)
        if outcome is Outcome.PASSED and is_safe:
            self.store.drop_first_team()
            self._prefault(self._shared)
            return True
        return outcome is Outcome.ENDED

    def take_over(self) -> bool:
        """Makes the file this script's own memory if all other members have died, and returns whether it did."""
        if not self._is_in_file() or not self.store.becomes_deserted():
            return False

        # An update that the last death has interrupted was finished in private pages.
        self._weights_watch.write_back(self._shared[0])
        self._state_watch.write_back(self._shared[1])
        self.store.write_through(True)
        if self._covers:
            self._weights.take_over(self.store.file, self._bases[0])
        self.is_own = True

        self._plans.clear()
        self.store.drop_first_team()
        self._prefault(self._own)
        return True

    def lend(self) -> bool:
        """Prepares the file for a newcomer. Returns False if the file lacks some of the present weights or state."""
        if not self._is_unwritten():
            return False
        if any(p.data_ptr() != self._own[0] + self._model.offsets[id(p)] for p in self._model.trained):
            return False

        if self.is_own:
            self.store.write_through(False)
            if self._covers:
                self._weights.give_back()
            self.is_own = False
        return True

    def borrow(self) -> None:
        """Gives the model the weights that another script has lent."""
        self._has_weights = True
        if self._covers:
            self._weights.cover(self.store.file, self._bases[0])
            return

        for p in self._model.trained:
            p.data = self._model.view(self._bases[0] + self._model.offsets[id(p)], p, p.dtype, self.store.private)
            self.moved[0, id(p)] = p
        self._model.stage()

    def tensors(self) -> list[torch.Tensor]:
        """Returns the tensors that were moved into Store.private, or borrowed."""
        self._find_borrowed()
        return list(self.moved.values())

    def _find_borrowed(self) -> None:
        """Adds the state that the optimizers have loaded from a loan to moved."""
        for optimizer in self._model.optimizers:
            for (p, _), tensor in state_tensors(optimizer).items():
                if id(p) in self._model.offsets and tensor.is_cpu:
                    base = tensor.data_ptr() - self._model.offsets[id(p)]
                    if base in self._own[1:]:
                        self.moved.setdefault((self._own.index(base), id(p)), tensor)

    def _is_in_file(self) -> bool:
        return self._has_weights and (self._weights.is_covered or not self._covers)

    def _is_unwritten(self) -> bool:
        faults = pages.count_faults()
        return self._is_in_file() and not self._weights_watch.is_written(faults) and not self._state_watch.is_written(faults)

    def _prefault(self, arrays: list[int]) -> None:
        """Maps the tensors in the arrays with these addresses. The gaps between them must stay without pages."""
        if self._covers:
            pages.prefault(arrays[0], self._weights.length)
        for (array, p), tensor in self.moved.items():
            pages.prefault(arrays[array] + self._model.offsets[p], tensor.numel() * tensor.element_size())

    # The parts of an update.

    def _check_writes(self, team: Team, means: Means, step: int) -> None:
        faults = pages.count_faults()
        if means.watch.is_written(faults):
            raise Disturbance("the script changes the mean gradients itself")
        if team.has_ended:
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

    def _adopt(self, team: Team, call: Call) -> None:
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
            self._fill(team, self._bases[0], self._weights.address, self._weights.length)
            self._weights.cover(self.store.file, self._bases[0])
            self._has_weights = True

        # SGD knows its first step by a missing state, so that is created only when nothing can fail any more.
        for array, i in sorted(moving, key=lambda place: arrays[place[0]][place[1]] is None):
            arrays[array][i] = self._move(team, arrays[array][i], call.parameters[i], array)
            self._has_weights = True

    def _move(self, team: Team, tensor: torch.Tensor | None, p: torch.Tensor, array: int) -> torch.Tensor:
        offset = self._bases[array] + self._model.offsets[id(p)]
        view = self._model.view(offset, p, p.dtype, self.store.private)
        if tensor is None:
            tensor = view
        else:
            is_laid_out = tensor.is_cpu and tensor.stride() == view.stride()
            source = tensor if is_laid_out else torch.empty_like(view).copy_(tensor)
            address, length = source.data_ptr(), p.numel() * p.element_size()
            self._fill(team, offset, address, length)
            tensor.data = view
            self._free(address, length)

        self.moved[array, id(p)] = tensor
        return tensor

    def _fill(self, team: Team, offset: int, source: int, length: int) -> None:
        """Copies bytes from an address into the file. Each member writes a part of them, and compares the rest."""
        target = pages.address_of(self.store.shared) + offset
        low, high = (length * member // team.members for member in (team.member, team.member + 1))
        if length >= huge.BYTES:  # the last huge page reaches into the next part
            huge.allocate(self.store.file, offset + low, pages.round_up(offset + high, huge.BYTES))
        pages.populate(target + low, high - low)
        ctypes.memmove(target + low, source + low, high - low)

        outcome = team.barrier(offset + length)
        if outcome is Outcome.ENDED:
            raise Disturbance
        is_equal = pages.are_equal(target, source, low) and pages.are_equal(target + high, source + high, length - high)
        if outcome is Outcome.UNLIKE or not is_equal:
            raise Disturbance("the peers have different weights, or different states of their optimizers")

    def _plan(self, call: Call, ages: list[float], means: Means, members: int) -> Plan:
        offsets = [self._model.offsets[id(p)] for p in call.parameters]
        pieces = blocks.cut(call, offsets, ages, members)
        used = 1 + len(call.states)
        return Plan(
            tensors=_describe(call, ages),
            signature=zlib.crc32(repr((pieces, used, [age - ages[0] for age in ages])).encode()),
            pieces=pieces,
            blocks=[piece.block(self._shared[:used], self._own[:used]) for piece in pieces],
            arrays=[[piece.within(self.store.shared, base) for base in self._bases[:used]] for piece in pieces],
            gradients=[piece.mean(means.memory) for piece in pieces],
            versions=list(map(_empty_view, call.parameters)),
        )

    def _own_arrays(self, piece: Piece, states: int) -> list[torch.Tensor]:
        arrays = [piece.within(self.store.private, base) for base in self._bases[: 1 + states]]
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
