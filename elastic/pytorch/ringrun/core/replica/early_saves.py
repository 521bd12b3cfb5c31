"""Replica.save before the loop.

Every process runs that code, also a replacement and a resumed run, while one process would run it once. So a process that
continues a run may create files there, but those that it replaces are put back: the best model may be among them.
"""

from __future__ import annotations

import contextlib
import os
import stat
import sys
import threading
import time
from typing import Any, Callable

from .. import kept_files, writers
from ..environment import has_checkpoint, is_peer
from ..errors import note, refusal, script_line
from . import jobs


class EarlySaves:
    """The saves of a process before its first batch."""

    def __init__(self) -> None:
        self._is_watching = False
        self._thread: int | None = None  # while it is in the script's function
        self._began = 0  # when that was called
        self._kept: kept_files.KeptFiles | None = None  # of that call, if this process seems to continue a run
        self._has_run_begun: bool | None = None  # unknown until this process has joined
        self._created: set[str] = set()
        self._undone: list[Callable[[], object]] = []  # the functions whose files were put back
        self._notes: list[str] = []  # for a run that has begun

    def save(self, write: Callable[[], object]) -> None:
        """Calls write. In a process that seems to continue a run, the files that it has replaced are then put back."""
        if not is_peer() or self._thread is not None:
            write()
            return

        if not self._is_watching:
            self._is_watching = True
            writers.announce()
            sys.addaudithook(self._audit)

        continues = _may_continue_a_run() if self._has_run_begun is None else self._has_run_begun
        with contextlib.ExitStack() as stack:
            self._kept = None
            if continues:
                stack.enter_context(jobs.turn(jobs.TURN_TIME))  # another peer may be saving the same files for the run
                self._kept = stack.enter_context(kept_files.KeptFiles())
            else:
                kept_files.recover()
            self._call(write)

        if self._kept and self._kept.paths:
            self._undone.append(write)
        if self._has_run_begun is not None:  # the save is between replica.batches and the loop over its result
            self.settle(self._has_run_begun)

    def settle(self, has_run_begun: bool) -> None:
        """Is called when this process has joined, and so knows whether the files were the run's."""
        self._has_run_begun = has_run_begun
        if has_run_begun:
            for text in dict.fromkeys(self._notes):
                note(text)
        else:
            for write in self._undone:
                with writers.saving():
                    write()
        self._undone = []
        self._notes = []

    def _call(self, write: Callable[[], object]) -> None:
        with writers.saving():
            self._began = time.time_ns()
            self._thread = threading.get_ident()
            try:
                write()
            finally:
                self._thread = None

    def _audit(self, event: str, args: tuple[Any, ...]) -> None:
        if self._thread is None or self._thread != threading.get_ident():
            return

        self._thread = None  # keeping a file has events too
        try:
            for file in _files_at_stake(event, args):
                if isinstance(file, (str, bytes, os.PathLike)):  # and not a descriptor or a buffer
                    self._before_change(os.fsdecode(file), event, args)
        finally:
            self._thread = threading.get_ident()

    def _before_change(self, name: str, event: str, args: tuple[Any, ...]) -> None:
        """Keeps or notes a file that holds data of the run."""
        path = _path_of(name, follows_link=event in ("open", writers.EVENT))
        if self._kept and self._kept.has(path):
            return
        if not os.path.lexists(path):
            self._created.add(path)
        if path in self._created or "__pycache__" in path or name.startswith("/dev/std"):
            return
        if not self._destroys(path, event, args):
            return

        subject = f"{script_line()}: this process continues a run, and its save before the loop"
        if not self._kept:
            self._notes.append(f"{subject} has replaced {name}: give what training saves another name")
            return

        try:
            self._kept.keep(path)
        except OSError as error:
            raise refusal(
                f"this process continues a run, and cannot keep a copy of {name}, which its save before the loop would "
                f"replace: {error}. Skip that save if the file exists"
            ) from error
        self._notes.append(f"{subject} has no effect on {name}, which stays as the run has left it")

    def _destroys(self, path: str, event: str, args: tuple[Any, ...]) -> bool:
        """Returns whether an event takes data away from a path that exists."""
        if event == "os.mkdir" or (event == "open" and args[2] & os.O_EXCL):  # these fail
            return False

        info = os.lstat(path)
        is_source = event == "os.rename" and path == _path_of(os.fsdecode(args[0]), follows_link=False)
        if is_source and info.st_mtime_ns >= self._began:  # a draft, which a child process or native code has created
            return False
        if stat.S_ISDIR(info.st_mode):
            return is_source or event == "shutil.rmtree"
        return stat.S_ISLNK(info.st_mode) or (stat.S_ISREG(info.st_mode) and info.st_size > 0)


def _files_at_stake(event: str, args: tuple[Any, ...]) -> tuple[object, ...]:
    """Returns the files that an audit event creates, replaces or removes."""
    if event == "open":
        return args[:1] if args[2] & (os.O_TRUNC | os.O_EXCL) else ()
    if event == "os.rename":
        return args[:2]
    if event == "os.remove":
        return args[:1] if args[1] < 0 else ()  # rmtree passes the descriptor of a folder, and has its own event
    return args[:1] if event in (writers.EVENT, "os.mkdir", "shutil.rmtree") else ()


def _path_of(name: str, follows_link: bool) -> str:
    """Returns a real path. Unless follows_link is set, it may be that of a symbolic link itself."""
    folder, last = os.path.split(name)
    return (
        os.path.join(os.path.realpath(folder), last) if os.path.islink(name) and not follows_link else os.path.realpath(name)
    )


def _may_continue_a_run() -> bool:
    """Returns whether the launcher has started this worker later than the first ones, or there is a checkpoint."""
    return "RINGRUN_NEWCOMER" in os.environ or has_checkpoint()
