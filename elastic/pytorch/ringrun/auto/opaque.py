"""Values that can be compared, but not restored: iterators, the choice of a function, a growing list of objects.

A script can reproduce these only by fast-forwarding. So the annex has a digest of each one that training has changed,
and a script that has caught up compares its own.
"""

from __future__ import annotations

import array
import enum
import gc
import itertools
import numbers
import pathlib
import queue
import sys
import types
import warnings
from typing import Any

import torch

from ..core.errors import is_our_module
from ..core.seeds import mix
from ..core.serial import is_numpy
from ..core.views import attributes_of
from . import values
from .holders import CONNECTIONS, holder_of, is_bystander, is_iterator

DEPTH = 3  # objects and containers that a digest looks through
CHOICES = (enum.Enum, types.FunctionType, types.BuiltinFunctionType, type)
QUANTITIES = (numbers.Number, range, slice, bytearray, array.array)

_SEQUENCES: list[Any] = [[], (), "", range(0), {}, {}.items(), {}.values(), reversed([])]
SEQUENCE_ITERATORS = {type(iter(each)) for each in _SEQUENCES}


class Kind(str, enum.Enum):
    """What an opaque value is. Checkpoints contain the values."""

    STEPPER = "stepper"  # an iterator that advances from step to step
    ITERATOR = "iterator"  # any other one, such as that of a validation set
    SETTING = "setting"  # a choice or a quantity, which the script hardly keeps without a use
    OTHER = "other"  # may well be a record or a cache


def kind_of(value: object) -> Kind:
    """Returns the kind of a value, as far as its class shows that."""
    kind: Any = type(value)
    if is_iterator(kind):
        return Kind.ITERATOR
    return Kind.SETTING if issubclass(kind, CHOICES + QUANTITIES) and not values.is_scalar(value) else Kind.OTHER


def is_irrelevant(value: object) -> bool:
    """Returns whether a value only reports, or passes on the batches of a sampler, whose position is restored."""
    kind: Any = type(value)
    if issubclass(kind, CONNECTIONS) or is_bystander(kind):
        return True
    if not is_iterator(kind):
        return False

    reached: list[Any] = [value]
    for _ in range(2 * DEPTH):
        if any(_has_batches(each) for each in reached):
            return True
        reached = list(itertools.chain.from_iterable(map(_referents, reached[: values.MOST_ITEMS])))
    return False


def _has_batches(value: Any) -> bool:
    # A running generator hides what it holds. It is the one that is fetching.
    is_fetching = type(value) is types.GeneratorType and value.gi_running
    return is_fetching or is_our_module(str(type(value).__module__))


def _referents(value: Any) -> list[Any]:
    if values.is_container(value):
        is_globals = type(value) is dict and "__builtins__" in value
        return [] if is_globals else values.some_items(value)
    if issubclass(type(value), (*CHOICES, types.ModuleType, types.CodeType, torch.nn.Module, torch.Tensor)):
        return []
    return gc.get_referents(value)


def digest(value: object, depth: int = DEPTH) -> int:
    """Returns a number that is equal for equal values in all processes, and usually differs for others."""
    return mix(_outline(value, depth))


def _outline(value: Any, depth: int) -> Any:
    kind: Any = type(value)
    if kind in values.SCALARS or kind is itertools.count or issubclass(kind, (bytes, pathlib.PurePath)):
        return repr(value)
    if issubclass(kind, enum.Enum):
        return attributes_of(value).get("_name_")
    if kind is types.FunctionType:
        return (
            value.__qualname__,
            value.__code__.co_names,
            [each for each in value.__code__.co_consts if values.is_scalar(each)],
        )
    if issubclass(kind, CHOICES):
        return value.__qualname__
    if issubclass(kind, (bytearray, array.array)):
        return len(value), bytes(value[: values.HASHED])
    if issubclass(kind, QUANTITIES):
        return repr(value)

    if values.is_tensor(value):
        return None if value.requires_grad else values.sample(value)
    if kind is torch.Tensor and value.is_sparse:
        return values.sample(value.detach().coalesce().values())
    if is_numpy(value):
        return values.fingerprint(value)
    if values.is_generator(value):
        return _outline(values.get_state(value), DEPTH)
    if is_iterator(kind):
        return _position(value, depth)

    if values.is_container(value):
        has_order = depth > 0 and not issubclass(kind, set)
        return len(values.contents(value)), [_outline(item, depth - 1) for item in values.some_items(value) if has_order]
    if kind is queue.Queue:
        return len(value.queue)
    parts = holder_of(value) if depth > 0 and not issubclass(kind, (torch.nn.Module, types.ModuleType)) else None
    return kind.__name__, parts and _outline(dict(parts), depth)


def _position(iterator: Any, depth: int) -> Any:
    """Returns how far an iterator has come, without its items."""
    kind = type(iterator)
    if kind in SEQUENCE_ITERATORS:
        return iterator.__length_hint__()
    if kind.__module__ == "torch.utils.data.dataloader":  # the other numbers depend on its workers; torch 1.13 to 2.16
        return attributes_of(iterator).get("_num_yielded")

    if kind is itertools.cycle and sys.version_info < (3, 14):  # later versions do not show its index
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            return _position(iterator.__reduce__()[1][0], depth)

    held = list(attributes_of(iterator).values()) or gc.get_referents(iterator)
    is_suspended = kind is types.GeneratorType and iterator.gi_frame is not None
    variables = iterator.gi_frame.f_locals.values() if is_suspended else held
    counters = [each for each in variables if type(each) in (int, float) or values.is_generator(each)]

    inner = {id(each): each for each in held if depth > 0 and kind_of(each) is Kind.ITERATOR}
    return [_outline(each, depth - 1) for each in [*counters, *inner.values()]]
