"""Dividing a batch, and judging the ballots."""

import random

import pytest

from ringrun.core.ballots import Ballot, Finding, Flag, cut, judge


def ballot(low, high, **fields):
    return Ballot(low, high, high - low, 0, 0, 0, 0)._replace(**fields)


def test_any_division_is_complete_until_a_part_is_lost():
    rng = random.Random(0)
    for _ in range(1000):
        size = rng.randint(1, 70)
        shares = [rng.randint(1, 9), *rng.choices(range(9), k=rng.randrange(6))]
        rng.shuffle(shares)
        offsets = cut(size, tuple(shares), rng.choice([1, 1, 8]))
        parts = [ballot(low, high) for low, high in zip(offsets, offsets[1:])]

        assert judge(parts, size) is Finding.NONE
        assert all(share or not part.amount for share, part in zip(shares, parts))
        lost = parts.pop(rng.randrange(len(parts)))
        assert judge(parts, size) is (Finding.INCOMPLETE if lost.amount else Finding.NONE)


@pytest.mark.parametrize(
    "second, finding",
    [
        (ballot(3, 7), Finding.INCOMPLETE),
        (ballot(4, 8, batch=1, flags=Flag.SPOILED), Finding.OTHER_BATCHES),
        (ballot(4, 8, flags=Flag.SPOILED | Flag.INDIVISIBLE), Finding.INDIVISIBLE),
        (ballot(4, 8, flags=Flag.SPOILED | Flag.WHOLE), Finding.INCOMPLETE),
        (ballot(4, 8, pattern=1), Finding.UNLIKE_LOSSES),
    ],
)
def test_the_gravest_finding_counts(second, finding):
    assert judge([ballot(0, 4), second], 8) is finding
