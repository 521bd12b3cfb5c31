"""The Work that a collective returns, in the form that its caller can use. Tried with torch 1.13, 2.1 and 2.16."""

from __future__ import annotations

import datetime
import enum
import functools
import sys
import types
from typing import Any, Callable

import torch
import torch.distributed as dist

from ...core.modes import uncompiled
from . import background
from .arguments import is_torch_options
from .collectives import Operation

Tensors = list[torch.Tensor]

_c10d = torch._C._distributed_c10d  # torch has no public way to make a Work for callers in C++

# From this version on, torch's C++ can call all methods of a Work or a Backend that is written in Python. Without the
# private names that this takes, a group works as with earlier versions.
CPP_CALLS_PYTHON = (
    tuple(map(int, torch.__version__.split(".")[:2])) >= (2, 16)
    and {"_register_backend", "_set_default_backend", "_set_group_desc", "_set_group_name"} <= set(dir(dist.ProcessGroup))
    and hasattr(torch._C, "_len_torch_dispatch_stack")
    and hasattr(torch.autograd, "_profiler_enabled")
)

_FUNCTIONS = vars(dist.distributed_c10d)

# The modules whose frames lie between a caller and a collective.
_BETWEEN = {f"{__package__}.backend", f"{__package__}.methods", uncompiled.__module__, "torch._dynamo.eval_frame"}

# The modules from which the C++ of DistributedDataParallel is called. It soon waits for each collective.
_DDP_MODULES = ("torch.autograd", "torch.nn.parallel", "torch.distributed.utils")

# All that a blocking function of torch.distributed needs of a Work.
ENDED = types.SimpleNamespace(wait=lambda: True)


class OpType(enum.IntEnum):
    """Torch's numbers for the kinds of Work."""

    BROADCAST = 0
    ALLREDUCE = 1
    REDUCE = 3
    ALLGATHER = 4
    ALLGATHER_COALESCED = 6
    GATHER = 7
    SCATTER = 8
    REDUCE_SCATTER = 9
    ALLTOALL = 11
    SEND = 12
    RECV = 13
    RECVANYSOURCE = 14
    BARRIER = 15


class Caller:
    """Who has called a collective, and how.

    Attributes:
        is_python: Whether it is a function of torch.distributed. Otherwise it is the script, or torch's C++.
        is_autograd: Whether it is a hook in C++ of a backward pass.
        waits: Whether the collective is to end before the call returns.
        timeout: The seconds that the options allow; 0 for those of the group.
    """

    def __init__(self, options: Any) -> None:
        frame = sys._getframe(4)  # skips this frame, one of methods.py, and two of backend.py
        while frame.f_back is not None and frame.f_globals.get("__name__") in _BETWEEN:
            frame = frame.f_back
        self.is_python = frame.f_globals is _FUNCTIONS
        self.is_autograd = False

        # Reading a timeout is slow, and of the functions of torch.distributed only barrier sets one.
        has_timeout = not self.is_python or type(options) is dist.BarrierOptions
        self.timeout = seconds(getattr(options, "timeout", None)) if has_timeout else 0

        if self.is_python:
            is_async = getattr(options, "asyncOp", None)
            self.waits = not (frame.f_locals.get("async_op", True) if is_async is None else is_async)
            return

        # In autograd's thread for a device, no Python has called.
        module = frame.f_globals.get("__name__", "")
        self.is_autograd = module.startswith("torch.autograd") or (module in _BETWEEN and is_within_pass())
        if CPP_CALLS_PYTHON:
            self.waits = self.is_autograd or module.startswith(_DDP_MODULES)
        else:
            self.waits = is_torch_options(options)  # C++ always passes these


class Work(_c10d.Work):  # type: ignore[name-defined]
    """An Operation that may be in progress."""

    def __init__(self, operation: Operation, outputs: Tensors, op_type: OpType, number: int, timeout: float = 0) -> None:
        super().__init__()
        self._operation = operation
        self._outputs = outputs
        self._op_type = op_type
        self._number = number
        self._timeout = timeout or operation.group.timeout
        self._future: torch.futures.Future | None = None
        background.follow(operation)

    @property
    def timeout(self) -> datetime.timedelta:
        return datetime.timedelta(seconds=self._timeout)

    def wait(self, timeout: datetime.timedelta | None = None) -> bool:
        complete(self._operation, seconds(timeout) or self._timeout)
        return True

    def is_completed(self) -> bool:
        if not self._operation.is_done():
            return False
        background.finish_answered()
        self._operation.finish()
        return True

    def is_success(self) -> bool:
        return self.exception() is None

    def exception(self) -> Exception | None:
        return self._operation.error()

    def result(self) -> Tensors:
        self.wait()
        return self._outputs

    def get_future(self) -> torch.futures.Future:
        if self._future is None:
            self._future = self._promise(self.result)
        return self._future

    def get_future_result(self) -> torch.futures.Future:
        def outcome() -> int:
            try:
                self.wait()
            except RuntimeError:
                return int(_c10d.WorkResult.COMM_ERROR if self.exception() else _c10d.WorkResult.TIMEOUT)
            return int(_c10d.WorkResult.SUCCESS)

        return self._promise(outcome)

    def _promise(self, compute: Callable[[], object]) -> torch.futures.Future:
        """Returns a Future for the result of a function that waits for this Work."""
        # The callbacks of a communication hook may start collectives, which must come in one order on all ranks.
        if not background.has_threads() or background.is_in_job() or _is_within_ddp():
            return future_of(compute())

        # C++ takes the error of set_exception for a result, but not an error in a callback.
        start = torch.futures.Future()
        future = start.then(lambda _: compute())
        if self._operation.is_answered():
            start.set_result(None)
        else:
            queue = self._operation if self._operation.is_message() else self._operation.group
            background.run_later(queue, functools.partial(start.set_result, None))
        return future

    def source_rank(self) -> int:
        if self._op_type not in (OpType.RECV, OpType.RECVANYSOURCE):
            raise RuntimeError("only the Work of recv has a source rank")
        return self._operation.requests[0].source

    _source_rank = source_rank

    def _get_op_type(self) -> int:
        return int(self._op_type)

    def _get_sequence_number(self) -> int:
        return self._number

    def boxed(self) -> Any:
        """Boxes a Work of torch's own, since a box does not keep a Python object alive."""
        return _c10d._create_work_from_future(self.get_future()).boxed()


def seconds(timeout: datetime.timedelta | float | None) -> float:
    """Returns 0 for a timeout that is not set, which torch also writes as -1 ms."""
    return max(timeout.total_seconds() if isinstance(timeout, datetime.timedelta) else timeout or 0, 0)


def complete(operation: Operation, timeout: float) -> None:
    """Waits for an operation. The earlier ones that have ended meanwhile get their results too."""
    operation.wait(timeout)
    background.finish_answered()


def future_of(result: object) -> torch.futures.Future:
    """Returns a Future that is complete."""
    future = torch.futures.Future()
    future.set_result(result)
    return future


def ended_work(outputs: Tensors) -> Any:
    """Returns a Work of torch's own that is complete."""
    return _c10d._create_work_from_future(future_of(outputs))


def work_of_this_pass(operation: Operation, outputs: Tensors) -> Any:
    """Returns a Work that ends with the backward pass, just before DistributedDataParallel waits for it."""
    future = torch.futures.Future()

    def finish() -> None:
        complete(operation, 0)
        future.set_result(outputs)

    torch.autograd.Variable._execution_engine.queue_callback(finish)
    return _c10d._create_work_from_future(future)


def convert_for_reducer() -> None:
    """Patches the one place at which torch hands a Work from Python to C++, and then drops the Python object.

    Under DistributedDataParallel.join, that Work counts the ranks that still have data.
    """
    plain = getattr(dist.Reducer, "_set_forward_pass_work_handle", None)
    if plain is None:
        return

    def set_handle(reducer: Any, work: Any, ignores_count: bool) -> None:
        if isinstance(work, Work):
            work = ended_work([] if ignores_count else work.result())
        plain(reducer, work, ignores_count)

    dist.Reducer._set_forward_pass_work_handle = set_handle


def _is_within_ddp() -> bool:
    frame: types.FrameType | None = sys._getframe(1)
    while frame is not None:
        if frame.f_globals.get("__name__", "").startswith(_DDP_MODULES):
            return True
        frame = frame.f_back
    return is_within_pass()  # autograd's thread for a device has no such frame


def is_within_pass() -> bool:
    """Returns whether autograd runs a node, and so will run its callbacks later. Torch 1.13 cannot tell."""
    return getattr(torch._C, "_current_autograd_node", lambda: None)() is not None
