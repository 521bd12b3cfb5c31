"""Horovod's asynchronous collectives. Each returns a handle for synchronize; one that ends in _ works in place."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Callable

import torch

from ..ranks.collectives import Group, Operation, sparse_tensor
from . import reductions
from .basics import ProcessSet, engine, global_process_set, team_of
from .exceptions import Disagreement
from .negotiation import JOIN, Wish
from .reductions import Adasum, Average, Sum, layout

Tensors = Sequence[torch.Tensor]
Wishes = dict[int, Wish]


def synchronize(handle: int) -> Any:
    """Waits for a collective, and returns its output."""
    return engine().synchronize(handle)


def poll(handle: int) -> bool:
    """Returns whether a collective has ended."""
    return engine().poll(handle)


def _listed(given: Any) -> list[torch.Tensor]:
    """Returns the tensors of a collective, which has got one or a group of them."""
    tensors = [given] if isinstance(given, torch.Tensor) else list(given)
    if any(tensor.is_sparse for tensor in tensors):
        raise ValueError("this collective does not support sparse tensors: use hvd.sparse_allreduce_async, or to_dense()")
    return tensors


def _like(given: Any, outputs: Tensors) -> Any:
    """Returns the output for one tensor, or for a group."""
    return outputs[0] if isinstance(given, torch.Tensor) else tuple(outputs)


def _copy(given: Any) -> Any:
    return _like(given, [tensor.detach().clone(memory_format=torch.contiguous_format) for tensor in _listed(given)])


def choose_op(average: bool | None, op: int | None) -> int:
    """Returns the reduction that the old or the new argument asks for."""
    if average is None:
        return Average if op is None else op
    if op is not None:
        raise ValueError("the argument op replaces the argument average: pass only one of them")
    return Average if average else Sum


def start_allreduce(
    given: Any, name: str | None, op: int, factors: tuple[float, float], process_set: ProcessSet, bucket: int = 0
) -> int:
    """Starts the reduction of a tensor or a group, in place. For bucket see Group.reduce."""
    team = team_of(process_set)
    tensors = _listed(given)
    agreed = reductions.describe(tensors, op, *factors)
    if op == Adasum and team.group.size & (team.group.size - 1):
        raise NotImplementedError(f"Adasum needs the number of ranks to be a power of 2, not {team.group.size}")

    def start(group: Group, _: Wishes, may_block: bool) -> tuple[Operation, Any]:
        return reductions.start(group, tensors, agreed, may_block, bucket), _like(given, tensors)

    return engine().submit(team, "allreduce", name, agreed, start)


def allreduce_async_(
    tensor: torch.Tensor,
    average: bool | None = None,
    name: str | None = None,
    op: int | None = None,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
    process_set: ProcessSet = global_process_set,
) -> int:
    """Starts an in-place allreduce, by default a mean, and returns a handle for synchronize.

    The tensor is multiplied by prescale_factor before the reduction, and by postscale_factor after it.
    """
    return start_allreduce(tensor, name, choose_op(average, op), (prescale_factor, postscale_factor), process_set)


def allreduce_async(tensor: torch.Tensor, *args: Any, **kwargs: Any) -> int:
    """Starts an allreduce into a new tensor, and returns a handle for synchronize."""
    return allreduce_async_(_copy(tensor), *args, **kwargs)


def grouped_allreduce_async_(tensors: Tensors, *args: Any, **kwargs: Any) -> int:
    """Starts an in-place allreduce of several tensors, and returns a handle for synchronize."""
    return allreduce_async_(list(tensors), *args, **kwargs)


def grouped_allreduce_async(tensors: Tensors, *args: Any, **kwargs: Any) -> int:
    """Starts an allreduce of several tensors into new tensors, and returns a handle for synchronize."""
    return allreduce_async(list(tensors), *args, **kwargs)


def sparse_allreduce_async(
    tensor: torch.Tensor, name: str, op: int, process_set: ProcessSet = global_process_set
) -> Callable[[], torch.Tensor]:
    """Starts the sum or the mean of a sparse tensor, and returns the function that waits for it."""
    if op not in (Average, Sum):
        raise ValueError("sparse tensors can be reduced by hvd.Average or hvd.Sum only")
    handle = grouped_allgather_async([tensor._indices().t(), tensor._values()], name, process_set)

    def result() -> torch.Tensor:
        places, values = synchronize(handle)
        return sparse_tensor(places, values / process_set.size() if op == Average else values, tensor.shape)

    return result


def allgather_async(tensor: torch.Tensor, name: str | None = None, process_set: ProcessSet = global_process_set) -> int:
    """Starts an allgather, and returns a handle for synchronize. The first dimension may differ between ranks."""
    tensors = _listed(tensor)
    if not all(each.dim() for each in tensors):
        raise Disagreement("allgather does not support a scalar: add a first dimension with unsqueeze(0)")

    def start(group: Group, wishes: Wishes, _: bool) -> tuple[Operation, Any]:
        operation = Operation(group, [])
        outputs = []
        for i, own in enumerate(tensors):
            rows = [wishes[rank].own[i] for rank in range(group.size)]
            outputs.append(own.new_empty((sum(rows), *own.shape[1:])))
            operation.merge(group.gather("allgather", outputs[-1].split(rows), own))
        return operation, _like(tensor, outputs)

    return engine().submit(team_of(process_set), "allgather", name, layout(tensors, 1), start, list(map(len, tensors)))


def grouped_allgather_async(tensors: Tensors, *args: Any, **kwargs: Any) -> int:
    """Starts an allgather of several tensors, and returns a handle for synchronize."""
    return allgather_async(list(tensors), *args, **kwargs)


def broadcast_async_(
    tensor: torch.Tensor, root_rank: int, name: str | None = None, process_set: ProcessSet = global_process_set
) -> int:
    """Starts an in-place broadcast, and returns a handle for synchronize. root_rank is a global rank."""
    team = team_of(process_set)
    if root_rank not in team.ranks:
        raise ValueError(f"invalid root rank {root_rank} for {process_set}")

    def start(group: Group, _: Wishes, may_block: bool) -> tuple[Operation, Any]:
        return group.broadcast("broadcast", tensor, team.ranks.index(root_rank), may_block), tensor

    return engine().submit(team, "broadcast", name, {**layout(_listed(tensor)), "root ranks": int(root_rank)}, start)


def broadcast_async(tensor: torch.Tensor, *args: Any, **kwargs: Any) -> int:
    """Starts a broadcast into a new tensor, and returns a handle for synchronize."""
    return broadcast_async_(_copy(tensor), *args, **kwargs)


def alltoall_async(
    tensor: torch.Tensor, splits: Any = None, name: str | None = None, process_set: ProcessSet = global_process_set
) -> int:
    """Starts sending splits[r] rows to each rank r, and returns a handle for synchronize.

    The output has the received rows, and the number of rows from each rank.
    """
    team = team_of(process_set)
    sent = _rows_to_send(tensor, splits, team.group.size)

    def start(group: Group, wishes: Wishes, _: bool) -> tuple[Operation, Any]:
        received = [wishes[rank].own[group.rank] for rank in range(group.size)]
        output = tensor.new_empty((sum(received), *tensor.shape[1:]))
        counts = torch.tensor(received, dtype=torch.int32, device=getattr(splits, "device", "cpu"))
        return group.exchange("alltoall", output.split(received), tensor.detach()[: sum(sent)].split(sent)), (output, counts)

    return engine().submit(team, "alltoall", name, layout(_listed(tensor), 1), start, sent)


def _rows_to_send(tensor: torch.Tensor, splits: Any, size: int) -> list[int]:
    if isinstance(splits, torch.Tensor) and (splits.dim() != 1 or splits.dtype != torch.int32):
        raise ValueError("splits of alltoall must be a list, or a vector of torch.int32")

    if splits is None or not len(splits):
        if len(tensor) % size:
            raise ValueError(f"alltoall cannot divide {len(tensor)} rows equally among {size} ranks: pass splits=")
        return [len(tensor) // size] * size

    rows = list(map(int, splits))
    if len(rows) != size or min(rows) < 0 or sum(rows) > len(tensor):
        raise ValueError(f"splits of alltoall are {rows}: expected {size} numbers that add up to at most {len(tensor)}")
    return rows


def reducescatter_async(
    tensor: torch.Tensor,
    name: str | None = None,
    op: int = Average,
    process_set: ProcessSet = global_process_set,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
) -> int:
    """Starts a reducescatter, and returns a handle for synchronize.

    If the rows do not divide evenly, each of the first ranks gets one extra row.
    """
    totals = _listed(_copy(tensor))
    agreed = reductions.describe(totals, op, prescale_factor, postscale_factor)
    if op not in (Average, Sum):
        raise Disagreement("reducescatter takes op=hvd.Average or op=hvd.Sum")
    if not all(each.dim() for each in totals):
        raise ValueError("reducescatter does not support a scalar: use allreduce")

    def start(group: Group, _: Wishes, may_block: bool) -> tuple[Operation, Any]:
        parts = [total.tensor_split(group.size)[group.rank].data for total in totals]
        return reductions.start(group, totals, agreed, may_block), _like(tensor, parts)

    return engine().submit(team_of(process_set), "reducescatter", name, agreed, start)


def grouped_reducescatter_async(tensors: Tensors, *args: Any, **kwargs: Any) -> int:
    """Starts a reducescatter of several tensors, and returns a handle for synchronize."""
    return reducescatter_async(list(tensors), *args, **kwargs)


def barrier(process_set: ProcessSet = global_process_set) -> None:
    """Waits until all ranks have called barrier, and the collectives that they started earlier have finished."""
    synchronize(engine().submit(team_of(process_set), "barrier", None, {}, lambda group, *_: (group.earlier(), None)))


def join(device: int = -1) -> int:
    """Contributes zeros to the other ranks' allreduces until all ranks have called join. Returns the last to do so."""

    def start(group: Group, wishes: Wishes, _: bool) -> tuple[Operation, Any]:
        return group.earlier(), list(wishes)[-1]

    return int(synchronize(engine().submit(team_of(global_process_set), JOIN, None, {}, start)))
