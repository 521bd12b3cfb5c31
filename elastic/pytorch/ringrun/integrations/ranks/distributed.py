"""Gives init_process_group and new_group the backend of ringrun, unless the script gets one for its GPUs.

Torch picks backends by name, and scripts test for the name "gloo". So the private function that makes all groups is
wrapped, and the group is filed under that name. Tried with torch 1.13, 2.1 and 2.16.
"""

from __future__ import annotations

import functools
import inspect
import multiprocessing
import os
import pickle
import sys
from typing import Any, Callable

import torch
import torch.distributed as dist
from torch.distributed import distributed_c10d as c10d

from ...core import compatibility, devices, frozen
from ...core.errors import note_once, refusal
from ...core.imports import when_imported
from . import pickles, run, work
from .backend import ProcessGroup
from .store import Store
from .updates import updates

NAME = "ringrun"

# The options that act only on ringrun's backend, with their variables and the values that ask for nothing.
BACKEND_OPTIONS = {
    "-codec": ("RINGRUN_CODEC", ["raw"]),
    "-link": ("RINGRUN_LINK", []),
    "-order": ("RINGRUN_ORDER", ["hosts"]),
    "-recover": ("RINGRUN_RECOVER", []),
    "-tls": ("RINGRUN_TLS", ["auto", "never"]),
    "-transport": ("RINGRUN_TRANSPORT", ["auto"]),
}

_is_active = False  # whether the default group is that of the run
_wants_nccl = False  # whether the script has asked for nccl as its backend
_store = Store()  # torch does not keep the Python object alive


def init(plain: Callable[..., None], args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    """Is init_process_group."""
    global _is_active, _wants_nccl
    asked = inspect.signature(plain).bind(*args, **kwargs).arguments
    if dist.is_initialized():
        plain(**asked)  # raises torch's error

    _is_active = _is_for_the_run(asked)
    if not _is_active:
        plain(**asked)
        return

    rank = asked.get("rank", -1)
    place = run.join(None if rank == -1 else rank, devices.has_nccl()).place
    _patch_torch()
    _wants_nccl = str(asked.get("backend")).lower() == "nccl"
    if _is_replaced(asked.get("backend")):
        asked.update(backend="gloo", pg_options=None)
    else:
        _check_idle_options(asked.get("backend"), place.rank)

    # Only nccl needs torch's own store, so without GPUs rank 0 need not be reachable at MASTER_ADDR.
    if asked.get("backend") == "gloo" and not _has_nccl() and asked.get("store") is None:
        _store.set_timeout(asked.get("timeout") or c10d.default_pg_timeout)
        store = dist.PrefixStore("default_pg", _store)
        asked.update(init_method=None, store=store, rank=place.rank, world_size=place.size)
    plain(**asked)


def _is_for_the_run(asked: dict[str, Any]) -> bool:
    """Returns whether the group is to be that of the launcher's workers, and not one that the script arranges itself."""
    if os.environ.get("RINGRUN_SECURE", "").strip().lower() not in ("", "0", "off"):
        raise refusal("-secure cannot mask the collectives of torch.distributed: use ringrun.Replica, with set=")
    if run.current() is None and ("RINGRUN_JOINED" in os.environ or "ringrun.core.stepper" in sys.modules):
        _check_newcomer(asked)
        return False

    workers = int(os.environ.get("RINGRUN_EXPECT", 1))
    size = asked.get("world_size", -1)
    size = int(os.environ.get("WORLD_SIZE", workers)) if size == -1 else size
    if asked.get("backend") == "fake" or size == 1 < workers:
        return False

    is_spawned = multiprocessing.parent_process() is not None
    if size != workers and workers == 1 and is_spawned:
        note_once(
            "the script starts its own ranks, which use torch's backend. ringrun does not see them, and will stop them "
            "after -start-timeout: instead of using mp.spawn, call its function directly with the rank from the "
            "environment variable RANK"
        )
        os.environ["RINGRUN_JOINED"] = "1"
        return False
    if size != workers:
        raise refusal(f"the script asks for {size} ranks, but the run has {workers}: start it with ringrun -n {size}")
    if is_spawned and asked.get("rank", -1) not in (-1, int(os.environ["HOROVOD_RANK"])):
        raise refusal(
            "each worker starts ranks of its own, for example with mp.spawn: "
            "call the training function directly with the rank from the environment variable RANK"
        )
    return True


def _check_newcomer(asked: dict[str, Any]) -> None:
    """Refuses the first workers' group on a worker that has started later. It would wait for the other ranks in vain."""
    worker = int(os.environ.get("HOROVOD_RANK", 0))
    is_late = os.environ.get("RINGRUN_EXPECT") == "1" and worker != 0

    # With another rank than the launcher's, the script arranges a group of its own.
    rank = asked.get("rank", -1)
    rank = int(os.environ.get("RANK", worker)) if rank == -1 else rank
    if is_late and rank == worker and asked.get("world_size") != 1 and asked.get("backend") != "fake":
        raise refusal(
            "a worker that joins a run in progress cannot enter the process group of the first workers: "
            "remove init_process_group from a script that uses ringrun.Replica"
        )


def _check_idle_options(backend: str | None, rank: int) -> None:
    """Names the options that have no effect, because the default group has another backend."""
    given = [option for option, (name, neutral) in BACKEND_OPTIONS.items() if os.environ.get(name, "") not in ("", *neutral)]
    options = " and ".join(given)
    cause = (
        f"because {backend or 'nccl'} bypasses ringrun: "
        'leave that out, or pass "gloo" to init_process_group, which gives ringrun\'s backend also for GPUs'
    )

    if "-tls" in given:  # a note would come too late for gradients that must not travel in the open
        raise refusal(f"{options} would have no effect, {cause}")
    if given and rank == 0:
        note_once(f"{options} will have no effect, {cause}")


def _note_bypass(backend: str) -> None:
    """Is called for each group that keeps a backend of torch."""
    if run.join().place.rank == 0:
        note_once(
            f"this group uses {'nccl' if backend == 'undefined' else backend}, so its collectives bypass ringrun: they have "
            "no encryption, codec, NAT traversal, -recover or check for deadlocks, and ringrun status does not show their "
            'traffic. The backend "gloo" gives ringrun\'s own'
        )


def _has_nccl() -> bool:
    return run.join().has_nccl


def _is_replaced(backend: str | None) -> bool:
    names = {part.rpartition(":")[2] for part in str(backend or "undefined").lower().split(",")}
    if names & {"nccl", "undefined"} and _has_nccl():
        return False
    if names == {"nccl"}:
        note_once("nccl or a GPU is not available on every rank, so the collectives use ringrun's backend")
    return names <= {"gloo", "mpi", "nccl", "undefined", NAME}


@functools.cache
def _patch_torch() -> None:
    made: list[ProcessGroup] = []
    takes_devices = "devices" in inspect.signature(dist.Backend.register_backend).parameters
    dist.Backend.register_backend(NAME, lambda *_: made.pop(), **({"devices": ["cpu"]} if takes_devices else {}))
    plain_helper = c10d._new_process_group_helper
    plain_barrier = c10d._store_based_barrier

    @functools.wraps(plain_helper)
    def helper(size: int, rank: int, ranks: list[int], backend: str, *args: Any, **kwargs: Any) -> Any:
        if not _is_active or not _is_replaced(backend):
            if _is_active and backend != "fake":
                _note_bypass(backend)
            return plain_helper(size, rank, ranks, backend, *args, **kwargs)
        if sys._getframe(1).f_locals.get("use_local_synchronization") and size < run.join().place.size:
            raise refusal(
                "all ranks must call new_group, including ranks outside the group: remove use_local_synchronization"
            )

        is_default = not dist.is_initialized()
        group = run.join().group(None if is_default else list(ranks), kwargs["timeout"].total_seconds())
        ours = ProcessGroup(group, _wants_nccl or backend == "nccl") if group else None
        made[:] = [ours] if ours else []
        device = kwargs.pop("device_id", None)  # torch would ask the backend to connect to it
        result = plain_helper(size, rank, ranks, dist.Backend(NAME), *args, **kwargs)

        if ours is not None and ours in c10d._pg_map:
            _, store = c10d._pg_map[ours]
            ours.set_up(store)
            if device is not None:
                ours.bound_device_id = device
            c10d._pg_map[ours] = (dist.Backend.GLOO, store)
            if hasattr(c10d, "_pg_backend_config"):
                c10d._pg_backend_config[ours] = str(c10d.BackendConfig(dist.Backend.GLOO))
        return result

    def barrier(*args: Any, **kwargs: Any) -> None:
        if not _is_active or _has_nccl():  # otherwise the ranks have met already
            plain_barrier(*args, **kwargs)

    _watch_models(torch.nn.parallel.DistributedDataParallel)
    _replace_builtin_hook(torch.nn.parallel.DistributedDataParallel)
    work.convert_for_reducer()
    c10d._new_process_group_helper = helper
    c10d._store_based_barrier = barrier
    c10d._pickler = pickles.repeatable(c10d._pickler)
    c10d._unpickler = lambda file: (pickles.GuestUnpickler if run.join().place.has_guests else pickle.Unpickler)(file)
    if run.join().place.has_guests:
        when_imported("torch.distributed.optim.zero_redundancy_optimizer", _refuse_loading)


def _watch_models(ddp: Any) -> None:
    """Looks at each model when DistributedDataParallel has given all ranks the same parameters."""
    plain = ddp.__init__

    @functools.wraps(plain)
    def init(self: Any, *args: Any, **kwargs: Any) -> None:
        plain(self, *args, **kwargs)
        frozen.share_parameters(self.parameters())
        updates.add_model(self.parameters())

    ddp.__init__ = init


def _replace_builtin_hook(ddp: Any) -> None:
    """Replaces the hook for float16 in C++, which cannot read a Future from Python, by torch's equivalent in Python."""
    plain = getattr(ddp, "_register_builtin_comm_hook", None)
    if plain is None:
        return

    @functools.wraps(plain)
    def register(self: Any, kind: Any) -> None:
        from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import fp16_compress_hook

        if kind == dist.BuiltinCommHookType.FP16_COMPRESS and isinstance(self.process_group, ProcessGroup):
            self.register_comm_hook(self.process_group, fp16_compress_hook)
        else:
            plain(self, kind)

    ddp._register_builtin_comm_hook = register


def _refuse_loading(zero: Any) -> None:
    def refuse(*args: Any, **kwargs: Any) -> None:
        raise pickles.refused("the state of ZeroRedundancyOptimizer")

    compatibility.check_zero_redundancy(zero)
    zero._broadcast_object = refuse  # it calls torch.load
