"""Names the settings that a checkpoint replaces.

A state mixes settings with progress, and loading replaces both. So it also has the values with which the run began. A
resumed script that begins with another value, and loses that value in the load, has had a setting replaced.

In all scripts, the options of optimizers and schedulers are compared, and so are frozen vectors and buffers other than
the statistics of norms. Each API adds to that:

- Replica adds the declared state, and the model's extra state.
- ringrun.join adds what is given to ring.keep, positive integers in variables, and restored vectors.
- -elastic adds the states of callbacks, the model's extra state, and the numbers in the watched attributes of the
  module and the callbacks.

Outside of optimizers and schedulers, a difference is named only in these cases (see chance.py):

- The old or the new value is a plain word, an integer below 100,000, a number with at most four digits, or a vector of
  such numbers.
- Both values are positive vectors in a buffer, whose elements are in the same order, as class weights are.
- The values are tensors, and both starts have the same seed of torch and the same initial weights.
"""

from __future__ import annotations

import collections
import json
from typing import Any, Callable, Dict, TypedDict

import torch
from torch import nn
from torch.optim import Optimizer

from .. import serial
from ..buffers import Norm
from ..errors import note
from ..model import Model
from ..optimizers import settings_of
from . import chance
from .declared import digest_of
from .schedules import SCHEDULED, SCHEDULERS, Plan, Plans, steps_of
from .storable import SCALARS

DEPTH = 6
MOST_ITEMS = 1000  # a larger container holds data
MOST_NAMED = 20  # in the note

BUFFERS = "the buffer"  # their name among the parts

# These attributes of a scheduler repeat the optimizer's rates.
RATES = ("base_lrs", "_last_lr")

# Plain values, short lists of them and chance.Summaries, by their paths.
Values = Dict[str, Any]


class Record(TypedDict):
    """How a start of the script has begun.

    Attributes:
        draws: Torch's seed and a hash of the initial weights. Starts with equal ones have drawn the same numbers.
        place: Shows how far the script has come by loading a checkpoint of its own.
        parts: The values of each object, by its name.
    """

    draws: list[int]
    place: list[int]
    parts: dict[str, Values]


class FirstValues:
    """The values with which the run began, and those of this start. It is made while the model has its own buffers.

    Attributes:
        stored: The run's Record as JSON. It is empty if an older release began the run.
    """

    def __init__(self, model: Model) -> None:
        self.stored = ""
        self.plans = Plans()
        self._model = model
        self._objects: Callable[[], dict[str, Any]] = dict
        draws = [torch.initial_seed(), digest_of(model.trained)]
        self._own = Record(draws=draws, place=[], parts={BUFFERS: self._buffers()})

    def begin(self, objects: Callable[[], dict[str, Any]], start: int, with_model: bool = True) -> None:
        """Is called before a state is loaded.

        Args:
            objects: Returns the optimizers, and all else that loading may change, by name.
            start: The step or the epoch at which the loop begins. A checkpoint of its own may have moved that.
            with_model: Whether the model's buffers and seed may leave this process.
        """
        self._objects = objects
        found = objects()
        self.plans.note(found.values())

        own = self._own
        if not with_model:
            own.update({"draws": [], "parts": {}})
        own["parts"] = {**self._without_weights(_parts_of(found)), **own["parts"]}
        own["place"] = [start, *(int(bool(each.state)) for each in self._model.optimizers)]
        own["place"] += [steps_of(each) for each in found.values() if isinstance(each, SCHEDULERS)]
        self.stored = json.dumps(own)

    def resume(self, is_reporter: bool) -> None:
        """Is called when the state of a checkpoint is in place. It follows new schedules, and names what is replaced."""
        followed = self.plans.follow()
        notes = [text for _, text in followed]

        if self.stored:
            first: Record = json.loads(self.stored)
            objects = self._objects()
            for plan, _ in followed:
                self._adopt(plan, objects, first)
            self.stored = json.dumps(first)
            if is_reporter and (replaced := self._replaced(objects, first)):
                notes.append(_note_on(replaced))

        for text in notes if is_reporter else ():
            note(text)

    def _without_weights(self, parts: dict[str, Values]) -> dict[str, Values]:
        """Leaves out copies of the model's tensors, as in a moving average. The model may be the checkpoint's by now."""
        sizes = {value["size"] for values in parts.values() for value in values.values() if isinstance(value, dict)}
        weights = [
            chance.summary_of(each) for each in self._model.weights() if serial.is_tensor(each) and each.numel() in sizes
        ]

        def is_copy(value: Any) -> bool:
            return isinstance(value, dict) and any(chance.are_alike(value, weight) for weight in weights)

        return {name: {path: x for path, x in values.items() if not is_copy(x)} for name, values in parts.items()}

    def _adopt(self, plan: Plan, objects: dict[str, Any], first: Record) -> None:
        """Makes a new schedule that of the run's beginning, since it has been stepped from there."""
        for name, own in self._own["parts"].items():
            if any(objects.get(name) is course.scheduler for course in plan.courses):
                first["parts"][name] = own
            elif objects.get(name) is plan.optimizer:
                first["parts"].get(name, {}).update((path, own[path]) for path in own if path.endswith(SCHEDULED))

    def _replaced(self, objects: dict[str, Any], first: Record) -> list[str]:
        loaded = {**_parts_of(objects), BUFFERS: self._buffers()}
        has_same_draws = self._own["draws"] == first["draws"]
        has_same_place = self._own["place"] == first["place"]

        texts = []
        for name, values in self._own["parts"].items():
            has_only_options = isinstance(objects.get(name), (Optimizer, *SCHEDULERS))
            is_built_anew = isinstance(objects.get(name), Optimizer) or name == BUFFERS
            is_buffer = name == BUFFERS or serial.is_tensor(objects.get(name))
            for path, own in values.items():
                old = first["parts"].get(name, {}).get(path, own)
                now = loaded.get(name, {}).get(path, own)
                if chance.are_alike(own, old) or chance.are_alike(own, now):
                    continue

                # A script that has resumed by itself begins with other progress, and has loaded its objects too.
                if not has_same_place and not (is_built_anew and chance.are_alike(old, now)):
                    continue
                if has_only_options or chance.is_deliberate(own, old, has_same_draws, is_buffer):
                    texts.append(_describe(name + path, own, old))
        return list(dict.fromkeys(texts))

    def _buffers(self) -> Values:
        """Returns the buffers, and the frozen vectors, which may serve as such."""
        found = {name: p for p, name in self._model.names.items() if not p.requires_grad and p.dim() <= 1}
        for path, module in self._model.named_modules():
            found.update(_buffers_of(module, path))
        return {f" {name}": chance.summary_of(each) for name, each in found.items() if serial.is_tensor(each)}


def name_optimizers(optimizers: list[Optimizer]) -> dict[str, Any]:
    """Returns optimizers by the names that they have in a note."""
    return {f"optimizers[{i}]" if i else "optimizer": each for i, each in enumerate(optimizers)}


def _parts_of(objects: dict[str, Any]) -> dict[str, Values]:
    parts: dict[str, Values] = {}
    for name, each in objects.items():
        values = parts[name] = {}
        if isinstance(each, Optimizer):
            _collect_options(each, values)
        elif isinstance(each, nn.Module):  # its parameters are weights
            for path, module in each.named_modules():
                _collect(_buffers_of(module, path), "", values)
        else:
            _collect(each.state_dict() if hasattr(each, "load_state_dict") else each, "", values)
    return parts


def _collect_options(optimizer: Optimizer, values: Values) -> None:
    for i, group in enumerate(settings_of(optimizer)):
        if "initial_lr" in group:  # a scheduler has moved the script's own rate there
            group["lr"] = group.pop("initial_lr")
        _collect(group, f".param_groups[{i}]", values)


def _buffers_of(module: nn.Module, path: str) -> dict[str, Any]:
    return {} if isinstance(module, Norm) else dict(module.named_buffers(path, recurse=False))


def _collect(value: Any, path: str, values: Values, depth: int = DEPTH) -> None:
    if isinstance(value, collections.Counter):  # the milestones of a scheduler
        value = list(value.keys())
    if serial.is_numpy(value):
        value = _from_numpy(value)

    is_sequence = isinstance(value, (list, tuple))
    if type(value) in SCALARS:
        values[path] = value
    elif serial.is_tensor(value):
        values[path] = chance.summary_of(value)
    elif is_sequence and all(type(item) in SCALARS for item in value):
        if len(value) <= chance.MOST_ELEMENTS:
            values[path] = list(value)
        elif all(type(item) is float for item in value):  # other long lists are data, or an order
            values[path] = chance.summary_of(torch.tensor(value, dtype=torch.float64, device="cpu"))
    elif (is_sequence or isinstance(value, dict)) and depth and len(value) <= MOST_ITEMS:
        for key, item in enumerate(value) if is_sequence else value.items():
            if type(key) in (str, int) and key not in RATES:
                _collect(item, f"{path}[{key}]" if type(key) is int else f"{path}.{key}", values, depth - 1)


def _from_numpy(array: Any) -> Any:
    if not array.shape:
        return array.item()
    if array.size > chance.MOST_SUMMED:  # it holds data
        return ...
    return torch.from_numpy(array.astype("float64" if array.dtype.kind == "f" else "int64"))


def _describe(name: str, own: Any, old: Any) -> str:
    shown = [_shown(own), _shown(old)]
    if None in shown or shown[0] == shown[1]:
        return f"{name} has other values"
    return f"{name} is {shown[0]} instead of {shown[1]}"


def _shown(value: Any) -> str | None:
    if isinstance(value, dict):
        return repr(value["elements"]) if len(value["elements"]) == value["size"] else None
    return f"{value:.6g}" if isinstance(value, float) else repr(value)


def _note_on(replaced: list[str]) -> str:
    if len(replaced) > MOST_NAMED:
        replaced = [*replaced[:MOST_NAMED], f"and {len(replaced) - MOST_NAMED} more"]
    return (
        f"the checkpoint replaces settings that this script has changed since the run began: {', '.join(replaced)}. "
        "To train with the new values, set them during training, or start a new run"
    )
