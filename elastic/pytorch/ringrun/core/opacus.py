"""Opacus, whose privacy rests on random numbers that nobody else knows."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import torch

from .errors import refusal


def refuse(parameters: Iterable[torch.Tensor], optimizers: Iterable[Any]) -> None:
    """Refuses a model or an optimizer that Opacus has prepared."""
    optimizers = list(optimizers)
    optimizers += [getattr(each, "optimizer", None) for each in optimizers]  # Accelerate and Lightning wrap theirs

    adds_noise = any(hasattr(each, "noise_multiplier") and hasattr(each, "max_grad_norm") for each in optimizers)
    if adds_noise or any(hasattr(p, "grad_sample") for p in parameters):
        raise refusal(
            "Opacus cannot keep its guarantee here: ringrun seeds the generators from which it draws its batches and its "
            "noise, and sends gradients before it has added that noise. Remove Opacus, and use ringrun's own differential "
            "privacy: see docs/run/privacy.md"
        )
