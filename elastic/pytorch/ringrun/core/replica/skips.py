"""Notes an update that ends without using its gradient.

Torch would add that gradient to the next one, while a Replica drops it. A loop may skip a bad batch in this way on purpose,
so this is no refusal.
"""

from __future__ import annotations

import torch
from torch.optim import Optimizer

from ..errors import note_once
from ..model import parameters_of


class Skips:
    """Watches the steps of optimizers, which must have hooks."""

    def __init__(self, optimizers: list[Optimizer]) -> None:
        self._optimizers = optimizers
        self._count = len(optimizers)
        self._stepped: set[int] = set()
        for optimizer in optimizers:
            optimizer.register_step_pre_hook(lambda stepping, *_: self._stepped.add(id(stepping)))

    def have_all_stepped(self) -> bool:
        """Returns whether each optimizer has begun its step in this update."""
        return len(self._stepped) == self._count

    def end_update(self, steps: int) -> None:
        """Is called before the gradients of the update with this number are cleared."""
        skipped = [each for each in self._optimizers if id(each) not in self._stepped and _has_useful_gradient(each)]
        self._stepped.clear()
        if not skipped:
            return

        self._optimizers = []  # one note is enough, and looking at the gradients takes time
        note_once(
            f"update {steps} has ended without a step of {type(skipped[0]).__name__}, so its gradient is dropped, not added "
            "to the next. To accumulate gradients, step in every update, raise the loader's batch size, and pass "
            "micro_batch_size= to replica.batches. To skip an update on purpose, call optimizer.zero_grad() in it"
        )


def _has_useful_gradient(optimizer: Optimizer) -> bool:
    """Returns False for a gradient that the script has zeroed, and for one that has overflowed."""
    gradients = [p.grad for p in parameters_of(optimizer) if p.grad is not None]
    values = [each.coalesce().values() if each.is_sparse else each for each in gradients]
    return any(map(torch.any, values)) and all(each.isfinite().all() for each in values)
