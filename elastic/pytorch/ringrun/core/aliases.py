"""Finds out whether anything else refers to the memory of a tensor, before that tensor is given other memory.

A view, the tensors of a state_dict and a numpy array would stay behind with the old values. Torch counts the users of
a storage, but has no public name for that number. Tried with torch 1.13 and 2.16.
"""

from __future__ import annotations

import bisect
import collections
import contextlib
import ctypes
import functools
import gc
import itertools
import sys
import traceback
from collections.abc import Iterable, Iterator
from typing import Any, Callable

import torch
from torch.multiprocessing.reductions import StorageWeakRef

from . import pages


class Users:
    """Counts the tensors that share the storage of one, including itself. An array from Tensor.numpy has such a tensor."""

    def __init__(self, tensor: torch.Tensor) -> None:
        self._storage = _storage_of(tensor)
        self._references = _counter_of(self._storage)
        self._others = _references_besides_tensors()

    def count(self) -> int:
        """Returns their present number."""
        return self._references() - self._others


class Addresses:
    """A union of ranges of addresses."""

    def __init__(self, ranges: Iterable[range]) -> None:
        ordered = sorted((each.start, each.stop) for each in ranges if each)
        self._starts = [start for start, _ in ordered]
        self._stops = list(itertools.accumulate((stop for _, stop in ordered), max))

    def overlaps(self, other: range) -> bool:
        """Returns whether any address of a range is in the union."""
        before = bisect.bisect_left(self._starts, other.stop)
        return bool(other) and before > 0 and self._stops[before - 1] > other.start


def extent(value: Any) -> range:
    """Returns the addresses from the first byte of a dense tensor or a numpy array to its last byte."""
    if 0 in value.shape:
        return range(0)

    if isinstance(value, torch.Tensor):
        last = sum((length - 1) * stride for length, stride in zip(value.shape, value.stride()))
        return range(value.data_ptr(), value.data_ptr() + (last + 1) * value.element_size())

    address = value.__array_interface__["data"][0]
    reaches = [(length - 1) * stride for length, stride in zip(value.shape, value.strides)]
    below = sum(reach for reach in reaches if reach < 0)
    return range(address + below, address + sum(reaches) - below + value.itemsize)


def find_aliased(tensors: Iterable[torch.Tensor]) -> set[int]:
    """Returns the ids of those CPU tensors whose memory another tensor, a numpy array or another process may use."""
    groups: dict[int, list[torch.Tensor]] = collections.defaultdict(list)
    for tensor in dict.fromkeys(tensors):
        groups[_storage_of(tensor)._cdata].append(tensor)
    if any(map(_has_aliases, groups.values())):
        gc.collect()  # a view may be garbage

    loaded = Addresses(pages.privately_mapped_files())
    aliased = []
    foreign = []
    for group in groups.values():
        is_loaded = loaded.overlaps(extent(group[0]))  # torch calls that memory shared too
        if _has_aliases(group) or (group[0].is_shared() and not is_loaded):
            aliased += group
        elif not is_loaded and not _is_of_torch(group[0]):
            foreign += group

    # Torch does not count the array behind torch.from_numpy, nor a second tensor over the same array.
    if foreign:
        arrays = Addresses(extent(array) for array in _live_arrays() if array.flags.writeable)
        aliased += [tensor for tensor in foreign if arrays.overlaps(extent(tensor))]
        aliased += _overlapping(foreign)
    return set(map(id, aliased))


def weak_storage(tensor: torch.Tensor) -> StorageWeakRef:
    """Returns a reference to the storage of a tensor, which does not count as a user."""
    return StorageWeakRef(_storage_of(tensor))


def evict(places: dict[int, torch.Tensor]) -> list[int]:
    """Moves all tensors of some storages into copies of their memory, in which they stay views of each other.

    Args:
        places: For the cdata of each weak_storage, a dense tensor of another storage that has the same memory.

    Returns:
        The storages that a numpy array refers to, which cannot be moved.
    """
    users = collections.defaultdict(list)
    kinds = {id(torch.Tensor), id(torch.nn.Parameter)}
    for each in [each for each in gc.get_objects() if id(type(each)) in kinds]:
        with contextlib.suppress(RuntimeError):  # a sparse tensor, or one of torch.func, has no storage
            storage = _storage_of(each)._cdata
            if storage in places and each.data_ptr() in extent(places[storage]):
                users[storage].append(each)
    if not users:
        return []

    for storage, tensors in users.items():
        copy = _storage_of(places[storage].clone())
        for tensor in tensors:
            tensor.data = tensor.new_empty(0).set_(copy, tensor.storage_offset(), tensor.shape, tensor.stride())

    arrays = Addresses(map(extent, _live_arrays()))
    return [storage for storage in users if arrays.overlaps(extent(places[storage]))]


def _has_aliases(group: list[torch.Tensor]) -> bool:
    """Returns whether some tensors with one storage overlap, or are not its only users."""
    return Users(group[0]).count() > len(group) or bool(_overlapping(group))


def _overlapping(tensors: list[torch.Tensor]) -> list[torch.Tensor]:
    found = []
    furthest, *others = sorted(tensors, key=torch.Tensor.data_ptr)
    for tensor in others:
        if tensor.data_ptr() < extent(furthest).stop:
            found += [furthest, tensor]
        if extent(tensor).stop > extent(furthest).stop:
            furthest = tensor
    return found


def _live_arrays() -> Iterator[Any]:
    """Yields the numpy arrays to which Python objects and the running functions refer."""
    numpy = sys.modules.get("numpy")
    if numpy is None:
        return

    # The garbage collector tracks neither arrays, nor dicts and tuples that hold nothing else.
    variables = [list(frame.f_locals.values()) for frame, _ in traceback.walk_stack(None)]
    holders = variables + gc.get_objects()
    while holders:
        parts = gc.get_referents(*holders)
        yield from (part for part in parts if issubclass(type(part), numpy.ndarray))
        holders = [part for part in parts if type(part) in (dict, tuple) and not gc.is_tracked(part)]


def _storage_of(tensor: torch.Tensor) -> Any:
    return tensor.untyped_storage() if hasattr(tensor, "untyped_storage") else tensor.storage().untyped()


def _is_of_torch(tensor: torch.Tensor) -> bool:
    """Returns whether torch has allocated the memory, and not numpy. Only then can it be resized."""
    storage = _storage_of(tensor)
    if hasattr(storage, "resizable"):
        return bool(storage.resizable())
    try:
        storage.resize_(storage.nbytes())
    except RuntimeError:
        return False
    return True


def _counter_of(storage: Any) -> Callable[[], int]:
    """Returns a function that reads the reference count of a storage. The caller must keep the storage alive."""
    if hasattr(torch._C, "_storage_Use_Count"):  # since torch 2.1
        return functools.partial(torch._C._storage_Use_Count, storage._cdata)
    word = ctypes.c_uint32.from_address(storage._cdata + 8)  # it follows the pointer to the object's methods
    return lambda: word.value


@functools.cache
def _references_besides_tensors() -> int:
    tensor = torch.empty(1, device="cpu")
    storage = _storage_of(tensor)
    return _counter_of(storage)() - 1
