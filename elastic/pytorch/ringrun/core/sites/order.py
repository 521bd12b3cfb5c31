"""The batches of named sets. elastic/internal/sampler/layout.go has the same arithmetic.

The scripts of all sites loop over the same batches, those of the pooled data. A batch has the same fraction of each set, one
set after the other, and a peer can compute only the window of its own:

    | north ............ | south ..... | west .. |
"""

from __future__ import annotations

import copy
import dataclasses
import itertools
from collections.abc import Iterator
from typing import Any, Callable

from torch.utils.data import BatchSampler, DataLoader, IterableDataset

from .. import fingerprints
from ..answers import SetNews
from ..errors import refusal
from ..order import ROOM, Batch, samplers_of
from ..replica.probing import MOST_ROWS
from ..replica.seeding import SeededOrder
from ..replica.session import Session

STREAM = -1  # the count of a set whose size is not known


@dataclasses.dataclass
class SetBatch(Batch):
    """A global batch, of which samples has only the rows of this site.

    Attributes:
        window: Their place in the batch.
        position: The rows of this site's epoch that earlier batches have had.
    """

    pooled_size: int = 0
    window: range = range(0)
    position: int = 0

    @property
    def size(self) -> int:
        return self.pooled_size


class SetOrder(SeededOrder):
    """Draws the epochs of a site as one process would, and deals their rows out to the global batches.

    Attributes:
        count: The samples of this site's set, or STREAM.
        news: Returns what the peer has said about the sets of the run.
        spare: A batch of this site's rows, for passes that do not count.
        draws_samples: Whether the batches need the samples of this order. Private ones are drawn by the peer.
    """

    def __init__(self, loader: DataLoader, name: str, seed: int, state: dict[str, Any], script_seed: int | None) -> None:
        samplers_of(loader)
        if not loader.batch_size:
            raise refusal("set= needs one DataLoader with a batch_size, which is that of the global batch")

        self.name = name
        self.batch_size = loader.batch_size
        self.news: Callable[[], SetNews] = SetNews
        self.draws_samples = True
        self.spare = Batch(0, 0, 0, [], [], [])
        self._drops_last = loader.drop_last
        self._present_epoch = 0
        self._kept = -1, 0

        own = _with_all_rows(loader)
        super().__init__(own, seed, state, script_seed)
        self.count = STREAM if self.is_stream else len(loader.sampler)
        if held := self._held_state():
            raise refusal(
                f"{', '.join(held)} steers the sampler, but declared state is common to all sites: "
                "with set=, let the sampler follow only the epoch, in its method set_epoch"
            )

    # What a session asks before it enters the run.

    def rows(self) -> int:
        return self.count

    def first_size(self) -> int:
        first = self.seek(0, 0)
        self.spare = dataclasses.replace(first, samples=first.samples[:MOST_ROWS])
        return self.batch_size

    def fingerprint(self) -> fingerprints.Fingerprint:
        found = super().fingerprint()
        self.warning = ""  # it is about peers with the same data, of which there may be none
        return found

    def approach(self, epoch: int, index: int) -> None:
        """Does nothing, since this site's position follows from the other sets, which a peer learns when it enters."""

    # The global batches.

    def batches(self) -> int:
        return 0 if self.is_stream else -(-self._length(self._present_epoch) // self.batch_size)

    def has_batch(self, epoch: int, index: int) -> bool:
        return index * self.batch_size < self._length(epoch)

    def begin_epoch(self, session: Session) -> None:
        self._present_epoch = session.progress.epoch

    def keep(self, epoch: int, index: int) -> None:
        self._kept = epoch, index

    def next_batch(self, session: Session) -> SetBatch:
        epoch, index = session.progress.epoch, session.progress.index
        self._present_epoch = epoch
        if index * self.batch_size >= self._length(epoch):
            raise refusal(
                f"the run is at batch {index + 1} of epoch {epoch}, but the sets have only {self.batches()}: "
                "use the batch size of the run, and with drop_last one that all sets together can fill"
            )

        if self.draws_samples and self.count:
            earliest = self._kept[1] if self._kept[0] == epoch else index
            self._advance(epoch, self._taken(epoch, earliest * self.batch_size)[1])
        return self._pooled(epoch, index)

    def following(self, batch: Batch) -> Iterator[SetBatch]:
        while not batch.ends_epoch:
            later = self._pooled(batch.epoch, batch.index + 1)
            yield later
            batch = later

    def window_of(self, epoch: int, first: int, size: int) -> tuple[int, int]:
        """Returns the offset of this site's rows among some positions of an epoch, and its own position there."""
        others, position = self._taken(epoch, first)
        return self._taken(epoch, first + size)[0] - others, position

    def stream_length(self, batch: Batch, batches: int = 1) -> int | None:
        """Returns the rows of this site's stream, if it ends within so many global batches from one on, or has ended."""
        end = self._taken(batch.epoch, batch.first + batches * self.batch_size)[1]
        *_, last = self._own_batches(end)
        return last.first + last.size if last.ends_epoch and last.first + last.size <= end else None

    def last_index(self, batch: Batch, length: int) -> int:
        """Returns the first index from that of a batch on at which a stream with this length is exhausted."""
        indices = itertools.count(batch.index)
        return next(i for i in indices if self._taken(batch.epoch, (i + 1) * self.batch_size)[1] >= length)

    def _pooled(self, epoch: int, index: int) -> SetBatch:
        first = index * self.batch_size
        size = min(self.batch_size, self._length(epoch) - first)
        offset, position = self.window_of(epoch, first, size)
        end = self._taken(epoch, first + size)[1]

        samples = self._samples(position, end) if self.draws_samples and position < end else []
        rows = len(samples) if self.is_stream else end - position
        ends_epoch = first + size == self._length(epoch)
        window = range(offset, offset + rows)
        return SetBatch(epoch, index, first, samples, [], [], ends_epoch, pooled_size=size, window=window, position=position)

    # The layout of the sets.

    def _sizes(self, epoch: int) -> dict[str, int]:
        """Returns the positions of each set that takes part in an epoch."""
        taking_part = [each for each in self.news().get("all", []) if each.get("from", 0) <= epoch]
        return {each["name"]: ROOM if each["count"] == STREAM else each["count"] for each in taking_part}

    def _length(self, epoch: int) -> int:
        total = sum(self._sizes(epoch).values())
        return total - total % self.batch_size if self._drops_last and not self.is_stream else total

    def _taken(self, epoch: int, positions: int) -> tuple[int, int]:
        """Returns how many of the first positions of an epoch are of the sets before this site's, and how many of that."""
        sizes = self._sizes(epoch)
        left = sum(sizes.values())
        before = 0
        for name, size in sizes.items():
            count = ((positions - before) * size + left // 2) // left
            if name == self.name:
                return before, count
            before += count
            left -= size
        return 0, 0

    # This site's own epoch.

    def _advance(self, epoch: int, position: int) -> None:
        """Makes the batch of the site's loader that has a position the first of the window."""
        is_ahead = epoch == self._epoch and self._window[0].first <= position
        batch = self._read_to(epoch, self._window[0].index if is_ahead else 0)
        while not batch.ends_epoch and batch.first + batch.size <= position:
            batch = self._read_to(epoch, batch.index + 1)

    def _own_batches(self, end: int) -> Iterator[Batch]:
        """Yields the batches of the site's loader from the window up to a position."""
        for batch in itertools.chain([self._window[0]], self.after(self._window[0])):
            yield batch
            if batch.first + batch.size >= end:
                return

    def _samples(self, first: int, end: int) -> list[Any]:
        samples = []
        for batch in self._own_batches(end):
            samples += batch.samples[max(first - batch.first, 0) : end - batch.first]
        if len(samples) < end - first and not self.is_stream:
            raise refusal(f"the sampler has yielded fewer than the {self.count} indices that len() gives for it")
        return samples


def _with_all_rows(loader: DataLoader) -> DataLoader:
    """Returns the loader without drop_last, which concerns the global batches. An empty sampler gets the row 0."""
    own = copy.copy(loader)
    sampler = loader.sampler
    if not isinstance(loader.dataset, IterableDataset):
        if not hasattr(sampler, "__len__"):
            raise refusal("with set= the sampler needs a length, which is the size of the set")
        if not len(sampler) and not len(loader.dataset):
            raise refusal(
                "a site without data needs one made-up row, with which its script can run: "
                "pass DataLoader([row], batch_size=…, sampler=[])"
            )
        sampler = sampler if len(sampler) else range(1)

    vars(own).update(drop_last=False, sampler=sampler, batch_sampler=BatchSampler(sampler, loader.batch_size, False))
    return own
