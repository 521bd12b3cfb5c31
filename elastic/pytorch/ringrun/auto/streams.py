"""An IterableDataset as a set of unknown size.

The rest of the package deals out indices. So the samples of a stream get indices too, from their walk and their position,
and a window of the latest ones serves as the data set of a DataLoader.
"""

from __future__ import annotations

import collections
from collections.abc import Iterator
from typing import Any

from torch.utils.data import DataLoader

from ..core.errors import refusal
from ..core.order import ROOM
from ..core.seeds import mix, seeded
from .samplers import Order, Spec

KEPT_BATCHES = 4  # a step can be repeated, or fetched ahead, without reading the stream again


class Window:
    """The samples of a stream by their indices. It reads forward, and starts again if it is asked for an earlier one."""

    def __init__(self, chunks: DataLoader, seed: int) -> None:
        self._chunks = chunks
        self._seed = seed
        self._reader: Iterator[list[Any]] = iter(())
        self._walk = -1
        self._read = 0
        self._latest: collections.deque[Any] = collections.deque(maxlen=KEPT_BATCHES * chunks.batch_size)
        self._spare: list[Any] = []  # the sample that a peer computes when it has none that counts
        self._lengths: dict[int, int] = {}

    def __getattr__(self, name: str) -> Any:  # scripts call loader.dataset.set_epoch
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._chunks.dataset, name)

    def __getitem__(self, index: int) -> Any:
        if index == 0:
            if not self._spare:
                self._read_beyond(0, 0)
            return self._spare[0]

        walk, position = divmod(index - 1, ROOM)
        if position < self._read - len(self._latest):
            self._walk = -1
        self._read_beyond(walk, position)
        if position >= self._read:
            raise refusal(
                "the IterableDataset is shorter when it is read again: "
                "make __iter__ restart from the first sample, in the same order"
            )
        return self._latest[position - self._read]

    def known_length(self, walk: int) -> int | None:
        """Returns the number of samples in a walk, if it was read to its end."""
        return self._lengths.get(walk)

    def count_up_to(self, walk: int, end: int) -> int:
        """Returns how many samples there are before a position. It finds out whether more follow."""
        if walk not in self._lengths:
            self._read_beyond(walk, end)
        return min(end, self._lengths.get(walk, end))

    def _read_beyond(self, walk: int, position: int) -> None:
        # With these seeds a stream that shuffles has the same order on all peers of its set, and on a replacement.
        if walk != self._walk:
            with seeded(mix(self._seed, walk)):
                self._reader = iter(self._chunks)
            self._walk = walk
            self._read = 0
            self._latest.clear()

        while self._read <= position:
            with seeded(mix(self._seed, walk, self._read)):
                chunk = next(self._reader, None)
            if chunk is None and not self._read:
                raise refusal(
                    f"the IterableDataset has no samples in epoch {walk + 1}: make __iter__ restart from the first sample"
                )
            if chunk is None:
                self._lengths[walk] = self._read
                return

            self._spare = self._spare or chunk[:1]
            self._latest.extend(chunk)
            self._read += len(chunk)


class StreamOrder(Order):
    """The samples of a stream, as they come."""

    def __init__(self, spec: Spec, window: Window) -> None:
        self.spec = spec
        self.own = self
        self._window = window

    def batches(self) -> int:
        raise TypeError("a loader of an IterableDataset has no length under ringrun: pass steps= to ring.loader")

    def length(self, walk: int) -> int:
        return self._window.known_length(walk) or ROOM

    def reach(self, walk: int, end: int) -> int:
        return self._window.count_up_to(walk, end)

    def samples(self, walk: int, first: int, end: int, shuffle: bool) -> list[int]:
        return [1 + walk * ROOM + position for position in range(first, end)]

    def news(self, walk: int) -> dict[str, int]:
        return {"streamLength": self._window.known_length(walk) or 0}
