"""The collectives of a ProcessGroup in their full form; see arguments.py."""

from __future__ import annotations

import functools
from typing import Any

import torch
import torch.distributed as dist

from ...core import pages
from ...core.errors import Error, script_line
from .collectives import FUNCTIONS, NEW_BUCKET, Group, Operation, assign, bucket_numbers, can_scatter, sparse_tensor
from .work import ENDED, Caller, OpType, Tensors, Work, complete, ended_work, is_within_pass, work_of_this_pass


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
    op = options.reduceOp
    for known, name in _OP_NAMES:
        if op is None or op == known:
            return name
    raise Error(f"{script_line()}: this ReduceOp needs nccl: multiply the tensor first, and use ReduceOp.SUM")


def _copy(source: torch.Tensor, targets: Tensors) -> None:
    for target in targets:
        if target is not source:
            assign(target, source)


def _divide(tensors: Tensors, count: int) -> None:
    for tensor in tensors:
        with torch.inference_mode(tensor.is_inference()):  # as in assign
            tensor.data.div_(count, rounding_mode=None if tensor.is_floating_point() else "trunc")


class Methods:
    """The collectives of one Group.

    Attributes:
        calls: How many were started.
        replaces_nccl: Whether the script has asked for nccl, whose Work does not divide a gathered tensor by rank.
    """

    def __init__(self, group: Group, replaces_nccl: bool) -> None:
        self.replaces_nccl = replaces_nccl
        self.calls = 0
        self._group = group

    def _work(self, op_type: OpType, operation: Operation, outputs: list[Any], caller: Caller | None = None) -> Any:
        self.calls += 1
        if caller is None or not caller.waits:
            return Work(operation, outputs, op_type, self.calls, caller.timeout if caller else 0)

        complete(operation, caller.timeout)
        return ENDED if caller.is_python else ended_work(outputs)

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

    def allreduce(self, tensors: Tensors, opts: Any) -> Any:
        caller = Caller(opts)
        if len(tensors) > 1:
            return self._work(OpType.ALLREDUCE, self._reduce_replicas(tensors, opts, caller.waits), tensors, caller)
        if not caller.is_autograd:
            return self._work(OpType.ALLREDUCE, self._reduce("all_reduce", tensors, opts, caller.waits), tensors, caller)

        bucket = _bucket_of(tensors[0])
        if bucket > 0:
            self._move_to_peer(tensors[0])

        # In shared memory a sum needs the processor that the pass would use meanwhile.
        overlaps = bool(bucket) and not self._group.place.shares_memory and is_within_pass()
        operation = self._reduce("all_reduce", tensors, opts, not overlaps, bucket)
        if not overlaps:
            return self._work(OpType.ALLREDUCE, operation, tensors, caller)
        self.calls += 1
        return work_of_this_pass(operation, tensors)

    def _reduce_replicas(self, tensors: Tensors, options: Any, waits: bool) -> Operation:
        """Gives each tensor the reduction of all tensors of all ranks."""
        if any(tensor.shape != tensors[0].shape or tensor.is_sparse for tensor in tensors):
            raise Error(f"{script_line()}: allreduce adds dense tensors of one shape to each other: use allreduce_coalesced")
        total = functools.reduce(FUNCTIONS.get(_op_of(options), torch.add), [tensor.detach() for tensor in tensors])
        return self._reduce("all_reduce", [total], options, waits).then(lambda: _copy(total, tensors))

    def allreduce_coalesced(self, tensors: Tensors, opts: Any) -> Any:
        caller = Caller(opts)
        return self._work(OpType.ALLREDUCE, self._reduce("all_reduce", tensors, opts, caller.waits), tensors, caller)

    def _move_to_peer(self, bucket: torch.Tensor) -> None:
        """Puts a bucket, with all its views, into the memory of the peer. Only recent versions of torch can."""
        if "_ringrun_moved" in vars(bucket) or not hasattr(torch.UntypedStorage, "_swap_data_ptr_"):
            return
        bucket._ringrun_moved = True
        if not bucket.is_cpu or bucket.is_sparse or bucket.dim() != 1 or bucket.nbytes != bucket.untyped_storage().nbytes():
            return

        home = self._group.new_vector(len(bucket), bucket.dtype)
        if home is not None:
            pages.trim_heap()  # it would keep the old memory of all buckets
            pages.populate(home.data_ptr(), home.nbytes)
            bucket.untyped_storage()._swap_data_ptr_(home.copy_(bucket).untyped_storage())

    def reduce(self, tensors: Tensors, opts: Any) -> Any:
        caller = Caller(opts)
        root = opts.rootRank
        self._group.check_rank(root)

        terms = tensors if root == self._group.rank else [tensor.detach().clone() for tensor in tensors]
        return self._work(OpType.REDUCE, self._reduce(f"reduce to rank {root}", terms, opts, caller.waits), tensors, caller)

    def reduce_scatter(self, outputs: Tensors, inputs: list[Tensors], opts: Any) -> Any:
        caller = Caller(opts)
        operation = Operation(self._group, [])
        for output, parts in zip(outputs, inputs):
            if len(parts) != self._group.size or parts[self._group.rank].numel() != output.numel():
                raise Error(f"{script_line()}: reduce_scatter needs an input of the output's size for each rank")
            operation.merge(self._reduce_scatter(output, parts, opts, caller.waits))
        return self._work(OpType.REDUCE_SCATTER, operation, outputs, caller)

    def _reduce_scatter(self, output: torch.Tensor, parts: Tensors, options: Any, waits: bool) -> Operation:
        group = self._group
        op = _op_of(options)
        if not can_scatter(output, parts, op):
            totals = [part.detach().clone() for part in parts]
            return self._reduce("reduce_scatter", totals, options, waits).then(lambda: assign(output, totals[group.rank]))

        if op != "AVG":
            return group.reduce_scatter("reduce_scatter", output, parts, op, waits)
        summing = group.reduce_scatter("reduce_scatter (AVG)", output, parts, "SUM", waits)
        return summing.then(lambda: _divide([output], group.size))

    def reduce_scatter_single_coalesced(self, outputs: Tensors, inputs: Tensors, opts: Any) -> Any:
        return self.reduce_scatter(outputs, [self._split(each.reshape(-1), []) for each in inputs], opts)

    def reduce_scatter_single(self, output: torch.Tensor, tensor: torch.Tensor, opts: Any) -> Any:
        return self.reduce_scatter_single_coalesced([output], [tensor], opts)

    # Copies.

    def broadcast(self, tensors: Tensors, opts: Any) -> Any:
        caller = Caller(opts)
        tensor = tensors[getattr(opts, "rootTensor", 0)]
        operation = self._group.broadcast("broadcast", tensor, opts.rootRank, caller.waits)
        return self._work(OpType.BROADCAST, operation.then(lambda: _copy(tensor, tensors)), tensors, caller)

    def allgather(self, outputs: list[Tensors], inputs: Tensors, opts: Any) -> Any:
        """Fills each list of outputs with all inputs of rank 0, then those of rank 1, and so on."""
        operation = Operation(self._group, [])
        for parts in outputs:
            operation.merge(self._gather_each([parts[i :: len(inputs)] for i in range(len(inputs))], inputs))
        return self._work(OpType.ALLGATHER, operation, outputs[0] if len(outputs) == 1 else outputs, Caller(opts))

    def allgather_coalesced(self, outputs_by_rank: list[Tensors], inputs: Tensors, opts: Any) -> Any:
        operation = self._gather_each(list(map(list, zip(*outputs_by_rank))), inputs)
        return self._work(OpType.ALLGATHER_COALESCED, operation, outputs_by_rank, Caller(opts))

    def all_gather_single_coalesced(self, outputs: Tensors, inputs: Tensors, opts: Any) -> Any:
        operation = self._gather_each([[output] for output in outputs], inputs)
        results = outputs if self.replaces_nccl else list(map(list, zip(*map(self._by_rank, outputs))))
        return self._work(OpType.ALLGATHER_COALESCED, operation, results, Caller(opts))

    def all_gather_single(self, output: torch.Tensor, tensor: torch.Tensor, opts: Any) -> Any:
        caller = Caller(opts)
        operation = self._group.gather("all_gather", [output], tensor, caller.waits)
        results = [output] if self.replaces_nccl or (caller.is_python and caller.waits) else self._by_rank(output)
        return self._work(OpType.ALLGATHER, operation, results, caller)

    def _by_rank(self, gathered: torch.Tensor) -> Tensors:
        return list(torch.atleast_1d(gathered.detach()).chunk(self._group.size))

    def _gather_each(self, outputs: list[Tensors], inputs: Tensors) -> Operation:
        if len(outputs) != len(inputs):
            raise Error(f"{script_line()}: all_gather has {len(inputs)} inputs, but outputs for {len(outputs)}")

        operation = Operation(self._group, [])
        for parts, tensor in zip(outputs, inputs):
            operation.merge(self._group.gather("all_gather", parts, tensor))
        return operation

    def _only_for(self, root: int, tensor: torch.Tensor | None) -> list[torch.Tensor | None]:
        self._group.check_rank(root)
        return [tensor if rank == root else None for rank in range(self._group.size)]

    def gather(self, outputs: list[Tensors], inputs: Tensors, opts: Any) -> Any:
        root = opts.rootRank
        received = outputs[0] if root == self._group.rank else self._only_for(root, None)
        operation = self._group.exchange(f"gather to rank {root}", received, self._only_for(root, inputs[0]))
        return self._work(OpType.GATHER, operation, outputs[0] if outputs else [], Caller(opts))

    def gather_single(self, output: torch.Tensor, tensor: torch.Tensor, opts: Any) -> Any:
        return self.gather([self._split(output.view(-1), [])], [tensor], opts)

    def scatter(self, outputs: Tensors, inputs: list[Tensors], opts: Any) -> Any:
        root = opts.rootRank
        sent = inputs[0] if root == self._group.rank else self._only_for(root, None)
        operation = self._group.exchange(f"scatter from rank {root}", self._only_for(root, outputs[0]), sent)
        return self._work(OpType.SCATTER, operation, outputs, Caller(opts))

    def alltoall(self, outputs: Tensors, inputs: Tensors, opts: Any) -> Any:
        return self._work(OpType.ALLTOALL, self._group.exchange("all_to_all", outputs, inputs), outputs, Caller(opts))

    def all_to_all_single(
        self, output: torch.Tensor, tensor: torch.Tensor, output_rows: list[int], rows: list[int], opts: Any
    ) -> Any:
        operation = self._group.exchange("all_to_all", self._split(output, output_rows), self._split(tensor, rows))
        return self._work(OpType.ALLTOALL, operation, [output], Caller(opts))

    def _split(self, tensor: torch.Tensor, rows: list[int]) -> Tensors:
        size = self._group.size
        if not len(rows) and len(tensor) % size:
            raise Error(f"{script_line()}: {len(tensor)} rows do not divide equally among {size} ranks")
        return list(tensor.detach().split(list(map(int, rows)) or [len(tensor) // size] * size))

    def barrier(self, opts: Any) -> Any:
        return self._work(OpType.BARRIER, self._group.barrier("barrier"), [], Caller(opts))

    # Messages.

    def send(self, tensors: Tensors, to: int, tag: int) -> Any:
        (tensor,) = tensors
        return self._work(OpType.SEND, self._group.send(tensor, to, tag), tensors)

    def recv(self, tensors: Tensors, source: int, tag: int) -> Any:
        (tensor,) = tensors
        return self._work(OpType.RECV, self._group.receive(tensor, source, tag), tensors)

    def recv_anysource(self, tensors: Tensors, tag: int) -> Any:
        (tensor,) = tensors
        return self._work(OpType.RECVANYSOURCE, self._group.receive(tensor, None, tag), tensors)
