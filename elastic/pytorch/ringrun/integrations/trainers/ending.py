"""The rest of a script after its training, which saves, evaluates and prints as if it were alone.

Of the workers that share a folder, one runs it. The others wait for a lock that this worker holds until it exits, and take
over if it is killed. That needs no ring, which the other hosts may have left by then.
"""

from __future__ import annotations

import atexit
import contextlib
import errno
import fcntl
import os
import sys
from typing import IO, Iterable

from ...core.errors import refusal
from .files import PREFIX

DONE = b"done"
FAILED = b"failed"


class Ending:
    """The locks of one run in some folders. A folder that allows none counts as this worker's alone."""

    def __init__(self, folders: Iterable[str], token: int) -> None:
        self._files: list[IO[bytes]] = []
        for folder in dict.fromkeys(map(os.path.realpath, folders)):
            with contextlib.suppress(OSError):
                self._files.append(open(os.path.join(folder, f"{PREFIX}{token:x}"), "a+b", buffering=0))

        self._earlier_error = getattr(sys, "last_value", None)
        os.register_at_fork(after_in_child=self._close)  # a loader's worker would keep the locks

    def reserve(self) -> None:
        """Puts this worker first, if it is called before the others wait."""
        with contextlib.suppress(OSError):
            for file in self._files:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def await_turn(self) -> None:
        """Returns if this worker is to run the rest, and otherwise ends the script."""
        for file in self._files:
            with contextlib.suppress(OSError):
                fcntl.flock(file, fcntl.LOCK_EX)

        outcome = b"".join(map(_outcome_in, self._files))
        if not outcome:
            atexit.register(self._on_exit)
            return

        self._record(outcome)
        if FAILED in outcome:
            raise refusal("the rest of the script has failed on another worker: see its error")
        raise SystemExit(0)

    def _on_exit(self) -> None:
        self._record(DONE if getattr(sys, "last_value", None) is self._earlier_error else FAILED)

    def _record(self, outcome: bytes) -> None:
        for file in self._files:
            with contextlib.suppress(OSError):
                if not _outcome_in(file):
                    file.write(outcome)
                    os.unlink(file.name)
        self._close()

    def _close(self) -> None:
        while self._files:
            with contextlib.suppress(OSError):
                self._files.pop().close()


def _outcome_in(file: IO[bytes]) -> bytes:
    try:
        return os.pread(file.fileno(), 64, 0)
    except OSError as error:
        if error.errno == errno.ESTALE:  # on NFS, when the worker of another host has finished and removed it
            return DONE
        raise
