"""The order of the samples in a run that has begun under ringrun.join.

The run keeps that order. So the interrupted epoch gets the samples that it has not had, and the model is the one that join
would have trained.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Iterator
from typing import Any

import torch
from torch.utils.data import BatchSampler, DataLoader, IterableDataset, RandomSampler, SequentialSampler

from .. import streams
from ..seeds import generators, mix

BLOCK = 1 << 14  # positions that are shuffled at once
LEAST_LISTED = 64  # batches that join has drawn from a sampler at once
GOLDEN = 0x9E3779B97F4A7C15


@dataclasses.dataclass
class Walks:
    """The order of one loader. Checkpoints contain these fields.

    Attributes:
        count: The samples that join has put in order itself. It is 0 if a sampler of the script or a stream has done that.
        epoch, walk: The interrupted epoch, and its number for the order.
        position: The first position of that walk that no step has reached.
        used: How many of the earlier ones count as trained.
        owed: The samples that come before that position, since an earlier step has missed them.
        listed, digest: How many samples join has drawn from a sampler at once, and their hash in that walk, or 0.
        has_strayed: Whether the sampler has yielded other samples than under join.
    """

    count: int
    seed: int
    shuffles: bool
    epoch: int
    walk: int
    position: int = 0
    used: int = 0
    owed: list[int] = dataclasses.field(default_factory=list)
    listed: int = 0
    digest: int = 0
    has_strayed: bool = dataclasses.field(default=False, compare=False)

    def open(self, loader: DataLoader, epoch: int) -> Iterator[list[Any]] | None:
        """Returns the batches of an epoch, or None if the loader's own count. It may seed the global generators."""
        walk = self.walk + epoch - self.epoch
        if isinstance(loader.dataset, IterableDataset):
            _seed(mix(self.seed, walk))
            return self._read(streams.read(loader), walk)
        if not self.count:  # a sampler may depend on its earlier epochs, so all get the seeds of join
            return self._draw(loader, walk)

        size, drop_last = loader.batch_sampler.batch_size, getattr(loader.batch_sampler, "drop_last", False)
        if epoch == self.epoch:
            rest = itertools.chain(self.owed, self._samples(walk, self.position, self.count))
            return itertools.chain(_cut(self._samples(walk, 0, self.used), size, False), _cut(rest, size, drop_last))
        if epoch > self.epoch and self.shuffles and shuffles(loader):
            return _cut(self._samples(walk, 0, self.count), size, drop_last)
        return None

    def sample_at(self, walk: int, position: int) -> int:
        """Returns one sample of an order that join has made."""
        return next(self._samples(walk, position, position + 1))

    def _samples(self, walk: int, first: int, end: int) -> Iterator[int]:
        for start in range(first, end, BLOCK):
            positions = torch.arange(start, min(start + BLOCK, end), device="cpu")
            yield from (_permute(positions, self.count, self.seed, walk) if self.shuffles else positions).tolist()

    def _draw(self, loader: DataLoader, walk: int) -> Iterator[list[Any]]:
        _seed(mix(self.seed, walk))
        rest = iter(loader.batch_sampler)

        batches: list[list[Any]] = []
        ends = [0]
        for batch in rest:
            batches.append([int(index) if hasattr(index, "__index__") else index for index in batch])
            ends.append(ends[-1] + len(batch))
            if len(batches) >= LEAST_LISTED and ends[-1] >= self.listed:
                break

        if walk == self.walk and self.digest:
            self.has_strayed = mix(list(itertools.chain.from_iterable(batches)), ends[1:]) != self.digest
        return itertools.chain(batches, rest)

    def _read(self, batches: Iterator[list[Any]], walk: int) -> Iterator[list[Any]]:
        rows = 0
        while True:
            _seed(mix(self.seed, walk, rows))
            batch = next(batches, None)
            if batch is None:
                return
            rows += len(batch)
            yield batch


def is_plain(loader: DataLoader) -> bool:
    """Returns whether a loader takes each sample once, so that join has replaced its sampler."""
    batches = loader.batch_sampler
    if type(batches) is not BatchSampler or type(batches.sampler) not in (RandomSampler, SequentialSampler):
        return False
    return len(batches.sampler) == len(loader.dataset) and not getattr(batches.sampler, "replacement", False)


def shuffles(loader: DataLoader) -> bool:
    """Returns whether a loader has shuffle=True."""
    return is_plain(loader) and type(loader.batch_sampler.sampler) is RandomSampler


def _seed(seed: int) -> None:
    for i, generator in enumerate(generators().values()):
        generator.seed(mix(seed, i))


def _cut(samples: Iterator[int], size: int, drop_last: bool) -> Iterator[list[int]]:
    while len(batch := list(itertools.islice(samples, size))) >= (size if drop_last else 1):
        yield batch


def _permute(positions: torch.Tensor, count: int, seed: int, walk: int) -> torch.Tensor:
    """Returns the samples at some positions. It is the Feistel network of sampler/order.go, in signed integers."""
    half = (max(count - 1, 1).bit_length() + 1) // 2
    mask = (1 << half) - 1
    first, second = _scramble(torch.tensor([_signed(seed), _signed(walk + GOLDEN)], device="cpu"))
    key = first ^ second

    # The network permutes a power of four, so a result beyond the data goes through it again.
    samples = positions.clone()
    pending = torch.ones_like(samples, dtype=torch.bool)
    while pending.any():
        left, right = samples[pending] >> half, samples[pending] & mask
        for turn in range(6):
            left, right = right, left ^ (_scramble(right ^ key ^ (turn << 56)) & mask)
        samples[pending] = left << half | right
        pending = samples >= count
    return samples


def _scramble(numbers: torch.Tensor) -> torch.Tensor:
    """Is SplitMix64. The mask turns torch's arithmetic shift into a logical one."""
    numbers = numbers + _signed(GOLDEN)
    for shift, factor in ((30, 0xBF58476D1CE4E5B9), (27, 0x94D049BB133111EB), (31, 1)):
        numbers = (numbers ^ ((numbers >> shift) & ((1 << 64 - shift) - 1))) * _signed(factor)
    return numbers


def _signed(number: int) -> int:
    return (number + 2**63) % 2**64 - 2**63
