"""Signals that stop a run, in the script and in the workers of its DataLoaders."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
import types
from collections.abc import Iterator
from typing import Callable

from .peer import Peer, exit_now

NO_HANDLER = (signal.default_int_handler, signal.SIG_DFL, signal.SIG_IGN)


class Signals:
    """The handlers of the script. Handlers that it has installed itself stay as they are."""

    def __init__(self, peer: Peer) -> None:
        self._peer = peer
        self._claimed = False

    def catch_sigterm(self) -> None:
        """From now on SIGTERM lets this peer finish its step."""
        _install(signal.SIGTERM, self._on_sigterm)

    def claim_ctrl_c(self) -> None:
        """Asks for Ctrl-C as SIGINT once the script has its own handler; see signalForCtrlC in ringrun's source."""
        if not self._claimed and signal.getsignal(signal.SIGINT) not in NO_HANDLER:
            self._claimed = True
            _install(signal.SIGURG, lambda *_: None)

    def _on_sigterm(self, *_: object) -> None:
        if not self._peer.is_open():
            exit_now(-signal.SIGTERM)
        self._peer.process.send_signal(signal.SIGUSR1)


def _install(number: int, handler: Callable[[int, types.FrameType | None], None]) -> None:
    if threading.current_thread() is threading.main_thread() and signal.getsignal(number) == signal.SIG_DFL:
        signal.signal(number, handler)


@contextlib.contextmanager
def sigterm_blocked() -> Iterator[None]:
    """Lets the processes that are started meanwhile inherit a blocked SIGTERM, until WorkerInit runs in them."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


class WorkerInit:
    """The worker_init_fn of a DataLoader. Its worker outlives a SIGTERM to all processes, as Slurm and systemd send it.

    The script needs the worker to finish its step. A SIGTERM from the script itself still ends the worker.
    """

    def __init__(self, own_init: Callable[[int], None] | None) -> None:
        self.own_init = own_init
        self.script = os.getpid()

    def __call__(self, worker: int) -> None:
        os.setpgid(0, 0)
        if hasattr(signal, "sigwaitinfo"):
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
            threading.Thread(target=self._await_script, daemon=True).start()
        else:  # macOS does not name the sender
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])

        if self.own_init:
            self.own_init(worker)

    def _await_script(self) -> None:
        while signal.sigwaitinfo([signal.SIGTERM]).si_pid != self.script:
            pass
        os._exit(0)
