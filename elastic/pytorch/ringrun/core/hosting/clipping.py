"""Gradient clipping as a factor that the update applies block by block, so that the means are only read.

The result has the bits of torch.nn.utils.clip_grad_norm_. The hooks of an optimizer have private names. Tried with torch
1.13 and 2.16.
"""

from __future__ import annotations

import sys
from typing import Any

import torch
from torch.optim import SGD, Adam, AdamW, Optimizer

from ..errors import is_our_module


def measure(gradients: list[torch.Tensor], max_norm: float) -> tuple[float, torch.Tensor | None]:
    """Returns the 2-norm of dense gradients, and the factor that clips them, or None if that is 1."""
    if hasattr(torch.nn.utils, "get_total_norm"):  # since torch 2.6
        norm = torch.nn.utils.get_total_norm(gradients)
    else:
        norm = torch.stack([gradient.detach().norm(2.0) for gradient in gradients]).norm(2.0)

    factor = torch.clamp(float(max_norm) / (norm + 1e-6), max=1.0)
    return float(norm), None if factor == 1 else factor


def can_defer(optimizer: Optimizer) -> bool:
    """Returns whether the step of an optimizer runs no code of the script, which would see unclipped gradients."""
    if type(optimizer) not in (SGD, Adam, AdamW):
        return False

    base = sys.modules[Optimizer.__module__]
    for kind in ("pre", "post"):
        own = getattr(optimizer, f"_optimizer_step_{kind}_hooks", {})
        common = getattr(base, f"_global_optimizer_{kind}_hooks", {})
        if not all(is_our_module(getattr(hook, "__module__", None)) for hook in [*own.values(), *common.values()]):
            return False

    # Torch and its schedulers wrap the step. A wrapper copies the name of the module, so only its globals show its origin.
    step: Any = optimizer.step
    while step is not None:
        module = getattr(step, "__globals__", {}).get("__name__", "")
        if not module.startswith(("torch.optim.", "torch.autograd.")) and not is_our_module(module):
            return False
        step = getattr(step, "__wrapped__", None)
    return True
