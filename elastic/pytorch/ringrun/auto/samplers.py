"""The batches of one process: which samples they have, and how far the script has come in them.

A walk is one time through the data, and a position is an index into the order of a walk.
"""

from __future__ import annotations

import bisect
import dataclasses
import functools
import itertools
import sys
from collections.abc import Iterable
from typing import Any, Callable, NamedTuple, Protocol

import torch

from ..core.seeds import generators, mix, seeded
from .place import Site
from .tracing.collation import Layout

BLOCK = 1 << 14  # positions that are shuffled at once

MOST_LISTED = 1 << 21  # samples of a data set whose custom sampler is listed at the start of a walk
AHEAD = 64  # batches that any other custom sampler yields at once
BEHIND = 1024  # and its earlier batches that are remembered

STREAM = -1  # the count of an IterableDataset


# Returns the samples of a data set, a seed and a walk, between two positions.
Shuffle = Callable[[int, int, int, int, int], list[int]]


class Privacy(NamedTuple):
    """The arguments of Ring.sampler for private training."""

    epsilon: float
    delta: float
    clip: float
    epochs: int
    verify: bool


@dataclasses.dataclass(frozen=True)
class Spec:
    """The arguments of Ring.sampler. custom is set if a sampler of the script chooses the batches."""

    count: int
    batch: int
    seed: int = 0
    steps: int = 0
    shard: int = 0
    shuffle: bool = True
    drop_last: bool = False
    custom: bool = False
    set: str = ""
    privacy: Privacy | None = None

    def kind(self) -> str:
        """Returns a name that is equal on all peers, also if they hold different sets. Checkpoints contain it."""
        numbers = [self.count, self.batch, self.seed, self.steps, self.shard, self.shuffle, self.drop_last, self.custom]
        if self.set:
            numbers = [0, self.batch, self.seed, self.steps, self.shard, self.drop_last]
        return " ".join(str(int(number)) for number in numbers)


class Span(NamedTuple):
    """A batch: some positions of a walk, and the walks and positions that earlier steps have missed."""

    walk: int
    first: int
    end: int
    owed: tuple[tuple[int, int], ...] = ()

    @property
    def size(self) -> int:
        return self.end - self.first + len(self.owed)


class Order:
    """The samples of each walk, shuffled or as they are.

    Attributes:
        own: The order of the data that this peer holds. It is another one only with named sets.
    """

    def __init__(self, spec: Spec, shuffle: Shuffle) -> None:
        self.spec = spec
        self.own: Order = self
        self._shuffle = shuffle
        self._blocks: dict[tuple[int, int], list[int]] = {}

    def batches(self) -> int:
        """Returns the number of batches in a walk."""
        return -(-self.length(0) // self.spec.batch)

    def length(self, walk: int) -> int:
        """Returns the number of positions in a walk."""
        return self.spec.count - self.spec.count % self.spec.batch if self.spec.drop_last else self.spec.count

    def batch_end(self, walk: int, first: int, scale: int) -> int:
        """Returns the position after so many batches from a position on."""
        return self.reach(walk, first + scale * self.spec.batch)

    def reach(self, walk: int, end: int) -> int:
        """Returns a position, or the length of the walk if that is less."""
        return min(end, self.length(walk))

    def window(self, span: Span) -> tuple[int, int]:
        """Returns the offsets in a batch between which this peer holds the samples."""
        return 0, span.size

    def positions(self, span: Span, low: int, high: int) -> tuple[int, int]:
        """Returns the positions, in this peer's data, of what it holds between two offsets in a batch."""
        return min(span.first + low, span.end), min(span.first + high, span.end)

    def spare_samples(self, count: int) -> list[int]:
        """Returns samples for a pass that does not count, unless those of the batch will do."""
        return []

    def news(self, walk: int) -> dict[str, int]:
        """Returns what the peer must learn about a walk, as fields of a request."""
        return {}

    def digest(self, walk: int) -> int:
        """Returns a number that is equal on peers with the same order."""
        return 0

    def samples(self, walk: int, first: int, end: int, shuffle: bool) -> list[int]:
        """Returns the samples between two positions."""
        if not shuffle:
            return list(range(first, end))

        found: list[int] = []
        for start in range(first - first % BLOCK, end, BLOCK):
            found += self._block(walk, start)[max(first - start, 0) : end - start]
        return found

    def _block(self, walk: int, start: int) -> list[int]:
        if (walk, start) not in self._blocks:
            if len(self._blocks) > 8:
                self._blocks.clear()
            count = self.spec.count
            self._blocks[walk, start] = self._shuffle(count, self.spec.seed, walk, start, min(start + BLOCK, count))
        return self._blocks[walk, start]


class Drawn:
    """One walk of a sampler of the script, as far as it has been run.

    Attributes:
        first: The position of the first of the samples that are remembered.
        ends: The position after each of their batches.
        digest: Of the batches that were listed at the start.
    """

    def __init__(self, batch_sampler: Iterable[Any], seed: int, listed: int) -> None:
        self.samples: list[Any] = []
        self.first = 0
        self.ends: list[int] = []
        self.is_complete = False
        self._seed = seed
        self._random: dict[str, Any] = {}  # the states in which the sampler has left the global generators
        self._batches = itertools.chain.from_iterable([batch_sampler])  # calls iter only under the seed

        self.extend(listed)
        self.digest = mix(self.samples, self.ends)

    @property
    def length(self) -> int:
        return self.first + len(self.samples)

    def extend(self, length: int) -> None:
        """Runs the sampler for at least AHEAD more batches, and until the walk has a length."""
        with seeded(self._seed):
            for name, state in self._random.items():
                generators()[name].set_state(state)

            for count, batch in enumerate(self._batches, 1):
                self.samples += [int(index) if hasattr(index, "__index__") else index for index in batch]
                self.ends.append(self.length)
                if count >= AHEAD and self.length >= length:
                    break
            else:
                self.is_complete = True
            self._random = {name: generator.get_state() for name, generator in generators().items()}

    def pass_to(self, position: int, ahead: int) -> None:
        """Runs the sampler until so many batches end after a position, and forgets those long before it."""
        while not self.is_complete and len(self.ends) - bisect.bisect_right(self.ends, position) < ahead:
            self.extend(0)

            old = bisect.bisect_right(self.ends, position) - BEHIND
            if old > 0:
                del self.samples[: self.ends[old - 1] - self.first]
                self.first = self.ends[old - 1]
                del self.ends[:old]


class CustomOrder(Order):
    """The batches of a sampler of the script, such as a weighted or a bucketed one.

    Every peer runs that sampler, with the global generators seeded by the walk. One that lasts for the whole run may have
    a generator or a counter of its own, so a newcomer also runs it for the walks that it has missed.

    A walk of about one epoch is listed at its start, so that the peers can compare it. A longer one may be endless. It is
    run only a little ahead of the loop, and its length grows meanwhile.

    Attributes:
        listed: The samples that are listed at the start of a walk.
        drawn: How many samples the run has drawn in each of the longer walks, by its number.
    """

    def __init__(self, spec: Spec, shuffle: Shuffle, batch_sampler: Iterable[Any], first_walk: int | None) -> None:
        super().__init__(spec, shuffle)
        self.batch_sampler: Any = batch_sampler
        self._next_walk = first_walk
        self._walks: dict[int, Drawn] = {}
        self.listed = 2 * spec.count if spec.count <= MOST_LISTED or spec.set else 0
        self.drawn: dict[str, int] = {}

    def draw_ahead(self, walk: int, position: int, scale: int) -> bool:
        """Makes the batches after a position known. Returns whether the attribute drawn has changed."""
        if position < self._walk(walk).first:  # another loop begins the same walk
            del self._walks[walk]
        drawn = self._walk(walk)
        if drawn.is_complete:
            return False

        drawn.pass_to(position, max(AHEAD, 2 * scale))
        length = sys.maxsize if drawn.is_complete else drawn.length
        if length <= self.drawn.get(str(walk), 0):
            return False
        self.drawn[str(walk)] = length
        return True

    def batches(self) -> int:
        return len(self.batch_sampler)

    def length(self, walk: int) -> int:
        return self._walk(walk).length

    def batch_end(self, walk: int, first: int, scale: int) -> int:
        ends = self._walk(walk).ends
        return ends[min(bisect.bisect_right(ends, first) + scale, len(ends)) - 1]

    def digest(self, walk: int) -> int:
        return self._walk(walk).digest

    def samples(self, walk: int, first: int, end: int, shuffle: bool) -> list[int]:
        drawn = self._walk(walk)
        return drawn.samples[first - drawn.first : end - drawn.first]

    def _walk(self, walk: int) -> Drawn:
        if walk not in self._walks:
            first = walk if self._next_walk is None else min(self._next_walk, walk)
            for each in range(first, walk + 1):
                self._walks = {number: drawn for number, drawn in self._walks.items() if number == each - 1}
                for number, drawn in self._walks.items():  # a script that catches up has ended that loop early
                    drawn.pass_to(self.drawn.get(str(number), 0) - 1, 1)
                self._walks[each] = Drawn(self.batch_sampler, mix(self.spec.seed, each), self.listed)
            self._next_walk = walk + 1
        return self._walks[walk]


@dataclasses.dataclass
class Track:
    """Where the next loop over any sampler with the same Spec begins.

    Attributes:
        owed: Walks and positions that a step has missed. The next batch has them too.
        shuffled_walk: A walk that a release has begun which ignored shuffle=False.
    """

    walk: int = 0
    position: int = 0
    used: bool = False
    owed: tuple[tuple[int, int], ...] = ()
    shuffled_walk: int = -1


@dataclasses.dataclass(eq=False)
class Batch:
    """A batch that the script has fetched and not yet trained on.

    Attributes:
        low, high: The offsets in the batch that count for this peer.
        rows: How many samples the script has got. That is more than high - low if some of them do not count.
        whole: Whether every peer has got all samples.
        stale: Whether the batch was fetched before its step had to be repeated.
        is_drawn: Whether its samples are a secret draw that counts. low and high then only stand for them.
    """

    span: Span
    cursor: Cursor
    site: Site
    low: int = 0
    high: int = 0
    rows: int = 0
    whole: bool = False
    stale: bool = False
    is_drawn: bool = False


@dataclasses.dataclass(eq=False)
class Feed:
    """A source of batches. The samplers that one line of the script creates in each epoch are one feed.

    Attributes:
        cursor: The loop that has fetched last.
        held: The batches that the script has fetched and not yet trained on.
        again: Batches that come before those of the cursor, because a step is repeated.
        ahead: How many batches the script fetches before it trains on an earlier one, by the name of the site.
        trained_at: The name of the site where the script has last trained on this feed, or None.
        resume: Where the next cursor begins, if the run was in the middle of a loop that this script has not begun.
        random: The global generators that its data set draws from, once that is known.
    """

    name: str
    track: Track
    cursor: Cursor | None = None
    held: list[Batch] = dataclasses.field(default_factory=list)
    again: list[Span] = dataclasses.field(default_factory=list)
    ahead: dict[str, int] = dataclasses.field(default_factory=dict)
    trained_at: str | None = None
    resume: tuple[int, int, int] | None = None
    random: list[str] | None = None

    @functools.cached_property
    def code(self) -> int:
        return mix(self.name)

    @property
    def looks_ahead(self) -> bool:
        return self.trained_at is not None and self.ahead[self.trained_at] != 0


@dataclasses.dataclass(eq=False)
class Cursor:
    """The progress of one loop over a sampler.

    Attributes:
        index: How many batches the loop has fetched.
        reads: Whether the loop is known not to train. It gets all samples, in the order of the data set.
        trains: Whether the loop is known to train.
        unread: The samples that other peers have got so far. They come at the end, if the loop turns out not to train.
        visit: The key and the occurrence of the Place where it has last trained.
    """

    sampler: Sampler
    walk: int = 0
    position: int = 0
    index: int = 0
    started: bool = False
    stopped: bool = False
    closed: bool = False
    reads: bool = False
    trains: bool = False
    unread: list[int] = dataclasses.field(default_factory=list)
    visit: tuple[str, int] = ("", 0)

    @property
    def order(self) -> Order:
        """The order of its batches. A loop that only reads gets those of this peer's own data."""
        return self.sampler.order.own if self.reads else self.sampler.order

    def at_end(self) -> bool:
        """Returns whether the loop has had all its batches."""
        order = self.order
        if order.spec.steps and not self.reads and order.length(self.walk):
            return self.index >= order.spec.steps
        return self.position >= order.length(self.walk)

    def advance(self, scale: int) -> Span:
        """Returns the next batch, which is scale times as large as that of one process."""
        order = self.order
        if self.position >= order.length(self.walk):
            self.walk += 1
            self.position = 0

        first = self.position
        self.position = order.batch_end(self.walk, first, scale)
        if self.reads and order.spec.shard:
            self.position = min(self.position, first + order.spec.shard)
        self.index += 1
        return Span(self.walk, first, self.position)

    def samples(self, span: Span, low: int, high: int) -> list[int]:
        """Returns the samples between two offsets in a batch."""
        own = span.end - span.first
        found = self.between(span.walk, *self.order.positions(span, low, high))
        for walk, position in span.owed[max(low - own, 0) : max(high - own, 0)]:
            found += self.between(walk, position, position + 1)
        return found

    def filler(self, span: Span, count: int) -> list[int]:
        """Returns up to so many samples for a pass that does not count."""
        return self.order.spare_samples(count) or self.samples(span, 0, min(count, span.size))

    def between(self, walk: int, first: int, end: int) -> list[int]:
        """Returns the samples between two positions of a walk."""
        sampler = self.sampler
        shuffle = not self.reads and (sampler.order.spec.shuffle or walk == sampler.feed.track.shuffled_walk)
        return sampler.order.samples(walk, first, end, shuffle)


class Dealer(Protocol):
    """Decides which samples each fetch yields. loop.Loop describes the members."""

    size: int

    def fetch(self, cursor: Cursor) -> list[int] | None: ...

    def upcoming(self, cursor: Cursor, count: int) -> list[list[int]]: ...

    def close(self, cursor: Cursor) -> None: ...

    def inspect_data(self, sampler: Sampler, loader: Any = None) -> None: ...

    def sample_seed(self) -> int | None: ...


class Follower(Protocol):
    """Follows each sample of a private batch to the loss; see private.Private."""

    def follow(self, samples: list[int], batch: Any, layout: Layout | None = None) -> None: ...


class Sampler:
    """Yields this peer's part of each batch, as a list of sample indices. Ring.sampler returns one.

    A loop that makes no backward pass, such as an evaluation, gets all samples on every peer.
    """

    def __init__(self, loop: Dealer, feed: Feed, order: Order) -> None:
        self.loop = loop
        self.feed = feed
        self.order = order
        self.private: Follower | None = None  # is set with epsilon=
        self.stand_in: Callable[[], Any] | None = None  # returns the iterator for a DataLoader; see loaders.py

    @property
    def spec(self) -> dict[str, Any]:
        """The arguments with which the sampler was created."""
        return dataclasses.asdict(self.order.spec)

    def __len__(self) -> int:
        return self.order.spec.steps or self.order.batches()

    def __iter__(self) -> Any:
        return self.stand_in() if self.stand_in else Batches(self)

    def set_epoch(self, epoch: int) -> None:
        """Does nothing. Unlike DistributedSampler, this sampler counts the epochs itself."""


class Batches:
    """The iterator of a Sampler."""

    def __init__(self, sampler: Sampler) -> None:
        self.cursor = Cursor(sampler)
        self.private = sampler.private

    def __iter__(self) -> Batches:
        return self

    def __next__(self) -> Any:
        samples = self.fetch()
        if self.private is not None:
            self.private.follow(samples, samples)
        return samples

    def fetch(self) -> list[int]:
        """Returns the samples of the next batch, or raises StopIteration."""
        samples = self.cursor.sampler.loop.fetch(self.cursor)
        if samples is None:
            raise StopIteration
        return samples

    def close(self) -> None:
        """Ends the loop. Python calls it when the script drops the iterator, as with break."""
        if not self.cursor.closed:
            self.cursor.sampler.loop.close(self.cursor)

    __del__ = close


def shuffled(count: int, seed: int, walk: int, first: int = 0, end: int | None = None) -> list[int]:
    """Returns the samples between two positions of a walk, as in elastic/internal/sampler/order.go.

    That is a Feistel network, here in signed integers of 64 bits.
    """
    half = (max(count - 1, 1).bit_length() + 1) // 2
    mask = 2**half - 1
    keys = _split_mix(torch.tensor([_signed(seed), _signed(walk + 0x9E3779B97F4A7C15)], device="cpu"))
    key = keys[0] ^ keys[1]

    order = torch.arange(first, count if end is None else end, device="cpu")
    outside = order - first  # the places whose sample is not found yet
    while len(outside):
        left = order[outside] >> half
        right = order[outside] & mask
        for i in range(6):
            left, right = right, left ^ (_split_mix(right ^ key ^ (i << 56)) & mask)
        order[outside] = left << half | right
        outside = outside[order[outside] >= count]
    return list(order.tolist())


def _signed(number: int) -> int:
    return (number + 2**63) % 2**64 - 2**63


def _split_mix(numbers: torch.Tensor) -> torch.Tensor:
    numbers = numbers + _signed(0x9E3779B97F4A7C15)
    for shift, factor in ((30, 0xBF58476D1CE4E5B9), (27, 0x94D049BB133111EB), (31, 1)):
        numbers = (numbers ^ ((numbers >> shift) & (2 ** (64 - shift) - 1))) * _signed(factor)
    return numbers
