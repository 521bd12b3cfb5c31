"""Several loaders as one DataLoader, whose batches the rest of the package divides like any others.

A row of that loader has some samples of each loader that is in use. All rows of a batch have equally many, so any part of
the batch has the same fraction of each loader's batch.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import torch
from torch.utils.data import DataLoader, IterableDataset, get_worker_info

from ..errors import refusal, whole_number
from ..order import samplers_of
from ..workers import worker_options

Key = tuple[tuple[int, tuple[Any, ...]], ...]  # of a row: the number of each loader, with the indices of its samples
Row = list[tuple[int, list[Any]]]  # the same, with the samples

STAGES = "{0: first_loader, 3: second_loader}"


def combine(given: Any) -> DataLoader:
    """Returns the loader for the argument of Replica.batches: a loader, a list of them, or a dict of these by epoch."""
    if not isinstance(given, (list, tuple, Mapping)):
        return given

    stages = given if isinstance(given, Mapping) else {0: given}
    epochs = sorted(whole_number(epoch, 0, "the first epoch of a loader", STAGES) for epoch in stages)
    if epochs[:1] != [0]:
        raise refusal(f"a dict of loaders needs one for epoch 0, as in {STAGES}")

    loaders: list[DataLoader] = []
    numbers: dict[int, range] = {}
    bare: set[int] = set()
    for epoch in epochs:
        is_list = isinstance(stages[epoch], (list, tuple))
        used = list(stages[epoch]) if is_list else [stages[epoch]]
        _check(used)
        numbers[epoch] = range(len(loaders), len(loaders) + len(used))
        bare.update(() if is_list else numbers[epoch])
        loaders += used

    kind = _Table if all(hasattr(each.dataset, "__len__") for each in loaders) else _Samples
    samples = kind(loaders, bare)
    busiest = max(loaders, key=lambda each: each.num_workers)
    options = {**worker_options(busiest), "worker_init_fn": samples.init_worker, "pin_memory": busiest.pin_memory}
    return DataLoader(samples, batch_sampler=_Batches(loaders, numbers), collate_fn=samples.collate, **options)


def parts_of(loader: DataLoader, epoch: int) -> dict[int, DataLoader]:
    """Returns the loaders that a result of combine uses in an epoch, by their numbers."""
    batches = loader.batch_sampler
    return {i: batches.loaders[i] for i in batches.used_in(epoch)} if isinstance(batches, _Batches) else {0: loader}


def batches_of(loader: DataLoader, parts: dict[int, Iterable[Any]]) -> Iterator[Any]:
    """Returns the batches of a result of combine, if its loaders have these."""
    return _combined(parts) if isinstance(loader.batch_sampler, _Batches) else iter(parts[0])


def _check(loaders: list[Any]) -> None:
    if not loaders:
        raise refusal("replica.batches has got an empty list of loaders")
    for loader in loaders:
        samplers_of(loader)
        if isinstance(loader.dataset, IterableDataset):
            raise refusal("a stream cannot be one of several loaders: write one IterableDataset that reads from all")


class _Batches:
    """The batch sampler. numbers has the loaders of each stage, by its first epoch."""

    def __init__(self, loaders: list[DataLoader], numbers: dict[int, range]) -> None:
        self.loaders = loaders
        self._samplers = [samplers_of(each) for each in loaders]
        self._numbers = numbers
        self._used = numbers[0]

    def used_in(self, epoch: int) -> range:
        return self._numbers[max(first for first in self._numbers if first <= epoch)]

    def set_epoch(self, epoch: int) -> None:
        self._used = self.used_in(epoch)
        for number in self._used:
            for sampler in self._samplers[number]:
                if isinstance(getattr(sampler, "generator", None), torch.Generator):  # the run's seed takes its place
                    sampler.generator.manual_seed(int(torch.randint(1 << 62, (), device="cpu")))
                if hasattr(sampler, "set_epoch"):
                    sampler.set_epoch(epoch)

    def __iter__(self) -> Iterator[list[Key]]:
        return _combined({number: self._samplers[number][0] for number in self._used})


def _combined(parts: dict[int, Iterable[Any]]) -> Iterator[list[Key]]:
    for batches in zip(*(map(tuple, each) for each in parts.values())):
        rows = math.gcd(*map(len, batches))
        columns = [[(number, part) for part in _split(batch, rows)] for number, batch in zip(parts, batches)]
        yield list(zip(*columns))


def _split(indices: tuple[Any, ...], parts: int) -> list[tuple[Any, ...]]:
    size = len(indices) // parts
    return [indices[first : first + size] for first in range(0, len(indices), size)]


class _Samples:
    """The data set. bare has the numbers of the loaders that are not in a list."""

    def __init__(self, loaders: list[DataLoader], bare: set[int]) -> None:
        self.datasets = [each.dataset for each in loaders]
        self._collate = [each.collate_fn for each in loaders]
        self._init_worker = [each.worker_init_fn for each in loaders]
        self._bare = bare

    def set_epoch(self, epoch: int) -> None:
        for dataset in self.datasets:
            if hasattr(dataset, "set_epoch"):
                dataset.set_epoch(epoch)

    def init_worker(self, worker: int) -> None:
        for dataset, init in zip(self.datasets, self._init_worker):
            if init is not None:
                object.__setattr__(get_worker_info(), "dataset", dataset)
                init(worker)

    def __getitem__(self, key: Any) -> Row:
        return [(number, [self.datasets[number][index] for index in indices]) for number, indices in key]

    def collate(self, rows: list[Row]) -> Any:
        """Returns what the script gets."""
        batches = []
        for column in zip(*rows):
            number = column[0][0]
            batches.append(self._collate[number]([sample for _, samples in column for sample in samples]))
        return batches[0] if number in self._bare else tuple(batches)


class _Table(_Samples):
    """Also has a sample of every data set for a plain index, so that the peers compare those of later stages too."""

    def __len__(self) -> int:
        return max(map(len, self.datasets))

    def __getitem__(self, key: Any) -> Row:
        if isinstance(key, int):
            key = [(number, [key % len(dataset)]) for number, dataset in enumerate(self.datasets)]
        return super().__getitem__(key)
