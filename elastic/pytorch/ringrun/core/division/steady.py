"""Takes chance out of a trial, so that a row gives the same result wherever it stands in a batch.

Dropout keeps everything. Other random numbers vary only along the last axis, so all rows get the same. A permutation is
drawn as usual, and so shows as rows that affect each other. model.eval() would hide the terms that a loss has only in
training. The base class of the mode and the schemas of operations are private. Tried with torch 1.13 and 2.16.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any

import torch
from torch.utils._python_dispatch import TorchDispatchMode, _pop_mode_temporarily

TABLE = 1021  # the numbers in each draw. Longer rows repeat them

# These draw each element from one distribution. Their first argument gives only the shape.
SAME_FOR_ALL = frozenset(
    "rand randn randint rand_like randn_like randint_like uniform_ normal_ exponential_ random_ geometric_ log_normal_ "
    "cauchy_".split()
)


class WatchingPrecision(TorchDispatchMode):
    """Watches the results of all operations.

    Attributes:
        is_coarse: Whether anything was computed in less than 32 bits.
    """

    supports_higher_order_operators = True  # such as flex_attention, which torch would otherwise refuse

    def __init__(self) -> None:
        super().__init__()
        self.is_coarse = torch.get_float32_matmul_precision() != "highest"

    def __torch_dispatch__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        result = func(*args, **(kwargs or {}))
        if torch.is_tensor(result):
            may_be_tf32 = result.is_cuda and func is torch.ops.aten.convolution.default
            self.is_coarse = self.is_coarse or may_be_tf32 or result.dtype in (torch.float16, torch.bfloat16)
        return result


class _Steady(WatchingPrecision):
    def __torch_dispatch__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        if torch.Tag.nondeterministic_seeded not in getattr(func, "tags", ()):
            return super().__torch_dispatch__(func, types, args, kwargs)

        # A generator of the script would go on from trial to trial, while the global one is seeded for each.
        named = {**dict(zip((each.name for each in func._schema.arguments), args)), **(kwargs or {})}
        if "generator" in named:
            named["generator"] = None

        result = None if "out" in named else _draw(func, named)
        if result is not None:
            return result

        rates = {"dropout", "dropout_p"} & named.keys()  # of fused attention, and of recurrent layers
        named.update(dict.fromkeys(rates, 0.0))
        return super().__torch_dispatch__(func, types, *_as_call(named, len(args)))


@contextlib.contextmanager
def steady() -> Iterator[WatchingPrecision]:
    """Surrounds a trial. The caller gives the global generators the same seed for each."""
    with contextlib.ExitStack() as stack:
        # Compiled code draws its numbers unseen, and would be compiled anew for each size.
        set_stance = getattr(getattr(torch, "compiler", None), "set_stance", None)  # since torch 2.6
        if set_stance is not None:
            stack.enter_context(set_stance("force_eager"))

        mode = _Steady()
        stack.enter_context(mode)
        yield mode


def paused() -> contextlib.AbstractContextManager[object]:
    """Leaves a trial's mode for a while. Within it, torch cannot read a Python number that a node of autograd has saved."""
    return _pop_mode_temporarily()


def _draw(func: Any, named: dict[str, Any]) -> Any:
    """Returns what stands for the result of a random operation, or None if it is to run as it is."""
    name = func.overloadpacket.__name__
    first: Any = next(iter(named.values()), None)
    rate = named.get("p", 0.5)

    if name == "native_dropout":
        return first.clone(), torch.ones_like(first, dtype=torch.bool)
    if name == "bernoulli_" and not torch.is_tensor(rate):  # a mask of dropout, which is divided by its probability next
        return first.fill_(rate)

    if name in ("bernoulli", "bernoulli_"):
        chosen = _repeat(torch.rand(TABLE, device=first.device), first.shape) < named.get("p", first)
        return first.copy_(chosen) if name == "bernoulli_" else chosen.to(first.dtype)
    if name == "multinomial":
        return _choose(first, named["num_samples"], named.get("replacement", False))
    if name == "normal" and "size" not in named:
        mean, deviation = named["mean"], named.get("std", 1.0)
        like = mean + deviation
        return mean + deviation * _repeat(torch.randn(TABLE).to(like), like.shape)
    if name not in SAME_FOR_ALL and name != "normal":
        return None

    positional = sum(not each.kwarg_only and each.name in named for each in func._schema.arguments)
    shape = named["size"] if "size" in named else first.shape
    replaced = {"size": [TABLE]} if "size" in named else {"self": first.new_empty(TABLE)}
    arguments, keywords = _as_call({**named, **replaced}, positional)
    numbers = _repeat(func(*arguments, **keywords), shape)
    return first.copy_(numbers) if name.endswith("_") else numbers


def _choose(probabilities: torch.Tensor, count: int, with_replacement: bool) -> torch.Tensor:
    """Is torch.multinomial, by the largest ratios of the probabilities to exponential noise."""

    def largest(count: int) -> torch.Tensor:
        noise = torch.empty(TABLE, device=probabilities.device).exponential_()
        return (probabilities / _repeat(noise, probabilities.shape)).topk(count).indices

    return largest(1).repeat_interleave(count, -1) if with_replacement else largest(count)


def _repeat(table: torch.Tensor, shape: Sequence[int]) -> torch.Tensor:
    """Returns a tensor that has the numbers of a table along its last axis, unless its only axis may be the rows."""
    width = shape[-1] if len(shape) > 1 else 1
    row = table.repeat(width // TABLE + 1)[:width]
    return row.expand(tuple(shape) or (1,)).reshape(tuple(shape)).clone(memory_format=torch.contiguous_format)


def _as_call(named: dict[str, Any], positional: int) -> tuple[list[Any], dict[str, Any]]:
    items = list(named.items())
    return [value for _, value in items[:positional]], dict(items[positional:])
