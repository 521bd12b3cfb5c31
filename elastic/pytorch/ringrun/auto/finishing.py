"""Completes a step whose state was saved before the script had come to its next batch.

That happens after a break, in an evaluation within the loop, and after an exception. The script begins the step again
with the variables from its start, so its counters and schedulers advance as they did. It gets the results that the
step has had, and makes only the updates that were missing.
"""

from __future__ import annotations

import math
import warnings
from collections.abc import Sequence
from typing import Any

import torch

from ..core.buffers import BufferValues, assign
from ..core.model import is_same
from ..core.modes import Mode
from . import values
from .loop import Backward
from .reducer import set_loss
from .snapshots import Snapshot, Targets, copies_by_number
from .state import WEIGHTS, State, Unfinished

IN_PLACE = set("add_ sub_ mul_ div_ lerp_ addcmul_ addcdiv_ __iadd__ __isub__ __imul__ __idiv__ __itruediv__".split())


class NoSecondUpdate(Mode):
    """Leaves out arithmetic in place on some tensors, so that the rest of the step reads what it did the first time."""

    def __init__(self, tensors: list[torch.Tensor]) -> None:
        super().__init__()
        self._addresses = {tensor.data_ptr() for tensor in tensors}

    def call(self, func: Any, name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        if name in IN_PLACE and values.is_tensor(args[0]) and args[0].data_ptr() in self._addresses:
            return args[0]
        return func(*args, **kwargs)


class Finishing:
    """Such a step, from the moment that the script has loaded its state."""

    def __init__(self, state: State, unfinished: Unfinished) -> None:
        self._state = state
        self._unfinished = unfinished
        self._gradients = copies_by_number(state.gradients.pending)
        for i in unfinished.unscaled.keys() & self._gradients.keys():
            self._gradients[i].mul_(unfinished.unscaled[i])
        self._buffers = state.buffers.capture()
        self._gathered = iter(unfinished.gathered)

        tensors = []
        for variable, found in state.tensors_by_variable().items():
            tensors += [tensor for _, tensor in found] if variable in unfinished.updated else []
        self._updated = Snapshot(Targets(tensors=tensors))
        self._guard = NoSecondUpdate(tensors)
        if tensors:
            self._guard.start()
        warnings.filterwarnings("ignore", r"Detected call of `lr_scheduler\.step\(\)` before")

    def backward(self, run: Backward, loss: torch.Tensor | None) -> None:
        """Stands for a backward pass."""
        state = self._state
        losses = self._unfinished.losses
        made = state.loop.step.backwards
        state.gradients.discard(run)
        state.buffers.restore(self._buffers)
        state.buffers.restore(BufferValues(None, self._unfinished.buffers))  # the script is about to change them again

        if made < len(losses):
            state.loop.loss = losses[0]
            if loss is not None:
                set_loss(loss, losses[made])
        if made + 1 == len(losses) and WEIGHTS not in self._unfinished.updated:
            zeros = state.gradients.current()
            state.gradients.adopt(self._gradients)
            state.gradients.show({**zeros, **state.gradients.current()})

        if self._unfinished.overflowed:  # the scaler must skip the update again
            for gradient in state.gradients.current().values():
                gradient.mul_(math.nan)

    def is_due(self) -> bool:
        """Returns whether the script has come to the batch of that step. It may first leave others out, as it did then."""
        step = self._state.loop.step
        return bool(step.batches and (step.backwards or not self._unfinished.losses))

    def may_update(self) -> bool:
        """Returns whether the step of an optimizer that the script calls now is missing."""
        updates = self._state.loop.step.updates
        if updates == self._unfinished.updates:
            self._restore_buffers()
        return updates > self._unfinished.updates

    def gather(self, tensors: list[torch.Tensor]) -> list[torch.Tensor]:
        """Stands for Ring.gather."""
        return [whole.to(part.device) for whole, part in zip(next(self._gathered, tensors), tensors)]

    def end(self) -> None:
        """Undoes what the script has done a second time to its own tensors, such as a moving average."""
        self._guard.stop()
        self._updated.restore()
        self._restore_buffers(untouched_too=True)

    def _restore_buffers(self, untouched_too: bool = False) -> None:
        """Gives the buffers that were changed again their first results. The script may have read updated weights."""
        for i, before in self._unfinished.buffers.items():
            buffer = self._state.buffers.watched[i].entry.tensor
            if untouched_too or not is_same(buffer, before):
                assign(buffer, self._buffers.watched[i])
