"""Takes the samples of a data set apart, into values that can be compared."""

from __future__ import annotations

import contextlib
import importlib
import itertools
import os
import types
import zlib
from collections.abc import Iterator, Mapping
from typing import Any

import torch
from torch.utils.data import Dataset

from .serial import is_numpy, is_tensor

# An object may refer to anything, such as all the data, so the search within it is limited.
MOST_ITEMS = 16  # of a list
MOST_DEPTH = 5
MOST_FIELDS = 64
MOST_ELEMENTS = 4096  # of an array


def fields_of(sample: Any) -> Iterator[tuple[str, Any]]:
    """Yields the numbers, strings and arrays in a sample's lists, tuples and mappings, with paths such as [0]['x'].

    Checkpoints hold the paths and summaries of these fields, so neither may change.
    """
    return ((path, value) for path, value in _leaves(sample, "") if _is_field(value))


def object_fields_of(sample: Any) -> list[tuple[str, Any]]:
    """Returns the same for all other objects in a sample, such as graphs and images. Arrays are thinned out."""
    found: list[tuple[str, Any]] = []
    for path, value in _leaves(sample, ""):
        if not _is_field(value):
            with contextlib.suppress(Exception):  # an object that cannot be inspected is still a valid sample
                found.extend(itertools.islice(_search(value, path, set(), 0), MOST_FIELDS))
    return found


def is_array(value: Any) -> bool:
    """Returns whether a field is a tensor, or belongs to numpy."""
    return is_tensor(value) or is_numpy(value)


def thinned(array: Any, most: int) -> Any:
    """Returns a vector with at most so many elements from all over an array."""
    flat = array.reshape(-1)
    return flat[:: (len(flat) // most + 1) | 1]


def _is_field(value: Any) -> bool:
    return is_array(value) or isinstance(value, (int, float, str))


def _leaves(sample: Any, path: str) -> Iterator[tuple[str, Any]]:
    if isinstance(sample, Mapping):
        for key, item in sample.items():
            yield from _leaves(item, f"{path}[{key!r}]")
    elif isinstance(sample, list) and sample and all(isinstance(item, (int, float)) for item in sample):
        yield path, torch.tensor(sample)
    elif isinstance(sample, (tuple, list)):
        for i, item in enumerate(sample[:MOST_ITEMS]):
            yield from _leaves(item, f"{path}[{i}]")
    elif isinstance(sample, str) and "/" in sample:  # a path, whose folder may differ between hosts
        yield path, sample.rpartition("/")[2]
    else:
        yield path, sample


def _search(holder: Any, holder_path: str, seen: set[int], depth: int) -> Iterator[tuple[str, Any]]:
    for path, leaf in _leaves(holder, holder_path):
        value = _content(leaf)
        if _is_field(value):
            yield path, thinned(value, MOST_ELEMENTS) if is_array(value) else value
        elif depth < MOST_DEPTH and id(value) not in seen:
            seen.add(id(value))
            for name, attribute in _attributes(value).items():
                yield from _search(attribute, f"{path}.{name}", seen, depth + 1)


def _content(value: Any) -> Any:
    """Returns a field for an object whose data is not in its attributes, and otherwise the object itself."""
    if _is_field(value):
        return value
    if isinstance(value, (bytes, bytearray)):
        return zlib.crc32(value)
    if isinstance(value, os.PathLike):
        return os.path.basename(value)
    if isinstance(value, torch.Tensor):
        return value.coalesce().indices() if value.is_sparse else value.as_subclass(torch.Tensor)
    if hasattr(type(value), "__array_interface__"):  # as an image of PIL has
        return importlib.import_module("numpy").asarray(value)
    return value


def _attributes(value: Any) -> dict[str, Any]:
    if isinstance(value, (Dataset, torch.nn.Module, type, types.ModuleType)):  # these do not describe one sample
        return {}

    found = dict(getattr(value, "__dict__", {}))
    for kind in type(value).__mro__:
        for name, slot in vars(kind).items() if "__slots__" in vars(kind) else ():
            if isinstance(slot, types.MemberDescriptorType):
                found[name] = getattr(value, name, None)
    return found
