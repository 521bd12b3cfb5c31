"""Sums and saves within an update.

These commit nothing, so that a checkpoint includes whatever the script concludes from an evaluation. A ring that breaks
cannot be replaced before the commit, so each peer then does the missing work itself.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import time
from typing import Any, Callable, Iterator

from . import serial
from .errors import note_once
from .evaluation import Evaluation
from .link import Link
from .sums import Result, add_up

TURN_TIME = 30.0  # seconds that a peer waits for another writer, which may be frozen


class Jobs:
    """The collectives of an update."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self.rank = 0  # in the last exchange; the group may have changed since the step began
        self._writes = False  # likewise

    def gather(self, topic: str, mine: bytes) -> list[bytes] | None:
        """Returns the bytes of all peers, or None if the ring has broken or some peer is at another topic."""
        label = topic.encode() + b"\n"
        answer = self._link.ask("gather", [label, mine])
        entries = [] if "failed" in answer else list(map(bytes, answer["payload"]))
        if "mismatch" in answer or not all(each.startswith(label) for each in entries):
            note_once(
                "the peers do different things in this update, so each does all of this work itself. Decide on evaluating, "
                "saving and stopping by values that are equal on all peers, such as the number of steps"
            )
            return None

        self.rank = answer.get("rank", 0)
        self._writes = bool(answer.get("writes"))
        return [each[len(label) :] for each in entries] or None

    def exchange(self, topic: str, value: Any) -> list[Any] | None:
        """Is like gather, for a value."""
        entries = self.gather(topic, serial.dumps(value))
        return None if entries is None else list(map(serial.loads, entries))

    def sum(self, evaluation: Evaluation, peers: int) -> Any:
        """Returns the total of an evaluation. Its bits do not depend on whether the ring holds."""
        count = evaluation.task.count
        present = self.exchange(f"sum {evaluation.digest}", None)
        parts: dict[int, Result] = {}

        if present is not None:
            mine = None
            if self.rank < count:
                parts[self.rank] = result = evaluation.compute_part(self.rank, peers)
                mine = result.shape, result.vector()
            for rank, (shape, vector) in enumerate((self.exchange("total", mine) or [])[:count]):
                parts[rank] = Result(shape, bytes(serial.bytes_of(vector)))

        return add_up([parts.get(rank) or evaluation.compute_part(rank, peers) for rank in range(min(peers, count))]).value()

    def is_writer(self) -> bool | None:
        """Returns whether this peer writes the results of the run, or None if the ring has broken."""
        return None if self.exchange("save", None) is None else self._writes

    def save(self, is_writer: bool | None, write: Callable[[], object], steps: int) -> None:
        """Returns when the writers have called write in the update with this number. With None, none could be chosen."""
        if is_writer:
            with turn(patience=0):
                write()
        if is_writer is not None and (self.exchange("saved", None) is not None or is_writer):
            return

        # A peer that was frozen or cut off must not overwrite what the others have saved since.
        with turn(TURN_TIME):
            place = self._link.ask("look").get("notice", {}).get("place", {})
            if place.get("saved", 0) < steps:
                write()


@contextlib.contextmanager
def turn(patience: float) -> Iterator[None]:
    """Keeps the peers that share a working directory from writing at once, as far as its file system has locks."""
    deadline = time.monotonic() + patience
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):
            folder = os.open(".", os.O_RDONLY)
            stack.callback(os.close, folder)
            while not _try_lock(folder) and time.monotonic() < deadline:
                time.sleep(0.01)
            stack.callback(fcntl.flock, folder, fcntl.LOCK_UN)  # write may fork, and a child would keep the lock
        yield


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
