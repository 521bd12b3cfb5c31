"""Gives a spare the signals that its predecessor has received.

A signal comes from outside, so repeating the script does not repeat it. A rank therefore renews its spare after a handler
has run. In case it dies before that, it also counts its signals, and the spare raises the missing ones.
"""

from __future__ import annotations

import contextlib
import dataclasses
import signal
import sys
import threading
from collections.abc import Iterator
from typing import Any, Callable

from .notes import lasting_memory
from .patches import wrap_function

# These end a process by somebody's decision; see isAccident in keeper.go.
STOPS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)

# A spare gets these from its own children and timers.
REPEATED = (signal.SIGCHLD, signal.SIGALRM, signal.SIGVTALRM, signal.SIGPROF)


@dataclasses.dataclass
class _Handler:
    """Stands in for a handler of the script."""

    original: Callable[..., object]
    admit: Callable[[int], bool]

    def __call__(self, number: int, frame: Any) -> None:
        if self.admit(number):
            self.original(number, frame)


class Signals:
    """Sees each call of a signal handler.

    Args:
        is_rank: Returns whether this process is the rank, and not a child of it.
        on_signal: Gets the number of a signal before its handler runs.
    """

    def __init__(self, is_rank: Callable[[], bool], on_signal: Callable[[int], None]) -> None:
        self._is_rank = is_rank
        self._on_signal = on_signal
        self._handled = [0] * signal.NSIG
        self._most_handled = lasting_memory(8 * signal.NSIG).cast("q")  # by this process or a predecessor
        self._postponed: set[int] | None = None

    def install(self) -> None:
        """Wraps the handlers that are set now or later. The script still sees its own."""

        def wrap(handler: Any) -> Any:
            is_of_script = callable(handler) and handler is not signal.default_int_handler
            return _Handler(handler, self._admit) if is_of_script else handler

        def unwrap(handler: Any) -> Any:
            return handler.original if isinstance(handler, _Handler) else handler

        native = sys.modules["_signal"]  # the functions of the module signal call these
        wrap_function(native, "signal", lambda plain, number, handler: unwrap(plain(number, wrap(handler))))
        wrap_function(native, "getsignal", lambda plain, number: unwrap(plain(number)))

        if threading.current_thread() is threading.main_thread():
            for number in signal.valid_signals():
                handler = signal.getsignal(number)
                if wrap(handler) is not handler:
                    signal.signal(number, handler)

    def _admit(self, number: int) -> bool:
        if not self._is_rank():
            return True
        if self._postponed is not None:
            self._postponed.add(number)
            return False

        self._handled[number] += 1
        self._most_handled[number] = max(self._most_handled[number], self._handled[number])
        self._on_signal(number)
        return True

    @contextlib.contextmanager
    def postponed(self) -> Iterator[None]:
        """Keeps handlers from running in the middle of a fork. A mask cannot, since any thread may receive a signal."""
        numbers: set[int] = set()
        self._postponed = numbers
        try:
            yield
        finally:
            self._postponed = None
            with contextlib.ExitStack() as calls:  # it makes all calls, even if a handler raises an exception
                for number in numbers:
                    calls.callback(_call_handler, number)

    def was_told_to_stop(self) -> bool:
        """Returns whether the script has handled a signal that asks it to end."""
        return any(self._handled[number] for number in STOPS)

    def raise_missed(self) -> bool:
        """Raises the signals that a predecessor has handled, and this process has not. Returns whether there were any."""
        missed: list[int] = []
        for number, most in enumerate(self._most_handled):
            if number not in REPEATED:
                missed += [number] * (most - self._handled[number])

        for number in missed:
            _raise(number)
        return bool(missed)


def save_pending() -> Callable[[], None]:
    """Is called before a fork, with all signals blocked. Returns the function that makes the same ones pending again."""
    pending = signal.sigpending()

    def restore() -> None:
        for number in pending:
            _raise(number)

    return restore


def _raise(number: int) -> None:
    signal.pthread_kill(threading.main_thread().ident or 0, number)


def _call_handler(number: int) -> None:
    """Runs a handler without a second signal, which an event loop would see through signal.set_wakeup_fd."""
    handler = sys.modules["_signal"].getsignal.__wrapped__(number)
    if callable(handler):
        handler(number, sys._getframe())
