"""How the peers of a Replica agree to compute whole batches. Each decides for itself, and states that in its ballot.

An attempt in which they disagree is repeated, so a newcomer needs no state for this, and a resumed run decides anew.
"""

from __future__ import annotations

import zlib

from ..ballots import Ballot, Flag
from ..errors import note_once, refusal

FEW_REPEATS = 2  # of updates that had to be computed again as a whole. More are allowed in one update of four

PADDINGS = 1 << 12
SIGNATURE_BITS = 32 + 12

REMEDY = (
    "To divide the batches anyway, pass micro_batch_size= to replica.batches: each micro-batch then has a loss of its own"
)

LATE = (
    "the rows of a batch now affect each other's loss, which an earlier test had not shown, so some of the updates so far "
    "may have been wrong. Start anew with micro_batch_size= in replica.batches; the loader's batch size keeps batches "
    "whole. A run that resumes from a checkpoint keeps those updates, and tests again"
)


def signature_of(terms: str, padding: int | None) -> int:
    """Returns the hashes that all parts of a batch must share. padding is None if a probe has shown it to be harmless."""
    own_padding = 0 if padding is None else 1 + padding % (PADDINGS - 1)
    return zlib.crc32(terms.encode()) * PADDINGS + own_padding


class WholeBatches:
    """Whether batches stay whole."""

    def __init__(self) -> None:
        self._objection = ""  # why this peer has found that all must
        self._is_late = False
        self._is_agreed = False
        self._step = -1  # that of the last batch which had to stay whole by itself
        self._updates = 0
        self._repeats = 0

    def object(self, why: str, is_late: bool = False) -> None:
        """Keeps all further batches whole. is_late is as in Verdict."""
        self._objection = self._objection or why
        self._is_late = self._is_late or is_late

    def was_repeated(self, steps: int) -> bool:
        """Returns whether the batch after so many updates has had to be computed again as a whole."""
        return steps == self._step >= 0

    def flags_at(self, steps: int) -> Flag:
        """Returns the flags of this peer's ballot for the batch after so many updates. With any, that batch stays whole."""
        if self._is_late:
            return Flag.MISTAKEN
        if self._is_agreed or self._objection:
            return Flag.INDIVISIBLE
        return Flag.WHOLE if steps == self._step else Flag(0)

    def accept(self, ballots: list[Ballot], own: Ballot, is_complete: bool, steps: int) -> bool:
        """Returns whether the mean of the gradients is that of the batch. All peers get the same answer.

        Args:
            ballots: Those of all peers, or none if they were regular. The pattern of each is the signature of its loss.
            is_complete: Whether they cover each row once.

        Raises:
            Error: If earlier updates may have been wrong.
        """
        flags = 0
        for ballot in ballots:
            flags |= ballot.flags
        if flags & Flag.MISTAKEN:
            raise refusal(LATE)

        if flags & Flag.INDIVISIBLE and not self._is_agreed:
            self._is_agreed = True
            first = next(ballot for ballot in ballots if ballot.flags & Flag.INDIVISIBLE)
            if self._objection and (first.low, first.high) == (own.low, own.high):
                note_once(
                    f"{self._objection}. So every peer computes whole batches, which is right, but no faster. {REMEDY}"
                )

        if flags & Flag.SPOILED:
            return False
        if not is_complete:
            self._step = steps if flags & Flag.WHOLE else self._step
            return False

        # Without any items the loss is NaN, but one process would still make its update.
        terms = {ballot.pattern // PADDINGS for ballot in ballots if ballot.amount}
        are_unlike = len(terms) > 1 or (not terms and flags & Flag.NO_ITEMS)
        paddings = {ballot.pattern % PADDINGS for ballot in ballots if ballot.high > ballot.low}
        are_unlike = are_unlike or (len(paddings) > 1 and 0 not in paddings)
        is_divided = sum(ballot.high > ballot.low for ballot in ballots) > 1
        if is_divided and (are_unlike or flags & (Flag.WHOLE | Flag.INDIVISIBLE)):
            self._repeat_whole(steps)
            return False

        self._updates += 1
        return True

    def _repeat_whole(self, steps: int) -> None:
        self._step = steps
        self._repeats += 1
        if self._repeats > max(FEW_REPEATS, self._updates / 4):
            self.object("the parts of a batch often have other terms in their losses, or terms with different counts")
