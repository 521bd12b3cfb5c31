"""The gradients of parameters that Trainer's optimizer has, but not its model, such as those of a classifier in a loss.

Trainer clears only the gradients of its model. The others add up from update to update, unless the script clears them. A
session clears all, so they are kept here.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import torch

from ...core.errors import refusal
from ...core.model import parameters_of


class OuterGradients:
    """These gradients, for one training.

    Attributes:
        kept: What the last update has left in p.grad, by the index in parameters. It is part of the state.
    """

    def __init__(self, model: torch.nn.Module, optimizer: torch.optim.Optimizer) -> None:
        inner = set(model.parameters())
        self.parameters = [p for p in parameters_of(optimizer) if p not in inner]
        self.kept: dict[int, torch.Tensor] = {}

    def keep(self) -> None:
        """Is called before the session commits an update."""
        self.kept = {i: p.grad.detach().clone() for i, p in enumerate(self.parameters) if p.grad is not None}

    @contextlib.contextmanager
    def watching(self) -> Iterator[list[bool]]:
        """Surrounds a step. The list then shows for each parameter whether the step has cleared its gradient."""
        gradients = [p.grad for p in self.parameters]
        for p in self.parameters:
            p.grad = torch.ones_like(p)

        cleared: list[bool] = []
        try:
            yield cleared
        finally:
            for p, gradient in zip(self.parameters, gradients):
                cleared.append(p.grad is None or not p.grad.any())
                p.grad = gradient

    def add_kept(self, batch: int, cleared: list[bool]) -> None:
        """Is called for each batch of an update, once p.grad has the gradient of all. cleared is from its step."""
        if batch and any(cleared):
            raise refusal("training_step clears gradients within an update: do that in a callback's on_step_end")
        if batch:
            return

        for i, kept in self.kept.items():
            p = self.parameters[i]
            if not cleared[i]:
                earlier = kept.to(p.device, copy=True)
                p.grad = earlier if p.grad is None else earlier.add_(p.grad)
