"""Deals with child processes, which do not become the children of a fork."""

from __future__ import annotations

import contextlib
import gc
import multiprocessing
import multiprocessing.heap
import multiprocessing.util
import os
import subprocess
import time

from .notes import Obstacle, warn

LOOK_EVERY = 10.0  # seconds; native code can start a process unnoticed


class Children:
    """Checks the children of this process. Listing them takes a while, so not every check does that."""

    def __init__(self) -> None:
        self._next_look = 0.0
        self._zombies: set[int] = set()
        self._native: set[str] = set()

    def expect_more(self) -> None:
        """Is called when the script starts a process."""
        self._next_look = 0.0

    def check(self, own: set[int]) -> None:
        """Raises an Obstacle if a child is running, other than ringrun's own. One from native code only gets a note."""
        if any(child.pid not in own for child in multiprocessing.active_children()):
            raise Obstacle("it has child processes from multiprocessing, other than the forked workers of a DataLoader")
        if time.monotonic() < self._next_look:
            return

        zombies = set()
        for pid in filter(str.isdigit, os.listdir("/proc")):
            with contextlib.suppress(OSError):  # it has just ended
                state, parent = stat_fields(pid)[:2]
                if int(parent) != os.getpid() or int(pid) in own:
                    continue
                if state == b"Z":
                    zombies.add(int(pid))
                else:
                    self._check_child(pid)

        if zombies - self._zombies:
            _collect_statuses(zombies - self._zombies)
        self._zombies = zombies
        self._next_look = time.monotonic() + LOOK_EVERY

    def _check_child(self, pid: str) -> None:
        with open(f"/proc/{pid}/cmdline", errors="replace") as file:
            command = file.read().replace("\0", " ").strip()
        if "multiprocessing.resource_tracker" in command or pid in self._native:
            return

        is_expected = not self._next_look
        if is_expected:
            raise Obstacle(f"it has the child process {pid} ({command[:80]}), which a fork does not copy")
        self._native.add(pid)
        warn(f"-recover cannot restore the child process {pid} ({command[:80]}): it would not be a child of a spare")


def _collect_statuses(zombies: set[int]) -> None:
    """Stores the exit statuses of children in their Popen objects. In a spare, Popen.wait would make up the status 0."""
    for each in gc.get_objects():
        if issubclass(type(each), subprocess.Popen) and getattr(each, "pid", None) in zombies:
            each.poll()
            zombies.remove(each.pid)

    for pid in zombies:
        warn(f"-recover cannot restore the exit status of the child process {pid}: a spare would fail to wait for it")


def adopt_objects() -> None:
    """Is called in a spare that takes over. The objects of multiprocessing work only in the process that has made them."""
    vars(multiprocessing.process)["_children"].clear()  # the old workers; Python would wait for them at its exit
    for process in vars(multiprocessing.process)["_dangling"]:
        process._parent_pid = os.getpid()
    for finalizer in list(vars(multiprocessing.util)["_finalizer_registry"].values()):
        finalizer._pid = os.getpid()
    vars(multiprocessing.heap.BufferWrapper)["_heap"]._lastpid = os.getpid()


def stat_fields(process: str) -> list[bytes]:
    """Returns the fields of /proc/PID/stat from the third on."""
    with open(f"/proc/{process}/stat", "rb") as file:
        return file.read().rpartition(b")")[2].split()
