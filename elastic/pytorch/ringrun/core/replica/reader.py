"""Loads and collates some rows of a global batch, in the loader's workers if it has any.

Each row is loaded with seeds of its position. So its augmentation does not depend on which peer or worker loads it.
"""

from __future__ import annotations

import collections
import dataclasses
import itertools
import random
import sys
from collections.abc import Iterable, Iterator
from typing import Any

import torch
from torch.utils.data import DataLoader, IterableDataset, TensorDataset, default_collate, get_worker_info

from .. import devices, fingerprints, streams
from ..division.steady import steady
from ..errors import refusal
from ..order import Batch
from ..seeds import DEVICE_GENERATOR, mix, seeded
from ..trials import seed_for_part
from ..workers import init_wrapped, start_loader, worker_options
from .edits import Edits


@dataclasses.dataclass
class Request:
    """The rows at some positions of an epoch.

    Attributes:
        samples: As in Batch.
        trials: For a probe. The answer is then a list, with a batch for each of these ranges of the rows.
        secret: For private rows, the seed of their augmentation. The answer then has a batch for each row; see Rows.
    """

    epoch: int
    positions: range
    samples: list[Any] = dataclasses.field(compare=False)
    trials: tuple[range, ...] = ()
    secret: int | None = None

    @staticmethod
    def of(batch: Batch, rows: range) -> Request:
        """Returns the request for some rows of a batch."""
        positions = range(batch.first + rows.start, batch.first + rows.stop)
        return Request(batch.epoch, positions, batch.samples[rows.start : rows.stop])


class Reader:
    """Answers Requests.

    A peer learns its rows only when a step begins, and workers must read ahead. So they get predictions, which hold while
    the peers and their shares stay the same. What turns out to be wrong is dropped.
    """

    def __init__(self, loader: DataLoader, seed: int) -> None:
        self._rows = _Rows(loader, seed)
        self._seed = seed
        self._requests = _Requests()
        self._is_persistent = loader.persistent_workers
        self._iterator: Iterator[Any] | None = None
        self._edits: Edits | None = None  # since the workers have started

        options = {} if isinstance(loader.dataset, IterableDataset) else worker_options(loader)
        self._loader = None
        if options or loader.pin_memory:
            options.update(worker_init_fn=init_wrapped, collate_fn=_unchanged)
            options.update(pin_memory=loader.pin_memory, pin_memory_device=loader.pin_memory_device)
            self._loader = DataLoader(self._rows, batch_size=None, sampler=self._requests, **options)

    def read(self, request: Request, upcoming: Iterable[Request]) -> Any:
        """Returns a collated batch. upcoming predicts the further requests of its epoch."""
        if self._loader is None:
            return self._rows[request]

        # As in torch, each epoch has new workers, which see what the script has changed in its data set.
        if request.epoch != self._rows.epoch and not self._is_persistent:
            self.close()
        self._rows.epoch = request.epoch

        if self._edits is not None and (places := self._edits.take()):
            self._refuse_stale_workers(request, places)
        return self._load(request, upcoming)

    def _load(self, request: Request, upcoming: Iterable[Request]) -> Any:
        assert self._loader is not None
        requests = self._requests
        if request not in requests.sent:
            requests.planned = itertools.chain([request], upcoming)
        if self._iterator is None:
            # Torch draws the workers' seeds from the global generator, which is in the same state on all peers. The peer
            # with an epoch's first rows keeps those, so that it has the seeds of a script that trains alone.
            if request.positions.start:
                reseed(self._seed, "workers", request.epoch, request.positions.start)
            self._iterator = start_loader(self._loader)
            self._edits = Edits(self._rows.dataset) if self._loader.num_workers else None

        while True:
            batch = next(self._iterator)
            if requests.sent.popleft() == request:
                return batch

    def _refuse_stale_workers(self, request: Request, places: list[str]) -> None:
        """Refuses changes to the data set if a new worker, such as that of a new peer, loads other rows than the present."""
        assert self._loader is not None
        first, second = (fingerprints.of_samples([self._load(request, ())]).fields for _ in range(2))

        options = {**worker_options(self._loader), "num_workers": 1, "collate_fn": _unchanged}
        with seeded(0):
            (batch,) = start_loader(DataLoader(self._rows, batch_size=None, sampler=[request], **options))

        # A data set with a random generator of its own never loads the same rows twice.
        if first == second != fingerprints.of_samples([batch]).fields:
            when = "only in its method set_epoch" if self._is_persistent else "only when an epoch ends"
            raise refusal(
                f"{places[0]} has changed while the loader's workers run, so they load other rows than new workers would: "
                f"change the data set {when}, or use num_workers=0"
            )

    def close(self) -> None:
        """Ends the workers."""
        self._iterator = self._edits = None
        self._requests.sent.clear()
        self._requests.planned = iter(())


class _Requests:
    """The sampler that torch sees. It never ends, so that torch always has the same number of requests under way."""

    def __init__(self) -> None:
        self.planned: Iterator[Request] = iter(())
        self.sent: collections.deque[Request | None] = collections.deque()

    def __iter__(self) -> Iterator[Request | None]:
        while True:
            self.sent.append(next(self.planned, None))
            yield self.sent[-1]


class _Rows:
    """The data set that torch sees. Its keys are Requests."""

    def __init__(self, loader: DataLoader, seed: int) -> None:
        self.dataset = loader.dataset
        self.init_worker = loader.worker_init_fn
        self.epoch = 0
        self._collate = loader.collate_fn
        self._seed = seed
        self._is_random = False
        self._undisturbed: dict[tuple[int, ...], list[float]] = {}  # what _draw returns directly after reseed, by place

    def __getitem__(self, request: Request | None) -> Any:
        if request is None:
            return None
        if request.epoch != self.epoch and get_worker_info() is not None and hasattr(self.dataset, "set_epoch"):
            self.dataset.set_epoch(request.epoch)
        self.epoch = request.epoch

        if request.secret is not None:
            return self._load_apart(request)

        rows = self._load(request)
        if request.trials:
            return [self._collate_trial(request, rows, taken) for taken in request.trials]
        if self._collate is not default_collate:
            reseed(seed_for_part(self._seed), "collate", request.epoch, request.positions.start)
        return self._collate(rows)

    def _load_apart(self, request: Request) -> Any:
        """Neither the data set nor collate_fn may see two rows together. Plain tensors have no code that could."""
        if type(self.dataset) is TensorDataset and self._collate is default_collate:
            indices = torch.tensor(request.samples, dtype=torch.int64, device="cpu")
            return {"columns": [each[indices].unsqueeze(1) for each in self.dataset.tensors]}

        reseed(request.secret)
        return [self._collate(self._fetch([index])) for index in request.samples]

    def _collate_trial(self, request: Request, rows: Any, taken: range) -> Any:
        """The rows were loaded once for all trials, since a data set may augment them with a generator of its own."""
        if type(rows) is list and len(rows) == len(request.samples):
            rows = streams.copy_rows(rows[taken.start : taken.stop])
        else:  # __getitems__ has collated them
            rows = self._fetch(request.samples[taken.start : taken.stop])

        if self._collate is default_collate:
            return self._collate(rows)
        reseed(self._seed, "collate", request.epoch, request.positions.start)
        with steady():
            return self._collate(rows)

    def _load(self, request: Request) -> Any:
        if isinstance(self.dataset, IterableDataset):
            return request.samples if self._collate is default_collate else streams.copy_rows(request.samples)
        if type(self.dataset) is TensorDataset:
            return self._fetch(request.samples)

        # Seeding takes longer than loading a small sample, so it begins only when the data set has drawn a number.
        # As in torch, initial_seed() changes with the epoch only in a worker.
        place = () if get_worker_info() is None else (self._seed, request.epoch)
        if place not in self._undisturbed:
            reseed(*place)
            self._undisturbed = {place: _draw()}
        if not self._is_random:
            reseed(*place)
            rows = self._fetch(request.samples)
            self._is_random = _draw() != self._undisturbed[place]
            if not self._is_random:
                return rows

        rows = []
        for position, index in zip(request.positions, request.samples):
            reseed(self._seed, "row", request.epoch, position)
            row = self._fetch([index])
            if type(row) is not list or len(row) != 1:  # __getitems__ has collated the rows, so it needs all at once
                return self._fetch(request.samples)
            rows += row
        return rows

    def _fetch(self, indices: list[Any]) -> Any:
        if getattr(self.dataset, "__getitems__", None):
            return self.dataset.__getitems__(indices)
        return [self.dataset[index] for index in indices]


def reseed(*place: object) -> None:
    """Seeds the global generators by a place in the run, so that random numbers are not state."""
    seed = mix(*place)
    torch.default_generator.manual_seed(seed)
    devices.seed(seed)

    # All three are Mersenne Twisters, which would repeat each other's numbers.
    random.seed(seed ^ 1)
    if "numpy" in sys.modules:
        sys.modules["numpy"].random.seed(seed ^ 2)


def reseed_part(seed: int, step: int, batch_start: int, part_start: int) -> None:
    """Is reseed for a part of a batch that a probe has allowed to divide.

    Torch gets a seed of the part, for dropout and noise. random and numpy get that of the batch: what they draw for each row
    fails the probe, and what they draw for the batch must be equal in all its parts.
    """
    reseed(seed, step, batch_start)
    if part_start != batch_start:
        own = mix(seed, step, part_start)
        torch.default_generator.manual_seed(own)
        devices.seed(own)


def _draw() -> list[float]:
    """Returns the next number of each global generator."""
    numbers = [torch.rand((), dtype=torch.float64, device="cpu").item(), random.random()]
    if "numpy" in sys.modules:
        numbers.append(sys.modules["numpy"].random.random())
    if devices.in_use:
        numbers.append(DEVICE_GENERATOR.digest())
    return numbers


def _unchanged(batch: Any) -> Any:
    return batch
