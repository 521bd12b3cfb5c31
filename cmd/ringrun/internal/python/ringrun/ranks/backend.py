"""The ProcessGroup that torch.distributed and DistributedDataParallel call. Tried with torch 1.13, 2.1 and 2.13."""

from __future__ import annotations

import datetime
import functools
import sys
import types
from typing import Any, List, Sequence

import torch
import torch.distributed as dist

from ..errors import Error, script_line
from ..optimizers import uncompiled
from .collectives import FUNCTIONS, NEW_BUCKET, Group, Operation, assign, bucket_numbers, sparse_tensor

Tensors = List[torch.Tensor]

_c10d = torch._C._distributed_c10d  # torch has no public way to make a Work for callers in C++


def _seconds(timeout: datetime.timedelta | float | None) -> float:
    return timeout.total_seconds() if isinstance(timeout, datetime.timedelta) else timeout or 0


def _future_of(outputs: Tensors) -> torch.futures.Future:
    future = torch.futures.Future()
    future.set_result(outputs)
    return future


class Work(_c10d.Work):  # type: ignore[name-defined]
    """An Operation as Python's callers see it."""

    def __init__(self, operation: Operation, outputs: Tensors) -> None:
        super().__init__()
        self._operation = operation
        self._outputs = outputs

    def wait(self, timeout: datetime.timedelta | None = None) -> bool:
        self._operation.wait(_seconds(timeout))
        return True

    def is_completed(self) -> bool:
        return self._operation.is_done() and (self.exception() is not None or self.wait())

    def is_success(self) -> bool:
        return self.exception() is None

    def exception(self) -> Exception | None:
        return next((request.error for request in self._operation.requests if request.error), None)

    def result(self) -> Tensors:
        self.wait()
        return self._outputs

    def get_future(self) -> torch.futures.Future:
        """Returns a Future that is complete. Nobody would complete it later, since there is no thread in the background."""
        return _future_of(self.result())

    def source_rank(self) -> int:
        return self._operation.requests[0].source

    _source_rank = source_rank


class Caller:
    """Who has called a method of the ProcessGroup.

    Attributes:
        is_python: Whether it is a function of torch.distributed. Otherwise it is mostly torch's C++.
        is_autograd: Whether it is a hook in C++ of a backward pass.
        waits: Whether that waits for the result at once.
    """

    def __init__(self, options: Any) -> None:
        frame = sys._getframe(2)
        while frame.f_back is not None and frame.f_globals.get("__name__") in _BETWEEN:
            frame = frame.f_back
        self.is_python = frame.f_globals is vars(dist.distributed_c10d)
        self.is_autograd = frame.f_globals.get("__name__", "").startswith("torch.autograd")

        is_async = getattr(options, "asyncOp", None)
        self.waits = not self.is_python or not (frame.f_locals.get("async_op", True) if is_async is None else is_async)


_ENDED = types.SimpleNamespace(wait=lambda: True)  # all that a blocking call needs of a Work
_BETWEEN = (__name__, uncompiled.__module__, "torch._dynamo.eval_frame")


def _work(operation: Operation, outputs: Tensors, caller: Caller) -> Any:
    if not caller.waits:
        return Work(operation, outputs)

    operation.wait()
    return _ENDED if caller.is_python else _c10d._create_work_from_future(_future_of(outputs))


def _work_of_this_pass(operation: Operation, outputs: Tensors) -> Any:
    """Returns a Work that ends with the backward pass, just before DistributedDataParallel waits for it."""
    future = torch.futures.Future()

    def finish() -> None:
        operation.wait()
        future.set_result(outputs)

    torch.autograd.Variable._execution_engine.queue_callback(finish)
    return _c10d._create_work_from_future(future)


def _is_within_pass() -> bool:
    """Returns whether autograd runs a node, and so will run its callbacks later. Torch 1.13 cannot tell."""
    return getattr(torch._C, "_current_autograd_node", lambda: None)() is not None


def _bucket_of(tensor: torch.Tensor) -> int:
    """Returns the number of a bucket of gradients, which DistributedDataParallel passes as the same tensor each time.

    It replaces its buckets after the first step.
    """
    if not tensor.is_floating_point():
        return 0
    if "_ringrun_bucket" not in vars(tensor):
        tensor._ringrun_bucket = next(bucket_numbers)
        return NEW_BUCKET
    return int(tensor._ringrun_bucket)


_OP_NAMES = [(getattr(dist.ReduceOp, name), name) for name in ("SUM", "AVG", *FUNCTIONS)]


def _op_of(options: Any) -> str:
    op = getattr(options, "reduceOp", options)
    for known, name in _OP_NAMES:
        if op is None or op == known:
            return name
    raise Error(f"{script_line()}: this ReduceOp needs nccl: multiply the tensor first, and use ReduceOp.SUM")


def _root_of(options: Any) -> int:
    return int(getattr(options, "rootRank", options or 0))


def _listed(tensors: Any) -> Tensors:
    return [tensors] if isinstance(tensors, torch.Tensor) else tensors


def _divide(tensors: Tensors, count: int) -> None:
    for tensor in tensors:
        assign(tensor, tensor / count if tensor.is_floating_point() else tensor.div(count, rounding_mode="trunc"))


class ProcessGroup(dist.ProcessGroup):
    """A Group with the methods that torch calls."""

    # Torch's own property lists the devices of a group's backends in C++. monitored_barrier of torch 2.16 needs the CPU
    # here. But while torch makes the group, the list must be empty, or torch would use those backends.
    _device_types: Sequence[torch.device] = ()

    def __init__(self, group: Group) -> None:
        super().__init__(group.rank, group.size)
        self._group = group
        self._name = ""
        self._description = ""

    def declare_devices(self) -> None:
        """Is called when torch has made the group."""
        self._device_types = [torch.device("cpu")]

    # Torch keeps these in the backends of a ProcessGroup, of which this one has none.

    def getBackendName(self) -> str:
        return "ringrun"

    def getGroupName(self) -> str:
        return self._name

    def setGroupName(self, name: str) -> None:
        self._name = name

    def getGroupDesc(self) -> str:
        return self._description

    def setGroupDesc(self, description: str) -> None:
        self._description = description

    def set_timeout(self, timeout: datetime.timedelta) -> None:
        self._group.timeout = _seconds(timeout)

    def _get_backend(self, device: torch.device) -> types.SimpleNamespace:
        """Returns the abilities for which torch asks a backend, as batch_isend_irecv of torch 2.16 does."""
        return types.SimpleNamespace(supports_coalescing=False, supports_splitting=False)

    def _set_sequence_number_for_group(self) -> None:
        """Does nothing: each collective compares the calls of the ranks."""

    # Reductions.

    def _reduce(self, name: str, tensors: Tensors, options: Any, waits: bool, bucket: int = 0) -> Operation:
        op = _op_of(options)
        if len(tensors) > 1 and any(tensor.dtype != tensors[0].dtype for tensor in tensors):
            raise Error(f"{script_line()}: the tensors of {name} must have the same dtype")
        if tensors[0].is_sparse and op == "SUM":
            return self._sum_sparse(name, tensors)
        if op != "AVG":
            return self._group.reduce(name, tensors, op, waits, bucket)
        return self._group.reduce(f"{name} (AVG)", tensors, "SUM", waits).then(lambda: _divide(tensors, self._group.size))

    def _sum_sparse(self, name: str, tensors: Tensors) -> Operation:
        for tensor in tensors:
            own = tensor.detach().coalesce()
            indices = self._group.gather_rows(f"sparse {name}", own.indices().t())
            values = self._group.gather_rows(f"sparse {name}", own.values())
            with torch.no_grad():
                tensor.copy_(sparse_tensor(torch.cat(indices), torch.cat(values), own.shape).coalesce())
        return Operation(self._group, [])

    @uncompiled
    def allreduce(self, tensors: Any, opts: Any = None) -> Any:
        caller = Caller(opts)
        tensors = _listed(tensors)
        if not caller.is_autograd:
            return _work(self._reduce("all_reduce", tensors, opts, caller.waits), tensors, caller)

        bucket = _bucket_of(tensors[0])
        if bucket > 0:
            self._move_to_peer(tensors[0])

        # In shared memory a sum needs the processor that the pass would use meanwhile.
        overlaps = bool(bucket) and not self._group.place.shares_memory and _is_within_pass()
        operation = self._reduce("all_reduce", tensors, opts, not overlaps, bucket)
        return _work_of_this_pass(operation, tensors) if overlaps else _work(operation, tensors, caller)

    allreduce_coalesced = allreduce

    def _move_to_peer(self, bucket: torch.Tensor) -> None:
        """Puts a bucket, with all its views, into the memory of the peer. Only recent versions of torch can."""
        if "_ringrun_moved" in vars(bucket) or not hasattr(torch.UntypedStorage, "_swap_data_ptr_"):
            return
        bucket._ringrun_moved = True
        if not bucket.is_cpu or bucket.is_sparse or bucket.dim() != 1 or bucket.nbytes != bucket.untyped_storage().nbytes():
            return

        home = self._group.new_vector(len(bucket), bucket.dtype)
        if home is not None:
            bucket.untyped_storage()._swap_data_ptr_(home.copy_(bucket).untyped_storage())

    @uncompiled
    def reduce(self, tensors: Any, opts: Any = None) -> Any:
        caller = Caller(opts)
        root = _root_of(opts)
        self._group.check_rank(root)

        tensors = _listed(tensors)
        terms = tensors if root == self._group.rank else [tensor.detach().clone() for tensor in tensors]
        return _work(self._reduce(f"reduce to rank {root}", terms, opts, caller.waits), tensors, caller)

    @uncompiled
    def reduce_scatter(self, outputs: Tensors, inputs: list[Tensors], opts: Any = None) -> Any:
        caller = Caller(opts)
        operation = Operation(self._group, [])
        for output, parts in zip(outputs, inputs):
            if len(parts) != self._group.size or parts[self._group.rank].numel() != output.numel():
                raise Error(f"{script_line()}: reduce_scatter needs an input of the output's size for each rank")

            totals = [part.detach().clone() for part in parts]
            operation.merge(self._reduce("reduce_scatter", totals, opts, caller.waits))
            operation.then(functools.partial(assign, output, totals[self._group.rank]))
        return _work(operation, outputs, caller)

    def reduce_scatter_single_coalesced(self, outputs: Tensors, inputs: Tensors, opts: Any = None) -> Any:
        return self.reduce_scatter(outputs, [self._split(each.reshape(-1), []) for each in inputs], opts)

    def reduce_scatter_single(self, output: torch.Tensor, tensor: torch.Tensor, opts: Any = None) -> Any:
        return self.reduce_scatter_single_coalesced([output], [tensor], opts)

    # Copies.

    @uncompiled
    def broadcast(self, tensors: Any, opts: Any = None) -> Any:
        caller = Caller(opts)
        (tensor,) = _listed(tensors)
        return _work(self._group.broadcast("broadcast", tensor, _root_of(opts), caller.waits), [tensor], caller)

    @uncompiled
    def allgather(self, outputs: Any, inputs: Any, opts: Any = None) -> Any:
        if isinstance(inputs, torch.Tensor):
            outputs, inputs = [outputs], [inputs]

        operation = Operation(self._group, [])
        for parts, tensor in zip(outputs, inputs):
            operation.merge(self._group.gather("all_gather", parts, tensor))
        return _work(operation, sum(map(list, outputs), []), Caller(opts))

    def allgather_coalesced(self, outputs_by_rank: list[Tensors], inputs: Tensors, opts: Any = None) -> Any:
        return self.allgather(list(zip(*outputs_by_rank)), inputs, opts)

    def all_gather_single_coalesced(self, outputs: Tensors, inputs: Tensors, opts: Any = None) -> Any:
        return self.allgather([[output] for output in outputs], inputs, opts)

    def all_gather_single(self, output: torch.Tensor, tensor: torch.Tensor, opts: Any = None) -> Any:
        return self.allgather([[output]], [tensor], opts)

    def _only_for(self, root: int, tensor: torch.Tensor | None) -> list[torch.Tensor | None]:
        self._group.check_rank(root)
        return [tensor if rank == root else None for rank in range(self._group.size)]

    @uncompiled
    def gather(self, outputs: list[Tensors], inputs: Tensors, opts: Any = None) -> Any:
        root = _root_of(opts)
        received = outputs[0] if root == self._group.rank else self._only_for(root, None)
        operation = self._group.exchange(f"gather to rank {root}", received, self._only_for(root, inputs[0]))
        return _work(operation, outputs[0] if outputs else [], Caller(opts))

    def gather_single(self, output: torch.Tensor, tensor: torch.Tensor, opts: Any = None) -> Any:
        return self.gather([self._split(output.view(-1), [])], [tensor], opts)

    @uncompiled
    def scatter(self, outputs: Tensors, inputs: list[Tensors], opts: Any = None) -> Any:
        root = _root_of(opts)
        sent = inputs[0] if root == self._group.rank else self._only_for(root, None)
        operation = self._group.exchange(f"scatter from rank {root}", self._only_for(root, outputs[0]), sent)
        return _work(operation, outputs, Caller(opts))

    @uncompiled
    def alltoall(self, outputs: Tensors, inputs: Tensors, opts: Any = None) -> Any:
        return _work(self._group.exchange("all_to_all", outputs, inputs), outputs, Caller(opts))

    @uncompiled
    def all_to_all_single(
        self, output: torch.Tensor, tensor: torch.Tensor, output_rows: list[int], rows: list[int], opts: Any = None
    ) -> Any:
        operation = self._group.exchange("all_to_all", self._split(output, output_rows), self._split(tensor, rows))
        return _work(operation, [output], Caller(opts))

    def _split(self, tensor: torch.Tensor, rows: list[int]) -> Tensors:
        size = self._group.size
        if not len(rows) and len(tensor) % size:
            raise Error(f"{script_line()}: {len(tensor)} rows do not divide equally among {size} ranks")
        return list(tensor.detach().split(list(map(int, rows)) or [len(tensor) // size] * size))

    @uncompiled
    def barrier(self, opts: Any = None) -> Any:
        return _work(self._group.barrier("barrier"), [], Caller(opts))

    def monitored_barrier(self, timeout: datetime.timedelta, wait_all_ranks: bool = False) -> None:
        self._group.barrier("monitored_barrier").wait(_seconds(timeout))

    # Messages.

    @uncompiled
    def send(self, tensors: Tensors, to: int, tag: int = 0) -> Work:
        return Work(self._group.send(tensors[0], to, tag), tensors)

    @uncompiled
    def recv(self, tensors: Tensors, source: int | None, tag: int = 0) -> Work:
        return Work(self._group.receive(tensors[0], source, tag), tensors)

    def recv_anysource(self, tensors: Tensors, tag: int = 0) -> Any:
        return self.recv(tensors, None, tag)

    # The names in earlier versions of torch.
    _allgather_base = all_gather_single
    _reduce_scatter_base = reduce_scatter_single
    allgather_into_tensor_coalesced = all_gather_single_coalesced
    alltoall_base = all_to_all_single
    reduce_scatter_tensor_coalesced = reduce_scatter_single_coalesced
