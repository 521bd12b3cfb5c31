"""Gives a spare the sizes and offsets that its predecessor has seen in files that have grown since."""

from __future__ import annotations

import collections
import os
import threading
from collections.abc import Hashable
from typing import Any, Callable

from .notes import Obstacle, lasting_memory

MOST_ANSWERS = 1 << 20  # between two forks


class Sizes:
    """A journal of the answers to tell, seek and stat.

    Args:
        is_on: Returns whether the script itself is running.
    """

    def __init__(self, is_on: Callable[[], bool]) -> None:
        self._is_on = is_on
        self._lock = threading.RLock()

        # Two ring buffers, and the number of entries that all processes of this rank have written into them.
        self._questions = lasting_memory(8 * MOST_ANSWERS).cast("q")
        self._answers = lasting_memory(8 * MOST_ANSWERS).cast("q")
        self._total = lasting_memory(8).cast("q")

        self._known = 0  # the entries that this process has written or loaded
        self._replay: dict[int, collections.deque[int]] = {}

    def answer(self, question: Hashable, actual: int) -> int:
        """Returns the predecessor's next answer to a question if there is one, and otherwise records the actual answer."""
        if not self._is_on():
            return actual

        with self._lock:
            earlier = self._replay.get(hash(question))
            if earlier:
                return earlier.popleft()

            slot = self._known % MOST_ANSWERS
            self._known += 1
            self._questions[slot] = hash(question)
            self._answers[slot] = actual
            self._total[0] = self._known
            return actual

    def begin_replay(self) -> None:
        """Is called in a spare that takes over."""
        if self._total[0] - self._known > MOST_ANSWERS:
            raise Obstacle(f"it has asked for the size of a growing file more than {MOST_ANSWERS} times since the last fork")

        for entry in range(self._known, self._total[0]):
            slot = entry % MOST_ANSWERS
            self._replay.setdefault(self._questions[slot], collections.deque()).append(self._answers[slot])
        self._known = self._total[0]

    def end_replay(self) -> None:
        """Is called when the spare has caught up."""
        self._replay.clear()


def with_size(info: os.stat_result, size: int) -> os.stat_result:
    """Returns the result of stat with another size."""
    if size == info.st_size:
        return info
    pickled: Any = info.__reduce__()
    fields, named_fields = pickled[1]
    return os.stat_result((*fields[:6], size, *fields[7:]), named_fields)
