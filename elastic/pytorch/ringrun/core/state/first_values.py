"""Decides what a resumed script has changed, by comparing its start with that of the run.

A state mixes settings with progress, and loading replaces both. The loaded state cannot show what the script has changed,
since training may change any value too. So the state also has the values with which the run began. A schedule that begins
with another length is followed. The subclass in changed_settings.py deals with all other settings.
"""

from __future__ import annotations

import json
import zlib
from typing import Any, Callable, TypedDict

from torch.optim import Optimizer

from ..errors import note
from .options import Options, options_of
from .schedules import SCHEDULED, SCHEDULERS, Course, Plan, Plans, lengths_in, steps_of

MOST_NAMED = 20  # in the note

# These attributes of a scheduler repeat the optimizer's rates.
RATES = (".base_lrs", "._last_lr")


class Record(TypedDict, total=False):
    """How a start of the script has begun. Checkpoints contain these keys, and those before 0.7.0 lack some or all.

    Attributes:
        command: A hash of what is known to decide the length of the run.
        place: Shows how far the script has come by loading a checkpoint of its own.
        parts: The options of each object, by its name.
        seed, rank, draws, weights, tensors, names: See ChangedSettings.
    """

    command: int
    place: list[int]
    parts: dict[str, Options]
    seed: int
    rank: int
    draws: int
    weights: list[list[float]]
    tensors: dict[str, Any]
    names: dict[str, list[str]]


class FirstValues:
    """The values with which the run began, and those of this start.

    Attributes:
        stored: The run's Record as JSON. It is empty if the checkpoint is from a release before 0.6.0.
    """

    def __init__(self) -> None:
        self.stored = ""
        self.plans = Plans()
        self._objects: Callable[[], dict[str, Any]] = dict
        self._own = Record(command=0, place=[], parts={})

    def begin(self, objects: Callable[[], dict[str, Any]], start: int, command: Any) -> None:
        """Is called before a state is loaded.

        Args:
            objects: Returns the optimizers, the schedulers and any dicts of other options, by name.
            start: The step or the epoch at which the loop begins. A checkpoint of its own may have moved that.
            command: Plain values that change with the length of the run, and are the same in each start otherwise.
        """
        self._objects = objects
        found = objects()
        self.plans.note(found)

        place = [start]
        place += [int(bool(each.state)) for each in found.values() if isinstance(each, Optimizer)]
        place += [steps_of(each) for each in found.values() if isinstance(each, SCHEDULERS)]
        parts = {name: options_of(each) for name, each in found.items()}
        self._own = Record(command=zlib.crc32(json.dumps(command).encode()), place=place, parts=parts)
        self.stored = json.dumps(self._own)

    def resume(self, is_reporter: bool) -> None:
        """Is called when a checkpoint without a Record is in place. It follows new schedules, and names what is replaced."""
        notes = [text for _, text in self.plans.follow(lambda course: self._has_changed(course, Record()))]
        notes += _note_on(self._other_lengths(self._objects()))
        self.stored = json.dumps(self._own)  # the next start is compared with this one

        for text in notes if is_reporter else ():
            note(text)

    def _has_changed(self, course: Course, first: Record) -> bool:
        """Returns whether this start has made another schedule than the run began with."""
        own = lengths_in(course.options)
        loaded = lengths_in(options_of(course.scheduler))
        recorded = first.get("parts", {}).get(course.name)

        if own != loaded and recorded is not None:
            # A script that has resumed by itself begins with what training has made of its schedule.
            old = lengths_in(recorded)
            return own != old and (self._own["place"] == first["place"] or old == loaded)

        # Nothing records a function, or a scheduler that the loop creates. These count as unchanged without another sign.
        has_other_command = first.get("command", self._own["command"]) != self._own["command"]
        has_sign = has_other_command or course.has_run_out()
        if own != loaded:
            return has_sign
        return has_sign and course.has_other_function(recorded or {})

    def _adopt(self, plan: Plan, objects: dict[str, Any], first: Record) -> None:
        """Makes a new schedule that of the run's beginning, since it has been stepped from there."""
        for name, own in self._own["parts"].items():
            if any(objects.get(name) is course.scheduler for course in plan.courses):
                first["parts"][name] = own
            elif objects.get(name) is plan.optimizer:
                first["parts"].get(name, {}).update((path, own[path]) for path in own if path.endswith(SCHEDULED))

    def _other_lengths(self, objects: dict[str, Any]) -> list[str]:
        """Describes the lengths of schedules that a checkpoint without a Record has replaced."""
        texts = []
        for name, options in self._own["parts"].items():
            loaded = options_of(objects.get(name, {}))
            for path, own in lengths_in(options).items():
                if loaded.get(path, own) != own:
                    texts.append(_describe(name + path, loaded[path], own))
        return texts


def name_optimizers(optimizers: list[Optimizer]) -> dict[str, Any]:
    """Returns optimizers by the names that they have in a note."""
    return {f"optimizers[{i}]" if i else "optimizer": each for i, each in enumerate(optimizers)}


def _describe(name: str, loaded: Any, own: Any) -> str:
    shown = [f"{value:.9g}" if isinstance(value, float) else f"{value!r:.80}" for value in (loaded, own)]
    return f"{name} = {shown[0]} (the script has {shown[1]})"


def _note_on(replaced: list[str]) -> list[str]:
    """Returns one note, or none if nothing is replaced."""
    if not replaced:
        return []
    if len(replaced) > MOST_NAMED:
        replaced = [*replaced[:MOST_NAMED], f"{len(replaced) - MOST_NAMED} more"]
    return [
        "the checkpoint replaces settings that this script or training has changed. "
        f"Training continues with {', '.join(replaced)}. "
        "To train with the script's values, set them during training, or start a new run"
    ]
