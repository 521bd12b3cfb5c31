"""The mean gradients of a script whose host shares the model."""

from __future__ import annotations

import mmap
from typing import IO

import torch

from .. import pages
from ..lending import GradientBuffer
from ..model import Model, has_bytes_of, travels_as


class Means(GradientBuffer):
    """The mean gradients as the script sees them: in a private mapping, so that a change is noticed."""

    def __init__(self, model: Model, file: IO[bytes], base: int) -> None:
        """They lie in a file from the offset base on."""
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
