"""DataLoaders whose batches come from a sampler of the ring."""

from __future__ import annotations

import collections
import copy
import functools
from collections.abc import Iterator
from typing import Any, Callable

import torch
from torch.utils.data import (
    BatchSampler,
    DataLoader,
    IterableDataset,
    RandomSampler,
    SequentialSampler,
    TensorDataset,
    default_collate,
)

from ..core.errors import refusal
from ..core.seeds import generators, mix, seeded
from ..core.workers import start_loader
from .samplers import Batches, Sampler
from .streams import Window
from .tracing.collation import CheckedCollate, CheckedDataset, Collated

OPTIONS = ("num_workers", "collate_fn", "pin_memory", "pin_memory_device", "timeout", "worker_init_fn", "generator")
WORKER_OPTIONS = ("multiprocessing_context", "prefetch_factor", "persistent_workers")


def describe(loader: DataLoader, options: dict[str, Any]) -> tuple[dict[str, Any], Any]:
    """Returns the arguments of Ring.sampler for a loader, and its batch sampler or stream if that chooses the batches."""
    if not isinstance(loader, DataLoader):
        raise refusal(
            f"ring.loader needs a DataLoader, but got a {type(loader).__name__}: "
            "without a DataLoader, take indices from ring.sampler"
        )
    batches = loader.batch_sampler
    if batches is None:
        raise refusal(
            "ring.loader needs a DataLoader with batch_size or batch_sampler: let its data set return single samples"
        )
    if isinstance(batches, Sampler):
        raise refusal("this DataLoader already uses a ringrun sampler: remove this call of ring.loader")

    if isinstance(loader.dataset, IterableDataset):
        return _describe_stream(loader, options)

    order = getattr(batches, "sampler", batches)
    if getattr(order, "num_replicas", 1) > 1:
        raise refusal(f"{type(order).__name__} would divide the data a second time: replace it with shuffle=True")

    count = len(loader.dataset)
    is_standard = type(batches) is BatchSampler and type(order) in (RandomSampler, SequentialSampler)
    if is_standard and len(order) == len(order.data_source) == count and not getattr(order, "replacement", False):
        shuffle = type(order) is RandomSampler
        return {"count": count, "batch": batches.batch_size, "shuffle": shuffle, "drop_last": batches.drop_last}, None

    if options.get("set") is not None:
        if type(batches) is not BatchSampler or not hasattr(order, "__len__"):
            raise refusal(
                "with set= a batch is drawn from the data sets of all peers: "
                "give the DataLoader a batch_size, and no batch_sampler"
            )
        whole = BatchSampler(order, batches.batch_size, drop_last=False)
        return {"count": len(order), "batch": batches.batch_size, "drop_last": batches.drop_last}, whole

    # For a custom sampler these numbers only bound the positions, and give the unit of weights.
    size = getattr(batches, "batch_size", None)
    drawn = getattr(order, "num_samples", None)
    return {
        "count": max(count, drawn if isinstance(drawn, int) else 0),
        "batch": size if isinstance(size, int) else 32,
    }, batches


def _describe_stream(loader: DataLoader, options: dict[str, Any]) -> tuple[dict[str, Any], Window]:
    if options.get("set") is None:
        raise refusal(
            "ringrun can divide an IterableDataset only if all peers that read it give it the same name: "
            'write ring.loader(loader, set="name"), or use a data set with __len__ and __getitem__'
        )
    if options.get("shard"):
        raise refusal("shard= does not work with an IterableDataset: remove shard=, and use a smaller batch size")

    reading = {
        **_options_of(loader),
        "collate_fn": list,
        "pin_memory": False,
        "generator": None,
        "persistent_workers": False,
    }
    chunks = DataLoader(loader.dataset, loader.batch_size, drop_last=loader.drop_last, **reading)
    return {"count": 1, "batch": loader.batch_size, "shuffle": False}, Window(
        chunks, mix(options.get("seed", 0), options["set"])
    )


def _options_of(loader: DataLoader) -> dict[str, Any]:
    names = OPTIONS + WORKER_OPTIONS if loader.num_workers else OPTIONS
    return {name: getattr(loader, name) for name in names if hasattr(loader, name)}


def like(loader: DataLoader, sampler: Sampler, custom: Any) -> DataLoader:
    """Returns a DataLoader with the options of another, for the batches of a sampler. custom is from describe."""
    if isinstance(custom, Window):
        return DataLoader(custom, batch_sampler=sampler, collate_fn=loader.collate_fn, pin_memory=loader.pin_memory)
    result = DataLoader(loader.dataset, batch_sampler=sampler, **_options_of(loader))

    # Scripts call loader.sampler.set_epoch, and DataLoader refuses to set that attribute.
    if sampler.order.spec.custom:
        vars(result)["sampler"] = loader.sampler
    return result


def patch_iter() -> None:
    """Wraps DataLoader.__iter__. Its workers would otherwise fetch from the sampler long before the script does."""
    plain = DataLoader.__iter__
    start = functools.partial(start_loader, iterate=plain)

    @functools.wraps(plain)
    def iterate(loader: DataLoader) -> Any:
        sampler = loader.sampler if loader.batch_sampler is None else loader.batch_sampler
        if isinstance(sampler, Sampler):
            sampler.loop.inspect_data(sampler, loader)
            return LoaderBatches(sampler, loader, start)
        if isinstance(loader.sampler, Sampler):
            raise refusal(
                "ring.sampler() yields whole batches: "
                "write DataLoader(data, batch_sampler=batches), without sampler and batch_size"
            )
        return start(loader)

    DataLoader.__iter__ = iterate


def _only_stacks_rows(loader: DataLoader) -> bool:
    """Returns whether one index for each tensor gives a loader's batch. That is much faster than one for each sample."""
    if type(loader.dataset) is not TensorDataset or loader.collate_fn is not default_collate:
        return False
    is_plain = all(
        type(each) is torch.Tensor and each.layout == torch.strided and each.is_contiguous()
        for each in loader.dataset.tensors
    )
    return is_plain and not loader.num_workers and not loader.pin_memory


def _checked_collation(loader: DataLoader) -> dict[str, Any]:
    """Returns the attributes with which a private loader checks the code of the script that sees a whole batch."""
    if loader.batch_sampler is None:
        return {"dataset": CheckedDataset(loader.dataset, loader.collate_fn), "collate_fn": copy.copy}
    return {} if loader.collate_fn is default_collate else {"collate_fn": CheckedCollate(loader.collate_fn)}


class Seeded(list[int]):
    """The indices of a batch, which seed the generators of the worker that unpickles them.

    So the augmentation of a batch does not depend on what that worker has read before.
    """

    seed = 0

    def __reduce__(self) -> tuple[Any, ...]:
        return _seed_worker, (self.seed, list(self))


def _seed_worker(seed: int, indices: list[int]) -> list[int]:
    for i, generator in enumerate(generators().values()):
        generator.seed(mix(seed, i))
    return indices


class Requests:
    """The sampler that torch's own iterator sees. It yields the batches that are planned, and may end and go on again."""

    def __init__(self) -> None:
        self.planned: collections.deque[list[int]] = collections.deque()
        self.sent: collections.deque[list[int]] = collections.deque()
        self.seed: int | None = None

    def __iter__(self) -> Iterator[list[int]]:
        return self

    def __next__(self) -> list[int]:
        if not self.planned:
            raise StopIteration
        indices = self.planned.popleft()
        self.sent.append(indices)
        if self.seed is None:
            return indices

        request = Seeded(indices)
        request.seed = mix(self.seed, indices)
        return request


class LoaderBatches(Batches):
    """The iterator of such a DataLoader.

    Which samples a peer gets is known only when a step begins, and workers must read ahead. So they get predictions, which
    hold as long as the peers and their shares stay the same. What turns out to be wrong is dropped.
    """

    def __init__(self, sampler: Sampler, loader: DataLoader, start: Callable[[DataLoader], Any]) -> None:
        super().__init__(sampler)
        self._loader = loader
        self._start = start
        self._requests = Requests()
        self._depth = loader.num_workers * loader.prefetch_factor if loader.num_workers else 0
        self._reader: Any = None

        # Creating torch's iterator draws a random number. That must happen here, as it does in one process.
        self._random = torch.get_rng_state()
        if self._depth:
            torch.empty((), dtype=torch.int64).random_(generator=loader.generator)
        else:
            self._open()

    def __len__(self) -> int:
        return len(self.cursor.sampler)

    def __next__(self) -> Any:
        indices = self.fetch()
        batch = self._read(indices)
        if self.private is None:
            return batch

        batch, layout = batch if isinstance(batch, Collated) else (batch, None)
        self.private.follow(indices, batch, layout)
        return batch

    def _read(self, indices: list[int]) -> Any:
        if self.private is not None and _only_stacks_rows(self._loader):
            rows = torch.tensor(indices, device="cpu")
            return [tensor[rows] for tensor in self._loader.dataset.tensors]

        sampler = self.cursor.sampler
        seed = None if self.cursor.reads else sampler.loop.sample_seed()
        if self._depth:
            self._requests.seed = None if seed is None else mix(seed, self.cursor.walk)
            return self._read_ahead(indices)

        self._requests.sent.clear()
        self._requests.planned.append(indices)
        if seed is None or not sampler.feed.random or sampler.loop.size == 1:
            return next(self._reader)
        with seeded(mix(seed, self.cursor.walk, indices), sampler.feed.random):
            return next(self._reader)

    def _open(self) -> None:
        sampler = self.cursor.sampler
        sampler.stand_in = lambda: self._requests
        attributes = vars(self._loader)  # DataLoader refuses to set its dataset
        originals = {name: attributes[name] for name in ("collate_fn", "dataset")}
        if self.private is not None:
            attributes.update(_checked_collation(self._loader))
        try:
            self._reader = self._start(self._loader)
        finally:
            sampler.stand_in = None
            attributes.update(originals)

    def _read_ahead(self, indices: list[int]) -> Any:
        requests = self._requests
        is_expected = indices in requests.sent
        if not is_expected or len(requests.planned) < self._depth:
            soon = [indices, *self.cursor.sampler.loop.upcoming(self.cursor, 4 * self._depth)]
            under_way = len(requests.sent) - requests.sent.index(indices) if is_expected else 0
            requests.planned = collections.deque(soon[under_way:])

        # Torch asks for a batch only when it delivers one. If it has fewer under way than it could, it is started again.
        if not is_expected and len(requests.sent) < self._depth:
            requests.sent.clear()
            self._reader = None
            with torch.random.fork_rng(devices=[]):
                torch.set_rng_state(self._random)
                self._open()

        while True:
            is_wanted = requests.sent.popleft() == indices
            batch = next(self._reader)
            if is_wanted:
                return batch
