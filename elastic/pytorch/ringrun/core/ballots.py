"""How the peers divide a batch, and what they conclude from their ballots. ballot.go checks the usual case."""

from __future__ import annotations

import enum
import fractions
import functools
from typing import NamedTuple


class Flag(enum.IntFlag):
    """What a peer reports besides its gradient."""

    SPOILED = 2  # a collective in its pass has failed
    WHOLE = 16  # this batch cannot be divided
    INDIVISIBLE = 32  # no batch can
    NO_ITEMS = 128  # its loss is a mean over nothing
    MISTAKEN = 256  # earlier batches should not have been divided


class Ballot(NamedTuple):
    """What one peer states about a backward pass; ballot.go describes the fields."""

    low: int
    high: int
    amount: float
    flags: int
    pattern: int
    batch: int
    buffers: int


class Finding(enum.Enum):
    """What is the matter with a step, the gravest first."""

    OTHER_BATCHES = enum.auto()
    INDIVISIBLE = enum.auto()
    INCOMPLETE = enum.auto()
    WHOLE = enum.auto()
    UNLIKE_LOSSES = enum.auto()
    NONE = enum.auto()


def read(rows: list[list[float]]) -> list[Ballot]:
    """Returns the ballots in an answer of the peer."""
    return [Ballot(int(low), int(high), amount, *map(int, rest)) for low, high, amount, *rest in rows]


def any_has(ballots: list[Ballot], flag: Flag) -> bool:
    """Returns whether any peer has set a flag."""
    return any(ballot.flags & flag for ballot in ballots)


def missing(ballots: list[Ballot], size: int) -> list[int]:
    """Returns the offsets in the batch that no peer has computed."""
    return sorted(set(range(size)).difference(*(range(ballot.low, ballot.high) for ballot in ballots)))


def judge(ballots: list[Ballot], size: int, excused: int = 0) -> Finding:
    """Returns what is the matter with a step, of whose samples some may be excused. All peers get the same answer."""
    active = [ballot for ballot in ballots if ballot.high > ballot.low]
    computed = sum(ballot.high - ballot.low for ballot in active)
    is_complete = 0 < computed == size - excused and len(missing(ballots, size)) == excused

    checks = [
        (len({ballot.batch for ballot in ballots}) > 1, Finding.OTHER_BATCHES),
        (any_has(ballots, Flag.INDIVISIBLE), Finding.INDIVISIBLE),
        (not is_complete or any_has(ballots, Flag.SPOILED), Finding.INCOMPLETE),
        (any_has(ballots, Flag.WHOLE), Finding.WHOLE),
        (len({ballot.pattern for ballot in active}) > 1, Finding.UNLIKE_LOSSES),
    ]
    return next((finding for holds, finding in checks if holds), Finding.NONE)


@functools.lru_cache(maxsize=256)
def cut(size: int, shares: tuple[int, ...], unit: int = 1) -> list[int]:
    """Returns the offsets at which a batch is divided, as in elastic/internal/shares: rank r has those from r to r + 1.

    Parts are multiples of unit.
    """
    units = -(-size // unit)
    counts = [units * share // sum(shares) for share in shares]
    working = [rank for rank, share in enumerate(shares) if share]
    for _ in range(units - sum(counts)):
        counts[min(working, key=lambda rank: (fractions.Fraction(counts[rank] + 1, shares[rank]), counts[rank]))] += 1

    offsets = [0]
    for count in counts:
        offsets.append(min(offsets[-1] + count * unit, size))
    return offsets
