"""Nested values, such as batches and what a step returns: their bytes, their leaves and their rows."""

from __future__ import annotations

import copy
import zlib
from collections.abc import MutableMapping
from typing import Any, Callable

import torch

from ...core import devices, serial
from ...core.state.packing import dumps as dumps
from ...core.state.packing import loads as loads
from ...core.state.packing import stored_size as stored_size


class NoRows(Exception):
    """A batch has a part that is not laid out by rows."""


def map_leaves(value: Any, change: Callable[[Any], Any], is_leaf: Callable[[Any], bool] = lambda _: False) -> Any:
    """Returns a copy of nested mappings, lists and tuples in which everything else has been changed."""
    if is_leaf(value) or not isinstance(value, (MutableMapping, list, tuple)):
        return change(value)

    if isinstance(value, MutableMapping):
        result = copy.copy(value)
        for key, item in value.items():
            result[key] = map_leaves(item, change, is_leaf)
        return result

    items = [map_leaves(item, change, is_leaf) for item in value]
    kind: Any = type(value)
    return kind._make(items) if hasattr(value, "_fields") else kind(items)


def leaves(value: Any) -> list[Any]:
    """Returns what map_leaves would change, in its order."""
    if not isinstance(value, (MutableMapping, list, tuple)):
        return [value]

    found = []
    for item in value.values() if isinstance(value, MutableMapping) else value:
        found += leaves(item)
    return found


def detached(value: Any) -> Any:
    """Returns a value whose tensors are copies without a graph."""
    return map_leaves(value, lambda leaf: leaf.detach().clone() if torch.is_tensor(leaf) else leaf)


def copied(batch: Any) -> Any:
    """Returns a copy of a batch."""
    return map_leaves(batch, lambda leaf: devices.clone_pinned(leaf) if torch.is_tensor(leaf) else copy.deepcopy(leaf))


def take_rows(batch: Any, size: int, rows: range) -> Any:
    """Returns a copy of some rows of a batch, which a step may change.

    Raises:
        NoRows: If these are not all rows, and the batch has anything but tensors and texts for each row, and settings.
    """
    if len(rows) == size:
        return copied(batch)

    def is_texts(value: Any) -> bool:
        return type(value) in (list, tuple) and len(value) == size and all(isinstance(item, str) for item in value)

    def take(leaf: Any) -> Any:
        if serial.is_tensor(leaf) and leaf.shape[:1] == (size,):
            return devices.clone_pinned(leaf[rows.start : rows.stop])
        if is_texts(leaf):
            return leaf[rows.start : rows.stop]
        if leaf is None or isinstance(leaf, (bool, str)):
            return leaf
        what = f"tensor of the shape {tuple(leaf.shape)}" if serial.is_tensor(leaf) else type(leaf).__name__
        raise NoRows(
            f"packed sequences and other batches that are not laid out by rows stay whole ({size} rows have a {what})"
        )

    return map_leaves(batch, take, is_texts)


def digest(batches: Any) -> int:
    """Returns a hash of the integer tensors. Other processors may round floats and decode images differently."""
    total = 0
    for leaf in leaves(batches):
        if serial.is_tensor(leaf) and leaf.dtype in (torch.int32, torch.int64):
            total += zlib.crc32(serial.bytes_of(leaf.cpu().contiguous()))  # the keys may come in any order
    return total % 2**32
