"""A buffer for the gradients of all trained parameters, whose memory is lent to the script as p.grad.

That saves a copy of every gradient, but a later step writes to the same buffer. If the script still refers to a gradient
by then, it gets that memory for good: the pages are replaced by copies at the same addresses. So every tensor, view and
numpy array keeps its values, and later steps use another mapping of the file.
"""

from __future__ import annotations

import functools
import mmap
import sys

import torch

from . import pages
from .aliases import Users, extent
from .model import Model, travels_as


class GradientBuffer:
    """Such a buffer. offsets has the place of each gradient in a mapping, which must not be used for anything else.

    Attributes:
        tensors: One for each trained parameter. The script must get only aliases of these, so that they can be counted.
        is_given_away: Whether the mapping belongs to the script, and no longer shows the file.
    """

    def __init__(self, model: Model, memory: mmap.mmap, offsets: list[int]) -> None:
        self.memory = memory
        self.tensors = [model.view(offset, p, travels_as(p), memory) for p, offset in zip(model.trained, offsets)]
        self.is_given_away = False
        self._parameters = model.trained
        self._addresses = [tensor.data_ptr() for tensor in self.tensors]
        self._users = [Users(tensor) for tensor in self.tensors]

    def aliases(self, i: int) -> int:
        """Returns how many other tensors use the memory of a gradient."""
        return self._users[i].count() - 1

    def is_kept(self) -> bool:
        """Returns whether the script refers to any of the gradients other than through p.grad. Each step asks twice."""
        usual = references_to_unkept()
        for p, address, users in zip(self._parameters, self._addresses, self._users):
            aliases = users.count() - 1
            if not aliases:
                continue
            if aliases > 1 or sys.getrefcount(p.grad) > usual:
                return True

            gradient = p.grad
            if gradient is None or gradient.is_sparse or gradient.data_ptr() != address:
                return True
        return False

    def give_away(self) -> None:
        """Separates the gradients that have aliases from the file."""
        for i, tensor in enumerate(self.tensors):
            if self.aliases(i):
                pages.detach(extent(tensor))
        self.is_given_away = True


@functools.cache
def references_to_unkept() -> int:
    """Returns Python's reference count of a gradient that only its parameter has. It depends on the version of torch."""
    p = torch.zeros(1, device="cpu")
    p.grad = torch.zeros_like(p)
    return sys.getrefcount(p.grad)
