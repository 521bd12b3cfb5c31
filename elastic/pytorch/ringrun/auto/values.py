"""Plain data in the script's variables: numbers, tensors, arrays, random generators, and containers of these."""

from __future__ import annotations

import collections
import itertools
import random
import re
from typing import Any, Callable, Iterator

import torch

from ..core.serial import is_numpy, is_tensor

SCALARS = (type(None), bool, int, float, str)
SEQUENCES = (list, tuple, collections.deque, set)

SAMPLED = 32  # items of a container, or elements of a tensor, that stand for all of them
MOST_ITEMS = 4096  # of a container that may hold tensors of the state

# Other texts stay with their peer. They may be paths, which another host must not choose.
WORD = re.compile(r"[\w -]*")


def is_generator(value: object) -> bool:
    """Returns whether a value is a generator of random numbers."""
    kind = type(value)
    of_numpy = kind.__name__ in ("Generator", "RandomState") and kind.__module__.startswith("numpy")
    return kind in (torch.Generator, random.Random) or of_numpy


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


def is_scalar(value: Any) -> bool:
    """Returns whether a value is a single number or text."""
    return type(value) in SCALARS or ((is_tensor(value) or is_numpy(value)) and not value.shape)


def is_data(value: Any, depth: int = 8) -> bool:
    """Returns whether a value is plain data, judging a long container by some of its items."""
    if type(value) in SCALARS or is_tensor(value) or is_numpy(value) or is_generator(value):
        return True
    return depth > 0 and is_container(value) and all(is_data(item, depth - 1) for item in _some_items(value))


def _some_items(container: Any) -> list[Any]:
    most = SAMPLED if len(container) <= 8 * SAMPLED else 4
    if isinstance(container, (list, tuple)):
        return [*container[:: max(len(container) // most, 1)], *container[-1:]]
    items = container.values() if isinstance(container, dict) else container
    return [*itertools.islice(items, most), *([] if isinstance(container, set) else itertools.islice(reversed(items), 2))]


def tensors_in(value: Any) -> Iterator[torch.Tensor]:
    """Yields the tensors of plain data."""
    if is_tensor(value):
        yield value
    elif is_container(value) and len(value) <= MOST_ITEMS and not all(type(item) in SCALARS for item in _some_items(value)):
        for item in value.values() if isinstance(value, dict) else value:
            yield from tensors_in(item)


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
        return value.shape, version, [x for x in sample(value) if x == x]
    if is_numpy(value):
        return value.shape, value.flat[:: max(value.size // SAMPLED, 1) | 1].tobytes()
    if is_generator(value):
        return fingerprint(get_state(value))
    return (len(value), [fingerprint(item) for item in _some_items(value)]) if is_container(value) else ()


def has_only_words(value: Any) -> bool:
    """Returns whether plain data has no text that could be a path."""
    if isinstance(value, str):
        return bool(WORD.fullmatch(value))
    return not is_container(value) or all(map(has_only_words, value.values() if isinstance(value, dict) else value))


def export(value: Any, stand_in: Callable[[Any], Any]) -> Any:
    """Returns plain data in the types that serial.py knows, with what stand_in returns for each tensor and array."""
    if is_generator(value):
        return get_state(value)
    if isinstance(value, torch.Tensor) or is_numpy(value):
        return stand_in(value)
    if isinstance(value, dict) and not any(isinstance(key, (torch.Tensor, torch.nn.Module)) for key in value):
        return {key: export(item, stand_in) for key, item in value.items()}
    if not is_container(value):
        return value

    items = [export(item, stand_in) for item in (value.values() if isinstance(value, dict) else value)]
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
    if is_tensor(own) and is_tensor(new) and own.shape == new.shape and may_overwrite(own):
        own.data.copy_(new)
        return own
    if is_numpy(own) and is_numpy(new) and own.shape == new.shape != () and own.base is None and own.flags.writeable:
        own[...] = new
        return own
    if not is_container(own) or not is_container(new):
        return new

    if isinstance(own, dict):
        pairs = new.items() if isinstance(new, dict) else zip(own, new)
        return refill(own, {key: adopt(own.get(key), item, may_overwrite) for key, item in pairs})

    items = [adopt(mine, item, may_overwrite) for mine, item in zip(itertools.chain(own, itertools.repeat(None)), new)]
    if isinstance(own, tuple):
        return getattr(own, "_make", tuple)(items)
    return refill(own, items)


def refill(container: Any, items: Any) -> Any:
    """Replaces the contents of a container, and returns it."""
    container.clear()
    if isinstance(container, (dict, set)):
        container.update(items)
    else:
        container.extend(items)
    return container
