"""The global batches of a DataLoader, which are the same in every process."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import operator
import sys
from collections.abc import Iterator
from typing import Any, Callable

import torch
from torch.utils import data
from torch.utils.data import DataLoader, IterableDataset

from . import fingerprints, streams
from .columns import Columns
from .errors import refusal
from .seeds import DEVICE_GENERATOR, Generator, host_generators, mix

CHUNK = 8192  # indices that are drawn at once. A sampler may be endless
ROOM = 1 << (40 if sys.maxsize > 1 << 32 else 24)  # the positions of an epoch of unknown length, as in layout.go
SHORT_EPOCH = 32  # updates. Comparing samples after each shorter epoch would slow the training down

SAME_BATCHES = (
    "use the same data, batch size and seed on all peers and when resuming. "
    "A sampler or a stream with its own random generator must seed that in set_epoch. "
    "Declare any state that steers it, and change that only when an epoch ends"
)

NOT_COMPARED = (
    "the peers cannot compare their data, since ringrun could read no numbers, strings or arrays from the samples: "
    "make sure that all have the same samples in the same order, and seed any code that shuffles or splits them"
)

# The epochs of these samplers do not depend on earlier ones, and have the length that they state.
STATELESS = (
    data.BatchSampler,
    data.DistributedSampler,
    data.RandomSampler,
    data.SequentialSampler,
    data.SubsetRandomSampler,
    data.WeightedRandomSampler,
    list,
    range,
)


@dataclasses.dataclass
class Batch:
    """The global batch of one update.

    Attributes:
        index, first: The batches and the rows before it in its epoch.
        samples: The indices of its rows; of a stream, the rows themselves.
        signature: Identifies these, by results of fingerprints.summary.
        previous: The signature of the batch before it in its epoch.
        trail, previous_trail: Of a stream, a hash of all signatures in its epoch so far, with and without its own.
    """

    epoch: int
    index: int
    first: int
    samples: list[Any]
    signature: list[list[float]]
    previous: list[list[float]]
    ends_epoch: bool = False
    trail: int = 0
    previous_trail: int = 0

    @property
    def size(self) -> int:
        return len(self.samples)

    def digest(self) -> int:
        """Returns a hash that is equal on peers with the same batch, also if their processors round differently."""
        exact = [number for number, slack in self.signature if slack <= 1e-9 * abs(number)]
        return mix(self.epoch, self.first, self.size, self.ends_epoch, exact)

    def follows(self, signature: list[list[float]]) -> bool:
        """Returns whether the batch before this one has a signature, or there is none."""
        return are_alike(self.previous, signature)


class Order:
    """Draws the batches lazily, with random generators that nothing else draws from.

    Attributes:
        is_stream: Whether the data set is an IterableDataset. Every peer then reads all of it.
        warning: Why several peers may not train on the data of one process, if fingerprint has found a reason.
        turns: How many batches in a row have the rows of each batch of the loader.
    """

    def __init__(self, loader: DataLoader, seed: int, sets_epoch: bool = True) -> None:
        self._samplers = samplers_of(loader)
        self.is_stream = isinstance(loader.dataset, IterableDataset)
        self._is_stateless = all(type(each) in STATELESS for each in self._samplers)
        self.warning = ""
        self.turns = 1
        self._keep_from = -1, 0
        self._loader = loader
        self._other_source: Callable[[int], Iterator[Any] | None] = lambda _: None  # see SeededOrder.draw_with
        self._seed = seed
        self._sets_epoch = sets_epoch
        self._has_uncompared_rows = False  # whether fingerprint has left out rows of the data set

        self._epoch = -1
        self._source: Iterator[Any] | None = None  # until the epoch has ended
        self._window: collections.deque[Batch] = collections.deque()
        self._generators = list(host_generators().values())
        self._states: list[Any] = []
        for sampler in self._samplers:
            own: Any = getattr(sampler, "generator", None)
            if isinstance(own, torch.Generator):
                self._generators.append(Generator(own.get_state, own.set_state, own.manual_seed))
        self._generators.append(DEVICE_GENERATOR)  # the last, since a stored list of states may lack it

    def rows(self) -> int:
        """Returns a bound for the rows of an epoch."""
        return self.turns * len(self._samplers[1]) if self._is_stateless and len(self._samplers) == 2 else ROOM

    def batches(self) -> int:
        """Returns the batches of an epoch, or 0 if that is not known."""
        return self.turns * len(self._samplers[0]) if self._is_stateless else 0

    def fingerprint(self) -> fingerprints.Fingerprint:
        """Returns what the peers compare of the data set. It is called directly after first_size."""
        loader = self._loader
        found = fingerprints.of_samples(self.seek(0, 0).samples if self.is_stream else [])
        unsteady: list[str] = []
        if not self.is_stream and hasattr(loader.dataset, "__len__"):
            found, unsteady = self._fingerprint_table()
        if not (self.is_stream or found.fields or unsteady) and self._window:  # the keys need not be numbers from 0
            found, unsteady = fingerprints.of_keys(loader, self._window[0].samples)

        if unsteady:
            self.warning = (
                f"{unsteady[0]} differs between two readings with the same seeds, so it depends on the peers and is not "
                "compared: let the data set draw from the global generators of torch, random or numpy, and not from its own"
            )
        elif not found.fields:
            self.warning = NOT_COMPARED
        return found

    def _fingerprint_table(self) -> tuple[fingerprints.Fingerprint, list[str]]:
        """Is like fingerprints.of_keys for a data set with a length, and adds its columns."""
        dataset = self._loader.dataset
        keys = fingerprints.spread(len(dataset))
        if len(dataset) <= fingerprints.PROBED:
            return fingerprints.of_keys(self._loader, keys)

        columns = Columns(dataset, keys)
        found, unsteady = fingerprints.of_keys(self._loader, keys)
        whole = columns.summarise(found.fields)
        self._has_uncompared_rows = bool(unsteady) or any(fingerprints.WHOLE + name not in whole for name in found.fields)
        found.fields.update(whole)
        return found, unsteady

    def is_due(self, epochs: int, index: int, steps: int) -> bool:
        """Returns whether the peers compare further_rows at a position of the run."""
        if index or not epochs or not self._has_uncompared_rows:
            return False
        return steps >= SHORT_EPOCH * epochs or epochs & (epochs - 1) == 0

    def further_rows(self, epochs: int) -> fingerprints.Fields:
        """Returns the fields of the samples that the peers compare after so many epochs."""
        found, _ = fingerprints.of_keys(self._loader, fingerprints.spread(len(self._loader.dataset), epochs))
        names = [name for name in found.fields if not name.startswith(fingerprints.IN_OBJECT)]
        return {fingerprints.FURTHER + name: found.fields[name] for name in names}

    def first_size(self) -> int:
        """Returns the rows of the first batch. It is called before any other batch."""
        return self.seek(0, 0).size

    def approach(self, epoch: int, index: int) -> None:
        """Does the slow part of a later seek in advance."""
        self.seek(epoch, index)

    def seek(self, epoch: int, index: int) -> Batch:
        """Returns a batch, and forgets the earlier ones."""
        batch = self._read_to(epoch, index)
        if batch.index != index:
            raise refusal(
                f"the run is at batch {index + 1} of epoch {epoch}, but the loader has only {batch.index + 1}: "
                "use the same data and batch size as the run"
            )
        return batch

    def after(self, batch: Batch) -> Iterator[Batch]:
        """Yields the rest of the epoch. The reader must stay ahead of seek."""
        while not batch.ends_epoch:
            while self._source is not None and self._window[-1].index <= batch.index + 1:
                self._draw()
            batch = self._window[batch.index + 1 - self._window[0].index]
            yield batch

    def following(self, batch: Batch) -> Iterator[Batch]:
        """Is after, for a batch that the loop has got."""
        return self.after(batch)

    def keep(self, epoch: int, index: int) -> None:
        """Notes that a batch may be needed again, with all that follow it."""
        self._keep_from = epoch, index

    def close(self) -> None:
        """Ends the workers that read a stream."""
        self._source = None

    def _read_to(self, epoch: int, index: int) -> Batch:
        """Is like seek, but returns the last batch of an epoch that is too short."""
        self._pass_epochs(before=epoch)
        if epoch != self._epoch or index < self._window[0].index:
            self._start(epoch)

        while self._source is not None and self._window[-1].index <= index:
            self._forget(before=index)
            self._draw()
        self._forget(before=index)
        return self._window[min(index - self._window[0].index, len(self._window) - 1)]

    def _last_batch(self, epoch: int) -> Batch:
        return self._read_to(epoch, sys.maxsize)

    def _pass_epochs(self, before: int) -> None:
        """Reads a sampler of the script through all earlier epochs, since it may shuffle in place or count them."""
        while self._epoch < before and not (self._is_stateless or self.is_stream):
            while self._source is not None:
                self._forget(before=sys.maxsize)
                self._draw()
            if self._epoch + 1 == before:
                return
            self._start(self._epoch + 1)

    def _forget(self, before: int) -> None:
        epoch, index = self._keep_from
        if epoch == self._epoch:
            before = min(before, index)
        while len(self._window) > 1 and self._window[0].index < before:
            self._window.popleft()

    def _start(self, epoch: int) -> None:
        self._epoch = epoch
        self._source = None  # ends its workers before new ones start
        self._window.clear()
        self._states = []
        with self._own_generators():
            self._source = self._open(epoch)
        self._draw()

    def _open(self, epoch: int) -> Iterator[Any]:
        """Seeds the generators, and returns the samples of each batch of an epoch."""
        loader = self._loader
        for generator in self._generators:
            generator.seed((self._seed + epoch) % 2**32)
        for each in (loader.dataset, *self._samplers):
            if self._sets_epoch and hasattr(each, "set_epoch"):
                each.set_epoch(epoch)

        if (batches := self._other_source(epoch)) is not None:
            return batches
        return streams.read(loader) if self.is_stream else iter(loader.batch_sampler)

    def _draw(self) -> None:
        """Adds batches to the window, or finds that its last one ends the epoch."""
        assert self._source is not None
        rows = 0
        with self._own_generators():
            while (samples := next(self._source, None)) is not None:
                samples = list(samples)
                rows += sum(self._add(samples) for _ in range(self.turns))
                if self.is_stream or rows >= CHUNK:
                    return

        self._source = None
        if not self._window:
            raise refusal(
                f"the loader has no batch in epoch {self._epoch}: check its data and drop_last. "
                "A stream or a sampler must start again each time that it is iterated"
            )
        self._window[-1].ends_epoch = True

    def _add(self, samples: list[Any]) -> int:
        if not samples:
            raise refusal("the loader's batch sampler yields an empty batch: leave such batches out")
        if self.is_stream:
            signature = fingerprints.signature(samples[0])
        else:
            with contextlib.suppress(TypeError):  # a data set may have other keys than numbers
                samples = list(map(operator.index, samples))
            signature = [[mix(samples), 0]]

        if self._window:
            last = self._window[-1]
            batch = Batch(self._epoch, last.index + 1, last.first + last.size, samples, signature, last.signature)
            batch.previous_trail = last.trail
        else:
            batch = Batch(self._epoch, 0, 0, samples, signature, [])
        if self.is_stream:
            batch.trail = mix(batch.previous_trail, signature)
        self._window.append(batch)
        return len(samples)

    @contextlib.contextmanager
    def _own_generators(self) -> Iterator[None]:
        outer = self._exchange_states(self._states)
        try:
            yield
        finally:
            self._states = self._exchange_states(outer)

    def _exchange_states(self, states: list[Any]) -> list[Any]:
        before = [generator.get_state() for generator in self._generators]
        for generator, state in zip(self._generators, states):
            generator.set_state(state)
        return before


def are_alike(own: list[list[float]], other: list[list[float]]) -> bool:
    """Returns whether two signatures are equal but for rounding. An empty one is like any other."""
    return all(abs(a - b) <= slack for (a, slack), (b, _) in zip(own, other))


def samplers_of(loader: Any) -> list[Any]:
    """Returns a loader's batch sampler and the samplers that this wraps. It refuses a loader that cannot be divided."""
    if not isinstance(loader, DataLoader):
        raise refusal(f"Replica needs a DataLoader, but got a {type(loader).__name__}: wrap replica.batches(loader) instead")
    if type(loader).__iter__ is not DataLoader.__iter__:
        raise refusal(
            f"ringrun reads the data set itself, and would bypass {type(loader).__name__}.__iter__: "
            "pass a plain DataLoader, and do the rest in collate_fn or in the loop"
        )
    if loader.batch_sampler is None:
        raise refusal(
            "ringrun needs a DataLoader with batch_size or batch_sampler: let its data set return single samples. "
            "If its sampler yields lists of indices, pass that as batch_sampler="
        )

    samplers = [loader.batch_sampler]
    while getattr(samplers[-1], "sampler", None) is not None:
        samplers.append(samplers[-1].sampler)
    for each in samplers:
        if (getattr(each, "num_replicas", None) or 1) > 1:
            raise refusal(f"{type(each).__name__} would divide the data a second time: replace it with shuffle=True")
    return samplers
