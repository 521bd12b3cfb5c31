"""Asks Linux which files this process has written, in Python or in native code. It imports no torch.

Since Linux 5.13 any process may ask fanotify for the changes in a folder. Only the reader of an event can tell whether it
is its own, so the peer cannot do this for the script. elastic/internal/backup/watch_linux.go does the same for Go.
"""

from __future__ import annotations

import collections
import contextlib
import ctypes
import itertools
import os
import posix
import struct
from collections.abc import Iterator

# The constants of fanotify(7) and name_to_handle_at(2).
INIT_FLAGS = 0x1 | 0x2 | 0xC00  # FAN_CLOEXEC, FAN_NONBLOCK, FAN_REPORT_DFID_NAME
MARK_FLAGS = 0x1 | 0x8  # FAN_MARK_ADD, FAN_MARK_ONLYDIR
FAN_ONDIR = 0x40000000
FAN_Q_OVERFLOW = 0x4000
EVENTS = 0x2 | 0x80 | 0x100 | 0x8000000 | FAN_ONDIR  # FAN_MODIFY, FAN_MOVED_TO, FAN_CREATE, FAN_EVENT_ON_CHILD
AT_FDCWD = -100
AT_SYMLINK_FOLLOW = 0x400
AT_HANDLE_FID = 0x200  # since Linux 6.5 it gives a handle on any file system
MAX_HANDLE_SZ = 128

# An event has its length, mask and process. Unless it reports an overflow, it goes on with the disk and the length of a
# folder's handle, that handle, and a name.
EVENT_HEAD = struct.Struct("=I4xQ4xi")
FOLDER_HEAD = struct.Struct("=4xI4xI4x")

MOST_FOLDERS = 500  # of one tree
MOST_MARKS = 5000  # beyond these folders in all, the new folders of other processes are not watched
MOST_ENTRIES = 2000  # that are read of one folder
MOST_OF_ROOT = 200_000  # the folder for results may lie among the samples
MANY = 100  # with more subfolders, a folder is likely to hold a data set, and they come last


class Watch:
    """Watches the nearest folders at and below some roots, for as long as the process lives.

    Attributes:
        has_gaps: Whether some folder is not watched.

    Raises:
        OSError: If the system does not allow that for the first root.
    """

    def __init__(self, roots: list[bytes]) -> None:
        self.has_gaps = False
        self._roots = roots
        self._folders: dict[tuple[int, bytes], bytes] = {}  # by disk and handle
        self._libc = ctypes.CDLL(None)
        self._events: int = self._libc.fanotify_init(INIT_FLAGS, os.O_RDONLY) if hasattr(self._libc, "fanotify_init") else -1
        if self._events < 0:
            raise OSError("fanotify is not available")
        if not self._mark(roots[0]):
            posix.close(self._events)
            raise OSError("fanotify cannot watch the working directory")

        self._add_trees(roots)
        for path in roots:  # a root may be a file, or not exist yet
            while not os.path.isdir(path):
                path = os.path.dirname(path)
            self._mark(path)

    def read(self, is_prompt: bool) -> list[bytes]:
        """Returns the files that this process has written since the last call.

        Args:
            is_prompt: Whether that call was a moment ago. If this process has made a folder since, the files that came
                before the folder was watched are then taken to be its own too.
        """
        files: list[bytes] = []
        for path, mask, process in self._queued():
            is_own = process == os.getpid()
            if mask & FAN_Q_OVERFLOW:
                self._add_trees(self._roots)
            elif mask & FAN_ONDIR and (is_own or len(self._folders) < MOST_MARKS):
                self._add_trees([path])
                if is_own and is_prompt:
                    files += _files_below(path)
            elif is_own:
                files.append(path)
            elif mask & FAN_ONDIR:
                self.has_gaps = True
        return files

    def _queued(self) -> Iterator[tuple[bytes, int, int]]:
        """Yields the path, the mask and the process of each event. A read that leaves room has emptied the queue."""
        room = 1 << 16
        is_full = True
        while is_full:
            try:
                events = posix.read(self._events, room)
            except BlockingIOError:
                return
            is_full = len(events) > room // 2

            while events:
                length, mask, process = EVENT_HEAD.unpack_from(events)
                rest, events = events[EVENT_HEAD.size : length], events[length:]
                if mask & FAN_Q_OVERFLOW:
                    yield b"", mask, process
                    continue

                disk, size = FOLDER_HEAD.unpack_from(rest)
                rest = rest[FOLDER_HEAD.size :]
                folder = self._folders.get((disk, rest[:size]))
                name = rest[size:].partition(b"\0")[0]
                if folder and not _is_hidden(name):
                    yield os.path.join(folder, name), mask, process

    def _add_trees(self, roots: list[bytes]) -> None:
        """Watches some folders and those below them, also behind symbolic links."""
        queue = collections.deque(roots)
        later: collections.deque[bytes] = collections.deque()
        seen: set[tuple[int, bytes]] = set()
        while (queue or later) and len(seen) < MOST_FOLDERS:
            folder = (queue or later).popleft()
            key = self._mark(folder)
            if key and key not in seen:
                seen.add(key)
                subfolders = self._subfolders(folder, MOST_OF_ROOT if folder in roots else MOST_ENTRIES)
                (later if len(subfolders) > MANY else queue).extend(subfolders)
            elif not key and os.path.isdir(folder):
                self.has_gaps = True

        if queue or later:
            self.has_gaps = True

    def _subfolders(self, folder: bytes, most: int) -> list[bytes]:
        found = []
        with contextlib.suppress(OSError), posix.scandir(folder) as entries:
            for entry in itertools.islice(entries, most):
                with contextlib.suppress(OSError):  # a link may lead to a folder of another user
                    if entry.is_dir() and not _is_hidden(entry.name):
                        found.append(entry.path)
            if next(entries, None):
                self.has_gaps = True
        return found

    def _mark(self, folder: bytes) -> tuple[int, bytes] | None:
        """Watches one folder, if its file system and the user's limits allow that. Returns how events identify it."""
        handle = ctypes.create_string_buffer(struct.pack("=I4x", MAX_HANDLE_SZ), 8 + MAX_HANDLE_SZ)
        mount = ctypes.byref(ctypes.c_int())
        attempts = (AT_SYMLINK_FOLLOW | AT_HANDLE_FID, AT_SYMLINK_FOLLOW)
        if all(self._libc.name_to_handle_at(AT_FDCWD, folder, handle, mount, flags) for flags in attempts):
            return None
        if self._libc.fanotify_mark(self._events, MARK_FLAGS, ctypes.c_uint64(EVENTS), AT_FDCWD, folder):
            return None

        try:
            disk = posix.statvfs(folder).f_fsid & 0xFFFFFFFF  # musl has only this half
        except OSError:
            return None
        (size,) = struct.unpack_from("=I", handle)
        key = disk, handle.raw[8 : 8 + size]

        # A folder keeps the nearer of two paths, unless it was renamed.
        if not os.path.isdir(self._folders.get(key, b"")):
            self._folders[key] = folder
        return key


def _files_below(top: bytes) -> Iterator[bytes]:
    for folder, _, names in os.walk(top):
        yield from (os.path.join(folder, name) for name in names)


def _is_hidden(name: bytes) -> bool:
    return name.startswith(b".") or name == b"__pycache__"
