"""Keeps the heap of a script from wasting the memory that a shared model has saved.

glibc's malloc keeps the few bytes around an aligned block apart from it. The next gradient of the same size then does not
fit into the freed one, and the heap grows by several times the model.
"""

from __future__ import annotations

import ctypes

from . import pages

LEAST_BYTES = 32 << 20  # of a model for which that matters
FIRST_TRIM = 3  # steps, after which the copies that a loop makes at its start have been freed
WASTE = 1 / 16  # of the model, by which the heap may grow


class Trimmer:
    """Returns freed memory to the system, but so rarely that steps do not spend their time in getting it back."""

    def __init__(self, model_bytes: int) -> None:
        self._model_bytes = model_bytes
        self._steps = 0
        self._trimmed_to = 0  # if that was in the last step
        self._limit = 0.0

        if model_bytes >= LEAST_BYTES:
            largest_fast_block = 1  # without fast bins the heap grows much more slowly
            getattr(ctypes.CDLL(None), "mallopt", lambda *_: None)(largest_fast_block, 0)

    def step(self) -> None:
        """Is called at the same place in each step."""
        self._steps += 1
        if self._model_bytes < LEAST_BYTES or self._steps < FIRST_TRIM:
            return

        used = _private_bytes()
        if self._trimmed_to:
            needed_by_step = used - self._trimmed_to
            self._limit = used + max(WASTE * self._model_bytes, needed_by_step / 2)
            self._trimmed_to = 0
        elif used > self._limit:
            pages.trim_heap()
            self._trimmed_to = _private_bytes()


def _private_bytes() -> int:
    with open("/proc/self/statm", "rb") as file:
        resident, shared = map(int, file.read().split()[1:3])
    return (resident - shared) * pages.PAGE
