"""How peers that take local steps agree on the update that ends their round.

Between two roll calls the peers send nothing, so each is at an update of its own. They come to the next roll call where
their script needs the others, which is the same place on all, or to cut the round short, which is anywhere. Those that have
come to cut it, and are behind, catch up and come again.
"""

from __future__ import annotations

import enum
from typing import NamedTuple


class Place(enum.IntEnum):
    """Where in an update a script comes to a roll call."""

    BACKWARD = 0  # it needs a total over the batch, and the round goes on
    STEP = 1  # the round is due, and the optimizers have stepped
    JOB = 2  # it evaluates or saves
    BREAK = 3
    AFTER = 4  # the round is due, and the update is complete
    CUT = 5  # the round is not due, but another peer comes or goes


class Call(NamedTuple):
    """One peer at a roll call. steps is the number of its update in the run."""

    steps: int
    place: Place

    @property
    def position(self) -> tuple[int, bool]:
        return self.steps, self.place != Place.BACKWARD


class Verdict(enum.Enum):
    """What a peer does after a roll call."""

    MET = enum.auto()  # all are at one position
    WAIT = enum.auto()  # it calls again
    CATCH_UP = enum.auto()
    STRAYED = enum.auto()  # it needs the others at a position that they have passed
    SPOILED = enum.auto()  # another peer has strayed


def judge(calls: list[Call], own: Call) -> Verdict:
    """Returns the verdict for the peer that has made one of these calls."""
    furthest = max(call.position for call in calls)
    behind = [call for call in calls if call.position < furthest]
    strays = [call for call in behind if call.place != Place.CUT]

    if strays:
        return Verdict.STRAYED if own in strays else Verdict.SPOILED
    if behind:
        return Verdict.CATCH_UP if own in behind else Verdict.WAIT
    return Verdict.MET
