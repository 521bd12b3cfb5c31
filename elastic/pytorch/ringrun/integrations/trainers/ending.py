"""The rest of a script after its training, which saves, evaluates and prints as if it were alone.

Of the workers that share a folder, one runs it. The others wait for a lock that this worker holds until it exits, and take
over if it is killed. That needs no ring, which the other hosts may have left by then.

Finally clauses and exit handlers belong to the rest, and often save. So the other workers end without an exception.

A worker that has missed the end of the run ends in that way too. One that is stopped or fails during training does run its
finally clauses and exit handlers. A worker that is suspended in the rest keeps the lock, so no other takes over.
"""

from __future__ import annotations

import atexit
import contextlib
import errno
import multiprocessing
import os
import sys
import weakref
from collections.abc import Iterable, Iterator
from typing import IO, NoReturn

from ...core.errors import Error, note, refusal
from ...core.locks import Lock
from ...core.peer import exit_now
from ...core.replica.peer_session import PeerSession
from .files import PREFIX
from .launch import is_newcomer

DONE = b"done"
FAILED = b"failed"


class Ending:
    """The locks of one run in some folders. A read-only folder counts as this worker's alone."""

    def __init__(self, session: PeerSession, folders: Iterable[str], token: int) -> None:
        self._session = session
        self._files: list[IO[bytes]] = []

        # A worker that has stopped at an earlier step must not stand in for the workers that have trained on.
        name = f"{PREFIX}{token:x}-{session.progress.steps}"
        for folder in dict.fromkeys(map(os.path.realpath, folders)):
            with contextlib.suppress(OSError):
                self._files.append(open(os.path.join(folder, name), "a+b", buffering=0))
        self._locks = [Lock(file.fileno()) for file in self._files]

        self._earlier_error = getattr(sys, "last_value", None)
        os.register_at_fork(after_in_child=self._close)  # a loader's worker would keep the locks

    def reserve(self) -> None:
        """Puts this worker first, if it is called before the others wait."""
        for lock in self._locks:
            if not lock.try_acquire():
                return

    def await_turn(self) -> None:
        """Returns if this worker is to run the rest, and otherwise ends the process."""
        for lock in self._locks:
            lock.acquire()

        outcome = b"".join(map(_outcome_in, self._files))
        if not outcome:
            atexit.register(self._on_exit)
            return

        if FAILED in outcome:
            self._session.failure = refusal("the rest of the script has failed on another worker: see its error")
        self._leave(outcome)
        skip_rest(int(FAILED in outcome))

    def _on_exit(self) -> None:
        self._leave(DONE if getattr(sys, "last_value", None) is self._earlier_error else FAILED)

    def _leave(self, outcome: bytes) -> None:
        """Records the outcome for the other workers, and leaves the run."""
        paths = [file.name for file in self._files]
        for file in self._files:
            with contextlib.suppress(OSError):
                if not _outcome_in(file):
                    file.write(outcome)
        for lock in self._locks:
            lock.release()
        self._close()

        # Leaving may admit a replacement, which needs the record of a success. After a failure it does not return.
        if FAILED in outcome:
            _remove(paths)
        self._session.leave()
        _remove(paths)

    def _close(self) -> None:
        self._locks.clear()
        while self._files:
            with contextlib.suppress(OSError):
                self._files.pop().close()


@contextlib.contextmanager
def joining() -> Iterator[None]:
    """Ends a newcomer that cannot get into the run, as after its end. Its script would save an untrained model."""
    try:
        yield
    except (SystemExit, Error) as error:
        if is_newcomer() and (isinstance(error, SystemExit) or error.is_from_joining):
            skip_rest_after(error)
        raise


def skip_rest_after(error: BaseException) -> NoReturn:
    """Is like skip_rest, for the exception with which the peer has left the run."""
    if isinstance(error, SystemExit):
        skip_rest(1 if error.code else 0)
    note(str(error))
    skip_rest(1)


def skip_rest(status: int) -> NoReturn:
    """Ends this process without the script's finally clauses and exit handlers. Its peer must have left the run."""
    # This is the exit handler that removes temporary directories, in Python 3.4 and later.
    getattr(weakref.finalize, "_exitfunc", lambda: None)()
    for child in multiprocessing.active_children():
        child.terminate()
    exit_now(status)


def _remove(paths: list[str]) -> None:
    for path in paths:
        with contextlib.suppress(OSError):
            os.unlink(path)


def _outcome_in(file: IO[bytes]) -> bytes:
    try:
        return os.pread(file.fileno(), 64, 0)
    except OSError as error:
        if error.errno == errno.ESTALE:  # on NFS, when the worker of another host has finished and removed it
            return DONE
        raise
