"""Refuses a framework that ignores the other ranks of its process group. Every Python of a run loads this file.

Accelerate opens a process group even if it will not use it. Without a group, sitecustomize.py notices the training.
Tried with transformers 5.27, Accelerate 1.13 and Lightning 2.
"""

from __future__ import annotations

import functools
import sys
from typing import Any, Callable

from ...core.errors import refusal, shorten_refusals
from ...core.imports import when_imported

FOR_TRAINER = "To divide it on CPUs, set use_cpu=True in its arguments, or start it with ringrun -elastic"
FOR_ACCELERATE = "To divide it on CPUs, create it as Accelerator(cpu=True)"
FOR_LIGHTNING = (
    'Pass strategy="ddp", and devices= with the number of workers on each host, '
    "or remove init_process_group and start it with ringrun -elastic"
)


def install() -> None:
    """Is called once, before the script."""
    when_imported("transformers.trainer_callback", _watch_trainer)
    when_imported("accelerate.accelerator", _watch_accelerate)
    for package in ("lightning.pytorch", "pytorch_lightning"):
        when_imported(f"{package}.trainer.trainer", _watch_lightning)


def _watch_trainer(module: Any) -> None:
    _watch(module.CallbackHandler, "on_train_begin", lambda _, args, *__, **___: args.world_size, "Trainer", FOR_TRAINER)


def _watch_accelerate(module: Any) -> None:
    _watch(module.Accelerator, "backward", lambda self, *_, **__: self.num_processes, "Accelerator", FOR_ACCELERATE)


def _watch_lightning(module: Any) -> None:
    _watch(module.Trainer, "fit", lambda self, *_, **__: self.world_size, "Trainer", FOR_LIGHTNING)


def _watch(owner: type, method: str, count_ranks: Callable[..., int], name: str, remedy: str) -> None:
    """Wraps a method that trains. count_ranks gets its arguments, and returns the ranks that the framework knows of."""
    plain = getattr(owner, method)

    @functools.wraps(plain)
    def checked(*args: Any, **kwargs: Any) -> Any:
        dist = sys.modules.get("torch.distributed")
        if dist is None or not dist.is_available() or not dist.is_initialized():
            return plain(*args, **kwargs)

        # A script may train a further model on rank 0 only.
        if dist.get_rank() > 0 and count_ranks(*args, **kwargs) == 1:
            shorten_refusals()
            raise refusal(
                f"this {name} ignores the other ranks, so each of the {dist.get_world_size()} would train alone on all "
                f"the data. {remedy}"
            )
        return plain(*args, **kwargs)

    setattr(owner, method, checked)
