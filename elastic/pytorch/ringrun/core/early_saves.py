"""Replica.save before the loop.

Every process runs that code, also a replacement and a resumed run, while one process would run it once. So a process that
continues a run may create files there, but must not replace any: the best model may be among them.
"""

from __future__ import annotations

import os
import sys
import threading
from typing import Any, Callable

from . import writers
from .environment import has_checkpoint, is_peer
from .errors import note, script_line


class _Kept(BaseException):
    """Ends the script's function before it replaces a file. The script's own handlers of Exception let it pass."""


class EarlySaves:
    """The saves of a process before its first batch."""

    def __init__(self) -> None:
        self._is_watching = False
        self._thread: int | None = None  # while it is in a save
        self._has_run_begun: bool | None = None  # unknown until this process has joined
        self._created: set[str] = set()
        self._ended: list[Callable[[], object]] = []  # the functions that were ended early
        self._notes: list[str] = []  # for a run that has begun

    def save(self, write: Callable[[], object]) -> None:
        """Calls write. In a process that seems to continue a run, write ends at the first file that it would replace."""
        if not is_peer() or self._thread is not None:
            write()
            return

        if not self._is_watching:
            self._is_watching = True
            writers.announce()
            sys.addaudithook(self._audit)

        self._thread = threading.get_ident()
        try:
            write()
        except _Kept:
            self._ended.append(write)
        finally:
            self._thread = None

        if self._has_run_begun is not None:  # the save is between replica.batches and the loop over its result
            self.settle(self._has_run_begun)

    def settle(self, has_run_begun: bool) -> None:
        """Is called when this process has joined, and so knows whether the files were the run's."""
        self._has_run_begun = has_run_begun
        if has_run_begun:
            for text in dict.fromkeys(self._notes):
                note(text)
        else:
            for write in self._ended:
                write()
        self._ended = []
        self._notes = []

    def _audit(self, event: str, args: tuple[Any, ...]) -> None:
        if self._thread is None or self._thread != threading.get_ident():
            return
        file = _file_at_stake(event, args)
        if not isinstance(file, (str, bytes, os.PathLike)):  # a descriptor or a buffer
            return

        path = os.path.realpath(os.fsdecode(file))
        if not os.path.exists(path):
            self._created.add(path)
        if event == "os.mkdir" or (event == "open" and args[2] & os.O_EXCL):  # these fail on a file that exists
            return

        is_data = (os.path.isfile(path) and os.path.getsize(path) > 0) or event == "shutil.rmtree"
        if path in self._created or not is_data or "__pycache__" in path or os.fsdecode(file).startswith("/dev/std"):
            return

        subject = f"{script_line()}: this process continues a run, and its save before the loop"
        continues = _may_continue_a_run() if self._has_run_begun is None else self._has_run_begun
        if continues:
            self._notes.append(f"{subject} has ended at {os.fsdecode(file)}, which stays as the run has left it")
            raise _Kept
        self._notes.append(f"{subject} has replaced {os.fsdecode(file)}: give what training saves another name")


def _file_at_stake(event: str, args: tuple[Any, ...]) -> object:
    """Returns the file that an audit event creates, replaces or removes, or None."""
    if event == "open":
        return args[0] if args[2] & (os.O_TRUNC | os.O_EXCL) else None
    if event == "os.rename":
        return args[1]
    if event == "os.remove":
        return args[0] if args[1] < 0 else None  # rmtree passes the descriptor of a folder, and has its own event
    return args[0] if event in (writers.EVENT, "os.mkdir", "shutil.rmtree") else None


def _may_continue_a_run() -> bool:
    """Returns whether the launcher has started this worker later than the first ones, or there is a checkpoint."""
    return "RINGRUN_NEWCOMER" in os.environ or has_checkpoint()
