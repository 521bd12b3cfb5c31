"""Learning rate schedulers, and what becomes of one when a resumed run asks for another length."""

from __future__ import annotations

import copy
import dataclasses
import gc
import json
import warnings
from typing import Any, Iterable

import torch
from torch.optim import lr_scheduler

from ..core.devices import GradScaler
from ..core.errors import note, refusal
from ..core.serial import encode

# The base class has a public name since torch 2.0.
SCHEDULERS = (getattr(lr_scheduler, "LRScheduler", None) or lr_scheduler._LRScheduler, lr_scheduler.ReduceLROnPlateau)

# The attributes that scripts compute from their number of epochs. Tried with torch 1.13 and 2.13.
LENGTHS = ("total_steps", "T_max", "T_0", "total_iters", "milestones", "_milestones", "step_size")


def find_schedulers(optimizers: list[torch.optim.Optimizer]) -> list[Any]:
    """Returns the schedulers of some optimizers, and any GradScaler, in the same order on all peers."""
    gc.collect()
    everything = gc.get_objects()
    kinds = {kind for kind in set(map(type, everything)) if issubclass(kind, (GradScaler, *SCHEDULERS))}

    found = []
    for each in everything:
        if type(each) not in kinds:
            continue
        if each.is_enabled() if isinstance(each, GradScaler) else getattr(each, "optimizer", None) in optimizers:
            found.append(each)
    return sorted(found, key=lambda each: (type(each).__name__, json.dumps(encode(each.state_dict(), []))))


@dataclasses.dataclass
class Plan:
    """A scheduler as this start of the script has made it."""

    scheduler: Any
    lengths: list[Any]
    state: dict[str, Any]
    groups: list[dict[str, Any]]


class Plans:
    """Lets a resumed run follow the schedule that it was started with, from the step that the checkpoint has reached."""

    def __init__(self) -> None:
        self._plans: dict[int, Plan] = {}

    def note(self, objects: Iterable[Any]) -> None:
        """Remembers the schedulers among some objects, before they have made a step."""
        for each in objects:
            if isinstance(each, SCHEDULERS) and id(each) not in self._plans and _lengths(each):
                groups = [{**group, "params": None} for group in each.optimizer.param_groups]
                self._plans[id(each)] = Plan(each, _lengths(each), copy.deepcopy(each.state_dict()), groups)

    def follow(self) -> None:
        """Runs each scheduler whose length a checkpoint has changed again, with its own length."""
        inner = {id(part) for plan in self._plans.values() for part in _parts(plan.scheduler)[1:]}
        for key, plan in self._plans.items():
            if key not in inner and _lengths(plan.scheduler) != plan.lengths:
                _replay(plan)
        self._plans.clear()


def _parts(scheduler: Any) -> list[Any]:
    """Returns a scheduler, and those that SequentialLR or ChainedScheduler has combined in it."""
    found = [scheduler]
    for inner in getattr(scheduler, "_schedulers", ()):
        found += _parts(inner)
    return found


def _lengths(scheduler: Any) -> list[Any]:
    found = []
    for part in _parts(scheduler):
        found += [copy.copy(vars(part)[name]) for name in LENGTHS if name in vars(part)]
    return found


def _steps(scheduler: Any) -> int:
    return int(next(part.last_epoch for part in _parts(scheduler) if hasattr(part, "last_epoch")))


def _replay(plan: Plan) -> None:
    scheduler = plan.scheduler
    name = type(scheduler).__name__
    groups = scheduler.optimizer.param_groups
    steps = _steps(scheduler)
    before = float(groups[0]["lr"])
    if steps > plan.state.get("total_steps", steps):
        raise refusal(
            f"the run has made {steps} steps, but the schedule of {name} has fewer: "
            "train for more epochs, or use -checkpoint-anew"
        )

    scheduler.load_state_dict(plan.state)
    for group, first in zip(groups, plan.groups):
        group.update((key, value) for key, value in first.items() if key.endswith(("lr", "momentum", "betas")))
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        for _ in range(steps - _steps(scheduler)):
            scheduler.step()

    note(
        f"{name} has a different length than in the checkpoint, and follows the new schedule from its step {steps} on: "
        f"the learning rate goes from {before:.3g} to {float(groups[0]['lr']):.3g}"
    )
