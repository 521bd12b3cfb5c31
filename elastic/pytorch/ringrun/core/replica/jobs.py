"""Sums and saves within an update.

These commit nothing, so that a checkpoint includes whatever the script concludes from an evaluation. A ring that breaks
cannot be replaced before the commit, so each peer then does the missing work itself.

The same holds if the peers ask different questions, as when only the one that reports saves. Their later questions would
be out of step, and equal topics would prove nothing. So they exchange nothing until the next meeting, or the commit.
"""

from __future__ import annotations

import contextlib
import os
import sys
import time
import types
from collections.abc import Iterator
from typing import Any, Callable

from .. import serial, unlike
from ..errors import is_ours, is_script_file, note_once
from ..link import Link
from ..locks import Lock
from ..sums import Result, add_up
from .evaluation import Evaluation

TURN_TIME = 30.0  # seconds that a peer waits for another writer, which may be frozen

MEETING = "meeting: "


def meeting(topic: str) -> str:
    """Returns the topic for an exchange that no script can skip on some peers, and that comes only once in an update."""
    return MEETING + topic


class Jobs:
    """The collectives of an update.

    Attributes:
        is_out_of_step: Whether the peers have asked different questions, and have not met since.
        public: The topics whose values depend on no sample. A confidential peer exchanges no others.
    """

    def __init__(self, link: Link) -> None:
        self._link = link
        self.rank = 0  # in the last exchange; the group may have changed since the step began
        self._writes = False  # likewise
        self.is_out_of_step = False
        self.public: frozenset[str] = frozenset()

    def begin_attempt(self) -> None:
        """Is called when an update is committed or abandoned."""
        self.is_out_of_step = False

    def gather(self, topic: str, mine: bytes) -> list[bytes] | None:
        """Returns the bytes of all peers, or None if the ring has broken or some peer is at another topic."""
        is_meeting = topic.startswith(MEETING)
        if self.is_out_of_step and not is_meeting:
            return None
        label = f"{topic}{'' if is_meeting else _running_hooks()}\n".encode()

        while True:
            answer = self._link.ask("gather", [label, mine], public=topic in self.public)
            entries = [] if "failed" in answer else list(map(bytes, answer["payload"]))
            others = [each for each in entries if not each.startswith(label)]

            # A peer that is not at a meeting now does its work alone, and then comes to this one.
            if not (is_meeting and others) or any(each.startswith(MEETING.encode()) for each in others):
                break

        self.is_out_of_step = "mismatch" in answer or bool(others)
        if self.is_out_of_step:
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
            for rank in unlike.dismiss(self._link, [parts.get(rank) for rank in range(peers)], _other_shape):
                del parts[rank]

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

        # A peer that was frozen or cut off must not overwrite what the others have saved since. But if the peers are out
        # of step, the others may have saved something else.
        with turn(TURN_TIME):
            place = self._link.ask("look").get("notice", {}).get("place", {})
            if self.is_out_of_step or place.get("saved", 0) < steps:
                write()


def _other_shape(first: Result, second: Result) -> str:
    if (first.shape, len(first.numbers)) == (second.shape, len(second.numbers)):
        return ""
    return (
        f"sum: the results of the batches have different shapes, {first.shape:.100} and {second.shape:.100}: "
        "return a sum over the samples"
    )


def _running_hooks() -> str:
    """Returns the lines of the script's hooks that are running, which tell two questions on the same topic apart.

    Each line counts from the start of its function, so that an edit elsewhere in one host's script does not matter.
    """
    lines: list[str] = []
    within_loop = 0
    frame: types.FrameType | None = sys._getframe()
    while frame is not None:
        code = frame.f_code
        if is_ours(frame):
            within_loop = len(lines)
        elif is_script_file(code.co_filename) and not code.co_name.startswith("<"):  # Python 3.12 inlines comprehensions
            lines.append(f" in {code.co_name}+{frame.f_lineno - code.co_firstlineno}")
        frame = frame.f_back
    return "".join(lines[:within_loop])


@contextlib.contextmanager
def turn(patience: float) -> Iterator[None]:
    """Keeps the peers that share a working directory from writing at once."""
    deadline = time.monotonic() + patience
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):
            folder = os.open(".", os.O_RDONLY)
            stack.callback(os.close, folder)
            lock = Lock(folder)
            stack.callback(lock.release)
            while not lock.try_acquire() and time.monotonic() < deadline:
                time.sleep(0.01)
        yield
