"""The ProcessGroup that torch.distributed and DistributedDataParallel call. Tried with torch 1.13, 2.1 and 2.16.

Torch's own ProcessGroup passes each call through its dispatcher to a Backend. This one calls Methods directly, which is
faster, and works with every version and device. From torch 2.16 on it has a Backend too. That serves the operators
torch.ops.c10d, and the calls that a hook, the profiler or a dispatch mode is to see.

tests/test_gloo.py compares all of this with gloo.

These are the differences from gloo and torchrun:

- All ranks must call new_group, including those outside the new group. It refuses use_local_synchronization, unless the
  group has all ranks.
- A value in the store has at most 256 KiB. Queues and list_keys raise an error, and so does every call in a run with a
  guest. To avoid these limits, pass store= to init_process_group.
- No store listens at MASTER_PORT. A script that connects a TCPStore to it must create the server, with is_master=True.
- Torch's flight recorder records nothing, and TORCHELASTIC_ERROR_FILE is not set: use ringrun autopsy. Variables such as
  PET_NNODES are ignored, and SIGQUIT is not passed on.
- While a rank waits for a future, or has another thread that may still call a collective, a deadlock ends only with the
  group's timeout.
- With -recover, a result for which nobody waits reaches its tensor only during a later wait, barrier or other blocking call.
- reconfigure and merge_remote_group are refused, since the ranks are fixed.
- split_group, a group's hooks and the profiler's c10d:: events need torch 2.16.
- A sum of sparse tensors is never asynchronous. get_future waits for the collective inside DDP or a backward pass, and with
  -recover. Before torch 2.16, a method of the group that the script calls with an options object also waits.
- For a C++ extension, a future holds a Python object, not a list of tensors. Before torch 2.16, C++ can call only the
  collectives that torch passes on to a group in Python.
- Except with -recover, the error of a timeout names the ranks that are late.
- A group's connections stay open until the script ends. Once a script has created a group or called send, a relayed
  connection is not upgraded to a direct one.

send, recv, all_to_all, gather and scatter use a direct link between the two ranks, which is authenticated and encrypted
like every link. It opens in the background with their first exchange. Until then, and where the network allows no link,
the data travels round the ring, which multiplies the traffic by half the number of ranks on average. reduce_scatter sends
half the bytes of an all-reduce if its parts have equal sizes.

ringrun status counts a step whenever an optimizer updates again, so several optimizers in turn make one step.
"""

from __future__ import annotations

import contextlib
import datetime
import os
import sys
from collections.abc import Sequence
from typing import Any, Callable, NoReturn

import torch
import torch.distributed as dist

from ...core.devices import GLOO_KINDS
from ...core.errors import Error, refusal
from ...core.modes import uncompiled
from .arguments import FULL_FORMS, in_full_form
from .collectives import Group
from .methods import Methods
from .work import CPP_CALLS_PYTHON, ENDED, complete, ended_work, seconds

_c10d = torch._C._distributed_c10d

# Other names of collectives: those of earlier versions of torch, and those for which its C++ looks.
_ALIASES = {
    "_allgather_base": "all_gather_single",
    "_reduce_scatter_base": "reduce_scatter_single",
    "allgather_into_tensor_coalesced": "all_gather_single_coalesced",
    "allreduce_sparse": "allreduce",
    "alltoall_base": "all_to_all_single",
    "gather_into_tensor": "gather_single",
    "recvAnysource": "recv_anysource",
    "reduce_scatter_tensor_coalesced": "reduce_scatter_single_coalesced",
}


class _Shared:
    """What a ProcessGroup and its Backend have in common. The end of this file adds the collectives."""

    _group: Group
    _methods: Methods

    supports_reconfigure = False

    def _call(self, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        raise NotImplementedError

    def getBackendName(self) -> str:
        """Returns the name for C++, which would cast a backend that is named gloo to gloo's class."""
        return "ringrun"

    def name(self) -> str:
        return "gloo"

    _get_backend_name = name

    @property
    def options(self) -> Any:
        options = dist.ProcessGroupGloo._Options()
        options._timeout = datetime.timedelta(seconds=self._group.timeout)
        return options

    def set_timeout(self, timeout: datetime.timedelta) -> None:
        self._group.timeout = seconds(timeout)

    _set_default_timeout = set_timeout

    def _get_sequence_number_for_group(self) -> int:
        return self._methods.calls

    def _set_sequence_number_for_group(self) -> None:
        """Does nothing: each collective compares the calls of the ranks."""

    def _enable_collectives_timing(self) -> None:
        """Does nothing, as with gloo."""

    def monitored_barrier(self, timeout: Any = None, wait_all_ranks: bool = False) -> None:
        """Is a barrier whose error names all late ranks. C++ passes the timeout within a BarrierOptions."""
        complete(self._group.barrier("monitored_barrier"), seconds(getattr(timeout, "timeout", timeout)))

    def shutdown(self) -> None:
        """Completes the collectives in progress, unless the script is giving up. Each Work reports its own error."""
        channel = self._group.channel
        if sys.exc_info()[0] is None and not channel.timed_out and channel.owner == os.getpid():
            with contextlib.suppress(Error):
                complete(self._group.earlier(), 0)

    def _refuse_other_ranks(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise refusal("a process group cannot get other ranks under ringrun: use new_group, -recover or ringrun.Replica")

    get_reconfigure_handle = merge = merge_remote_group = reconfigure = _refuse_other_ranks


class Backend(_Shared, _c10d.Backend if CPP_CALLS_PYTHON else object):  # type: ignore[misc]
    """The Backend of a ProcessGroup. Before torch 2.16 only Python can call it."""

    supports_coalescing = False
    supports_splitting = CPP_CALLS_PYTHON

    def __init__(self, group: Group, methods: Methods) -> None:
        if CPP_CALLS_PYTHON:
            super().__init__(group.rank, group.size)
        self._group = group
        self._methods = methods

    def _call(self, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        work = getattr(self._methods, name)(*in_full_form(name, args, kwargs))
        return ended_work([]) if work is ENDED else work

    def split(self, store: dist.Store, ranks: Sequence[int], opts: Any) -> Backend | None:
        group = self._group.subgroup(list(ranks), seconds(getattr(opts, "_timeout", None)) or self._group.timeout)
        return None if group is None else Backend(group, Methods(group, self._methods.replaces_nccl))


class ProcessGroup(_Shared, dist.ProcessGroup):
    """A Group with the methods that torch calls."""

    # Torch's own property lists the devices of a group's backends in C++. While torch makes the group, the list must be
    # empty, or torch would use those backends.
    _device_types: Sequence[torch.device] = ()

    def __init__(self, group: Group, replaces_nccl: bool) -> None:
        super().__init__(group.rank, group.size)
        self._group = group
        self._methods = Methods(group, replaces_nccl)
        self._backend = Backend(group, self._methods)
        self._name = ""
        self._description = ""
        self._store: dist.Store | None = None

        self._dispatching: Any = None  # a ProcessGroup of torch's own with the same Backend
        self._hooks: set[tuple[str, int]] = set()  # these are registered there

    def set_up(self, store: dist.Store) -> None:
        """Is called when torch has made the group."""
        self._store = store
        self._device_types = [torch.device(device) for device in GLOO_KINDS]
        if not CPP_CALLS_PYTHON:
            return

        self._dispatching = dist.ProcessGroup(store, self._group.rank, self._group.size)
        for group in (self, self._dispatching):
            for device in self._device_types:
                group._register_backend(device, self.BackendType.CUSTOM, self._backend)
            group._set_default_backend(self.BackendType.CUSTOM)
        self._dispatching._set_group_name(self._name)
        self._dispatching._set_group_desc(self._description)

        if os.environ.get("TORCH_DIST_NAN_CHECK") == "1":
            self._hooks.add(("NaN", 0))
            _c10d.NanCheckHook.attach(self._dispatching)

    def _call(self, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        full = in_full_form(name, args, kwargs)
        if self._dispatching is not None:
            is_observed = self._hooks or torch.autograd._profiler_enabled() or torch._C._len_torch_dispatch_stack()
            if is_observed and _can_dispatch(full):
                return getattr(self._dispatching, name)(*args, **kwargs)
        return getattr(self._methods, name)(*full)

    def register_pre_hook(self, hook_id: int, hook: Callable[[Any], None]) -> None:
        self._hooked().register_pre_hook(hook_id, hook)
        self._hooks.add(("pre", hook_id))

    def register_post_hook(self, hook_id: int, hook: Callable[[Any], None]) -> None:
        self._hooked().register_post_hook(hook_id, hook)
        self._hooks.add(("post", hook_id))

    def unregister_pre_hook(self, hook_id: int) -> None:
        self._hooked().unregister_pre_hook(hook_id)
        self._hooks.discard(("pre", hook_id))

    def unregister_post_hook(self, hook_id: int) -> None:
        self._hooked().unregister_post_hook(hook_id)
        self._hooks.discard(("post", hook_id))

    def _hooked(self) -> Any:
        if self._dispatching is None:
            raise refusal("under ringrun, the hooks of a process group need torch 2.16 or later")
        return self._dispatching

    def split_group(
        self,
        ranks: Sequence[int],
        timeout: datetime.timedelta | None = None,
        opts: Any = None,
        group_name: str | None = None,
        group_desc: str | None = None,
        device_types: Sequence[torch.device] | None = None,
    ) -> ProcessGroup | None:
        group = self._group.subgroup(list(map(int, ranks)), seconds(timeout) or self._group.timeout)
        if group is None:
            return None

        part = ProcessGroup(group, self._methods.replaces_nccl)
        part.setGroupName(group_name or f"{self._name}:split:{list(ranks)}")
        part.setGroupDesc(group_desc or f"{self._description}:split")
        part.set_up(dist.PrefixStore(f"{part.getGroupName()}/", self._store))
        return part

    def get_group_store(self) -> dist.Store | None:
        return self._store

    def get_backend(self, device: torch.device) -> Backend:
        return self._backend

    _get_backend = get_backend

    def _backend_id(self, backend_type: Any) -> int:
        return int(super()._backend_id(self.CUSTOM if backend_type == self.GLOO else backend_type))

    # Torch keeps these in the backends of a ProcessGroup, and sets them before this one has any.

    def getGroupName(self) -> str:
        return self._name

    def setGroupName(self, name: str) -> None:
        self._name = name

    def getGroupDesc(self) -> str:
        return self._description

    def setGroupDesc(self, description: str) -> None:
        self._description = description


def _can_dispatch(value: object) -> bool:
    """Returns whether the Backend is registered for the devices of all tensors in some nested lists."""
    if isinstance(value, (list, tuple)):
        return all(map(_can_dispatch, value))
    return not isinstance(value, torch.Tensor) or value.device.type in GLOO_KINDS


def _collective(name: str) -> Any:
    @uncompiled
    def collective(self: _Shared, *args: Any, **kwargs: Any) -> Any:
        return self._call(name, args, kwargs)

    return collective


for _method in (*FULL_FORMS, *_ALIASES):
    setattr(_Shared, _method, _collective(_ALIASES.get(_method, _method)))
