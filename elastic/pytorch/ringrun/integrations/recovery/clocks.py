"""Gives a spare the timers and the CPU clocks of its predecessor. This file imports no torch.

A fork has no timers, and its CPU clocks start at zero. Both continue from their values at the fork, as the script does.
If a timer kept its deadline instead, a watchdog that the script has since reset would ring at the takeover.
"""

from __future__ import annotations

import contextlib
import dataclasses
import faulthandler
import functools
import os
import resource
import signal
import sys
import threading
import time
import types
from collections.abc import Iterator
from typing import Any, Callable

from .notes import warn
from .patches import wrap_function

TIMERS = (signal.ITIMER_REAL, signal.ITIMER_VIRTUAL, signal.ITIMER_PROF)
TIMER_START = "_ringrun_started_at"  # an attribute of a threading.Timer

# What the predecessors have used: nanoseconds by clock, and seconds of user and system time by the argument of getrusage.
_nanoseconds: dict[int, int] = {}
_usage: dict[int, tuple[float, float]] = {}


@dataclasses.dataclass
class _Watchdog:
    """A call of faulthandler.dump_traceback_later. start takes the timeout, and period is 0 unless it repeats."""

    start: Callable[[float], None]
    due_at: float
    period: float


_watchdog: _Watchdog | None = None


def install() -> None:
    """Is called before the script, which may import the clocks by name."""
    for name, clock in (("process_time", time.CLOCK_PROCESS_CPUTIME_ID), ("thread_time", time.CLOCK_THREAD_CPUTIME_ID)):
        wrap_function(time, name, lambda plain, clock=clock: plain() + _used_before(clock) / 1e9)
        wrap_function(time, f"{name}_ns", lambda plain, clock=clock: plain() + _used_before(clock))
    wrap_function(time, "clock_gettime", lambda plain, clock: plain(clock) + _used_before(clock) / 1e9)
    wrap_function(time, "clock_gettime_ns", lambda plain, clock: plain(clock) + _used_before(clock))
    wrap_function(resource, "getrusage", lambda plain, who: _add_usage(plain(who), who))
    wrap_function(os, "times", lambda plain: _add_usage(plain(), resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))

    wrap_function(time, "sleep", _sleep)
    wrap_function(faulthandler, "dump_traceback_later", _start_watchdog)
    wrap_function(faulthandler, "cancel_dump_traceback_later", _cancel_watchdog)

    os.register_at_fork(after_in_child=_reset)

    @functools.wraps(threading.Timer.start)
    def start(timer: threading.Timer) -> None:
        vars(timer)[TIMER_START] = time.monotonic()
        super(threading.Timer, timer).start()

    timer_class: Any = threading.Timer
    timer_class.start = start


def is_asleep(frame: types.FrameType) -> bool:
    """Returns whether the thread with this innermost frame is in time.sleep."""
    return frame.f_code is _sleep.__code__


def _sleep(plain: Callable[[float], None], seconds: float) -> None:
    """Gives a sleeping thread a frame by which it can be told from a working one."""
    plain(seconds)


def save() -> Callable[[], None]:
    """Is called before a fork. Returns the function that restores the clocks and timers in the spare."""
    with contextlib.suppress(FileNotFoundError), open("/proc/self/timers", "rb") as listing:  # not every kernel has it
        if listing.read():
            warn(
                "-recover cannot restore a timer from timer_create: a spare would continue without it. Use signal.setitimer"
            )

    timers = {timer: signal.getitimer(timer) for timer in TIMERS}
    clocks = {clock: time.clock_gettime_ns(clock) for clock in (time.CLOCK_PROCESS_CPUTIME_ID, time.CLOCK_THREAD_CPUTIME_ID)}
    usage = {who: resource.getrusage(who)[:2] for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)}

    def restore() -> None:
        _nanoseconds.update(clocks)
        _usage.update(usage)
        for timer, (remaining, interval) in timers.items():
            signal.setitimer(timer, remaining or interval, interval)  # a periodic timer shows 0 while its signal is pending

    return restore


@contextlib.contextmanager
def without_watchdog() -> Iterator[None]:
    """Ends the thread of faulthandler during a fork. A spare would wait for it at its exit, and starts its own instead."""
    global _watchdog
    watchdog = _watchdog
    if watchdog is None:
        yield
        return

    remaining = watchdog.period or watchdog.due_at - time.monotonic()
    faulthandler.cancel_dump_traceback_later()
    process = os.getpid()
    try:
        yield
    finally:
        if os.getpid() != process:
            watchdog.due_at = time.monotonic() + remaining
        if remaining > 0:
            with contextlib.suppress(ValueError):  # the script has closed its file
                watchdog.start(remaining)
                _watchdog = watchdog


def _reset() -> None:
    global _watchdog
    _watchdog = None
    _nanoseconds.clear()
    _usage.clear()


def _start_watchdog(
    plain: Callable[..., None], timeout: float, repeat: bool = False, file: Any = None, exit: bool = False
) -> None:
    global _watchdog
    start = functools.partial(plain, repeat=repeat, file=sys.stderr if file is None else file, exit=exit)
    start(timeout)
    if repeat and not exit:
        warn("with -recover the period of faulthandler.dump_traceback_later begins anew whenever a spare is forked")
    _watchdog = _Watchdog(start, time.monotonic() + timeout, timeout if repeat and not exit else 0)


def _cancel_watchdog(plain: Callable[[], None]) -> None:
    global _watchdog
    plain()
    _watchdog = None


def _used_before(clock: int) -> int:
    if clock == time.CLOCK_THREAD_CPUTIME_ID and threading.current_thread() is not threading.main_thread():
        return 0
    return _nanoseconds.get(clock, 0)


def _add_usage(result: Any, *owners: int) -> Any:
    """Corrects a result that begins with the user time and the system time of each owner."""
    fields = list(result)
    for index, who in enumerate(owners):
        user, system = _usage.get(who, (0.0, 0.0))
        fields[2 * index] += user
        fields[2 * index + 1] += system
    return type(result)(fields)
