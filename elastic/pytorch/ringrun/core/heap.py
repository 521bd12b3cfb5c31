"""The heap of a script with a large model: it keeps the pages that every step needs, and few others.

By default glibc's malloc returns each large block to the system when it is freed, so every step pays a page fault for each
page of its gradients and activations. It also keeps the few bytes around an aligned block apart from it. The next gradient
of the same size then does not fit into the freed one, and the heap grows by several times the model.
"""

from __future__ import annotations

import ctypes
import functools
import os
import platform
import re

import torch

from . import pages

LEAST_BYTES = 32 << 20  # of a model for which that matters
WASTE = 1 / 16  # of the model, by which the heap may grow

# The options of mallopt. Setting one ends malloc's own adaptation, so _USUAL has the values that this would reach.
_MXFAST, _TRIM_THRESHOLD, _MMAP_THRESHOLD, _MMAP_MAX = 1, -1, -3, -4
_KEEPING = {_MXFAST: 0, _TRIM_THRESHOLD: -1, _MMAP_MAX: 0}
_USUAL = {_TRIM_THRESHOLD: 64 << 20, _MMAP_THRESHOLD: 32 << 20, _MMAP_MAX: 65536}

_USERS_CHOICE = re.compile(r"malloc[._](mmap_|trim_|top_pad|mxfast)", re.IGNORECASE)


class Heap:
    """Returns freed memory to the system, but so rarely that steps do not spend their time in getting it back.

    Attributes:
        first_trim: The step by which the copies that a loop makes at its start have been freed.
    """

    def __init__(self, model_bytes: int) -> None:
        self.first_trim = 3
        self._model_bytes = model_bytes
        self._is_managed = model_bytes >= LEAST_BYTES and platform.libc_ver()[0] == "glibc"
        self._steps = 0
        self._trimmed_to = 0  # if that was in the last step
        self._limit = 0.0

    def step(self) -> None:
        """Is called at the same place in each step."""
        if not self._is_managed:
            return
        _keep_pages()
        self._steps += 1
        if self._steps < self.first_trim:
            return

        used = pages.private_bytes()
        if self._trimmed_to:
            needed_by_step = used - self._trimmed_to
            self._limit = used + max(WASTE * self._model_bytes, needed_by_step / 2)
            self._trimmed_to = 0
        elif used > self._limit:
            self.trim()

    def reserve(self, length: int) -> None:
        """Takes so many bytes from the system now, for later allocations."""
        if self._is_managed and _keep_pages():
            block = torch.empty(length, dtype=torch.uint8, device="cpu")
            pages.populate(block.data_ptr(), length)

    def trim(self) -> None:
        """Returns all freed memory now."""
        if self._is_managed:
            pages.trim_heap()
            self._trimmed_to = pages.private_bytes() if self._steps >= self.first_trim else 0


@functools.lru_cache(maxsize=None)
def _keep_pages() -> bool:
    """Returns False if the user has configured malloc."""
    if _USERS_CHOICE.search(" ".join([*os.environ, os.environ.get("GLIBC_TUNABLES", "")])):
        return False
    _set_options(_KEEPING)

    # The worker of a DataLoader would hold on to the free pages, and nothing would trim its own heap.
    os.register_at_fork(before=pages.trim_heap, after_in_child=lambda: _set_options(_USUAL))
    return True


def _set_options(options: dict[int, int]) -> None:
    for option, value in options.items():
        ctypes.CDLL(None).mallopt(option, value)
