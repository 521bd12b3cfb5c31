"""Keeps files aside while a function replaces them, and puts them back, also after the death of its process.

A file or a folder gets a hidden name beside its own, and a copy takes its place. Before that its path is added to two
lists, which the process has locked. One is beside it, for peers that share that folder. The other is in the working
directory, where each save looks. So a list that nobody has locked tells what is still to be put back.

A guard process runs this file, so it imports only the standard library and locks.py.
"""

from __future__ import annotations

import contextlib
import math
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import BinaryIO

if __name__ == "__main__":  # the guard has no package
    sys.path.append(os.path.dirname(__file__))
    from locks import Lock  # type: ignore[import-not-found]
else:
    from .locks import Lock

LIST = ".ringrun-kept"
PATIENCE = 30.0  # seconds that a save waits for a process that keeps files, which may be frozen


class KeptFiles:
    """A context manager, which puts back at its end what it was told to keep.

    Attributes:
        paths: The absolute paths of the kept files, in the order in which they were kept.
    """

    def __init__(self) -> None:
        self.paths: list[str] = []
        self._directory = os.getcwd()
        self._lists: dict[str, BinaryIO | None] = {}  # by folder
        self._cleanup = contextlib.ExitStack()

    def __enter__(self) -> KeptFiles:
        self._list_in(self._directory)
        return self

    def __exit__(self, *_: object) -> None:
        with self._cleanup:
            _put_back(self.paths)
            for folder, listing in self._lists.items():
                _remove_list(listing, folder)

    def has(self, path: str) -> bool:
        """Returns whether a path, or a folder above it, is kept."""
        return any(path == kept or path.startswith(kept + os.sep) for kept in self.paths)

    def keep(self, path: str) -> None:
        """Sets aside a file, a link or a folder, and leaves a copy in its place. No folder in its path may be a link."""
        if not self.paths:
            self._start_guard()
        for folder in (self._directory, os.path.dirname(path)):
            if listing := self._list_in(folder):
                listing.write(os.fsencode(path) + b"\0")
                os.fsync(listing.fileno())
        self.paths.append(path)

        copy = _hidden(path, "copy")
        if _is_folder(path):
            shutil.copytree(path, copy, symlinks=True)
        else:
            shutil.copy2(path, copy, follow_symlinks=False)

        try:  # with a hard link, other peers never find the path empty
            os.link(path, _hidden(path, "kept"), follow_symlinks=False)
        except OSError:
            os.rename(path, _hidden(path, "kept"))
        os.replace(copy, path)

    def _start_guard(self) -> None:
        """Starts a process that puts the files back if this one dies, since no other save may follow."""
        with contextlib.suppress(OSError):  # the lists do not depend on it
            command = [sys.executable, "-I", "-S", __file__]
            guard = subprocess.Popen(command, stdin=subprocess.PIPE, cwd=self._directory, start_new_session=True)
            self._cleanup.enter_context(guard)
            self._cleanup.callback(guard.kill)

    def _list_in(self, folder: str) -> BinaryIO | None:
        if folder not in self._lists:
            self._lists[folder] = self._cleanup.enter_context(_take_list(folder, math.inf))
        return self._lists[folder]


def recover() -> None:
    """Returns when no files of this working directory are aside. Otherwise they could later replace newer ones."""
    if os.path.exists(LIST):
        with _take_list(os.curdir, PATIENCE) as listing:
            _remove_list(listing, os.curdir)


@contextlib.contextmanager
def _take_list(folder: str, patience: float) -> Iterator[BinaryIO | None]:
    """Locks a folder's list, and puts back what it names. A read-only one has none."""
    deadline = time.monotonic() + patience
    while True:
        try:
            listing = open(os.path.join(folder, LIST), "a+b", buffering=0)
        except OSError:
            break

        with listing, contextlib.ExitStack() as stack:
            lock = Lock(listing.fileno())
            stack.callback(lock.release)
            is_free = lock.try_acquire() or time.monotonic() > deadline
            if is_free and _is_in(listing, folder):  # its last holder may have removed it
                listing.seek(0)
                _put_back([os.fsdecode(path) for path in listing.read().split(b"\0")[:-1]])
                listing.truncate(0)
                yield listing
                return
        time.sleep(0.01)
    yield None


def _remove_list(listing: BinaryIO | None, folder: str) -> None:
    if listing and _is_in(listing, folder):
        os.remove(os.path.join(folder, LIST))


def _is_in(listing: BinaryIO, folder: str) -> bool:
    try:
        return os.path.samestat(os.fstat(listing.fileno()), os.stat(os.path.join(folder, LIST)))
    except OSError:
        return False


def _put_back(paths: list[str]) -> None:
    """Can be repeated if it is interrupted. A later path may be a folder that contains an earlier one."""
    for path in reversed(paths):
        _remove(_hidden(path, "copy"))
        if os.path.lexists(_hidden(path, "kept")):
            _move_over(_hidden(path, "kept"), path)


def _move_over(source: str, target: str) -> None:
    """Is like os.replace, but a folder retains the entries that are new in it."""
    if _is_folder(source) and _is_folder(target):
        for name in os.listdir(source):
            _move_over(os.path.join(source, name), os.path.join(target, name))
        os.rmdir(source)
        return

    if _is_folder(source) or _is_folder(target):
        _remove(target)
    os.replace(source, target)
    _remove(source)  # it stays if both are names of one file


def _remove(path: str) -> None:
    if _is_folder(path):
        shutil.rmtree(path)
    elif os.path.lexists(path):
        os.remove(path)


def _is_folder(path: str) -> bool:
    return os.path.isdir(path) and not os.path.islink(path)


def _hidden(path: str, kind: str) -> str:
    folder, name = os.path.split(path)
    return os.path.join(folder, f".{name}.ringrun-{kind}")


if __name__ == "__main__":
    sys.stdin.buffer.read()  # until the guarded process has died
    recover()
