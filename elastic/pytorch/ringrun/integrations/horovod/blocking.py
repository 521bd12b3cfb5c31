"""Horovod's collectives that wait for their result; starting.py describes each. Autograd passes through those that do not
work in place, with the gradients that Horovod defines."""

from __future__ import annotations

from typing import Any, Callable

import torch

from . import starting
from .basics import ProcessSet, global_process_set, rank
from .compression import Compression
from .reductions import Average, Sum
from .starting import Tensors, synchronize

Function = Callable[[Tensors], Tensors]


class _Collective(torch.autograd.Function):
    @staticmethod
    def forward(context: Any, function: Function, derivative: Function, *tensors: torch.Tensor) -> Tensors:
        context.derivative = derivative
        return tuple(function(tensors))

    @staticmethod
    def backward(context: Any, *gradients: torch.Tensor) -> tuple[Any, ...]:
        return None, None, *context.derivative(gradients)


def _apply(function: Function, derivative: Function, tensors: Tensors, compression: Any = Compression.none) -> list[Any]:
    packed = list(map(compression.compress, tensors))
    outputs = _Collective.apply(function, derivative, *(tensor for tensor, _ in packed))
    return [compression.decompress(output, context) for output, (_, context) in zip(outputs, packed)]


def grouped_allreduce(
    tensors: Tensors,
    average: bool | None = None,
    name: str | None = None,
    compression: Any = Compression.none,
    op: int | None = None,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
    process_set: ProcessSet = global_process_set,
) -> list[torch.Tensor]:
    """Reduces each tensor of a list over the ranks, by default to its mean, and returns the results."""
    how = starting.choose_op(average, op), prescale_factor, postscale_factor, process_set

    def function(inputs: Tensors) -> Tensors:
        return synchronize(starting.grouped_allreduce_async(inputs, None, name, *how))

    def derivative(gradients: Tensors) -> Tensors:
        return grouped_allreduce(gradients, None, None, Compression.none, *how)

    return _apply(function, derivative, tensors, compression)


def allreduce(tensor: torch.Tensor, *args: Any, **kwargs: Any) -> torch.Tensor:
    """Reduces a tensor over the ranks, by default to its mean, and returns the result as a new tensor."""
    return grouped_allreduce([tensor], *args, **kwargs)[0]


def allreduce_(tensor: torch.Tensor, *args: Any, **kwargs: Any) -> torch.Tensor:
    """Reduces a tensor over the ranks in place, by default to its mean."""
    return synchronize(starting.allreduce_async_(tensor, *args, **kwargs))


def grouped_allreduce_(tensors: Tensors, *args: Any, **kwargs: Any) -> Tensors:
    """Reduces each tensor of a list over the ranks in place, by default to its mean."""
    return synchronize(starting.grouped_allreduce_async_(tensors, *args, **kwargs))


def grouped_allgather(tensors: Tensors, name: str | None = None, process_set: ProcessSet = global_process_set) -> Tensors:
    """Applies allgather to each tensor of a list, and returns the results."""
    shapes = [tensor.shape for tensor in tensors]

    def function(inputs: Tensors) -> Tensors:
        return synchronize(starting.grouped_allgather_async(inputs, name, process_set))

    def derivative(gradients: Tensors) -> Tensors:
        own_rows = [shape[0] for shape in shapes]
        all_rows = allgather(torch.tensor([own_rows]), process_set=process_set)
        firsts = all_rows[: process_set.rank()].sum(0).tolist()
        means = grouped_allreduce(gradients, process_set=process_set)
        return [mean[first : first + rows] for mean, first, rows in zip(means, firsts, own_rows)]

    return tuple(_apply(function, derivative, tensors))


def allgather(tensor: torch.Tensor, *args: Any, **kwargs: Any) -> torch.Tensor:
    """Returns the tensors of all ranks, concatenated along the first dimension."""
    return grouped_allgather([tensor], *args, **kwargs)[0]


def broadcast(
    tensor: torch.Tensor, root_rank: int, name: str | None = None, process_set: ProcessSet = global_process_set
) -> torch.Tensor:
    """Returns the tensor of root_rank."""

    def function(inputs: Tensors) -> Tensors:
        return [synchronize(starting.broadcast_async(inputs[0], root_rank, name, process_set))]

    def derivative(gradients: Tensors) -> Tensors:
        return [allreduce(gradients[0], process_set=process_set) * (rank() == root_rank)]

    return _apply(function, derivative, [tensor])[0]


def broadcast_(tensor: torch.Tensor, *args: Any, **kwargs: Any) -> torch.Tensor:
    """Overwrites a tensor with its value on root_rank."""
    return synchronize(starting.broadcast_async_(tensor, *args, **kwargs))


def alltoall(
    tensor: torch.Tensor, splits: Any = None, name: str | None = None, process_set: ProcessSet = global_process_set
) -> Any:
    """Sends splits[r] rows to each rank r, and returns the received rows.

    If splits is given, it also returns the number of rows from each rank. Otherwise the rows are divided equally.
    """
    received = None

    def function(inputs: Tensors) -> Tensors:
        nonlocal received
        output, received = synchronize(starting.alltoall_async(inputs[0], splits, name, process_set))
        return [output]

    def derivative(gradients: Tensors) -> Tensors:
        return alltoall(gradients[0], received, process_set=process_set)[:1]

    (output,) = _apply(function, derivative, [tensor])
    return output if splits is None else (output, received)


def grouped_reducescatter(
    tensors: Tensors,
    name: str | None = None,
    compression: Any = Compression.none,
    op: int = Average,
    process_set: ProcessSet = global_process_set,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
) -> list[torch.Tensor]:
    """Applies reducescatter to each tensor of a list, and returns the results."""

    def function(inputs: Tensors) -> Tensors:
        return synchronize(
            starting.grouped_reducescatter_async(inputs, name, op, process_set, prescale_factor, postscale_factor)
        )

    def derivative(gradients: Tensors) -> Tensors:
        factor = prescale_factor * postscale_factor * (len(process_set.ranks) if op == Sum else 1)
        return grouped_allgather([gradient * factor for gradient in gradients], process_set=process_set)

    return _apply(function, derivative, tensors, compression)


def reducescatter(tensor: torch.Tensor, *args: Any, **kwargs: Any) -> torch.Tensor:
    """Reduces a tensor over the ranks, and returns this rank's part of the result's rows."""
    return grouped_reducescatter([tensor], *args, **kwargs)[0]
