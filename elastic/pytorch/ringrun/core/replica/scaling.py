"""The GradScaler among the declared objects, if there is one.

It is part of the state, for repeated steps, newcomers and checkpoints. Gradients travel without its scale.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import torch

from ..devices import GradScaler
from ..errors import refusal
from ..model import parameters_of


class Scaling:
    """Scales the losses, unless the script has done that itself."""

    def __init__(self, scaler: Any) -> None:
        self._scaler = scaler
        self._results: list[tuple[Any, Any]] = []  # of the script's calls of scale, with their arguments
        self._scale = 0.0  # of the last loss

    @staticmethod
    def among(objects: Iterable[Any]) -> Scaling | None:
        """Returns the Scaling for the enabled GradScaler among some objects."""
        scalers = [each for each in objects if isinstance(each, GradScaler) and each.is_enabled()]
        if len(scalers) > 1:
            raise refusal("Replica got several GradScalers: use one for all optimizers")
        return Scaling(scalers[0]) if scalers else None

    def watch(self) -> None:
        """Records the script's calls of this scaler's scale method, until its backward pass."""

        def scale(outputs: Any) -> Any:
            result = type(self._scaler).scale(self._scaler, outputs)
            self._results.append((result, outputs))
            return result

        self._scaler.scale = scale

    def unwatch(self) -> None:
        """Ends watch."""
        vars(self._scaler).pop("scale", None)
        self._results = []

    def scale(self, loss: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor, float]:
        """Returns the script's loss with and without the scale, and the scale."""
        results = self._results
        self.unwatch()
        self._scale = self._scaler.get_scale()
        for scaled, plain in results:
            if scaled is loss:
                return scaled, plain, self._scale
        if results:
            raise refusal(
                "the script has called scaler.scale, but this loss is not the result: "
                "write replica.backward(scaler.scale(loss)), with the sum of all terms as the loss"
            )
        return self._scaler.scale(loss), loss, self._scale

    def has_overflowed(self) -> bool:
        """Returns whether the scaler has lowered its scale since the last loss."""
        return bool(self._scaler.get_scale() < self._scale)

    def unscale(self, optimizers: list[torch.optim.Optimizer]) -> None:
        """Divides the gradients by the scale."""
        for optimizer in _with_gradients(optimizers):
            self._scaler.unscale_(optimizer)

    def step(self, optimizers: list[torch.optim.Optimizer]) -> None:
        """Steps the optimizers whose gradients have not overflowed, and adapts the scale."""
        active = _with_gradients(optimizers)
        for optimizer in active:
            self._scaler.step(optimizer)
        if active:
            self._scaler.update()


def _with_gradients(optimizers: list[torch.optim.Optimizer]) -> list[torch.optim.Optimizer]:
    return [each for each in optimizers if any(p.grad is not None for p in parameters_of(each))]
