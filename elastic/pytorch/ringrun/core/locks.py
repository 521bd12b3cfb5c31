"""Locks a file or a folder against other processes, also where flock fails, as on some mounts of NFS and Lustre.

There the name of an abstract socket takes the place of the lock, and also ends with its process. That excludes only the
processes of this host, and only under Linux.

The guard of kept_files.py loads this file, so it imports only the standard library.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import socket
import sys
import time

_sockets: set[socket.socket] = set()


class Lock:
    """An exclusive lock on an open file. It must be released before the file is closed."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._has_flock = False
        self._socket: socket.socket | None = None

    def try_acquire(self) -> bool:
        """Returns False if another process has the lock."""
        return self._acquire(fcntl.LOCK_NB)

    def acquire(self) -> None:
        """Waits for the lock."""
        while not self._acquire(0):
            time.sleep(0.01)

    def release(self) -> None:
        """Ends the lock, also for a forked child that still has the file. Without the lock it does nothing."""
        if self._has_flock:
            self._has_flock = False
            with contextlib.suppress(OSError):  # closing the file ends it too
                fcntl.flock(self._descriptor, fcntl.LOCK_UN)
        if self._socket:
            _sockets.discard(self._socket)
            self._socket.close()
            self._socket = None

    def _acquire(self, flags: int) -> bool:
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | flags)
        except BlockingIOError:
            return False
        except OSError:
            return self._claim_name()
        self._has_flock = True
        return True

    def _claim_name(self) -> bool:
        if self._socket or sys.platform != "linux":
            return True

        try:
            file = os.fstat(self._descriptor)
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            _sockets.add(self._socket)
            self._socket.bind(f"\0ringrun-lock-{file.st_dev}-{file.st_ino}")
        except OSError as error:
            self.release()
            return error.errno != errno.EADDRINUSE  # a sandbox may forbid both kinds of lock
        return True


def _close_sockets() -> None:
    while _sockets:
        _sockets.pop().close()


os.register_at_fork(after_in_child=_close_sockets)
