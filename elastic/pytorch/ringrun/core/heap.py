"""The heap of a script with a large model: it keeps the pages that every step needs, and few others.

By default glibc's malloc returns each large block to the system when it is freed, so every step pays a page fault for each
page of its gradients and activations. It also keeps the few bytes around an aligned block apart from it. The next gradient
of the same size then does not fit into the freed one, and the heap grows by several times the model.

A heap that keeps its pages grows in that way wherever a script keeps small results between large blocks, as an evaluation
does. No code of this package runs there, so a thread limits the growth between two steps.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import math
import os
import platform
import re
import signal
import threading
import time

import torch

from . import pages

LEAST_BYTES = 32 << 20  # of a model for which that matters
WASTE = 1 / 16  # of the model, by which the heap may grow
LEAST_ROOM = 128 << 20  # bytes by which it may always grow between two steps
LOOK_TIME = 0.025  # seconds between two looks at its size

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
        self._last_grown = math.inf  # in the step after the last trim
        self._limit = 0.0

    def step(self) -> None:
        """Is called at the same place in each step."""
        if not self._is_managed:
            return
        has_overflowed = ceiling.keep_pages()
        self._steps += 1
        if self._steps < self.first_trim:
            return

        used = pages.private_bytes()
        if self._trimmed_to and has_overflowed:  # this step does not show what steps need
            self.trim()
        elif self._trimmed_to:
            self._set_limit(used - self._trimmed_to)
        elif used > self._limit:
            self.trim()

    def _set_limit(self, grown: int) -> None:
        """Is called one step after a trim. A single step that needs far more than before may include an evaluation."""
        needed_by_step = min(grown, 2 * self._last_grown)
        self._last_grown = grown
        self._limit = self._trimmed_to + needed_by_step + max(WASTE * self._model_bytes, needed_by_step / 2)
        self._trimmed_to = 0
        ceiling.move_to(self._limit)

    def reserve(self, length: int) -> None:
        """Takes so many bytes from the system now, for later allocations."""
        if self._is_managed and not _is_configured_by_user():
            ceiling.keep_pages()
            ceiling.move_to(pages.private_bytes() + length)
            block = torch.empty(length, dtype=torch.uint8, device="cpu")
            pages.populate(block.data_ptr(), length)

    def trim(self) -> None:
        """Returns all freed memory now."""
        if self._is_managed:
            pages.trim_heap()
            self._trimmed_to = pages.private_bytes() if self._steps >= self.first_trim else 0


class Ceiling:
    """Lets malloc keep its pages while the process stays below a size, which rises with the memory that is in use.

    Attributes:
        lock: While another thread holds it, the watching thread changes nothing and has no open file.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self._thread: threading.Thread | None = None
        self._at_start = 0
        self._bytes = 0.0
        self._has_overflowed = False

    def keep_pages(self) -> bool:
        """Makes malloc keep its pages. Returns whether freed memory has overflowed the ceiling since the last call."""
        if _is_configured_by_user():
            return False

        with self.lock:
            if self._thread is None:
                self._start()
            _set_options(_KEEPING)
            has_overflowed = self._has_overflowed
            self._has_overflowed = False
        return has_overflowed

    def move_to(self, size: float) -> None:
        """Puts the ceiling a little above a size of the process."""
        with self.lock:
            self._bytes = size + LEAST_ROOM

    def restart(self) -> None:
        """Is called in a fork that takes the place of its parent."""
        if self._thread is not None:
            self._start_thread()

    def _start(self) -> None:
        self._at_start = pages.private_bytes()
        self.move_to(self._at_start)
        self._start_thread()

        # The worker of a DataLoader would hold on to the free pages, and nothing would trim its own heap.
        os.register_at_fork(before=pages.trim_heap, after_in_child=self._reset_in_child)

    def _reset_in_child(self) -> None:
        self.lock = threading.RLock()
        self._thread = None
        _set_options(_USUAL)

    def _start_thread(self) -> None:
        self._thread = threading.Thread(target=self._watch, name="ringrun", daemon=True)
        self._thread.start()

    def _watch(self) -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # they must interrupt the script's own thread
        while True:
            time.sleep(LOOK_TIME)
            with self.lock, contextlib.suppress(OSError):  # the script may have used up its descriptors
                self._look()

    def _look(self) -> None:
        size = pages.private_bytes()
        if size <= self._bytes:
            return

        pages.trim_heap()
        in_use = pages.private_bytes()
        allowed = in_use + max(LEAST_ROOM, (in_use - self._at_start) / 2)
        self._bytes = max(self._bytes, allowed)

        # Trimming alone would let the heap's range of addresses grow, until a fork fails.
        if size > allowed:
            _set_options(_USUAL)
            self._has_overflowed = True


ceiling = Ceiling()


@functools.cache
def _is_configured_by_user() -> bool:
    return bool(_USERS_CHOICE.search(" ".join([*os.environ, os.environ.get("GLIBC_TUNABLES", "")])))


def _set_options(options: dict[int, int]) -> None:
    for option, value in options.items():
        ctypes.CDLL(None).mallopt(option, value)
