"""Scratch copies of the files that a script writes while it catches up. Only the script itself sees them."""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import tempfile
from typing import Any

MOST_COPIES = 16  # of files that exist. A script reads back only what it has just written


def path_of(name: Any) -> str:
    """Returns the absolute path for the name of a file, or nothing for a descriptor or an open file."""
    return os.path.abspath(os.fsdecode(name)) if isinstance(name, (str, bytes, os.PathLike)) else ""


class Overlay:
    """The copies.

    Attributes:
        copies: Their paths, by those of the real files.
    """

    def __init__(self) -> None:
        self.copies: dict[str, str] = {}
        self._recent: list[str] = []
        self._folder = ""
        self._numbers = itertools.count()
        self._scratch: set[str] = set()  # temporary files and folders, which nobody else knows

    def protects(self, path: str) -> bool:
        """Returns whether others may see a change at a path."""
        if not path or any(f"{path}/".startswith(f"{each}/") for each in self._scratch):
            return False
        is_special = os.path.exists(path) and not (os.path.isfile(path) or os.path.isdir(path))
        return not is_special and not path.startswith(("/proc/", "/sys/", "/dev/fd/"))

    def add_scratch(self, path: str) -> None:
        """Notes a temporary file or folder."""
        self._scratch = {path, *filter(os.path.exists, self._scratch)}

    def for_writing(self, path: str, keeps_contents: bool) -> str:
        """Returns the path to write to in the place of another."""
        copy = self.copies.pop(path, None)
        if copy is None:
            copy = self._new_path(os.path.basename(path))
            if keeps_contents and os.path.isfile(path):
                shutil.copyfile(path, copy)

        self.trim(MOST_COPIES)
        self.copies[path] = copy
        self._recent.append(path)
        return copy

    def path_behind(self, descriptor: int) -> str:
        """Returns the real path of an open copy, or nothing for another file."""
        for path, copy in self.copies.items():
            with contextlib.suppress(OSError):
                if os.path.samestat(os.fstat(descriptor), os.stat(copy)):
                    return path
        return ""

    def _new_path(self, name: str) -> str:
        if not self._folder:
            self._folder = tempfile.mkdtemp(prefix="ringrun-")
            self._scratch.add(self._folder)
        folder = os.path.join(self._folder, str(next(self._numbers)))
        os.mkdir(folder)
        return os.path.join(folder, name)

    def rename(self, old: str, new: str) -> None:
        """Stands for os.rename. A folder stays where it is, and only the copies within it get new names."""
        for path in list(self.copies):
            if f"{path}/".startswith(f"{old}/"):
                renamed = new + path[len(old) :]
                copy = self.copies.pop(path)
                self.remove(renamed)
                self.copies[renamed] = copy
                self._recent.append(renamed)

        if not self.protects(old):
            self.remove(new)
            shutil.move(old, self.for_writing(new, keeps_contents=False))

    def remove(self, removed: str) -> None:
        """Deletes the copy of a file, or all copies within a folder."""
        for path in list(self.copies):
            if f"{path}/".startswith(f"{removed}/"):
                shutil.rmtree(os.path.dirname(self.copies.pop(path)), ignore_errors=True)

    def trim(self, most: int) -> None:
        """Deletes the copies of files that exist, apart from the latest."""
        while len(self._recent) > most:
            path = self._recent.pop(0)
            if os.path.exists(path) and path not in self._recent:
                self.remove(path)

    def publish(self, path: str) -> bool:
        """Turns a copy into the real file unless there is one, and returns whether it has."""
        copy = self.copies.pop(path)
        with contextlib.suppress(OSError):
            if not os.path.exists(path):
                os.makedirs(os.path.dirname(path), exist_ok=True)
                shutil.move(copy, path)
                return True
        return False

    def clear(self) -> None:
        """Deletes all copies."""
        self.copies.clear()
        if self._folder:
            shutil.rmtree(self._folder, ignore_errors=True)
