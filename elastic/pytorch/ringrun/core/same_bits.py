"""Arithmetic that gives the same bits on all CPUs.

Torch computes a + b*c with one rounding or with two, and adds up a norm in an order, that depend on the CPU and the
number of threads. Peers would drift apart in clipping and in their optimizers.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from typing import Any, Callable

import torch

from . import devices
from .modes import Mode
from .serial import bytes_of

# What each function adds to its first argument.
TERMS: dict[str, Callable[..., torch.Tensor]] = {
    "add": lambda x, other, alpha=1: other * alpha,
    "sub": lambda x, other, alpha=1: other * -alpha,
    "addcmul": lambda x, tensor1, tensor2, value=1: (tensor1 * value).mul_(tensor2),
    "addcdiv": lambda x, tensor1, tensor2, value=1: (tensor1 * value).div_(tensor2),
    "lerp": lambda x, end, weight: (end - x).mul_(weight),
}

# The functions that are computed in 64 bits.
WIDE = ("norm", "vector_norm", "linalg_vector_norm", "sqrt", "rsqrt")

FOREACH = "_foreach_"


def probe_rounding(device: torch.device) -> int:
    """Returns a number that is equal on peers that round alike."""
    count = 100_000 if device.type == "cpu" else 4096  # how a GPU divides a long sum follows from its model
    a, b, c = ((torch.arange(1, count + 1) * k % 10007 + 1).float().div(4099).to(device) for k in (7919, 613, 3571))
    results = [a.add(b, alpha=0.3), a.addcmul(b, c, value=0.3), a.addcdiv(b, c, value=0.3), a.lerp(b, 0.3), a.sqrt()]
    for vector in (a, b, c):
        results += [vector[:length].norm().reshape(1) for length in (100, 1000, count)]

    packed = bytes_of(torch.cat([result.cpu() for result in results]))
    return zlib.crc32(packed, zlib.crc32(f"{torch.__version__}{devices.model_name(device)}".encode()))


class SameBits(Mode):
    """While it is started and active, each operation rounds by itself, and norms and roots are taken in 64 bits."""

    def __init__(self) -> None:
        super().__init__()
        self.active = False

    def call(self, func: Any, name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        single = name[len(FOREACH) :] if name.startswith(FOREACH) else name
        operation = single.rstrip("_")

        known = operation in TERMS or operation in WIDE
        if not self.active or not known or kwargs.get("out") is not None:
            return func(*args, **kwargs)
        if single == name:
            return _compute(func, single, args, kwargs)

        results = []
        for i in range(len(args[0])):
            each = [arg[i] if isinstance(arg, (list, tuple)) else arg for arg in args]
            results.append(_compute(getattr(torch.Tensor, single), single, each, kwargs))
        return results


def _compute(func: Any, name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
    operation = name.rstrip("_")
    in_place = name != operation
    if not _is_plain(args) or (operation in ("add", "sub") and "alpha" not in kwargs) or kwargs.get("dtype"):
        return func(*args, **kwargs)

    first = args[0]
    if operation in WIDE:
        result = devices.convert_like(func(devices.for_float64(first).double(), *args[1:], **kwargs), first)
        return first.copy_(result) if in_place else result

    term = TERMS[operation](*args, **kwargs)
    return first.add_(term) if in_place else first + term


def _is_plain(args: Sequence[Any]) -> bool:
    """Returns whether the arguments are dense real tensors of one shape, outside of autograd."""
    first = args[0]
    if not isinstance(first, torch.Tensor) or not first.is_floating_point():
        return False

    for arg in args:
        if not isinstance(arg, torch.Tensor):
            continue
        if arg.is_sparse or (arg.dim() and arg.shape != first.shape) or (arg.requires_grad and torch.is_grad_enabled()):
            return False
    return True
