"""What -elastic needs of Lightning, and of a script for it."""

from __future__ import annotations

import inspect
from typing import Any

from ...core.errors import refusal
from . import launch, wrapping
from .lightning_state import CONNECTOR

PRIVATE_NAMES = (
    "_checkpoint_connector._restore_modules_and_callbacks",
    "_data_connector.prepare_data",
    "_signal_connector.teardown",
    "fit_loop._combined_loader",
    "fit_loop._should_accumulate",
    "fit_loop.is_resuming",
    "fit_loop.on_iteration_done",
    "fit_loop.epoch_progress.increment_by",
    "fit_loop.epoch_loop._results",
    "fit_loop.epoch_loop.automatic_optimization._optimizer_zero_grad",
    "fit_loop.epoch_loop.val_loop._build_kwargs",
    "fit_loop.epoch_loop.val_loop._build_step_args_from_hook_kwargs",
    "fit_loop.epoch_loop.val_loop._data_fetcher",
    "fit_loop.epoch_loop.val_loop.__class__._is_sequential",
    "fit_loop.epoch_loop.val_loop._seen_batches_per_dataloader",
    "lightning_module._on_before_batch_transfer",
    "precision_plugin._after_closure",
    *(f"_logger_connector.{name}" for name in CONNECTOR),
)

# Lightning's other callbacks replace parameters, groups, the scheduler or the loop during training.
CALLBACKS = (
    "BasePredictionWriter",
    "Callback",
    "Checkpoint",
    "DeviceStatsMonitor",
    "EarlyStopping",
    "EMAWeightAveraging",
    "GradientAccumulationScheduler",
    "LambdaCallback",
    "LearningRateMonitor",
    "ModelCheckpoint",
    "ModelSummary",
    "ProgressBar",
    "RichModelSummary",
    "RichProgressBar",
    "SaveConfigCallback",
    "ThroughputMonitor",
    "Timer",
    "TQDMProgressBar",
    "WeightAveraging",
)

# A Tuner adds these callbacks itself.
TUNER_METHODS = {"LearningRateFinder": "Tuner.lr_find", "BatchSizeFinder": "Tuner.scale_batch_size"}

FIXED_RANKS = 'use fixed ranks: leave -elastic out, and set strategy="ddp", and devices= to the number of workers per host'


def check(package: Any, trainer: Any) -> None:
    """Refuses what cannot be driven."""
    name = package.__name__.partition(".")[0]
    wrapping.require(name, trainer, PRIVATE_NAMES)
    if launch.is_founder():
        wrapping.note_untested(name)

    module = trainer.lightning_module
    steps = (module.training_step, module.validation_step)
    if not module.automatic_optimization:
        _refuse("manual optimization", f"return the loss from training_step, or {FIXED_RANKS}")
    if wrapping.overrides(module, package.LightningModule, "backward"):
        _refuse("a module with its own backward", "change the gradients in on_before_optimizer_step")
    if any("dataloader_iter" in inspect.signature(step).parameters for step in steps):
        _refuse("dataloader_iter", "let the step take a batch")
    if trainer.reload_dataloaders_every_n_epochs > 1:
        _refuse("reload_dataloaders_every_n_epochs above 1", "set it to 1, and choose the data by current_epoch")
    if getattr(trainer, "_val_check_time_interval", None) is not None:
        _refuse("a time as val_check_interval", "give a number of batches")

    for callback in trainer.callbacks:
        for base in type(callback).__mro__:
            if base.__module__.startswith(f"{name}.") and base.__name__ not in CALLBACKS:
                if base.__name__ in TUNER_METHODS:
                    what = f"{TUNER_METHODS[base.__name__]}, or its callback {base.__name__}"
                    _refuse(what, "run it once with plain python, and put the value that it finds in its place")
                _refuse(f"the callback {base.__name__}", f"remove it, or {FIXED_RANKS}")
            if base.__name__ == "GradientAccumulationScheduler" and launch.accumulation_factor() > 1:
                _refuse("-accumulate with a GradientAccumulationScheduler", "multiply its values instead")


def _refuse(what: str, remedy: str) -> None:
    raise refusal(f"-elastic does not support {what}: {remedy}")
