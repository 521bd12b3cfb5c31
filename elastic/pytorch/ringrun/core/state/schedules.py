"""Learning rate schedulers, and what becomes of one when a resumed run asks for another length."""

from __future__ import annotations

import collections
import copy
import dataclasses
import math
import warnings
from typing import Any, Callable

import torch
from torch.optim import Optimizer, lr_scheduler

from .options import Options, are_alike, options_of

# The base class has a public name since torch 2.0.
SCHEDULERS = (getattr(lr_scheduler, "LRScheduler", None) or lr_scheduler._LRScheduler, lr_scheduler.ReduceLROnPlateau)

# The attributes that scripts compute from their number of epochs. Tried with torch 1.13 and 2.16.
LENGTHS = ("total_steps", "T_max", "T_0", "total_iters", "milestones", "_milestones", "step_size")

# A schedule ends after so many steps, where its scheduler has one of these attributes.
ENDS = ("total_steps", "T_max", "total_iters")

# The names of the options that schedulers set in an optimizer end with these.
SCHEDULED = ("lr", "momentum", "betas")


@dataclasses.dataclass
class Course:
    """A scheduler as this start of the script has made it. The methods are for the time after a load."""

    name: str
    scheduler: Any
    options: Options
    steps: int
    state: dict[str, Any]

    def has_run_out(self) -> bool:
        """Returns whether the loaded schedule is at its end."""
        last = _parts(self.scheduler)[-1]
        if isinstance(last, lr_scheduler.LambdaLR):
            return not any(last.get_last_lr())
        return any(steps_of(last) >= vars(last)[name] for name in ENDS if name in vars(last))

    def has_other_function(self, first: Options) -> bool:
        """Returns whether the function of a LambdaLR, which the state lacks, gives another result than in its last step.

        Args:
            first: The scheduler's options when the run began, as far as they are known.
        """
        scheduler = self.scheduler
        if type(scheduler) is not lr_scheduler.LambdaLR:
            return False

        # The rate shows that result only if the training has set neither the rate nor its base.
        first_base = first.get(".base_lrs", self.options.get(".base_lrs"))
        has_first_base = are_alike(options_of(scheduler).get(".base_lrs"), first_base)
        is_in_charge = bool(scheduler.get_last_lr()[0] == scheduler.optimizer.param_groups[0]["lr"])
        if not has_first_base or not is_in_charge:
            return False

        function = copy.copy(scheduler.lr_lambdas[0])  # a callable object may count its calls
        try:
            at_start = function(self.steps)
            at_last = function(scheduler.last_epoch)
        except Exception:  # it may need a variable that the loop sets
            return False

        # A function that follows the script's variables, and not only its argument, would seem to have changed.
        is_of_step = at_start != at_last and _has_factor(self.state, at_start)
        return bool(is_of_step and not _has_factor(scheduler.state_dict(), at_last))

    def can_repeat(self) -> bool:
        """Returns whether this schedule can be stepped to the place of the loaded state."""
        if isinstance(self.scheduler, lr_scheduler.ReduceLROnPlateau):  # its steps need the run's metrics
            return False
        return bool(self.steps <= steps_of(self.scheduler) <= self.state.get("total_steps", math.inf))

    def repeat(self) -> None:
        """Steps it to that place."""
        steps = steps_of(self.scheduler)
        for name in set(LENGTHS).difference(self.state):  # of another kind of scheduler
            vars(self.scheduler).pop(name, None)
        self.scheduler.load_state_dict(self.state)

        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            for _ in range(steps - self.steps):
                self.scheduler.step()


@dataclasses.dataclass
class Plan:
    """The schedulers of one optimizer, and its options before their steps. Each builds on the rate that the others set."""

    optimizer: Optimizer
    options: list[dict[str, Any]]
    courses: list[Course]

    def follow(self, has_changed: Callable[[Course], bool]) -> str:
        """Repeats the steps of a schedule that has changed. Returns a note on that, or nothing."""
        changed = [each for each in self.courses if has_changed(each)]
        if not changed or not all(each.can_repeat() for each in self.courses):
            return ""

        groups = self.optimizer.param_groups
        before = float(groups[0]["lr"])
        for group, options in zip(groups, self.options):
            group.update(options)

        # Most schedulers multiply the rate, in any order. A LambdaLR replaces it.
        for course in sorted(self.courses, key=lambda each: not isinstance(each.scheduler, lr_scheduler.LambdaLR)):
            course.repeat()

        scheduler = changed[0].scheduler
        return (
            f"{type(scheduler).__name__} has a different length or course than in the checkpoint, and follows the new "
            f"schedule from its step {steps_of(scheduler)} on: the learning rate goes from {before:.3g} to "
            f"{float(groups[0]['lr']):.3g}"
        )


class Plans:
    """Lets a resumed run follow the schedule that it was started with, from the step that the checkpoint has reached."""

    def __init__(self) -> None:
        self._plans: list[Plan] = []
        self._known: set[int] = set()  # the ids of their schedulers, and of those within these

    def note(self, objects: dict[str, Any]) -> None:
        """Remembers the new schedulers among some named objects, before they have made a step."""
        new = {name: each for name, each in objects.items() if isinstance(each, SCHEDULERS) and id(each) not in self._known}
        self._known.update(id(part) for each in new.values() for part in _parts(each)[1:])

        courses = collections.defaultdict(list)
        for name, each in new.items():
            if id(each) not in self._known and hasattr(each, "optimizer"):
                course = Course(name, each, options_of(each), steps_of(each), _copy(each.state_dict()))
                courses[each.optimizer].append(course)
            self._known.add(id(each))

        for optimizer, own in courses.items():
            options = [{key: group[key] for key in group if key.endswith(SCHEDULED)} for group in optimizer.param_groups]
            self._plans.append(Plan(optimizer, _copy(options), own))

    def follow(self, has_changed: Callable[[Course], bool]) -> list[tuple[Plan, str]]:
        """Is called when a state has been loaded. Returns the plans that have replaced its schedules, with notes."""
        results = [(plan, plan.follow(has_changed)) for plan in self._plans]
        self._plans.clear()
        self._known.clear()
        return [(plan, text) for plan, text in results if text]


def is_scheduler(value: Any) -> bool:
    """Returns whether a value is a scheduler of torch, or looks like that of another library."""
    has_methods = hasattr(value, "step") and hasattr(value, "state_dict")
    return isinstance(value, SCHEDULERS) or (has_methods and isinstance(getattr(value, "optimizer", None), Optimizer))


def lengths_in(options: Options) -> Options:
    """Returns the lengths among the options of a scheduler, also those of the schedulers that it combines."""
    return {path: value for path, value in options.items() if path.rpartition(".")[2] in LENGTHS}


def steps_of(scheduler: Any) -> int:
    """Returns how often a scheduler has been stepped."""
    return int(next((part.last_epoch for part in _parts(scheduler) if hasattr(part, "last_epoch")), 0))


def _parts(scheduler: Any) -> list[Any]:
    """Returns a scheduler, and those that SequentialLR or ChainedScheduler has combined in it."""
    found = [scheduler]
    for inner in getattr(scheduler, "_schedulers", ()):
        found += _parts(inner)
    return found


def _has_factor(state: dict[str, Any], factor: float) -> bool:
    """Returns whether the last step of a LambdaLR has had a factor. Tried with torch 1.13 and 2.16."""
    return math.isclose(state["base_lrs"][0] * factor, state["_last_lr"][0], rel_tol=1e-6)


def _copy(value: Any) -> Any:
    """Is like deepcopy, but leaves other objects alone. A scheduler may refer to the model."""
    if type(value) is dict:
        return {key: _copy(item) for key, item in value.items()}
    if type(value) is list:
        return list(map(_copy, value))
    return value.clone() if torch.is_tensor(value) else value
