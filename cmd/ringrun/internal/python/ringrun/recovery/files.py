"""Sees each change that the script makes outside of its process, so that a spare repeats none by mistake.

A spare is forked before a change to a file. If it takes over, the change may have been made or not. So it first undoes
the change as far as needed to make it again: it removes a new link, or brings back the source of a rename. Files that
were written before that change are never touched.
"""

from __future__ import annotations

import contextlib
import dataclasses
import fcntl
import functools
import os
import shutil
import signal
import stat
import sys
import threading
import traceback
from typing import Any, Callable

import torch

from ..imports import when_imported
from .appends import Appends
from .obstacles import Obstacle

Undo = Callable[[], None]

# The audit events after which a rank has no spare until its next collective.
COMMANDS = {
    "os.fork": "has started a process",
    "os.forkpty": "has started a process",
    "os.posix_spawn": "has run a command",
    "os.system": "has run a command",
    "subprocess.Popen": "has run a command",
    "sqlite3.connect": "has opened a database",
}

plain_kill = os.kill


@dataclasses.dataclass
class OpenFile:
    """A file that is open at a fork. Both processes then share its offset."""

    descriptor: int
    flags: int
    offset: int
    version: tuple[int, int] | None = None  # of one that must not change, since the script may read what it writes


def list_open_files() -> list[OpenFile]:
    """Returns the regular files of this process."""
    found = []
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        with contextlib.suppress(OSError):  # the listing had one of its own
            if stat.S_ISREG(os.fstat(descriptor).st_mode):
                flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
                found.append(OpenFile(descriptor, flags, os.lseek(descriptor, 0, os.SEEK_CUR)))
    return found


@dataclasses.dataclass
class Offsets:
    """The open files of a spare."""

    files: list[OpenFile]

    def restore(self) -> None:
        """Lets the spare read, or overwrite, the same bytes as its predecessor."""
        for file in self.files:
            if file.version is not None:
                _check_unchanged(_path_of(file.descriptor), file.version)
            os.lseek(file.descriptor, file.offset, os.SEEK_SET)


class Watch:
    """Reports the changes before they are made.

    Args:
        appends: Takes care of appending, which needs no fork.
        before_change: Gets the function that undoes a change.
        before_command: Gets a value of COMMANDS.
        is_on: Returns whether the script itself is running.
    """

    def __init__(
        self,
        appends: Appends,
        before_change: Callable[[Undo], None],
        before_command: Callable[[str], None],
        is_on: Callable[[], bool],
    ) -> None:
        self._appends = appends
        self._report_change = before_change
        self._before_command = before_command
        self._is_on = is_on
        self._rewritten: set[str] = set()  # the files that were last opened with "w+" or "x+"

    def install(self) -> None:
        """Begins to watch."""
        handlers: dict[str, Callable[..., Undo | None]] = {
            "open": self._open,
            "os.link": lambda _, path, __, folder: _create(_path_of(path, folder)),
            "os.symlink": lambda _, path, folder: _create(_path_of(path, folder)),
            "os.remove": lambda path, folder: _remove(_path_of(path, folder), lambda name: open(name, "x").close()),
            "os.rmdir": lambda path, folder: _remove(_path_of(path, folder), os.mkdir),
            "os.rename": lambda old, new, here, there: _rename(_path_of(old, here), _path_of(new, there)),
            "os.truncate": lambda *_: _nothing,
        }
        events = {*handlers, *COMMANDS}

        def audit(event: str, args: tuple[Any, ...]) -> None:
            if event not in events or not self._is_on():
                return
            if event in COMMANDS:
                self._before_command(COMMANDS[event])
                return

            undo = None
            with contextlib.suppress(OSError, ValueError):  # the call itself will fail too
                undo = handlers[event](*args)
            if undo is not None:
                self._before_change(undo)

        sys.addaudithook(audit)
        self._watch_folders()
        self._watch_signals()

        # These write without Python. Tried with torch 1.13 and 2.13, and safetensors 0.8.
        self._watch_writer(torch.serialization._open_zipfile_writer_file, "__init__")
        for name in ("safetensors.torch", "safetensors.numpy"):
            when_imported(name, lambda module: self._watch_writer(module, "serialize_file"))

    def _before_change(self, undo: Undo) -> None:
        """Reports a change, unless it is one of the package filelock. That forbids a fork, and its files hold no result."""
        if not any(frame.f_globals.get("__package__") == "filelock" for frame, _ in traceback.walk_stack(sys._getframe())):
            self._report_change(undo)

    def _watch_writer(self, owner: Any, name: str) -> None:
        plain = getattr(owner, name)

        def write(*args: Any, **kwargs: Any) -> Any:
            if self._is_on():
                self._before_change(_nothing)
            return plain(*args, **kwargs)

        setattr(owner, name, write)

    def _watch_folders(self) -> None:
        """Lets a spare accept the folder that its predecessor has made. Other ranks may be using it already."""
        plain = os.mkdir

        @functools.wraps(plain)
        def mkdir(path: Any, mode: int = 0o777, *, dir_fd: int | None = None) -> None:
            process = os.getpid()
            whole = _path_of(path, dir_fd)
            if self._is_on() and not os.path.lexists(whole):
                self._before_change(_nothing)
            if os.getpid() == process or not os.path.isdir(whole):
                plain(path, mode, dir_fd=dir_fd)

        vars(os)["mkdir"] = mkdir

    def _watch_signals(self) -> None:
        """Sends no signal twice. That includes the one by which a script kills itself, to try -recover."""
        sent = self._appends.stream("signals")

        @functools.wraps(plain_kill)
        def kill(pid: int, number: int) -> None:
            def send(mark: bytes) -> int:
                plain_kill(pid, number)
                return len(mark)

            has_handler = pid == os.getpid() and number and callable(signal.getsignal(number))
            if number and not has_handler and threading.current_thread() is threading.main_thread():
                sent.write(send, 2, b".")
            else:
                plain_kill(pid, number)

        vars(os)["kill"] = kill

    def _open(self, file: Any, _: str | None, flags: int) -> Undo | None:
        if isinstance(file, int):
            return None
        if not flags & (os.O_WRONLY | os.O_RDWR | os.O_CREAT):
            self._appends.note_reading(os.path.abspath(os.fsdecode(file)))
            return None

        path = os.path.realpath(os.fsdecode(file))
        exists = os.path.exists(path)
        if _holds_no_result(path) or (exists and not os.path.isfile(path)):
            return None

        if flags & os.O_APPEND:
            stream = self._appends.stream(path)
            needs_fork = stream.is_observed or not exists
            stream.is_observed = False
            return _nothing if needs_fork else None

        if flags & os.O_RDWR and exists and not flags & os.O_TRUNC:
            self._rewritten.discard(path)
            return functools.partial(_check_unchanged, path, _version_of(path))
        if flags & os.O_RDWR:
            self._rewritten.add(path)
        return _create(path) if flags & os.O_EXCL else _nothing

    def open_files(self) -> Offsets:
        """Returns what a spare must know of the files that are open now."""
        files = [file for file in list_open_files() if not file.flags & os.O_APPEND]
        files = [file for file in files if not _holds_no_result(_path_of(file.descriptor))]
        for file in files:
            if file.flags & os.O_RDWR and os.fstat(file.descriptor).st_nlink:
                path = _path_of(file.descriptor)
                file.version = None if path in self._rewritten else _version_of(path)
        return Offsets(files)


def _path_of(file: Any, folder: int | None = None) -> str:
    if isinstance(file, int):
        return os.readlink(f"/proc/self/fd/{file}")
    return os.path.join(os.getcwd() if folder is None or folder < 0 else _path_of(folder), os.fsdecode(file))


def _holds_no_result(path: str) -> bool:
    return "/__pycache__" in path or path.startswith("/proc/") or path.endswith(".lock")


def _version_of(path: str) -> tuple[int, int]:
    info = os.stat(path)
    return info.st_mtime_ns, info.st_size


def _check_unchanged(path: str, version: tuple[int, int]) -> None:
    if _version_of(path) != version:
        raise Obstacle(f"it has changed {path} in place, which cannot be repeated safely")


def _nothing() -> None:
    """Is the Undo of a change that can be made twice."""


def _create(path: str) -> Undo | None:
    if os.path.lexists(path) or _holds_no_result(path):
        return None
    return lambda: os.unlink(path) if os.path.lexists(path) else None


def _remove(path: str, create: Callable[[str], None]) -> Undo | None:
    if not os.path.lexists(path) or _holds_no_result(path):
        return None
    return lambda: None if os.path.lexists(path) else create(path)


def _rename(old: str, new: str) -> Undo | None:
    def bring_back(_: str) -> None:
        if stat.S_ISREG(os.lstat(new).st_mode):
            shutil.copy2(new, old)  # a script renames a checkpoint so that there always is a whole one
        else:
            os.rename(new, old)

    return _remove(old, bring_back)
