"""Plain data in the script's variables: numbers, tensors, arrays, random generators, GradScalers, and their containers."""

from __future__ import annotations

import collections
import functools
import itertools
import mmap
import operator
import random
import re
import zlib
from collections.abc import Iterator
from typing import Any, Callable

import torch

from ..core.serial import bytes_of, is_numpy, is_tensor
from .scalers import is_scaler

SCALARS = (type(None), bool, int, float, str)
SEQUENCES = (list, tuple, collections.deque, set)

# The methods through which a subclass of these, or of dict, may compute its items, as a lazy table does.
READERS = frozenset("__contains__ __getattribute__ __getitem__ __iter__ __len__ __reversed__ get items keys values".split())

HASHED = 1 << 16  # items or elements up to which a fingerprint covers all of them
SAMPLED = 32  # items of a container, or elements of a tensor, that stand for all of them
MOST_ITEMS = 4096  # of a container that may hold tensors of the state

# Other texts stay with their peer. They may be paths, which another host must not choose.
WORD = re.compile(r"[\w -]*")


def is_generator(value: object) -> bool:
    """Returns whether a value is a generator of random numbers."""
    kind = type(value)
    of_numpy = kind.__name__ in ("Generator", "RandomState") and kind.__module__.startswith("numpy")
    of_python = issubclass(kind, random.Random) and not issubclass(kind, random.SystemRandom)
    return kind is torch.Generator or of_python or of_numpy


def get_state(generator: Any) -> Any:
    """Returns the state of such a generator."""
    if hasattr(generator, "bit_generator"):
        return generator.bit_generator.state
    return generator.getstate() if isinstance(generator, random.Random) else generator.get_state()


def set_state(generator: Any, state: Any) -> None:
    """Sets it."""
    if hasattr(generator, "bit_generator"):
        generator.bit_generator.state = state
    elif isinstance(generator, random.Random):
        generator.setstate(state)
    else:
        generator.set_state(state)


def is_same_view(a: Any, b: Any) -> bool:
    """Returns whether two values are tensors that show the same memory in the same way."""
    if not is_tensor(a) or not is_tensor(b):
        return False
    return bool((a.data_ptr(), a.dtype, a.shape, a.stride()) == (b.data_ptr(), b.dtype, b.shape, b.stride()))


def is_container(value: object) -> bool:
    """Returns whether a value is a list, a dict or the like."""
    return issubclass(type(value), (*SEQUENCES, dict))


@functools.cache
def overridden_base(kind: type) -> Any:
    """Returns the built-in base of a class of containers that has its own code for reading, and otherwise None."""
    base = next(each for each in (collections.OrderedDict, dict, *SEQUENCES) if issubclass(kind, each))
    subclasses = [each for each in kind.__mro__[: kind.__mro__.index(base)] if each is not collections.defaultdict]
    return None if all(READERS.isdisjoint(vars(each)) for each in subclasses) else base


def contents(container: Any) -> Any:
    """Returns a container that can be read without running the code of a subclass: the same one, or a copy."""
    kind: type = type(container)
    base = overridden_base(kind)
    if base is None:
        return container
    if issubclass(base, dict):
        return {key: dict.__getitem__(container, key) for key in base.keys(container)}
    return base(base.__iter__(container))


def items_of(container: Any) -> Any:
    """Returns the items of a container, or the values of a dict."""
    plain = contents(container)
    return plain.values() if isinstance(plain, dict) else plain


def copy_of(container: Any) -> Any:
    """Returns the contents of a container as a new dict or list, for refill."""
    plain = contents(container)
    return dict(plain) if isinstance(plain, dict) else list(plain)


def is_scalar(value: Any) -> bool:
    """Returns whether a value is a single number or text."""
    return type(value) in SCALARS or ((is_tensor(value) or is_numpy(value)) and not value.shape)


def is_data(value: Any, depth: int = 8) -> bool:
    """Returns whether a value is plain data, judging a long container by some of its items."""
    if type(value) in SCALARS or is_tensor(value) or is_numpy(value) or is_generator(value) or is_scaler(value):
        return True
    return depth > 0 and is_container(value) and all(is_data(item, depth - 1) for item in some_items(value))


def some_items(container: Any) -> list[Any]:
    """Returns items from all over a container."""
    container = contents(container)
    most = SAMPLED if len(container) <= 8 * SAMPLED else 4
    if isinstance(container, (list, tuple)):
        return [*container[:: max(len(container) // most, 1)], *container[-1:]]
    items = container.values() if isinstance(container, dict) else container
    return [*itertools.islice(items, most), *([] if isinstance(container, set) else itertools.islice(reversed(items), 2))]


def tensors_in(value: Any) -> Iterator[torch.Tensor]:
    """Yields the tensors of plain data."""
    if is_tensor(value):
        yield value
    elif is_container(value) and len(contents(value)) <= MOST_ITEMS and not _has_scalars(value):
        for item in items_of(value):
            yield from tensors_in(item)


def _has_scalars(container: Any) -> bool:
    return all(type(item) in SCALARS for item in some_items(container))


def sample(tensor: torch.Tensor) -> list[Any]:
    """Returns some elements of a tensor, from all over it."""
    flat = tensor.detach()
    while not flat.is_contiguous() and flat.dim() > 1:  # flattening would copy it
        flat = flat[len(flat) // 2]
    flat = flat.reshape(-1)
    return list(flat[:: max(len(flat) // SAMPLED, 1) | 1].tolist())


def fingerprint(value: Any) -> Any:
    """Returns something that is cheap to compute, and changes when plain data changes. A scalar is its own."""
    if type(value) in SCALARS:
        return value if value == value else ("nan",)
    if is_tensor(value):
        version = 0 if value.is_inference() else value._version  # counts changes in place; torch 1.13 to 2.13
        return value.shape, version, _hash_of_tensor(value) or [x for x in sample(value) if x == x]
    if is_numpy(value):
        elements = value if value.size <= HASHED else value.flat[:: value.size // SAMPLED | 1]
        return value.shape, zlib.crc32(elements.tobytes())
    if is_generator(value):
        return fingerprint(get_state(value))
    if is_scaler(value):
        return fingerprint(value.state_dict())
    if not is_container(value):
        return ()

    items = items_of(value)
    if len(items) <= HASHED and set(map(type, items)).issubset(SCALARS):
        return tuple(items)
    return len(items), [fingerprint(item) for item in some_items(value)]


def _hash_of_tensor(tensor: torch.Tensor) -> int:
    """Returns a hash of all elements of a small tensor, or 0. A change through .data or numpy leaves the version alone."""
    is_cheap = tensor.numel() <= HASHED and tensor.is_cpu and tensor.is_contiguous()
    return zlib.crc32(bytes_of(tensor)) if is_cheap else 0


def has_only_words(value: Any) -> bool:
    """Returns whether plain data has no text that could be a path."""
    if isinstance(value, str):
        return bool(WORD.fullmatch(value))
    return not is_container(value) or all(map(has_only_words, items_of(value)))


def export(value: Any, stand_in: Callable[[Any], Any]) -> Any:
    """Returns plain data in the types that serial.py knows, with what stand_in returns for each tensor and array."""
    if is_generator(value):
        return get_state(value)
    if is_scaler(value):
        return value.state_dict()
    if issubclass(type(value), torch.Tensor) or is_numpy(value):
        return stand_in(value)
    if not is_container(value):
        return value

    value = contents(value)
    if isinstance(value, dict) and not any(isinstance(key, (torch.Tensor, torch.nn.Module)) for key in value):
        return {key: export(item, stand_in) for key, item in value.items()}
    items = [export(item, stand_in) for item in items_of(value)]
    return tuple(items) if isinstance(value, tuple) else items


def adopt(own: Any, new: Any, may_overwrite: Callable[[torch.Tensor], bool]) -> Any:
    """Returns what a variable is to hold, given what it holds and what export has made on another peer.

    Containers and generators are changed in place, since other objects may refer to them.
    """
    if own is new or is_same_view(own, new):
        return own
    if is_generator(own):
        set_state(own, new)
        return own
    if is_scaler(own):
        if new:  # a scaler for a GPU is disabled on a host without one
            own.load_state_dict(new)
        return own
    if is_tensor(own) and is_tensor(new) and (own.shape, own.device) == (new.shape, new.device) and may_overwrite(own):
        own.data.copy_(new)
        return own
    if is_numpy(own) and is_numpy(new) and own.shape == new.shape != () and _is_whole(own) and own.flags.writeable:
        own[...] = new
        return own
    if not is_container(own) or not is_container(new):
        return new

    old = contents(own)
    if isinstance(own, dict):
        pairs = new.items() if isinstance(new, dict) else zip(old, new)
        return refill(own, {key: adopt(old.get(key), item, may_overwrite) for key, item in pairs})

    items = [adopt(mine, item, may_overwrite) for mine, item in zip(itertools.chain(old, itertools.repeat(None)), new)]
    if isinstance(own, tuple):
        return getattr(own, "_make", tuple)(items)
    return refill(own, items)


def _is_whole(array: Any) -> bool:
    """Returns whether an array is not a view of another. A memory map must stay, or its file would miss later writes."""
    return array.base is None or isinstance(array.base, mmap.mmap)


def refill(container: Any, items: Any) -> Any:
    """Replaces the contents of a container, and returns it."""
    if _holds(container, items):  # a constant may forbid all changes
        return container

    container.clear()
    if isinstance(container, (dict, set)):
        container.update(items)
    else:
        container.extend(items)
    return container


def _holds(container: Any, items: Any) -> bool:
    plain = contents(container)
    has_keys = len(plain) == len(items) and all(map(operator.is_, plain, items))
    return has_keys and all(map(operator.is_, items_of(plain), items_of(items)))
