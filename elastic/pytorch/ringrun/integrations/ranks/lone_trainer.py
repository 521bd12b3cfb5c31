"""Notices a Trainer of transformers that ignores the other ranks. Every Python of a run loads this file."""

from __future__ import annotations

import functools
import sys
from typing import Any

from ...core.errors import note_once


def watch(trainer_callback: Any) -> None:
    """Patches that module of transformers. Tried with transformers 5.27."""
    plain = trainer_callback.CallbackHandler.on_train_begin

    @functools.wraps(plain)
    def on_train_begin(handler: Any, args: Any, *rest: Any, **options: Any) -> Any:
        _check(args)
        return plain(handler, args, *rest, **options)

    trainer_callback.CallbackHandler.on_train_begin = on_train_begin


def _check(arguments: Any) -> None:
    """Accelerate opens a process group even if it will not use it. A rank may mean to train its own model."""
    dist = sys.modules.get("torch.distributed")
    if dist is None or not dist.is_available() or not dist.is_initialized():
        return

    ranks = dist.get_world_size()
    if dist.get_rank() == 0 and ranks > 1 and arguments.world_size == 1:
        note_once(
            f"this Trainer ignores the other ranks, so each of the {ranks} trains alone on all the data. To divide it on "
            "CPUs, set use_cpu=True in its arguments, or start it with ringrun -elastic"
        )
