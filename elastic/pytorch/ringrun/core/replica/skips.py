"""Refuses a script that accumulates gradients over several updates.

Torch adds a gradient that nobody has cleared to the next one, while a Replica drops it when its update ends. That changes
nothing if the script clears it before the optimizer's next step, as a loop does that skips a bad batch, or whose optimizers
take turns. So the refusal comes at that step.
"""

from __future__ import annotations

import dataclasses
import functools
import types
from typing import Any, Callable

import torch
from torch.optim import Optimizer

from ..errors import refusal
from ..model import parameters_of


@dataclasses.dataclass
class Dropped:
    """The gradient of an optimizer, which torch would still have. parameter is one of those that it belongs to."""

    update: int
    parameter: torch.Tensor


class Skips:
    """Watches the steps of some optimizers, which it knows by their positions."""

    def __init__(self, optimizers: list[Optimizer]) -> None:
        self._optimizers = optimizers
        self._stepped: set[int] = set()
        self._dropped: dict[int, Dropped] = {}
        self._steps = 0  # of the last update
        for number, optimizer in enumerate(optimizers):
            _call_before_step(optimizer, functools.partial(self._before_step, number))

    def have_all_stepped(self) -> bool:
        """Returns whether each optimizer has begun its step in this update."""
        return len(self._stepped) == len(self._optimizers)

    def before_forward(self, steps: int) -> None:
        """Puts a stand-in where each dropped gradient was, so that a zero_grad before the backward pass shows."""
        if steps != self._steps:  # the state has been replaced
            self.close()
        for dropped in self._dropped.values():
            dropped.parameter.grad = torch.ones_like(dropped.parameter)

    def after_forward(self) -> None:
        """Removes the stand-ins, and forgets the gradients that the script has cleared."""
        earlier = self._dropped
        self._dropped = {number: each for number, each in earlier.items() if _is_nonzero(each.parameter.grad)}
        for dropped in earlier.values():
            dropped.parameter.grad = None

    def end_update(self, steps: int, has_overflowed: bool) -> None:
        """Is called before the gradients of the update with this number are cleared. A GradScaler may report an overflow."""
        stepped, self._stepped = self._stepped, set()
        earlier, self._dropped = self._dropped, {}
        self._steps = steps
        if has_overflowed or len(stepped) == len(self._optimizers):
            return

        used: set[torch.Tensor] = set()  # several optimizers may have the same parameter
        for number in stepped:
            used.update(parameters_of(self._optimizers[number]))

        for number, optimizer in enumerate(self._optimizers):
            unused = [p for p in parameters_of(optimizer) if p not in used and p.grad is not None]
            smallest = next((p for p in sorted(unused, key=torch.numel) if _is_nonzero(p.grad)), None)
            if smallest is not None and all(_values_of(p.grad).isfinite().all() for p in unused):
                self._dropped[number] = earlier.get(number) or Dropped(steps, smallest)

    def close(self) -> None:
        """Forgets the dropped gradients."""
        self._dropped = {}

    def _before_step(self, number: int) -> None:
        self._stepped.add(number)
        optimizer = self._optimizers[number]
        if number in self._dropped and any(_is_nonzero(p.grad) for p in parameters_of(optimizer)):
            raise refusal(
                f"update {self._dropped[number].update} has ended without a step of {type(optimizer).__name__}, and a "
                "Replica does not add its gradient to the next. To accumulate gradients, step in every update, raise the "
                "loader's batch size, and pass micro_batch_size= to replica.batches. To skip an update on purpose, call "
                "zero_grad() of that optimizer in it"
            )


def _call_before_step(optimizer: Any, function: Callable[[], None]) -> None:
    """Optimizers have hooks since torch 2.0. A wrapper, such as that of Accelerate, lacks them, and may leave out a step."""
    while not hasattr(optimizer, "_optimizer_step_pre_hooks") and isinstance(getattr(optimizer, "optimizer", 0), Optimizer):
        optimizer = optimizer.optimizer
    if hasattr(optimizer, "_optimizer_step_pre_hooks"):
        optimizer.register_step_pre_hook(lambda *_: function())
        return

    plain = optimizer.step

    @functools.wraps(plain)
    def step(_: Any, *args: Any, **kwargs: Any) -> Any:
        function()
        return plain(*args, **kwargs)

    optimizer.step = types.MethodType(step, optimizer)  # a scheduler expects a method


def _is_nonzero(gradient: torch.Tensor | None) -> bool:
    return gradient is not None and bool(_values_of(gradient).any())


def _values_of(gradient: torch.Tensor) -> torch.Tensor:
    return gradient.coalesce().values() if gradient.is_sparse else gradient
