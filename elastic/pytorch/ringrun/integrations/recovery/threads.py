"""Lists the threads that a spare can start again or do without. A fork has none, so every other thread is an obstacle."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import torch

from . import pools
from .clocks import TIMER_START, is_asleep
from .notes import Obstacle, note_aside, warn

OUR_THREAD = "ringrun"
ARROW_TIME = 10.0  # seconds for which a fork waits for native threads
TIMER_TIME = 1.0  # likewise for the function of a timer, from its start

_waits_for_arrow = True


@dataclasses.dataclass
class Threads:
    """The threads at the time of a fork.

    Attributes:
        count: Torch's number of threads.
        idle_pools: Each ThreadPoolExecutor that has no task.
        writers: Those of TensorBoard. They keep nothing between two events.
        painters: Those that redraw a progress bar of the library rich, which Lightning uses.
        timers: The remaining seconds of each threading.Timer.
        sleepers: The names of the daemons that sleep between two looks at something.
    """

    count: int
    idle_pools: list[Any]
    writers: list[Any] = dataclasses.field(default_factory=list)
    painters: list[Any] = dataclasses.field(default_factory=list)
    timers: dict[threading.Timer, float] = dataclasses.field(default_factory=dict)
    sleepers: list[str] = dataclasses.field(default_factory=list)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Keeps the painters from drawing during a fork, since the spare would find their locks taken."""
        with contextlib.ExitStack() as held:
            for painter in self.painters:
                if not painter.live._lock.acquire(timeout=1):
                    raise Obstacle("a thread is drawing its progress bar, and a fork does not copy threads")
                held.callback(painter.live._lock.release)
            yield

    def restart(self) -> None:
        """Is called in a spare that takes over."""
        # This also makes torch abandon its pthreadpool, whose threads the fork has lost. New threads reuse their stacks,
        # so at the exit the old pool would wait for those, and a daemon thread never ends.
        torch.set_num_threads(self.count)

        for pool in self.idle_pools:
            pools.reset(pool)

        for writer in self.writers:  # tried with TensorBoard 2.20
            writer._queue.__init__(writer._queue.maxsize)
            _start_again(writer)

        for painter in self.painters:
            if not painter.done.is_set():
                painter.done = threading.Event()
                _start_again(painter)

        for timer, remaining in self.timers.items():
            if not timer.finished.is_set():
                threading.Event.__init__(timer.finished)  # the thread may have held its lock
                timer.interval = remaining
                _start_again(timer)

        for name in self.sleepers:
            note_aside(f"the thread {name!r} was asleep, and does not continue in the spare process that replaces this rank")


def _start_again(thread: threading.Thread) -> None:
    threading.Thread.__init__(thread, name=thread.name, daemon=thread.daemon)
    thread.start()


def check_threads() -> Threads:
    """Returns the threads that a spare starts again or does without, and raises an Obstacle if there are others."""
    found = Threads(torch.get_num_threads(), pools.await_idle())
    _check_native_threads()

    idle: set[threading.Thread] = set().union(*(pool._threads for pool in found.idle_pools))
    known = {thread.ident: thread for thread in threading.enumerate()}
    frames = sys._current_frames()
    del frames[threading.get_ident()]  # that would be a cycle, which keeps the variables of all callers alive

    for ident, frame in frames.items():
        thread = known.get(ident)
        kind = type(thread).__name__
        if thread is None:
            warn(f"-recover cannot restore the thread in {frame.f_code.co_name}: a spare would continue without it")
            continue
        if thread in idle or thread.name == OUR_THREAD or kind == "TMonitor":  # that is tqdm's
            continue
        if kind == "_ChildProcessObserver":  # Lightning's; it has nothing to observe, since a child would be an obstacle
            continue

        if kind == "_AsyncWriterThread":
            found.writers.append(thread)
        elif kind == "_RefreshThread" and hasattr(thread, "live"):
            found.painters.append(thread)
        elif isinstance(thread, threading.Timer) and type(thread).run is threading.Timer.run and _await_timer(thread):
            found.timers[thread] = _remaining_time(thread)
        elif isinstance(thread, threading.Timer) or (thread.daemon and is_asleep(frame)):
            found.sleepers.append(thread.name)
            warn(f"-recover cannot restore the sleeping thread {thread.name!r}: a spare would continue without it")
        else:
            raise Obstacle(f"it has the thread {thread.name!r}, and a fork does not copy threads")

    return found


def _remaining_time(timer: threading.Timer) -> float:
    return float(vars(timer)[TIMER_START] + timer.interval - time.monotonic())


def _await_timer(timer: threading.Timer) -> bool:
    """Lets the function of a timer end, since most are short. Returns False if it is still running."""
    remaining = _remaining_time(timer)
    if remaining <= 0:
        timer.join(max(TIMER_TIME + remaining, 0))
    return remaining > 0 or timer.finished.is_set()


class _NativeThread(NamedTuple):
    name: str
    is_asleep: bool
    waits_in: str  # a function of the kernel, or "0"


def _check_native_threads() -> None:
    """Accepts the pools of OpenMP, BLAS and Arrow, which start again after a fork. They spin, or wait for a futex."""
    if _waits_for_arrow and "pyarrow._dataset" in sys.modules:
        _await_arrow()

    for thread in _native_threads():
        if thread.name.startswith("pt_autograd"):
            raise Obstacle("autograd has a thread for an accelerator, and fails in a fork: hide the device from torch")
        if thread.is_asleep and thread.waits_in != "0" and "futex" not in thread.waits_in:
            warn(f"-recover cannot restore the native thread {thread.name!r}: a spare would continue without it")


def _await_arrow() -> None:
    """Lets Arrow finish reading ahead. A spare would wait forever for a task that was running at its fork."""
    global _waits_for_arrow
    deadline = time.monotonic() + ARROW_TIME
    quiet_looks = 0
    while quiet_looks < 2:  # during one look, a thread may pass its work to another
        quiet_looks = quiet_looks + 1 if all(thread.is_asleep for thread in _native_threads()) else 0
        if time.monotonic() > deadline:
            _waits_for_arrow = False
            warn("-recover cannot restore a native thread that is always busy: a spare would continue without it")
            return
        time.sleep(0.0002)


def _native_threads() -> list[_NativeThread]:
    tasks = set(os.listdir("/proc/self/task")) - {str(os.getpid())}
    tasks -= {str(thread.native_id) for thread in threading.enumerate() if type(thread).__name__ != "_DummyThread"}

    threads = []
    for task in tasks:
        with contextlib.suppress(OSError):  # it has just ended
            folder = Path("/proc/self/task", task)
            name, _, status = os.fsdecode((folder / "stat").read_bytes()).partition("(")[2].rpartition(") ")
            threads.append(_NativeThread(name, status.startswith("S"), (folder / "wchan").read_text()))
    return threads
