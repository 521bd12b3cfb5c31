"""Lets a process with a ThreadPoolExecutor fork between two tasks. This file imports no torch.

The library datasets reads its shards in such a pool. An idle pool needs no threads, since it starts them on demand.
The private names were tried with Python 3.11 and 3.14.
"""

from __future__ import annotations

import functools
import os
import queue
import sys
import threading
import time
import weakref
from typing import Any

from ...core.imports import when_imported

TASK_TIME = 1.0  # seconds for which a fork waits for the tasks
REST_TIME = 30.0  # seconds without such a wait after it has failed, so that long tasks do not slow down the training

_unfinished: weakref.WeakKeyDictionary[Any, set[Any]] = weakref.WeakKeyDictionary()  # futures by pool
_next_wait = 0.0


def install() -> None:
    """Is called before the script."""
    when_imported("concurrent.futures.thread", _track_tasks)


def _track_tasks(module: Any) -> None:
    plain = module.ThreadPoolExecutor.submit

    @functools.wraps(plain)
    def submit(pool: Any, /, *args: Any, **kwargs: Any) -> Any:
        future = plain(pool, *args, **kwargs)
        futures = _unfinished.setdefault(pool, set())
        futures.add(future)
        future.add_done_callback(futures.discard)
        return future

    module.ThreadPoolExecutor.submit = submit
    os.register_at_fork(after_in_child=_unfinished.clear)


def await_idle() -> list[Any]:
    """Returns the pools once all are idle, or none if that takes too long. A task of one pool may start one of another."""
    global _next_wait
    began = time.monotonic()
    while not all(map(_is_idle, _pools())):
        if began < _next_wait:
            return []
        if time.monotonic() > began + TASK_TIME:
            _next_wait = began + REST_TIME
            return []
        time.sleep(0.001)
    return _pools()


def _pools() -> list[Any]:
    """Leaves out the pools with an initializer, since their threads have state."""
    pools = []
    for pool in filter(None, (reference() for reference in _unfinished.keyrefs())):
        if not _has_initializer(pool):
            pools.append(pool)
    return pools


def _has_initializer(pool: Any) -> bool:
    if hasattr(pool, "_initializer"):
        return pool._initializer is not None
    return getattr(pool._create_worker_context(), "initializer", True) is not None  # Python 3.14


def _is_idle(pool: Any) -> bool:
    if _unfinished[pool]:
        return False

    # A thread may still be running the callbacks of a future.
    frames = (sys._current_frames().get(thread.ident) for thread in list(pool._threads) if thread.is_alive())
    return all(frame is None or frame.f_code.co_name == "_worker" for frame in frames)


def reset(pool: Any) -> None:
    """Makes a pool in a spare forget its threads."""
    pool._threads = set()
    pool._idle_semaphore = threading.Semaphore(0)
    pool._work_queue = queue.SimpleQueue()
