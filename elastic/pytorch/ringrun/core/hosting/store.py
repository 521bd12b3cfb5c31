"""The memory file in which the scripts of a host keep the trained weights and the optimizers' state.

It begins as the file of a team, and may outlast that team. But a later team must not write to it while a process outside
of that team maps it: a peer that was only suspended may wake up and write too, and one that is leaving still reads. So each
script holds a lock on one byte, whose place names its team. The lock lasts until its last mapping of the file is gone.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import struct
import time

from .. import huge, pages

EXIT_TIME = 0.25  # seconds by which the lock of a killed script may outlast its connections

_PRESENCE_AT = 1 << 62  # the first of these bytes
_TEAMS = 1 << 60

# conda's Python lacks these names.
_F_OFD_GETLK, _F_OFD_SETLK = 36, 37
_FLOCK = struct.Struct("hhqqi4x")
_TO_THE_END = 0  # as the length of a lock


class Store:
    """One script's handle on that file.

    Attributes:
        inode: Identifies the file on this host.
        arrays_at: The offset of the model. Before it lies what only the first team needs.
        shared, private: Two mappings of the file: for the update, and for the script.
    """

    def __init__(self, path: str, arrays_at: int) -> None:
        self.file = open(path, "r+b")  # a lock needs an open file of its own
        self.inode = os.fstat(self.file.fileno()).st_ino
        self.arrays_at = arrays_at
        self._presence = _PRESENCE_AT
        with contextlib.suppress(OSError):  # a sandbox lacks these locks, and then _is_free never holds
            self._lock(_F_OFD_SETLK, fcntl.F_RDLCK, self._presence, 1)

        size = os.fstat(self.file.fileno()).st_size
        self.shared = huge.map_file(self.file, size)
        self.private = huge.map_file(self.file, size, private=True)

    def enlist(self, team: int) -> None:
        """Marks this script as a member of the team with a number."""
        presence = _PRESENCE_AT + 1 + team % _TEAMS
        with contextlib.suppress(OSError):
            self._lock(_F_OFD_SETLK, fcntl.F_RDLCK, presence, 1)
            self._lock(_F_OFD_SETLK, fcntl.F_UNLCK, self._presence, 1)
        self._presence = presence

    def has_only_team(self) -> bool:
        """Returns whether all scripts that map the file have enlisted in the same team as this one."""
        return self._is_free(_PRESENCE_AT, self._presence - _PRESENCE_AT) and self._is_free(self._presence + 1, _TO_THE_END)

    def is_deserted(self) -> bool:
        """Returns whether no other script maps the file. All members of its first team must have passed a barrier."""
        return self._is_free(_PRESENCE_AT, _TO_THE_END)

    def becomes_deserted(self) -> bool:
        """Returns whether no other script maps the file, after waiting up to EXIT_TIME for one that has just died."""
        deadline = time.monotonic() + EXIT_TIME
        while not self.is_deserted() and time.monotonic() < deadline:
            time.sleep(0.002)
        return self.is_deserted()

    def write_through(self, is_on: bool) -> None:
        """Sets whether the script's writes to the private mapping reach the file. Its earlier private pages are dropped."""
        pages.map_over(pages.address_of(self.private), len(self.private), self.file, 0, private=not is_on)

    def drop_first_team(self) -> None:
        """Frees the means of the first team. The first page stays, since it says that this team has ended."""
        pages.remove(pages.address_of(self.shared) + pages.PAGE, self.arrays_at - pages.PAGE)

    def _is_free(self, start: int, length: int) -> bool:
        try:
            return self._lock(_F_OFD_GETLK, fcntl.F_WRLCK, start, length) == fcntl.F_UNLCK
        except OSError:
            return False

    def _lock(self, command: int, kind: int, start: int, length: int) -> int:
        result = fcntl.fcntl(self.file, command, _FLOCK.pack(kind, os.SEEK_SET, start, length, 0))
        return int(_FLOCK.unpack(result)[0])
