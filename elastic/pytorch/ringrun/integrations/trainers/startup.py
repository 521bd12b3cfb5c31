"""Leads the frameworks to their drivers. sitecustomize.py loads this file, so it imports no torch."""

from __future__ import annotations

import functools
import sys
from typing import Any, NoReturn

from ...core.environment import hide_ranks_from_accelerate
from ...core.errors import SHARDING, refusal, shorten_refusals
from ...core.imports import when_imported

LIGHTNING_PACKAGES = ("lightning.pytorch", "pytorch_lightning")

NO_FRAMEWORK = "-elastic needs the Trainer of transformers or of Lightning, but this script trains in a loop of its own"
REPLICA_FORM = """Leave -elastic out, and write the loop as:

    replica = ringrun.Replica(model, optimizer, scheduler=scheduler){}
    for batch in replica.batches(loader, epochs=3):
        if replica.backward(model(**batch).loss):{}
            replica.step(max_grad_norm=1.0)
            scheduler.step()"""


def install() -> None:
    """Is called once, before a script that was started with -elastic."""
    shorten_refusals()
    hide_ranks_from_accelerate()  # those of Slurm or MPI; the launcher sets none
    when_imported("torch", _choose_device)
    when_imported("torch.distributed.distributed_c10d", _refuse_process_groups)
    when_imported("transformers.training_args", _check_arguments)
    when_imported("transformers.trainer", _drive_transformers)
    for package in LIGHTNING_PACKAGES:
        when_imported(package, _drive_lightning)


def advice_for_own_loop() -> str:
    """Returns the message for a script that trains without a Trainer."""
    state = getattr(sys.modules.get("accelerate.state"), "AcceleratorState", None)
    comments = ["", ""]
    if getattr(state, "_shared_state", None):
        comments = ["  # in place of accelerator.prepare", "  # in place of accelerator.backward"]
    return f"{NO_FRAMEWORK}. {REPLICA_FORM.format(*comments)}"


def _drive_transformers(module: Any) -> None:
    from . import hugging_face

    hugging_face.drive_all(module.Trainer)


def _drive_lightning(package: Any) -> None:
    from . import lightning_strategy

    lightning_strategy.drive_all(package)


def _choose_device(_: Any) -> None:
    """A script that was written for one process would take the first GPU, or all."""
    from ...core import devices

    devices.hide_other_devices()


def _refuse_process_groups(c10d: Any) -> None:
    @functools.wraps(c10d.init_process_group)
    def init_process_group(*_: Any, **__: Any) -> NoReturn:
        raise refusal(
            f"with -elastic a script acts as one process: remove init_process_group, or leave -elastic out. {SHARDING}"
        )

    c10d.init_process_group = init_process_group


def _check_arguments(module: Any) -> None:
    """Refuses sharding before transformers asks the user to install and configure it."""
    plain = module.TrainingArguments.__post_init__

    @functools.wraps(plain)
    def post_init(arguments: Any) -> None:
        for name in ("DeepSpeed", "FSDP"):
            if getattr(arguments, name.lower(), None):
                raise refusal(
                    f"-elastic does not support {name}, since each peer must have the whole model: "
                    f"remove {name.lower()}=, or leave -elastic out. {SHARDING}"
                )
        plain(arguments)

    module.TrainingArguments.__post_init__ = post_init
