"""The script's GradScalers: the losses that they have scaled, and copies of their state.

state_dict would not do for a copy. It waits for the device, and lacks how far the scaler has come within its step.
"""

from __future__ import annotations

import collections
import copy
import dataclasses
import functools
from collections.abc import Iterable
from typing import Any

import torch

from ..core.devices import GradScaler
from ..core.modes import uncompiled

MOST_LOSSES = 16  # that wait for their backward passes


@dataclasses.dataclass
class ScaledLoss:
    """One call of GradScaler.scale."""

    scaler: Any
    plain: torch.Tensor
    scaled: torch.Tensor


def watch_scaling() -> collections.deque[ScaledLoss]:
    """Wraps GradScaler.scale, and returns the queue that gets its calls. Tried with torch 2.16."""
    calls: collections.deque[ScaledLoss] = collections.deque(maxlen=MOST_LOSSES)
    plain = GradScaler.scale

    @functools.wraps(plain)
    def scale(scaler: Any, outputs: Any) -> Any:
        result = plain(scaler, outputs)
        if result is not outputs and isinstance(outputs, torch.Tensor):
            calls.append(ScaledLoss(scaler, outputs, result))
        return result

    GradScaler.scale = uncompiled(scale)
    return calls


def is_scaler(value: object) -> bool:
    """Returns whether a value is a GradScaler."""
    return issubclass(type(value), GradScaler)


def copy_state(scaler: Any) -> dict[str, Any]:
    """Returns a copy of the attributes of a scaler."""
    return dict(_copied(vars(scaler)))


def restore_state(scaler: Any, state: dict[str, Any]) -> None:
    """Is the reverse of copy_state."""
    vars(scaler).update(_copied(state))


def has_backed_off(scaler: Any, earlier: dict[str, Any]) -> bool:
    """Returns whether a scaler has lowered its scale since copy_state, as it does after an overflow."""
    before = object.__new__(type(scaler))
    restore_state(before, earlier)
    return bool(scaler.get_scale() < before.get_scale())


def unscaled_by(scaler: Any, optimizers: Iterable[Any]) -> list[Any]:
    """Returns the optimizers whose gradients a scaler has unscaled, and that it has not stepped yet."""
    states = vars(scaler).get("_per_optimizer_states", {})  # in torch 1.13 to 2.16, unless the scaler is disabled
    return [each for each in optimizers if id(each) in states and states[id(each)]["stage"].name == "UNSCALED"]


def _copied(value: Any) -> Any:
    if isinstance(value, torch.Tensor):
        return value.clone()
    if not isinstance(value, dict):
        return value

    result = copy.copy(value)
    result.update((key, _copied(item)) for key, item in value.items())
    return result
