"""Lets the peer read the script's stacks, for a step that hangs and for `ringrun stacks`. This file imports no torch.

For each byte in one pipe, a thread writes the stacks into another. That thread cannot run while native code holds the GIL.
The peer then sends it a signal, whose handler needs no GIL. The signal is not the first choice, because its handler may
crash if the stacks change while it reads them. Neither way interrupts a system call of the script.

The other end is in elastic/internal/stacks.
"""

from __future__ import annotations

import _thread
import contextlib
import faulthandler
import os
import queue
import signal
import sys
import threading
from collections.abc import Iterator

VARIABLE = "RINGRUN_STACKS"

# A real-time signal of Linux. Libraries take theirs from the ends of that range, and elastic/event has 50 and 51.
_SIGNAL = 52

# The peer's end of the pipe that do_without_thread has made.
_signalled_answers: int | None = None


def do_without_thread() -> None:
    """Lets the main thread report its own stack on the signal. Unlike a thread, that also works in a fork."""
    global _signalled_answers
    _signalled_answers, _ = _open_answers(all_threads=False)


@contextlib.contextmanager
def offer() -> Iterator[tuple[str, list[int]]]:
    """Yields the value of VARIABLE, and the descriptors, for a peer that starts in this block."""
    if _signalled_answers is not None:
        yield f"{_signalled_answers} 0 0 {_SIGNAL}", [_signalled_answers]
        return

    their_answers, answers = _open_answers(all_threads=True)
    requests, their_requests = os.pipe()
    try:
        thread = _start_thread(requests, answers)
        yield f"{their_answers} {their_requests} {thread} {_SIGNAL}", [their_answers, their_requests]
    finally:
        os.close(their_answers)
        os.close(their_requests)


def _open_answers(all_threads: bool) -> tuple[int, int]:
    theirs, ours = os.pipe()
    os.set_blocking(theirs, False)  # the peer reads with a deadline
    os.set_blocking(ours, False)  # a full pipe must not stop the script

    if sys.platform == "linux":
        faulthandler.register(_SIGNAL, ours, all_threads=all_threads)
    return theirs, ours


def _start_thread(requests: int, answers: int) -> int:
    """Returns its native ID. The module threading does not know it, since a script may join all threads listed there."""
    started: queue.SimpleQueue[int] = queue.SimpleQueue()
    _thread.start_new_thread(_serve, (requests, answers, started))
    return started.get()


def _serve(requests: int, answers: int, started: queue.SimpleQueue[int]) -> None:
    # Other signals must interrupt the script's own thread.
    signal.pthread_sigmask(signal.SIG_SETMASK, set(map(int, signal.valid_signals())) - {_SIGNAL})
    started.put(threading.get_native_id())

    with contextlib.suppress(OSError), open(requests, "rb", buffering=0) as pipe:
        while pipe.read(4096):
            faulthandler.dump_traceback(answers, all_threads=True)
