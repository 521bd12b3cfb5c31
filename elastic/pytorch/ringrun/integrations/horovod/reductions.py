"""The arithmetic of Horovod's reductions."""

from __future__ import annotations

import functools
from typing import Any

import torch

from ...core.devices import for_float64
from ..ranks.collectives import Group, Operation, assign

Average, Sum, Adasum, Min, Max, Product = range(6)
OP_NAMES = ("Average", "Sum", "Adasum", "Min", "Max", "Product")


def describe(tensors: list[torch.Tensor], op: int, prescale: float, postscale: float) -> dict[str, Any]:
    """Returns what all ranks must agree on for a reduction."""
    if op not in range(len(OP_NAMES)):
        raise ValueError(f"op is {op!r}: expected one of hvd.{', hvd.'.join(OP_NAMES)}")
    return {**layout(tensors), "reduction operation": OP_NAMES[op], "scale factors": [float(prescale), float(postscale)]}


def layout(tensors: list[torch.Tensor], first_dimension: int = 0) -> dict[str, Any]:
    """Returns the types and shapes of some tensors."""
    return {
        "data types": [str(tensor.dtype)[len("torch.") :] for tensor in tensors],
        "tensor shapes": [tensor.shape[first_dimension:] for tensor in tensors],
    }


def start(group: Group, tensors: list[torch.Tensor], agreed: dict[str, Any], may_block: bool, bucket: int = 0) -> Operation:
    """Starts the reduction that describe has returned, in place."""
    op = agreed["reduction operation"]
    prescale, postscale = agreed["scale factors"]
    _scale(tensors, prescale, 1)

    operation = Operation(group, [])
    if op == "Adasum":
        for tensor in tensors:
            terms = [tensor.new_empty(tensor.shape) for _ in range(group.size)]
            operation.merge(group.gather("Adasum", terms, tensor)).then(functools.partial(_adasum, tensor, terms))
    else:
        for dtype in dict.fromkeys(tensor.dtype for tensor in tensors):
            alike = [tensor for tensor in tensors if tensor.dtype == dtype]
            operation.merge(group.reduce("allreduce", alike, "SUM" if op == "Average" else op.upper(), may_block, bucket))
    return operation.then(lambda: _scale(tensors, postscale, group.size if op == "Average" else 1))


def stand_in(group: Group, agreed: dict[str, Any]) -> None:
    """Contributes zeros, for a rank that has joined."""
    pairs = zip(agreed["tensor shapes"], agreed["data types"])
    start(group, [torch.zeros(shape, dtype=vars(torch)[dtype]) for shape, dtype in pairs], agreed, may_block=False)


def _scale(tensors: list[torch.Tensor], factor: float, divisor: int) -> None:
    if factor == divisor:
        return

    for tensor in tensors:
        if tensor.dtype in (torch.float16, torch.bfloat16):
            assign(tensor, tensor.float() * (factor / divisor))
        elif tensor.is_floating_point() or tensor.is_complex():
            with torch.inference_mode(tensor.is_inference()):
                tensor.data.mul_(factor / divisor)
        else:
            assign(tensor, (for_float64(tensor).double() * factor / divisor).to(tensor.dtype))


def _adasum(result: torch.Tensor, terms: list[torch.Tensor]) -> None:
    """Adds orthogonal vectors and averages parallel ones, pair by pair (Maleki et al., 2020)."""
    vectors = [for_float64(term).double().reshape(-1) for term in terms]
    while len(vectors) > 1:
        vectors = [_shorten(a, b) + _shorten(b, a) for a, b in zip(vectors[::2], vectors[1::2])]
    assign(result, vectors[0].to(result.dtype))


def _shorten(vector: torch.Tensor, other: torch.Tensor) -> torch.Tensor:
    square = vector.dot(vector)
    return vector * (1 - vector.dot(other) / (2 * square)) if square > 0 else vector
