"""Which settings of Hugging Face's Trainer must be equal on all workers."""

from __future__ import annotations

import re
from typing import Any

import torch

from ...core.state import outlines
from .settings import Settings, flatten

INITIAL = re.compile(r"learning_rate|weight_decay|adam_\w+")
BINDING = re.compile(
    r"lr_scheduler_\w+|warmup_\w+|optim_args|max_grad_norm|num_train_epochs|max_steps"
    r"|per_device_train_batch_size|gradient_accumulation_steps|label_smoothing\w*|neftune_noise_alpha"
    r"|eval_strategy|metric_for_best_model|greater_is_better"
    # These are TRL's.
    r"|beta|loss_type|loss_weights|ld_alpha|f_\w*divergence\w+|use_weighting|discopop_tau|sync_ref_model|ref_model_\w+"
    r"|center_rewards_coefficient|router_aux_loss_coef"
)

# These are binding if the Trainer evaluates during training.
OF_EVALUATION = re.compile(r"eval_steps|eval_delay|per_device_eval_batch_size")

# These depend on the host or the time, and do not affect the model.
OF_HOST = re.compile(
    r"_\w+|\w+_dir|run_name|project|report_to|resume_from_checkpoint|\w*hub\w*|trackio_\w+|disable_tqdm|log_level\w*"
    r"|use_cpu|local_rank|ddp_\w+|dataset_num_proc|dataloader_(num_workers|pin_memory|prefetch_factor)|model_init_kwargs"
)


def settings_of(trainer: Any) -> Settings:
    """Returns the arguments of a Trainer, and the configuration of its model."""
    binding: dict[str, Any] = {}
    others: dict[str, Any] = {}
    initial: dict[str, Any] = {}
    evaluates = trainer.args.eval_strategy != "no"
    for name, value in vars(trainer.args).items():
        if BINDING.fullmatch(name) or (evaluates and OF_EVALUATION.fullmatch(name)):
            binding[name] = value
        elif INITIAL.fullmatch(name):
            initial[name] = value
        elif not OF_HOST.fullmatch(name):
            others[name] = value

    config = getattr(getattr(trainer.model, "config", None), "__dict__", {})
    others["model.config"] = {name: value for name, value in config.items() if not re.match("_|transformers_version", name)}

    # A new adapter adds nothing to the output, so the first loss would not show its scale or its dropout.
    adapters = flatten({"peft_config": getattr(trainer.model, "peft_config", None)})
    binding.update((path, value) for path, value in adapters.items() if type(value) in (int, float))

    # The run gives all peers the same model, but each keeps its own reference for DPO.
    reference = getattr(trainer, "ref_model", None)
    if isinstance(reference, torch.nn.Module) and hasattr(trainer.args, "sync_ref_model"):
        binding["the checksum of ref_model"] = sum(map(_checksum, reference.parameters()))
    return Settings(binding, others, initial)


def _checksum(parameter: torch.Tensor) -> float:
    """Returns a sum that tolerates rounding. The vectors of a norm are all near 1, and would hide the other weights."""
    return float(outlines.sample(parameter).cpu().double().sum()) if parameter.dim() > 1 else 0.0
