"""Warns of a model that does not fit the memory of its host. The kernel would kill a worker without naming any size."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Iterable
from pathlib import Path

import torch
from torch.optim import SGD, Adam, AdamW, Optimizer

from . import worker
from .errors import note
from .model import Model, travels_as


def check(model: Model, may_share: bool) -> None:
    """Writes a note, from one worker of each host, if the least that its workers need is more than it has."""
    if sys.platform != "linux" or worker.slot():
        return
    if text := shortage(model, worker.slots(), may_share, host_bytes()):
        note(text)


def shortage(model: Model, workers: int, may_share: bool, available: int) -> str:
    """Returns the text of that note, or an empty one. docs/reference/memory.md has the same sums."""
    weights = _bytes_of(model.trained)
    frozen = _bytes_of(model.frozen)
    state = state_bytes(model)
    staged = sum(p.numel() * 4 for p in model.trained if not p.is_cpu or p.dtype != travels_as(p))

    is_shared = may_share and all(isinstance(each, (SGD, Adam, AdamW)) for each in model.optimizers)
    copies = 1 if is_shared else workers
    sparse = _bytes_of({each.weight for each in model.embeddings() if each.sparse and each.weight.requires_grad})
    gradients = (workers + (copies if workers > 1 else 0)) * (model.trained_bytes - sparse)
    all_weights = copies * weights + workers * staged + frozen
    needed = all_weights + gradients + copies * state
    if needed <= available:
        return ""

    who = f"its {workers} workers need" if workers > 1 else "its worker needs"
    fewer = "start fewer workers on each host, " if workers > 1 else ""
    return (
        f"the model does not fit this host, which has {_text(available)} of memory: {who} {_text(needed)} besides "
        f"activations ({_text(all_weights)} for weights, {_text(gradients)} for gradients, {_text(copies * state)} for the "
        f"optimizer). To avoid being killed, {fewer}freeze parameters, or use a host with more memory"
    )


def state_bytes(model: Model) -> int:
    """Returns the size that the state of the optimizers will have, as far as their kinds are known."""
    total = 0
    for optimizer in model.optimizers:
        for group in optimizer.param_groups:
            total += _arrays_of(optimizer, group) * _bytes_of(p for p in group["params"] if p.requires_grad)
    return total


def host_bytes(groups: Path = Path("/proc/self/cgroup"), root: Path = Path("/sys/fs/cgroup")) -> int:
    """Returns the memory of this host, or the lowest limit of this process's control group and its ancestors."""
    files = []
    with contextlib.suppress(OSError):
        for line in groups.read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            group = Path(path.lstrip("/"))
            name = "memory.limit_in_bytes" if controllers else "memory.max"  # versions 1 and 2
            files += [root / controllers / folder / name for folder in (group, *group.parents)]

    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for file in files:
        with contextlib.suppress(OSError, ValueError):  # it is missing, or has "max"
            limits.append(int(file.read_text()))
    return min(limits)


def _arrays_of(optimizer: Optimizer, group: dict[str, object]) -> int:
    if isinstance(optimizer, (Adam, AdamW)):
        return 3 if group.get("amsgrad") else 2
    return 1 if isinstance(optimizer, SGD) and group.get("momentum") else 0


def _bytes_of(parameters: Iterable[torch.Tensor]) -> int:
    return sum(p.numel() * p.element_size() for p in parameters if p.is_cpu)


def _text(size: int) -> str:
    return f"{size / 1e9:.1f} GB" if size >= 1e9 else f"{size / 1e6:.0f} MB"
