"""A buffer for the gradients of all trained parameters, whose memory is lent to the script as p.grad.

That saves a copy of every gradient, but a later step writes to the same buffer. If the script still refers to a gradient
by then, it gets that memory for good: the pages are replaced by copies at the same addresses. So every tensor, view and
numpy array keeps its values, and later steps use another mapping of the file.
"""

from __future__ import annotations

import mmap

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
        self._users = [Users(tensor) for tensor in self.tensors]

    def aliases(self, i: int) -> int:
        """Returns how many other tensors use the memory of a gradient."""
        return self._users[i].count() - 1

    def lent(self) -> list[int]:
        """Returns the numbers of the gradients that have aliases."""
        return [i for i, users in enumerate(self._users) if users.count() > 1]

    def give_away(self) -> None:
        """Separates the gradients that have aliases from the file."""
        for i in self.lent():
            pages.detach(extent(self.tensors[i]))
        self.is_given_away = True
