"""Gives effect to the settings that a resumed script has changed, or refuses them by name.

Each value has three versions: at the start of the run, in the checkpoint, and at the start of this script. The script has
changed it if the first and the last differ.

    what the script has changed                  what happens
    an option of an optimizer or a scheduler     it takes effect
    a plain value that training has left alone   it takes effect
    a value that training has changed too        it is refused, since neither version is right
    a tensor, or the seed                        it is refused, since the weights have been trained with it

A value that may be a time or a random number is not a setting, so the run keeps its own; see literals.py.
"""

from __future__ import annotations

import collections
import dataclasses
import json
import os
import random
import sys
from typing import Any, Callable

import torch
from torch.optim import Optimizer

from ..buffers import Norm
from ..environment import resumes_anyway
from ..errors import note, refusal
from ..seeds import host_generators, mix
from . import literals, outlines
from .declared import Declared
from .first_values import MOST_NAMED, RATES, FirstValues, Record
from .options import DEPTH, MOST_ITEMS, Options, are_alike, options_of, set_options
from .schedules import Course, is_scheduler, lengths_in, steps_of

COMPARED_WEIGHTS = 16
SYSTEM_SEEDS = 1 << 32  # the seeds that torch takes from the system have 64 bits


@dataclasses.dataclass
class Versions:
    """A value at the start of the run, in the checkpoint, and at the start of this script. A tensor is a Sketch."""

    name: str
    first: Any
    loaded: Any
    own: Any

    def is_written(self) -> bool:
        """Returns whether both starts have had it from the script's author."""
        return literals.is_written(self.first) and literals.is_written(self.own)

    def describe(self) -> str:
        """Returns the name and the change."""
        if isinstance(self.first, dict) or isinstance(self.own, dict):
            return self.name
        return f"{self.name} from {_show(self.first)} to {_show(self.own)}"


class ChangedSettings(FirstValues):
    """The FirstValues of a Replica and of -elastic.

    Its Record also has these keys, which older checkpoints lack:

        seed      that of torch, unless the script has passed its own to ringrun
        rank      RANK in the process that has had this seed
        draws     a hash of the global generators that the script has drawn from
        weights   summaries of some of the first weights
        tensors   a Sketch of each buffer and each declared tensor, by name
        names     the keys of each declared dict

    Attributes:
        applied: The names of the objects that have got other settings than those of the checkpoint.
    """

    def __init__(self, declared: Declared) -> None:
        super().__init__()
        self.applied: set[str] = set()
        self._declared = declared
        self._dicts: dict[str, dict[Any, Any]] = {}  # the declared ones, as this script has made them
        self._compares_variables = False
        self._is_reporter = False

    def begin(self, objects: Callable[[], dict[str, Any]], start: int, command: Any) -> None:
        declared = self._declared.objects()
        plain = {name: each for name, each in declared.items() if not isinstance(each, torch.nn.Module)}
        super().begin(lambda: {**plain, **objects()}, start, command)

        self._dicts = {name: dict(each) for name, each in declared.items() if isinstance(each, dict)}
        weights = list(self._declared.model.trained)
        self._own["draws"] = _digest_of_draws()
        self._own["weights"] = list(map(outlines.summary_of, weights[:: len(weights) // COMPARED_WEIGHTS + 1]))
        self._own["tensors"] = {name: literals.sketch(each) for name, each in self._tensors().items()}
        self._own["names"] = {name: list(map(repr, each)) for name, each in self._dicts.items()}
        self.stored = json.dumps(self._own)

    def keep_tensors(self, is_kept: Callable[[str], bool]) -> None:
        """Leaves the other tensors out of the Record. It is called after begin."""
        self._own["tensors"] = {name: each for name, each in self._own["tensors"].items() if is_kept(name)}
        self.stored = json.dumps(self._own)

    def note_seed(self, seed: int | None) -> None:
        """Adds the seed that the script has given to torch, if the run follows that. It is called after begin."""
        if seed is not None:
            rank = os.environ.get("RANK", "")
            self._own["seed"] = seed
            self._own["rank"] = int(rank) if rank.isdigit() else 0
            self.stored = json.dumps(self._own)

    def resume(self, is_reporter: bool) -> None:
        """Is called when the state of a checkpoint is in place.

        Raises:
            Error: If the script has changed a setting that cannot take effect.
        """
        self._is_reporter = is_reporter
        if not self.stored:  # nothing is known of the run's start
            super().resume(is_reporter)
            return

        first: Record = {**self._own, **json.loads(self.stored), "command": self._own["command"]}
        recorded: Record = json.loads(self.stored)
        objects = self._objects()
        outcome = _Outcome()

        for plan, text in self.plans.follow(lambda course: self._has_changed(course, recorded)):
            self._adopt(plan, objects, first)
            self.applied.update(course.name for course in plan.courses)
            outcome.notes.append(text)

        for name, each in objects.items():
            self._compare_options(name, each, first, outcome)
        self._compares_variables = self._begins_afresh(first)
        if self._compares_variables:
            self._add_new_keys(objects, first)
            self._compare_tensors(first, outcome)
            self._compare_seed(first, outcome)

        self._conclude(outcome)
        self.stored = json.dumps(first)

    def compare_variables(self, starts: list[Versions]) -> None:
        """Refuses another first value for a variable that training has changed. Only the first call after resume counts."""
        if not self._compares_variables:
            return
        self._compares_variables = False

        outcome = _Outcome()
        for each in starts:
            is_new = not literals.are_same(each.own, each.first) and not literals.are_same(each.own, each.loaded)
            if is_new and each.is_written():
                outcome.refused.append(each)
        self._conclude(outcome)

    # The start as a whole.

    def _begins_afresh(self, first: Record) -> bool:
        """Returns False for a script that has loaded a checkpoint of its own, whose values are progress."""
        return self._own["place"] == first["place"]

    def _repeats_draws(self, first: Record) -> bool:
        """Returns whether this start has drawn the random numbers of the run's, so that they explain no difference."""
        has_same_weights = all(map(outlines.are_close, self._own["weights"], first["weights"]))
        return self._own["draws"] == first["draws"] and has_same_weights

    # Plain values.

    def _has_changed(self, course: Course, first: Record) -> bool:
        """Also counts the other options of the scheduler, and the rates of its optimizer."""
        if super()._has_changed(course, first):
            return True
        if self._own["place"] != first.get("place"):
            return False

        paths = {course.name: course.options.keys() - lengths_in(course.options).keys()}
        for name, each in self._objects().items():
            # The scheduler may have a wrapper of the optimizer.
            if isinstance(each, Optimizer) and each.param_groups is course.scheduler.optimizer.param_groups:
                paths[name] = {path for path in self._own["parts"][name] if path.endswith(("lr", "_momentum"))}

        for name, compared in paths.items():
            own, old = self._own["parts"].get(name, {}), first["parts"].get(name, {})
            if any(not are_alike(own[path], old[path]) for path in compared & old.keys() if not path.endswith(RATES)):
                return True
        return False

    def _compare_options(self, name: str, owner: Any, first: Record, outcome: _Outcome) -> None:
        own_options = self._own["parts"].get(name, {})
        recorded = first["parts"][name] = {**own_options, **first["parts"].get(name, {})}
        differing = [path for path, own in own_options.items() if not are_alike(own, recorded[path])]
        loaded = options_of(owner) if differing else {}

        wanted: Options = {}
        for path in differing:
            value = Versions(name + path, recorded[path], loaded.get(path), own_options[path])
            if path not in loaded or path.endswith("._last_lr") or isinstance(value.first, dict):  # 0.6.0 has summaries
                continue

            verdict = self._judge(owner, value, first)
            if verdict == outcome.APPLY:
                wanted[path] = value.own
            outcome.add(verdict, value)
            if verdict in (outcome.APPLY, outcome.REFUSE) or are_alike(value.own, value.loaded):
                recorded[path] = value.own

        if wanted:
            set_options(owner, wanted)
            self.applied.add(name)

    def _judge(self, owner: Any, value: Versions, first: Record) -> str | None:
        """Returns what becomes of a plain value that begins differently. With None it is not a setting."""
        is_untouched = are_alike(value.first, value.loaded)
        if are_alike(value.own, value.loaded):
            return None

        # A script that has resumed by itself begins with the progress of its schedule.
        if isinstance(owner, Optimizer) or value.name.endswith(".base_lrs"):
            return _Outcome.APPLY if is_untouched or self._begins_afresh(first) else None
        if not self._begins_afresh(first):
            return None

        if not is_untouched:
            return _Outcome.REFUSE if value.is_written() else None
        if is_scheduler(owner):
            has_ended = value.name.endswith(".total_steps") and value.own < steps_of(owner)
            return _Outcome.REFUSE if has_ended else _Outcome.APPLY

        numbers = value.own if isinstance(value.own, list) else [value.own]
        is_computed = all(type(each) in (int, float) and not literals.is_time(each) for each in numbers)
        return _Outcome.APPLY if value.is_written() or (is_computed and self._repeats_draws(first)) else _Outcome.KEEP

    def _add_new_keys(self, objects: dict[str, Any], first: Record) -> None:
        """Puts back the items that the script has added to a declared dict."""
        for name, items in self._dicts.items():
            for key, item in items.items():
                if repr(key) not in first["names"].get(name, [repr(key)]):
                    objects[name].setdefault(key, item)
        first["names"] = self._own["names"]

    # Tensors and the seed.

    def _tensors(self) -> dict[str, Any]:
        """Returns the buffers, and the tensors and arrays with axes in the other state, by name."""
        found: dict[str, Any] = {}
        modules = dict(self._declared.model.named_modules())
        for name, each in self._declared.objects().items():
            if isinstance(each, torch.nn.Module):
                modules.update(each.named_modules(prefix=name))
        for path, module in modules.items():
            if not isinstance(module, Norm):
                found.update((f"the buffer {name}", each) for name, each in module.named_buffers(path, recurse=False))

        for name, each in self._objects().items():
            if not isinstance(each, Optimizer) and not is_scheduler(each):
                _collect_tensors(each if isinstance(each, dict) else each.state_dict(), name, found)
        return found

    def _compare_tensors(self, first: Record, outcome: _Outcome) -> None:
        recorded = first["tensors"] = {**self._own["tensors"], **first["tensors"]}
        loaded = self._tensors()

        for name, own in self._own["tensors"].items():
            if literals.are_same(own, recorded[name]):
                continue
            value = Versions(name, recorded[name], literals.sketch(loaded.get(name)), own)
            if literals.are_same(own, value.loaded):
                continue

            if value.is_written() or (self._repeats_draws(first) and not literals.is_time(own)):
                outcome.refused.append(value)
                recorded[name] = own
            elif literals.are_same(value.first, value.loaded):
                outcome.kept.append(value)

    def _compare_seed(self, first: Record, outcome: _Outcome) -> None:
        if "seed" not in self._own or self._own["seed"] == first["seed"]:
            return

        # A script may add its rank, or a multiple of it, to its seed.
        ranks = self._own["rank"] - first["rank"]
        apart = self._own["seed"] - first["seed"]
        if apart * ranks > 0 and apart % ranks == 0:
            return

        value = Versions("the seed of torch", first["seed"], first["seed"], self._own["seed"])
        if value.is_written():
            outcome.refused.append(value)
            first["seed"], first["rank"] = value.own, self._own["rank"]
        elif value.own < SYSTEM_SEEDS:
            outcome.kept.append(value)

    def _conclude(self, outcome: _Outcome) -> None:
        refused = _listed([each.describe() for each in outcome.refused])
        if refused and not resumes_anyway():
            raise refusal(
                f"this script has changed {refused} since the run began, but the checkpoint has been trained with the "
                "earlier value. Change it back, and set the new value during training. Or start a new run "
                "(-checkpoint-anew), or continue with the checkpoint's value (-checkpoint-anyway)"
            )

        notes = outcome.notes
        if outcome.applied:
            notes.append(f"the resumed run follows the script, which has changed {_listed(outcome.applied)}")
        if refused:
            notes.append(f"the resumed run keeps the checkpoint's value, although the script has changed {refused}")
        if outcome.kept:
            notes.append(
                f"the resumed run keeps the checkpoint's value of {_listed([each.name for each in outcome.kept])}, which "
                "begins differently in this start, as a time or a random number does. To change it, set it during training"
            )
        for text in notes if self._is_reporter else ():
            note(text)


@dataclasses.dataclass
class _Outcome:
    """The changes of one start, by what becomes of them. applied and notes have texts."""

    APPLY = "apply"
    REFUSE = "refuse"
    KEEP = "keep"

    applied: list[str] = dataclasses.field(default_factory=list)
    refused: list[Versions] = dataclasses.field(default_factory=list)
    kept: list[Versions] = dataclasses.field(default_factory=list)
    notes: list[str] = dataclasses.field(default_factory=list)

    def add(self, verdict: str | None, value: Versions) -> None:
        if verdict == self.APPLY and not value.name.endswith(RATES):
            self.applied.append(value.describe())
        elif verdict == self.REFUSE:
            self.refused.append(value)
        elif verdict == self.KEEP:
            self.kept.append(value)


def _digest_of_draws() -> int:
    """Returns a hash of the global generators. It leaves out one that is at the position which seeding gives it."""
    unused = {"random": random.getstate()[1][-1] == 624}
    if "numpy" in sys.modules:
        unused["numpy"] = sys.modules["numpy"].random.get_state()[2] in (623, 624)
    return mix([each.digest() for name, each in host_generators().items() if not unused.get(name)])


def _collect_tensors(value: Any, name: str, found: dict[str, Any], depth: int = DEPTH) -> None:
    if isinstance(value, (dict, list, tuple, collections.deque)):
        if depth and len(value) <= MOST_ITEMS:
            for key, item in value.items() if isinstance(value, dict) else enumerate(value):
                if type(key) in (str, int):
                    _collect_tensors(item, f"{name}[{key!r}]", found, depth - 1)
    elif getattr(value, "shape", None):
        found[name] = value


def _show(value: Any) -> str:
    return f"{value:.9g}" if isinstance(value, float) else f"{value!r:.80}"


def _listed(texts: list[str]) -> str:
    if len(texts) > MOST_NAMED:
        texts = [*texts[:MOST_NAMED], f"{len(texts) - MOST_NAMED} more"]
    return ", ".join(texts)
