"""Scratch copies of the files that a script writes while it catches up. Other peers do not see them."""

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


class Entry:
    """Stands for the os.DirEntry of a file that has a copy."""

    def __init__(self, folder: Any, name: str, copy: str) -> None:
        self.name: Any = os.fsencode(name) if isinstance(folder, bytes) else name
        self.path = os.path.join(folder, self.name)
        self._copy = copy

    def __fspath__(self) -> Any:
        return self.path

    def stat(self, *, follow_symlinks: bool = True) -> os.stat_result:
        return os.stat(self._copy)

    def inode(self) -> int:
        return self.stat().st_ino

    def is_file(self, *, follow_symlinks: bool = True) -> bool:
        return True

    def is_dir(self, *, follow_symlinks: bool = True) -> bool:
        return False

    is_symlink = is_junction = is_dir


class Overlay:
    """The copies.

    Attributes:
        copies: Their paths, by those of the real files.
    """

    def __init__(self) -> None:
        self.copies: dict[str, str] = {}
        self._recent: list[str] = []
        self._lent: dict[str, int] = {}  # the real files that lend has created, with their times of modification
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
        self._withdraw(path)
        copy = self.copies.pop(path, None)
        if copy is None:
            copy = self._new_path(os.path.basename(path))
            if keeps_contents and os.path.isfile(path):
                shutil.copyfile(path, copy)

        self.trim(MOST_COPIES)
        self.copies[path] = copy
        self._recent.append(path)
        return copy

    def entries_in(self, folder: Any) -> list[Entry]:
        """Returns the files of a folder that have copies."""
        real = path_of(folder)
        within = [(path, copy) for path, copy in list(self.copies.items()) if os.path.dirname(path) == real]
        return [Entry(folder, os.path.basename(path), copy) for path, copy in within if os.path.isfile(copy)]

    def lend(self) -> None:
        """Creates the files that exist only as copies, for a program that the script runs. They last until withdraw."""
        for path, copy in list(self.copies.items()):
            with contextlib.suppress(OSError):  # usually the real file exists
                with open(copy, "rb") as source, open(path, "xb") as real:
                    shutil.copyfileobj(source, real)
                shutil.copystat(copy, path)
                self._lent[path] = os.stat(path).st_mtime_ns

    def withdraw(self) -> None:
        """Removes those files again, unless something has written to them."""
        for path in list(self._lent):
            self._withdraw(path)

    def _withdraw(self, path: str) -> None:
        modified = self._lent.pop(path, None)
        with contextlib.suppress(OSError):
            if modified is not None and os.stat(path).st_mtime_ns == modified:
                os.remove(path)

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
        self.withdraw()
        if self.protects(old) and os.path.isfile(old) and not os.path.exists(new):  # the script will look for it there
            self.for_writing(old, keeps_contents=True)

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
                self._withdraw(path)
                shutil.rmtree(os.path.dirname(self.copies.pop(path)), ignore_errors=True)

    def trim(self, most: int) -> None:
        """Deletes the copies of files that exist, apart from the latest."""
        while len(self._recent) > most:
            path = self._recent.pop(0)
            if os.path.exists(path) and path not in self._recent and path not in self._lent:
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
        self.withdraw()
        self.copies.clear()
        if self._folder:
            shutil.rmtree(self._folder, ignore_errors=True)
