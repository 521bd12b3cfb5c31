"""Completes asynchronous collectives while the script does something else, as the threads of gloo do.

The peer runs a collective on its own, but this process must still copy the result into the tensor. The threads for that
exist only while there is something to complete. With -recover there are none, since a fork does not copy threads.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import threading
from typing import Callable

from ...core.errors import Error
from . import lifetime
from .channel import Channel
from .collectives import Group, Operation

POLL_EVERY = 0.01  # seconds; a script that waits takes its results itself, without this delay
EXIT_TIME = 1  # seconds for which the end of the script waits for a thread

_POLLER = "ringrun results"
_CALLER = "ringrun futures"

_is_exiting = threading.Event()
_lock = threading.RLock()  # guards the following
_unfinished: dict[Group, collections.deque[Operation]] = {}
_jobs: dict[object, collections.deque[Callable[[], None]]] = {}  # each queue has a thread
_is_polling = False


def has_threads() -> bool:
    """Returns whether this process may have the threads of this module."""
    return not lifetime.is_recovered() and not _is_exiting.is_set()


def is_in_job() -> bool:
    """Returns whether the caller is a job of run_later, which cannot wait for a later job."""
    return threading.current_thread().name == _CALLER


def follow(operation: Operation) -> None:
    """Makes sure that an operation gets its result, even if the script never waits for it."""
    global _is_polling
    with _lock:
        if not operation.is_message():  # a message may come at any time, and would hold up the queue
            _unfinished.setdefault(operation.group, collections.deque()).append(operation)
        if not _is_polling and has_threads():
            _is_polling = _start(_POLLER, functools.partial(_poll, operation.group.channel))


def finish_answered() -> None:
    """Completes the results of the followed operations that the peer has answered."""
    if not _unfinished:
        return
    with _lock:
        for group, queue in list(_unfinished.items()):
            while queue and queue[0].is_answered():
                queue.popleft().finish()
            if not queue:
                _unfinished.pop(group, None)


def run_later(queue: object, job: Callable[[], None]) -> None:
    """Runs a job in another thread, after the earlier jobs of the same queue."""
    with _lock:
        if queue in _jobs or _start(_CALLER, functools.partial(_run_jobs, queue)):
            _jobs.setdefault(queue, collections.deque()).append(job)
            return
    job()


def _start(name: str, target: Callable[[], None]) -> bool:
    try:
        threading.Thread(target=target, name=name, daemon=True).start()
    except RuntimeError:  # Python 3.12 starts no thread in an exit handler
        return False

    if _stop not in lifetime.at_exit:
        lifetime.at_exit.append(_stop)
    return True


def _poll(channel: Channel) -> None:
    global _is_polling
    with contextlib.suppress(Error):  # the peer has died, which the script's next wait reports
        while not _is_exiting.wait(POLL_EVERY):
            channel.poll()
            with _lock:
                finish_answered()
                if not channel.open and not _unfinished:
                    _is_polling = False
                    return


def _run_jobs(queue: object) -> None:
    while True:
        with _lock:
            if not _jobs[queue]:
                del _jobs[queue]
                return
            job = _jobs[queue].popleft()
        job()


def _stop() -> None:
    """Lets the threads end. One that returns from torch's C++ while Python shuts down would abort the process."""
    _is_exiting.set()
    for thread in threading.enumerate():
        if thread.name in (_POLLER, _CALLER):
            thread.join(EXIT_TIME)
