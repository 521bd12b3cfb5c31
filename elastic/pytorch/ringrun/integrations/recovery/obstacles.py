"""Finds what would keep torch from computing in a fork of this process."""

from __future__ import annotations

import ctypes
import os
import re
from typing import Any

import torch

from ...core import devices
from ...core.errors import note
from .memory import mappings
from .notes import Obstacle
from .threads import Threads, check_threads


class Obstacles:
    """Checks the threads and devices of this process before each fork."""

    def __init__(self) -> None:
        self._pauses: list[Any] = []
        self._has_old_openmp = False

    def prepare(self) -> None:
        """Keeps the threads of torch from becoming obstacles."""
        self._prepare_openmp()

        # A spare must call this too; see Threads.restart. The call changes how MKL divides its work, so without it here
        # a spare could round differently than the rank.
        torch.set_num_threads(torch.get_num_threads())
        _start_autograd()

    def _prepare_openmp(self) -> None:
        """Deals with GNU OpenMP, which hangs in a fork unless its threads were ended before. Version 9 can do that."""
        for path in set(re.findall(rb"/.*/libgomp[^/\n]*", mappings())):
            library = ctypes.CDLL(os.fsdecode(path))
            if hasattr(library, "omp_pause_resource_all"):
                self._pauses.append(library.omp_pause_resource_all)
            elif b"/torch" in path or b"-packages/" not in path:
                self._has_old_openmp = True

        if self._has_old_openmp and torch.get_num_threads() > 1:
            note(
                "with -recover this build of torch computes in one thread, as under torchrun: "
                "its OpenMP library is too old to survive a fork"
            )
            torch.set_num_threads(1)

    def check(self) -> Threads:
        """Raises an Obstacle, or makes the process ready for a fork."""
        if devices.is_started():
            raise Obstacle("it uses a GPU, and a fork does not copy GPU memory")
        if self._has_old_openmp and torch.get_num_threads() > 1:
            raise Obstacle("its OpenMP library is too old to survive a fork: remove the call of torch.set_num_threads")

        soft_pause = 1
        for pause in self._pauses:
            pause(soft_pause)

        threads = check_threads()
        for writer in threads.writers:
            writer._queue.join()
        return threads


def _start_autograd() -> None:
    """Makes the first backward pass, in which autograd starts a thread for each GPU, while it sees that there is none.

    Once torch.compile has run, torch 2.16 from PyPI pretends to have GPUs, and autograd with threads fails in a fork.
    """
    if devices.is_available():
        return
    with torch.inference_mode(False), torch.enable_grad():
        x = torch.ones(1, device="cpu", requires_grad=True)
        torch.autograd.grad(x + 1, x)
