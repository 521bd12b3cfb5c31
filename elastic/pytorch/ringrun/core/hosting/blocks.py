"""Cuts the update of a parameter group into blocks, and computes each as torch would.

SGD, Adam and AdamW treat each element by itself, so the result has the bits of their plain step. A block stays in the cache
through all their operations, which a large parameter does not. Tried with torch 1.13 and 2.13.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Any, Callable

import torch

from .. import pages
from ..serial import is_tensor
from . import adam
from .team import BLOCK_BYTES, Block

# Torch computes the last elements of a tensor apart from its vector loop, and may round them in another way. So tensors are
# cut and joined only at multiples of so many bytes.
VECTOR_BYTES = 256

LEAST_BYTES = 64 << 10  # into which a parameter is cut
FORMULA_WEIGHTS = 1 << 20  # of a call for which it pays to verify a formula; see adam.py


class Call:
    """A call of torch.optim.sgd.sgd, adam.adam or adamw.adamw, by which an optimizer updates one group.

    Attributes:
        states: The lists of the optimizer's tensors that are in use. SGD's has None before a parameter's first step.
        counters: The steps of each parameter so far; SGD has none.
        factor: What the gradients are yet to be multiplied by; see clipping.py.
    """

    def __init__(
        self, function: Callable[..., None], lists: Sequence[list[Any]], options: dict[str, Any], factor: torch.Tensor | None
    ) -> None:
        self.options = options
        self.factor = factor
        self.parameters, self.gradients = lists[:2]
        self._function = function
        self._is_sgd = len(lists) == 3

        if self._is_sgd:
            self.states = [lists[2]] if options["momentum"] else []
            self.counters = []
        else:
            self.states = [each for each in lists[2:5] if each]
            self.counters = lists[5]

        self._tries_formula = not self._is_sgd and sum(p.numel() for p in self.parameters) >= FORMULA_WEIGHTS
        self._formulas: dict[float, adam.Formula | None] = {}  # by the value of a counter

    def ages(self) -> list[float]:
        """Returns a number for each parameter. Those with equal ones are updated by the same formula."""
        if self.counters:
            return [counter.item() for counter in self.counters]
        if self.states:
            return [float(buffer is not None) for buffer in self.states[0]]
        return [0.0] * len(self.parameters)

    def apply(self, arrays: list[torch.Tensor], gradient: torch.Tensor, first: int, age: float) -> None:
        """Updates the weights and the state of a block. first is the index of a parameter in it."""
        weights, *state = arrays
        if gradient.dtype != weights.dtype:  # the means have at least 32 bits
            gradient = gradient.to(weights.dtype)
        if self.factor is not None:
            gradient = gradient * self.factor
        elif self.options.get("nesterov") and self.options.get("foreach"):
            gradient = gradient.clone()  # torch adds to it

        if formula := self._formula_for(weights, first):
            formula.apply(weights, gradient, *state)
        elif not self._is_sgd:
            counter = self.counters[first].clone()
            self._function([weights], [gradient], state[:1], state[1:2], state[2:], [counter], **self.options)
        elif state and not age:
            buffers = [None]
            self._function([weights], [gradient], buffers, **self.options)
            state[0].copy_(buffers[0])
        else:
            self._function([weights], [gradient], state or [None], **self.options)

    def _formula_for(self, weights: torch.Tensor, first: int) -> adam.Formula | None:
        if not self._tries_formula or weights.dtype != torch.float32:
            return None

        counter = self.counters[first]
        steps = counter.item()
        if steps not in self._formulas:
            self._formulas[steps] = adam.verified_formula(self._function, self.options, counter)
        return self._formulas[steps]

    def apply_alone(self) -> bool:
        """Updates all parameters by blocks, wherever they lie. If their tensors do not allow that, it only returns False."""
        rows = list(zip(self.gradients, self.parameters, *self.states))
        if not all(map(_are_alike, rows)):
            return False

        for i, tensors in enumerate(rows):
            parts = [[each] for each in tensors]
            if all(each.is_contiguous() for each in tensors):
                parts = [each.detach().view(-1).split(BLOCK_BYTES // each.element_size()) for each in tensors]
            for gradient, *arrays in zip(*parts):
                self.apply(arrays, gradient, i, age=1)
            if self.counters:
                self.counters[i].add_(1)
        return True


def _are_alike(tensors: Sequence[Any]) -> bool:
    first = tensors[0]
    return all(
        is_tensor(each) and each.is_cpu and (each.dtype, each.shape) == (first.dtype, first.shape) for each in tensors
    )


@dataclasses.dataclass
class Piece:
    """Some bytes of the trained weights.

    Attributes:
        first: As in Call.apply.
        start: The bytes between the beginning of that parameter and the piece.
    """

    offset: int
    length: int
    dtype: torch.dtype
    first: int
    start: int = 0
    member: int = 0

    def within(self, memory: Any, base: int) -> torch.Tensor:
        """Returns the piece in an array that begins at an offset of a mapping."""
        count = self.length // (torch.finfo(self.dtype).bits // 8)
        return torch.frombuffer(memory, dtype=self.dtype, count=count, offset=base + self.offset)

    def mean(self, memory: Any) -> torch.Tensor:
        """Returns its gradient in a mapping of the means. A parameter begins at the same offset there."""
        if torch.finfo(self.dtype).bits > 16:
            return self.within(memory, 0)
        return torch.frombuffer(memory, dtype=torch.float32, count=self.length // 2, offset=self.offset + self.start)

    def block(self, shared: Sequence[int], own: Sequence[int]) -> Block:
        """Returns the piece in arrays that begin at these addresses."""
        return Block(self.length, [at + self.offset for at in shared], [at + self.offset for at in own], self.member)


def most_pieces(parameters: int, length: int) -> int:
    """Returns a bound on the result of cut, for weights of so many bytes."""
    return parameters + length // LEAST_BYTES + 1


def cut(call: Call, offsets: list[int], ages: list[float], members: int) -> list[Piece]:
    """Joins the parameters that follow each other, and cuts them so that all members get about the same."""
    runs: list[Piece] = []
    for i in sorted(range(len(offsets)), key=offsets.__getitem__):
        p = call.parameters[i]
        piece = Piece(offsets[i], p.numel() * p.element_size(), p.dtype, i)
        last = runs[-1] if runs else None
        follows = last is not None and last.offset + last.length == piece.offset and last.length % VECTOR_BYTES == 0
        if last is not None and follows and last.dtype == p.dtype and ages[last.first] == ages[i]:
            last.length += piece.length
        else:
            runs.append(piece)

    total = sum(run.length for run in runs)
    count = pages.round_up(total, members * BLOCK_BYTES) // BLOCK_BYTES
    length = max(pages.round_up(total, count * VECTOR_BYTES) // count, LEAST_BYTES)

    pieces = []
    before = 0
    for run in runs:
        for start in range(0, run.length, length):
            piece = dataclasses.replace(run, offset=run.offset + start, length=min(length, run.length - start))
            piece.start = start
            piece.member = (before + piece.length // 2) * members // total
            pieces.append(piece)
            before += piece.length
    return pieces
