"""Named sets: peers that hold different data. elastic/internal/sampler/layout.go has the same arithmetic.

The scripts of all sites loop over the same batches, those of the pooled data. A batch has the same fraction of each set, one
set after the other, and a peer can compute only the window of its own:

    | north ............ | south ..... | west .. |
"""

from __future__ import annotations

import dataclasses
from typing import Any

from ..core.answers import SetNews
from ..core.order import ROOM
from .samplers import STREAM, Order, Span, Spec


@dataclasses.dataclass
class Sets:
    """What a peer knows about the sets of the run.

    Attributes:
        all: The name, the count and the first epoch of each.
        holders: The ranks of the peers that hold the same set as this one.
        saves_copy: Whether this peer writes results for its site, besides the peer that writes those of the run.
        ends: With streams, the positions that each finished walk has had, by its number.
    """

    all: list[dict[str, Any]] = dataclasses.field(default_factory=list)
    holders: list[int] = dataclasses.field(default_factory=list)
    saves_copy: bool = False
    ends: dict[str, int] = dataclasses.field(default_factory=dict)

    def update(self, news: SetNews) -> None:
        """Takes what the peer has sent; see sets.go."""
        self.all = news.get("all", [])
        self.holders = news.get("holders", [])
        self.saves_copy = news.get("savesCopy", False)

    def sizes(self, walk: int) -> dict[str, int]:
        """Returns the number of positions of each set that takes part in a walk."""
        taking_part = [each for each in self.all if each.get("from", 0) <= walk]
        return {each["name"]: ROOM if each["count"] == STREAM else each["count"] for each in taking_part}

    def taken(self, walk: int, progress: int, name: str) -> tuple[int, int]:
        """Returns how many of the first positions of a walk are of the sets before one, and how many are of that set."""
        sizes = self.sizes(walk)
        left = sum(sizes.values())
        before = 0
        for other, size in sizes.items():
            count = ((progress - before) * size + left // 2) // left
            if other == name:
                return before, count
            before += count
            left -= size
        return 0, 0


class PooledOrder(Order):
    """The batches of all sets together."""

    def __init__(self, spec: Spec, own: Order, sets: Sets) -> None:
        self.spec = spec
        self.own = own
        self._sets = sets

    def batches(self) -> int:
        return self.own.batches() if self.spec.count == STREAM else super().batches()

    def length(self, walk: int) -> int:
        total = sum(self._sets.sizes(walk).values())
        if self.spec.count == STREAM:
            return self._sets.ends.get(str(walk), total)
        return total - total % self.spec.batch if self.spec.drop_last else total

    def samples(self, walk: int, first: int, end: int, shuffle: bool) -> list[int]:
        return self.own.samples(walk, first, end, shuffle) if first < end else []

    def window(self, span: Span) -> tuple[int, int]:
        low, first, end = self._locate(span)
        return low, low + end - first

    def positions(self, span: Span, low: int, high: int) -> tuple[int, int]:
        offset, first, end = self._locate(span)
        return first + max(low - offset, 0), min(first + high - offset, end)

    def spare_samples(self, count: int) -> list[int]:
        return list(range(min(count, max(self.spec.count, 1))))

    def _locate(self, span: Span) -> tuple[int, int, int]:
        """Returns the offset of this peer's set in a batch, and the positions of that set between which the batch lies."""
        before_first, first = self._sets.taken(span.walk, span.first, self.spec.set)
        before_end, end = self._sets.taken(span.walk, span.end, self.spec.set)
        if first < end:
            end = max(self.own.reach(span.walk, end), first)
        return before_end - before_first, first, end
