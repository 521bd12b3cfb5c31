"""Torch's fused Adam and AdamW for a block of a team, in one pass that also clips the gradient and saves the old values.

With torch's own kernel these are three passes: two that wait for memory, and one that computes. Together they take twice
as long as one loop that does both at once. Like the operations in adam.py, the loop is used only after it has given the
bits of torch's function on a sample, in the same update.
"""

from __future__ import annotations

import ctypes
import functools
from typing import Any, Callable, Sequence

import torch

from . import adam, avx
from .avx import ADD, ADD_PRODUCT, BROADCAST, DIVIDE, LOAD, MULTIPLY, SQRT, STORE, SUBTRACT, Memory
from .team import BLOCK_BYTES, Slot

_AHEAD_BYTES = 2048


class Kernel:
    """The update of float32 weights in one step. factor multiplies the gradient."""

    def __init__(self, loop: Callable[..., None], scalars: adam.Scalars, factor: float) -> None:
        self._loop = loop
        self._scalars = (ctypes.c_float * (1 + len(scalars)))(factor, *scalars)

    def apply(self, arrays: Sequence[int], gradient: int, length: int, slot: Slot) -> None:
        """Updates the weights, means and squares at three addresses. length is a multiple of avx.VECTOR_BYTES."""
        scalars = ctypes.addressof(self._scalars)
        self._loop(*arrays, gradient, slot.addresses[0], scalars, length, ctypes.addressof(slot.saved))


def verified_kernel(
    function: Callable[..., None], options: dict[str, Any], counter: torch.Tensor, factor: torch.Tensor | None
) -> Kernel | None:
    """Returns the Kernel that equals a call of torch's adam or adamw with fused=True, if there is one."""
    scalars = adam.scalars_for(function, {**options, "fused": None}, counter)
    loop = _assemble()
    if scalars is None or loop is None:
        return None
    kernel = Kernel(loop, scalars, 1 if factor is None else float(factor))

    def apply(weights: torch.Tensor, gradient: torch.Tensor, mean: torch.Tensor, square: torch.Tensor) -> None:
        unused = torch.empty(3 * BLOCK_BYTES, dtype=torch.uint8, device="cpu")
        arrays = [each.data_ptr() for each in (weights, mean, square)]
        kernel.apply(arrays, gradient.data_ptr(), 4 * len(weights), Slot(unused.data_ptr(), ctypes.c_uint64()))

    return kernel if adam.has_bits_of(function, options, counter, apply, factor, whole_vectors=True) else None


@functools.lru_cache(maxsize=None)
def _assemble() -> Callable[..., None] | None:
    if not avx.is_supported():
        return None

    weights_at, mean_at, square_at, gradient_at, slot_at, scalars_at = avx.ARGUMENTS
    weights, mean, square, gradient, term = range(5)
    factor, decay, mean_rate, beta2, square_rate, correction, epsilon, step_size = scalars = range(8, 16)
    arrays = [(weights, weights_at), (mean, mean_at), (square, square_at)]

    loop = avx.Loop()
    for k, register in enumerate(scalars):
        loop.unary(BROADCAST, register, Memory(scalars_at, 4 * k))
    loop.begin_body()

    # The processor would not read so far ahead by itself, and the loop would take half as long again.
    for address in (weights_at, mean_at, square_at, gradient_at):
        loop.prefetch(Memory(address, _AHEAD_BYTES))

    # No value is overwritten before the slot has it, and says so.
    for k, (register, address) in enumerate(arrays):
        loop.unary(LOAD, register, Memory(address))
        loop.unary(STORE, register, Memory(slot_at, k * BLOCK_BYTES))
    loop.count()

    # mean += mean_rate * (gradient - mean)
    loop.binary(MULTIPLY, gradient, factor, Memory(gradient_at))
    loop.binary(SUBTRACT, term, gradient, mean)
    loop.binary(ADD_PRODUCT, mean, mean_rate, term)

    # square = square * beta2 + square_rate * gradient * gradient
    loop.binary(MULTIPLY, square, square, beta2)
    loop.binary(MULTIPLY, term, square_rate, gradient)
    loop.binary(ADD_PRODUCT, square, term, gradient)

    # weights = weights * decay - step_size * mean / (sqrt(square) / correction + epsilon)
    denominator = gradient
    loop.unary(SQRT, denominator, square)
    loop.binary(DIVIDE, denominator, denominator, correction)
    loop.binary(ADD, denominator, denominator, epsilon)
    loop.binary(MULTIPLY, term, step_size, mean)
    loop.binary(DIVIDE, term, term, denominator)
    loop.binary(MULTIPLY, weights, weights, decay)
    loop.binary(SUBTRACT, weights, weights, term)

    for register, address in arrays:
        loop.unary(STORE, register, Memory(address))
    try:
        return loop.finish()
    except OSError:
        return None
