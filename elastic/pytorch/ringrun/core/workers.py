"""Starts the worker processes of a DataLoader."""

from __future__ import annotations

import contextlib
import multiprocessing
import os
from typing import Any, Callable

from torch.utils.data import DataLoader, get_worker_info

from .signals import WorkerInit, sigterm_blocked

OPTIONS = ("num_workers", "multiprocessing_context", "prefetch_factor", "timeout", "worker_init_fn")


def worker_options(loader: DataLoader) -> dict[str, Any]:
    """Returns the arguments for another DataLoader with the same workers."""
    return {name: getattr(loader, name) for name in OPTIONS} if loader.num_workers else {}


def start_loader(loader: DataLoader, iterate: Callable[[DataLoader], Any] = iter) -> Any:
    """Returns the iterator of a loader. In a run its workers outlive a SIGTERM, so that the step can be finished."""
    if not loader.num_workers or "RINGRUN_JOINED" not in os.environ:
        return iterate(loader)
    if not isinstance(loader.worker_init_fn, WorkerInit):
        loader.worker_init_fn = WorkerInit(loader.worker_init_fn)

    # A fork server would hand the blocked signal to all its later children.
    method = (loader.multiprocessing_context or multiprocessing).get_start_method()
    with contextlib.nullcontext() if method == "forkserver" else sigterm_blocked():
        return iterate(loader)


def init_wrapped(worker: int) -> None:
    """Is the worker_init_fn for a wrapper with the attributes dataset and init_worker. It hides that from the script."""
    info = get_worker_info()
    wrapper = info.dataset
    object.__setattr__(info, "dataset", wrapper.dataset)
    if wrapper.init_worker is not None:
        wrapper.init_worker(worker)
