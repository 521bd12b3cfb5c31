"""Decides when a spare is too old, or its journal too long."""

from __future__ import annotations

import dataclasses
import os
import resource
import time

from ...core import capacity
from ..ranks.channel import Channel
from ..ranks.updates import updates

# A spare is renewed when its age exceeds this part of the time trained. Catching up takes about as long as that age.
AGE_PART = 0.04
LEAST_AGE = 0.5  # seconds
MOST_AGE = 60.0

# A large model gives the spare more seconds, since each fork costs a copy of all that a step changes.
AGE_PER_GB = 20
AGE_PER_TRAINED_GB = 200

LEAST_JOURNAL = 256 << 20  # bytes
JOURNAL_PART = 0.4  # of a larger process


@dataclasses.dataclass
class _Progress:
    time: float
    steps: int
    traffic: int


class Pacing:
    """The limits for the spare of one rank.

    Attributes:
        began: When the rank has joined the run.
        due_at: When its spare is too old.
    """

    def __init__(self, channel: Channel) -> None:
        self.began = time.monotonic()
        self.due_at = 0.0

        self._channel = channel
        self._memory = capacity.host_bytes() // int(os.environ.get("LOCAL_WORLD_SIZE", 1))
        self._journal_start = 0  # in the channel's traffic
        self._journal_bytes = 0
        self._first_update: _Progress | None = None
        self._last_steps = 0

    def note_fork(self) -> None:
        """Is called when there is a new spare."""
        self.due_at = time.monotonic() + self._allowed_age()

    def note_empty_journal(self) -> None:
        """Is called when the peer has dropped the journal."""
        self._journal_start = self._channel.traffic
        self._journal_bytes = self._allowed_journal()

    def is_journal_full(self) -> bool:
        """Returns whether the journal has exceeded its limit."""
        return self._channel.traffic > self._journal_start + self._journal_bytes

    def is_due(self) -> bool:
        """Returns whether any limit is exceeded."""
        return self.is_journal_full() or time.monotonic() > self.due_at

    def is_due_after_update(self) -> bool:
        """Returns whether to fork now, so that no limit is exceeded within a step.

        All ranks wait while one of them copies its pages. So they fork at the multiples of the same number of steps,
        whatever other forks they have made.
        """
        now = _Progress(time.monotonic(), self._channel.steps, self._channel.traffic)
        first = self._first_update = self._first_update or now
        is_new_step = now.steps > max(first.steps, self._last_steps)
        self._last_steps = now.steps
        self._journal_bytes = self._allowed_journal()  # the optimizer's state may be new
        if not is_new_step:
            return False

        steps = now.steps - first.steps
        by_journal = steps * self._journal_bytes // max(now.traffic - first.traffic, 1)
        by_age = int(steps * self._allowed_age() / max(now.time - first.time, 1e-6))
        by_age = (1 << by_age.bit_length()) // 2  # ranks agree on a power of two, although their times differ a little
        return now.steps % max(min(by_journal, by_age), 1) == 0

    def _allowed_age(self) -> float:
        by_size = max(AGE_PER_GB * updates.model_bytes, AGE_PER_TRAINED_GB * updates.trained_bytes) / 1e9
        by_time = AGE_PART * (time.monotonic() - self.began)
        return max(LEAST_AGE, min(max(by_size, by_time), MOST_AGE))

    def _allowed_journal(self) -> int:
        process_bytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss << 10
        room = self._memory - 2 * process_bytes  # the spare may grow as large as the rank
        return max(LEAST_JOURNAL, min(int(JOURNAL_PART * process_bytes), room))
