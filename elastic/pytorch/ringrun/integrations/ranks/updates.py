"""Follows the updates of a rank with a large model, whose heap then keeps the pages that every step needs.

It needs the hooks for all optimizers, which torch has from version 2.0 on.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Any, Protocol

import torch
from torch.optim import Optimizer

from ...core import heap
from ...core.modes import is_compiling
from ...core.serial import is_tensor


class Observer(Protocol):
    """Is called around the step of each optimizer, if the model is large."""

    def before_update(self, optimizer: Optimizer) -> None: ...

    def after_update(self, optimizer: Optimizer) -> None: ...


class Updates:
    """Follows the optimizers of a script.

    Attributes:
        model_bytes: The size of the largest model, if that is large; otherwise 0.
        trained_bytes: Likewise without the frozen parameters.
    """

    def __init__(self) -> None:
        self.model_bytes = 0
        self.trained_bytes = 0
        self.observers: list[Observer] = []
        self._heap: heap.Heap | None = None

    def add_model(self, parameters: Iterable[torch.Tensor]) -> None:
        """Is called with the parameters of a model that the script is about to train."""
        on_cpu = [p for p in parameters if is_tensor(p) and p.is_cpu]
        total = sum(map(_bytes_of, on_cpu))
        hooks = sys.modules["torch.optim.optimizer"]
        if total < heap.LEAST_BYTES or not hasattr(hooks, "register_optimizer_step_post_hook"):
            return

        self.model_bytes = max(self.model_bytes, total)
        self.trained_bytes = max(self.trained_bytes, sum(_bytes_of(p) for p in on_cpu if p.requires_grad))
        if self._heap is not None:
            return

        self._heap = heap.Heap(total)
        hooks.register_optimizer_step_pre_hook(self._before_step)
        hooks.register_optimizer_step_post_hook(self._after_step)

    def _before_step(self, optimizer: Optimizer, *_: Any) -> None:
        if is_compiling():
            return
        for observer in self.observers:
            observer.before_update(optimizer)

    def _after_step(self, optimizer: Optimizer, *_: Any) -> None:
        if is_compiling() or self._heap is None:
            return
        self._heap.step()
        for observer in self.observers:
            observer.after_update(optimizer)


updates = Updates()


def _bytes_of(tensor: torch.Tensor) -> int:
    return int(tensor.numel() * tensor.element_size())
