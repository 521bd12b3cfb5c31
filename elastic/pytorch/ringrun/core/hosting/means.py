"""The mean gradients of a script whose host shares the model."""

from __future__ import annotations

import mmap
import struct
import zlib
from collections.abc import Iterator
from typing import IO

import torch

from .. import pages
from ..lending import GradientBuffer
from ..model import Model, has_bytes_of, travels_as
from .blocks import Piece
from .team import BLOCK_BYTES, Slot, Team


class Means(GradientBuffer):
    """The mean gradients as the script sees them: in a private mapping, so that a change is noticed."""

    def __init__(self, model: Model, file: IO[bytes], shared: mmap.mmap, base: int) -> None:
        """They lie in a file from the offset base on. shared is a writable mapping of that whole file."""
        memory = mmap.mmap(file.fileno(), model.trained_bytes, flags=mmap.MAP_PRIVATE, offset=base)
        super().__init__(model, memory, [model.offsets[id(p)] for p in model.trained])
        self.by_parameter = dict(zip(map(id, model.trained), self.tensors))
        self.watch = pages.Watch(pages.address_of(self.memory), model.trained_bytes)

        self._offsets = model.offsets
        self._shared = shared
        self._base = base

    def original(self, p: torch.Tensor, gradient: torch.Tensor) -> torch.Tensor:
        """Returns the mean of a parameter if the gradient is an alias or a copy of it, and otherwise the gradient."""
        mean = self.by_parameter.get(id(p))
        if mean is None or gradient.is_sparse or not gradient.is_cpu or gradient.dtype != p.dtype:
            return gradient
        if gradient.dtype != mean.dtype:
            return mean if travels_as(p) == mean.dtype and has_bytes_of(gradient, mean) else gradient
        return mean if gradient.is_set_to(mean) or torch.equal(gradient, mean) else gradient

    def are_shown_by(self, parameters: list[torch.Tensor]) -> bool:
        """Returns whether p.grad of each of these parameters, which all differ, is its mean in the file."""
        if self.is_given_away or len(set(map(id, parameters))) < len(parameters):
            return False
        for p in parameters:
            mean = self.by_parameter.get(id(p))
            if mean is None or p.grad.is_sparse or not p.grad.is_cpu or not p.grad.is_set_to(mean):
                return False
        return not self.watch.is_written(pages.count_faults())

    def scale(self, parameters: list[torch.Tensor], factor: torch.Tensor, team: Team) -> None:
        """Multiplies some means in their file. If that is the team's file, the members divide this like an update."""
        pieces = list(self._cut(parameters))
        if self._shared is not team.shared:
            for piece in pieces:
                piece.within(self._shared, self._base).mul_(factor)
            return

        for i, piece in enumerate(pieces):
            piece.member = i * team.members // len(pieces)
        shared, own = [pages.address_of(self._shared) + self._base], [pages.address_of(self.memory)]
        blocks = [piece.block(shared, own) for piece in pieces]

        def apply(i: int, slot: Slot | None) -> None:
            if slot is None:
                pieces[i].within(self.memory, 0).mul_(factor)
            else:
                slot.save(blocks[i])
                pieces[i].within(self._shared, self._base).mul_(factor)

        signature = zlib.crc32(struct.pack(f"d{len(pieces)}q", float(factor), *(piece.offset for piece in pieces)))
        team.update(blocks, signature, apply)

    def _cut(self, parameters: list[torch.Tensor]) -> Iterator[Piece]:
        for i, p in enumerate(parameters):
            length = p.numel() * p.element_size()
            for start in range(0, length, BLOCK_BYTES):
                yield Piece(self._offsets[id(p)] + start, min(BLOCK_BYTES, length - start), p.dtype, i)
