"""Reads an IterableDataset in lists of rows. They are collated later, when a peer knows which of them are its own."""

from __future__ import annotations

import copy
import itertools
import pickle
from collections.abc import Iterator
from multiprocessing import reduction
from typing import Any

import torch
from torch.utils.data import DataLoader, IterableDataset

from . import fingerprints, samples
from .errors import refusal
from .pages import memory_file
from .seeds import host_generators
from .serial import bytes_of, is_numpy, is_tensor
from .workers import init_wrapped, start_loader, worker_options

WATCHED_ELEMENTS = 16  # of each array in the last row of a batch

# An array with so many elements is not copied for each batch. It is usually the data that collate_fn cuts rows from.
HUGE = 1 << 25


def read(loader: DataLoader) -> Iterator[list[Any]]:
    """Begins an epoch of a loader's stream, and returns the rows of each batch."""
    options = {"batch_size": loader.batch_size, "drop_last": loader.drop_last, **worker_options(loader)}
    if loader.persistent_workers and not hasattr(loader.dataset, "set_epoch") and not _is_pipe(loader.dataset):
        stream = _ReadTwice(loader)
        options["worker_init_fn"] = init_wrapped
        return stream.refusing_state(start_loader(DataLoader(stream, collate_fn=_PackedRows, **options)))
    if loader.num_workers:
        return start_loader(DataLoader(loader.dataset, collate_fn=_PackedRows, **options))
    return _refusing_overwrites(iter(DataLoader(loader.dataset, collate_fn=list, **options)))


def copy_rows(rows: list[Any]) -> list[Any]:
    """Returns rows whose containers and arrays a collate_fn may change. A repeated step needs the originals again."""
    copies: dict[int, Any] = {}

    def copy_of(value: Any) -> Any:
        if type(value) is list and value and isinstance(value[0], (int, float, str)):
            return list(value)
        if type(value) in (list, tuple):
            return type(value)(map(copy_of, value))
        if type(value) is dict:
            return {key: copy_of(item) for key, item in value.items()}

        if id(value) not in copies and is_tensor(value) and value.numel() < HUGE:
            copies[id(value)] = value.clone()
        elif id(value) not in copies and is_numpy(value) and value.size < HUGE and value.flags.writeable:
            copies[id(value)] = copy.copy(value)
        return copies.get(id(value), value)

    return [copy_of(row) for row in rows]


def _refusing_overwrites(batches: Iterator[list[Any]]) -> Iterator[list[Any]]:
    """Passes batches on. Unlike in torch, the next one is read before a batch is collated, to find the end of the epoch."""
    arrays: list[Any] = []
    before = _glance(arrays)
    for rows in batches:
        if _glance(arrays) != before:
            raise refusal("the stream overwrites rows that it has yielded, and ringrun reads one batch ahead: yield copies")
        arrays = [value for _, value in samples.fields_of(rows[-1]) if samples.is_array(value)]
        arrays = [each for each in arrays if is_numpy(each) or each.is_cpu]  # reading a device would wait for it
        before = _glance(arrays)
        yield rows


def _glance(arrays: list[Any]) -> bytes:
    """Returns some elements of each array, in a form in which NaN equals itself."""
    return pickle.dumps([samples.thinned(array, WATCHED_ELEMENTS).tolist() for array in arrays])


def _is_pipe(dataset: Any) -> bool:
    """Returns whether a stream is a DataPipe, which torch divides among the workers only if nothing wraps it."""
    return isinstance(dataset, getattr(torch.utils.data, "IterDataPipe", ()))


class _ReadTwice(IterableDataset):
    """The stream of a loader with persistent_workers, in which torch would keep state from one epoch to the next.

    Here each epoch has new workers, so that any process can begin it. Each of them therefore begins a second reading after
    its last row, with the same random numbers, and compares the first rows.
    """

    def __init__(self, loader: DataLoader) -> None:
        self.dataset = loader.dataset
        self.init_worker = loader.worker_init_fn
        self._has_state = torch.zeros((), dtype=torch.bool, device="cpu").share_memory_()

    def __iter__(self) -> Iterator[Any]:
        states = [(generator, generator.get_state()) for generator in host_generators().values()]
        first: list[Any] = []
        for row in self.dataset:
            if len(first) < fingerprints.PROBED:
                first.append(fingerprints.signature(row))
            yield row

        for generator, state in states:
            generator.set_state(state)
        if first != list(map(fingerprints.signature, itertools.islice(self.dataset, len(first)))):
            self._has_state.fill_(True)

    def refusing_state(self, batches: Iterator[list[Any]]) -> Iterator[list[Any]]:
        """Passes on the batches that the workers make of this stream, and then reports what they have found."""
        yield from batches
        if self._has_state:
            raise refusal(
                f"{type(self.dataset).__name__} yields other rows each time that it is read, but each epoch of a stream has "
                "new workers, even with persistent_workers: give it a method set_epoch, and compute its position and its "
                "seed from that epoch"
            )


class _PackedRows:
    """The rows of a batch on their way from a worker, in one file in memory. They arrive as a list.

    Torch would send each tensor of each row with a descriptor of its own, and put its whole storage into /dev/shm.
    """

    def __init__(self, rows: list[Any]) -> None:
        with memory_file("ringrun-rows") as file:
            try:
                _RowPickler(file, protocol=5).dump(rows)
            except (pickle.PicklingError, AttributeError, TypeError) as error:
                raise refusal(
                    f"the rows of a stream leave its workers before collate_fn, but cannot be pickled ({error}): "
                    "convert them in the stream, or use num_workers=0"
                ) from error
            file.flush()
            file.seek(0)
            self._descriptor = reduction.DupFd(file.fileno())

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpack_rows, (self._descriptor,)


def _unpack_rows(descriptor: Any) -> Any:
    with open(descriptor.detach(), "rb") as file:
        return pickle.load(file)


class _RowPickler(pickle.Pickler):
    """Writes only the elements of a tensor, since a row is often a view of a much larger one."""

    def reducer_override(self, value: Any) -> Any:
        if not isinstance(value, torch.Tensor) or not value.is_cpu or value.requires_grad:
            return NotImplemented
        if value.layout != torch.strided or value.is_quantized or value.is_nested or not value.data_ptr():
            return NotImplemented
        if value.numel() >= HUGE:  # torch moves it to shared memory once
            return pickle.loads, (bytes(reduction.ForkingPickler.dumps(value)),)

        dense = value.as_subclass(torch.Tensor).clone()  # it has no gaps, and keeps the order of the strides
        form = tuple(dense.shape), dense.stride(), dense.dtype
        return _rebuild_tensor, (pickle.PickleBuffer(bytes_of(dense)), *form, type(value), vars(value))


def _rebuild_tensor(
    elements: bytearray, shape: Any, strides: Any, dtype: torch.dtype, kind: type, attributes: dict[str, Any]
) -> torch.Tensor:
    tensor = torch.empty_strided(shape, strides, dtype=dtype, device="cpu")
    bytes_of(tensor)[:] = elements
    if kind is not torch.Tensor:
        tensor = tensor.as_subclass(kind)
    vars(tensor).update(attributes)
    return tensor
