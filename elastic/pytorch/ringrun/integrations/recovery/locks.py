"""Gives a spare the locks that its predecessor held on files.

A fork does not get the locks of lockf, so the spare takes them again. It shares those of flock, so these outlast the death
of the rank. But they also outlast the closing of the file, until the rank renews its spare.
"""

from __future__ import annotations

import dataclasses
import fcntl
import os
import re
import struct

from .descriptors import Descriptor, Identity, details_of, identity_of, plain_fstat
from .notes import Obstacle, warn

LOCK_LINE = re.compile(r"(?m)^lock:\s+\d+: (\w+) +\w+ +(\w+) .* (\d+) (\w+)$")
RANGE = struct.Struct("hhqqi4x")  # struct flock: type, whence, start, length and process

# The commands of fcntl that lock a range, by the kernel's name for the kind of lock.
RANGE_COMMANDS = {"POSIX": fcntl.F_SETLK, "OFDLCK": fcntl.F_OFD_SETLK}


@dataclasses.dataclass
class Lock:
    """One lock on a file. A length of 0 means up to the end."""

    kind: str
    is_exclusive: bool
    start: int
    length: int

    def take(self, number: int) -> None:
        """Locks the file of a descriptor, or raises OSError."""
        if self.kind == "FLOCK":
            fcntl.flock(number, fcntl.LOCK_NB | (fcntl.LOCK_EX if self.is_exclusive else fcntl.LOCK_SH))
            return
        mode = fcntl.F_WRLCK if self.is_exclusive else fcntl.F_RDLCK
        fcntl.fcntl(number, RANGE_COMMANDS[self.kind], RANGE.pack(mode, os.SEEK_SET, self.start, self.length, 0))


def locks_of(number: int) -> list[Lock]:
    """Returns the locks that this process holds through a descriptor, which may be closed."""
    try:
        lines = LOCK_LINE.findall(details_of(number))
    except FileNotFoundError:
        return []

    locks = []
    for kind, mode, first, last in lines:
        length = 0 if last == "EOF" else int(last) + 1 - int(first)
        locks.append(Lock(kind, mode == "WRITE", int(first), length))
    return locks


class Locks:
    """The locks at the time of a fork."""

    def __init__(self, descriptors: list[Descriptor]) -> None:
        self._files = {each.number: each for each in descriptors if each.offset is not None}
        self._held: dict[int, list[Lock]] = {}
        for number, file in self._files.items():
            for lock in locks_of(number):
                if lock.kind == "FLOCK" or lock.kind in RANGE_COMMANDS:
                    self._held.setdefault(number, []).append(lock)
                else:
                    warn(
                        f"-recover cannot restore the {lock.kind.lower()} on {file.path}: a spare would not get its signals"
                    )

        self._locked = set(self._held)  # the spare's descriptors that were locked at the fork, or after it

    def note_locking(self, number: int) -> None:
        """Is called before the script locks a file."""
        if number in self._files and _identity_at(number) == self._files[number].identity:
            self._locked.add(number)

    def note_unlocking(self, number: int) -> bool:
        """Is called before the script unlocks a file. Returns whether the spare was forked under that lock."""
        if number not in self._held:
            self._locked.discard(number)
        return number in self._held

    def forget(self, number: int) -> None:
        """Is called in a spare whose first act is to unlock this file. Another process may rightly have it by now."""
        if len(self._held.get(number, ())) == 1:
            del self._held[number]

    def is_any_released(self) -> bool:
        """Returns whether the script has given up a lock that its spare still has, or would take again."""
        return bool(self._locked) and any(not locks_of(number) for number in list(self._locked))

    def restore(self) -> None:
        """Is called in a spare that takes over."""
        for number, locks in self._held.items():
            file = self._files[number]
            if _identity_at(number) != file.identity:
                raise Obstacle(f"it held a lock on {file.path}, which a library has closed in the fork")
            try:
                for lock in locks:
                    lock.take(number)
            except (BlockingIOError, PermissionError):
                raise Obstacle(f"it held a lock on {file.path}, which another process has taken since") from None


def _identity_at(number: int) -> Identity | None:
    try:
        return identity_of(plain_fstat(number))
    except OSError:
        return None
