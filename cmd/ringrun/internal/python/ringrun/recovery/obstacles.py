"""Finds what would keep a fork of this process from being a whole copy of it."""

from __future__ import annotations

import contextlib
import ctypes
import dataclasses
import linecache
import multiprocessing
import os
import re
import sys
import threading
from typing import Any

import torch

from ..errors import note
from .appends import note_aside

OUR_THREAD = "ringrun"

# A mapping that can be written, and that a fork would share.
SHARED_MAPPING = re.compile(rb"([0-9a-f]+)-\S+ rw.s \S+ \S+ \S+ *(.*)")

# Such mappings hold no state of the script: semaphores, as tqdm has one, and the mark of an OpenMP runtime.
STATELESS = (b"/dev/shm/sem.", b"/dev/shm/__KMP_")


class Obstacle(Exception):
    """A rank cannot have a spare now, or its spare cannot take over. The text completes "it cannot be recovered:"."""


@dataclasses.dataclass
class Threads:
    """The threads at the time of a fork, which has none of them.

    Attributes:
        count: Torch's number of threads.
        writers: Those of TensorBoard. They keep nothing between two events.
        sleepers: The names of timers, and of daemons that sleep between two looks at something.
    """

    count: int
    writers: list[Any] = dataclasses.field(default_factory=list)
    sleepers: list[str] = dataclasses.field(default_factory=list)

    def restart(self) -> None:
        """Is called in a spare that takes over."""
        if torch.get_num_threads() != self.count:
            torch.set_num_threads(self.count)

        for writer in self.writers:  # tried with TensorBoard 2.20
            writer._queue.__init__(writer._queue.maxsize)
            threading.Thread.__init__(writer, daemon=True)
            writer.start()

        for name in self.sleepers:
            note_aside(f"the thread {name!r} was asleep, and does not continue in the spare process that replaces this rank")


class Obstacles:
    """Checks this process before each fork.

    Attributes:
        may_have_children: Is set when the script starts a process. Looking for children takes a while.
    """

    def __init__(self, own_mappings: list[int]) -> None:
        self.may_have_children = True
        self._own_mappings = own_mappings
        self._pauses: list[Any] = []
        self._has_old_openmp = False

    def prepare(self) -> None:
        """Keeps the threads of torch from becoming obstacles."""
        self._prepare_openmp()
        _start_autograd()

    def _prepare_openmp(self) -> None:
        """Deals with GNU OpenMP, which hangs in a fork unless its threads were ended before. Version 9 can do that."""
        for path in set(re.findall(rb"/.*/libgomp[^/\n]*", _mappings())):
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

    def check(self, own_children: set[int]) -> Threads:
        """Raises an Obstacle, or makes the process ready for a fork."""
        if torch.cuda.is_initialized():
            raise Obstacle("it uses a GPU, and a fork does not copy GPU memory")
        if self._has_old_openmp and torch.get_num_threads() > 1:
            raise Obstacle("its OpenMP library is too old to survive a fork: remove the call of torch.set_num_threads")
        threads = check_threads()
        self._check_children(own_children)
        self._check_mappings()

        for writer in threads.writers:
            writer._queue.join()
        soft_pause = 1
        for pause in self._pauses:
            pause(soft_pause)
        return threads

    def _check_children(self, own: set[int]) -> None:
        if any(child.pid not in own for child in multiprocessing.active_children()):
            raise Obstacle("it has child processes from multiprocessing, other than the forked workers of a DataLoader")
        if not self.may_have_children:
            return

        for pid in filter(str.isdigit, os.listdir("/proc")):
            with contextlib.suppress(OSError):  # it has just ended
                state, parent = stat_fields(pid)[:2]
                if int(parent) == os.getpid() and state != b"Z" and int(pid) not in own:
                    _check_child(pid)
        self.may_have_children = False

    def _check_mappings(self) -> None:
        for line in _mappings().splitlines():
            shared = b"s " in line[:40] and SHARED_MAPPING.match(line)
            if shared and int(shared[1], 16) not in self._own_mappings and not shared[2].startswith(STATELESS):
                raise Obstacle(f"it can write to {os.fsdecode(shared[2])} in shared memory, which a fork does not copy")


def _start_autograd() -> None:
    """Makes the first backward pass, in which autograd starts a thread for each GPU, while it sees that there is none.

    Once torch.compile has run, torch 2.16 for CUDA pretends to have GPUs, and autograd with threads fails in a fork.
    """
    if torch.cuda.is_available():
        return
    with torch.inference_mode(False), torch.enable_grad():
        x = torch.ones(1, device="cpu", requires_grad=True)
        torch.autograd.grad(x + 1, x)


def check_threads() -> Threads:
    """Returns the threads that a spare can do without, and raises an Obstacle if there are others."""
    found = Threads(torch.get_num_threads())
    for thread in threading.enumerate():
        kind = type(thread).__name__
        if thread is threading.current_thread() or thread.name == OUR_THREAD or kind == "TMonitor":  # that is tqdm's
            continue

        if kind == "_AsyncWriterThread":
            found.writers.append(thread)
        elif isinstance(thread, threading.Timer) or (thread.daemon and _is_asleep(thread)):
            found.sleepers.append(thread.name)
        else:
            raise Obstacle(f"it has the thread {thread.name!r}, and a fork does not copy threads")
    return found


def _is_asleep(thread: threading.Thread) -> bool:
    frame = sys._current_frames().get(thread.ident or 0)
    return frame is not None and "sleep(" in linecache.getline(frame.f_code.co_filename, frame.f_lineno or 0)


def _check_child(pid: str) -> None:
    with open(f"/proc/{pid}/cmdline", errors="replace") as file:
        command = file.read().replace("\0", " ").strip()
    if "multiprocessing.resource_tracker" not in command:
        raise Obstacle(f"it has the child process {pid} ({command[:80]}), which a fork does not copy")


def _mappings() -> bytes:
    with open("/proc/self/maps", "rb") as file:
        return file.read()


def stat_fields(process: str) -> list[bytes]:
    """Returns the fields of /proc/PID/stat from the third on."""
    with open(f"/proc/{process}/stat", "rb") as file:
        return file.read().rpartition(b")")[2].split()
