"""The batches of each update, in the order that one process would give them. Every peer loads all of them."""

from __future__ import annotations

import dataclasses
import itertools
import math
from collections.abc import Iterator
from typing import Any, Callable

import torch
from torch.utils.data import DataLoader

from ...core.errors import refusal
from ...core.order import ROOM, STATELESS, Batch, Order
from ...core.replica.reader import Reader, Request
from ...core.seeds import Generator, mix
from ...core.state.loading import data_sets_in
from . import values


@dataclasses.dataclass
class Update:
    """The framework's batches between two steps of its optimizer.

    Attributes:
        whole: All of them, as the global batch. Its index is that of the last.
        spans: The rows of each in that.
    """

    whole: Batch
    data: list[Any]
    spans: list[range]

    @property
    def index(self) -> int:
        """The number of batches before it in its epoch."""
        return self.whole.index + 1 - len(self.data)


@dataclasses.dataclass
class Reading:
    """How a framework reads its loader.

    Attributes:
        seed: For the random numbers of a stream.
        set_epoch: Tells the loader its epoch.
        limit: The most batches of an epoch.
        ahead: How many batches it fetches before it needs them.
        may_change: Whether each epoch has a loader of its own.
    """

    accumulation: int
    seed: int
    set_epoch: Callable[[int], object]
    limit: float = math.inf
    ahead: int = 0
    may_change: bool = False


def draw_as_iterator(loader: DataLoader) -> None:
    """Draws the random number that iter(loader) does. The order of all later epochs depends on that."""
    torch.empty((), dtype=torch.int64).random_(generator=loader.generator)


class Feed(Order):
    """Shuffles each epoch from the states that the script's random generators have when it begins.

    Attributes:
        origin: The present epoch, and those states. With them a newcomer skips to its batch without loading any.
    """

    def __init__(self, loader: Any, reading: Reading, first_epoch: int = 0) -> None:
        if not isinstance(loader, DataLoader):
            raise refusal(f"-elastic needs a DataLoader for training, but got a {type(loader).__name__}")
        super().__init__(loader, reading.seed, sets_epoch=False)
        self.origin: tuple[int, list[Any]] = -1, []
        self._reading = reading
        self._reader: Reader | None = None
        self._epoch = first_epoch - 1

        stateful = [each for each in self._samplers if type(each) not in STATELESS]
        self._is_stateless = all(type(each).__name__ == "SeedableRandomSampler" for each in stateful)  # of Accelerate
        if loader.generator is not None:
            own = loader.generator
            self._generators.insert(-1, Generator(own.get_state, own.set_state, own.manual_seed))

    def data_sets(self) -> list[Any]:
        """Returns the loader's data set, and those that it wraps."""
        return data_sets_in(self._loader.dataset)

    def random_states(self) -> list[Any]:
        """Returns the states of the global generators, and of the loader's."""
        return self._exchange_states([])

    def set_random_states(self, states: list[Any]) -> None:
        """Is the reverse of random_states."""
        self._exchange_states(states)

    def shuffle(self, epoch: int, states: list[Any]) -> None:
        """Begins an epoch from these random states, and leaves the generators as its sampler would."""
        if self.origin[0] == epoch and values.dumps(states) == values.dumps(self.origin[1]):
            return
        self.origin = epoch, states
        if self.is_stream:
            self.set_random_states(states)
            return

        if self._epoch == epoch:
            self._start(epoch)
        self.seek(epoch, 0)
        self.set_random_states(self._states)

    def load(self, epoch: int, index: int, count: int, seed: int) -> Update:
        """Returns count batches from a position on, or fewer at the end of the epoch."""
        first = self.seek(epoch, index)
        batches = [first, *itertools.islice(self.after(first), count - 1)]

        self._reader = reader = self._reader or Reader(self._loader, seed)
        states = self.random_states()
        data = [reader.read(_request(batch), map(_request, self.after(batch))) for batch in batches]
        self.set_random_states(states)
        if any(each is None for each in data):
            raise refusal("the loader has returned None, which -elastic does not support: remove bad samples beforehand")

        spans = [range(batch.first - first.first, batch.first - first.first + batch.size) for batch in batches]
        identity = mix([batch.digest() for batch in batches], values.digest(data))
        last = batches[-1]
        whole = Batch(epoch, last.index, first.first, list(range(spans[-1].stop)), [[identity, 0]], [], last.ends_epoch)
        return Update(whole, data, spans)

    def close(self) -> None:
        super().close()
        if self._reader is not None:
            self._reader.close()

    # The session asks for these before the origin is known.

    def rows(self) -> int:
        return ROOM if self._reading.may_change else super().rows()

    def first_size(self) -> int:
        size = getattr(self._loader.batch_sampler, "batch_size", None) or 1
        return min(size * self._reading.accumulation, self.rows())

    def approach(self, epoch: int, index: int) -> None:
        if self.is_stream:
            super().approach(epoch, index)

    def _open(self, epoch: int) -> Iterator[Any]:
        loader, reading = self._loader, self._reading
        reading.set_epoch(epoch)
        limit = None if reading.limit == math.inf else int(reading.limit)
        if self.is_stream:
            return itertools.islice(super()._open(epoch), limit)

        self.set_random_states(self.origin[1])
        if limit is None:
            return iter(loader.batch_sampler)

        # A sampler draws again when it is exhausted, so it is read exactly as far as the framework and torch would.
        ahead = reading.ahead + loader.num_workers * (loader.prefetch_factor or 0)
        return iter(list(itertools.islice(loader.batch_sampler, limit + ahead))[:limit])


def _request(batch: Batch) -> Request:
    return Request.of(batch, range(batch.size))
