"""The format of the checkpoints of ringrun.join, which releases up to 0.7.0 had, and their optimizers.

Both parts are written by serial.py. The common part has these keys:

    optimizers   the types of those that were given to join
    settings     the parameter groups of all these in one list, and the contents of the kept objects, without names.
                 Those are the objects of ring.keep, followed by the schedulers of these optimizers and any GradScaler
    moments      the state of each optimizer, and the gradients that no update has used yet
    epoch, loss  only in the first release, which wrote no annex

The peer puts a line with the Legacy of heir.go before the annex, which has these keys:

    place        where the script was, and its steps
    rest         the buffers, the position of each loader, and whether the step was unfinished
    variables    for each value its path, whether training has changed it, and its contents
    objects      the path and the type of each module, scheduler and optimizer, and the state of further optimizers
    withheld     the names of the values that stayed at their site
    opaque       the paths of the values that could not be stored

A path begins with a function and a variable. Its further keys are attributes and items.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Sequence
from typing import Any

from torch.optim import Optimizer

from .. import optimizers, serial
from ..errors import Error, refusal
from ..model import parameters_of

LEGACY = b'{"legacy":'  # begins the annex; see joined.go
UNWRITTEN_KEYS = ("_modules", "_parameters", "_buffers", "*")  # the parts of a path that a script does not write


@dataclasses.dataclass
class Variable:
    """A stored value. keys lead to it from the variable name of a function or a module."""

    function: str
    name: str
    keys: tuple[Any, ...]
    encoded: Any
    has_changed: bool = True

    @staticmethod
    def at(path: Sequence[Any], encoded: Any, has_changed: bool = True) -> Variable:
        """Returns the Variable of a path. That names a function with its callers, as in "__main__/main 0/train 1"."""
        function = path[0].rpartition("/")[2].partition(" ")[0]
        return Variable(function, path[1], tuple(path[2:]), encoded, has_changed)

    @property
    def part(self) -> str:
        """The keys as a script or a state_dict writes them."""
        return ".".join(str(key) for key in self.keys if key not in UNWRITTEN_KEYS)

    @property
    def full_name(self) -> str:
        """The name that ringrun model -variables shows."""
        return f"{self.name}.{self.part}".rstrip(".")


class Checkpoint:
    """A checkpoint of ringrun.join. Without an annex, head and rest are empty.

    Attributes:
        kept: The encoded contents of the kept objects. Their tensors are those of common.
        further_optimizers: Those that were not given to join.
        is_local, has_sets: Whether the run had local steps, and named sets.
        has_gradients: Whether some batches have given gradients to an update that was still to come.
    """

    def __init__(self, common: serial.Unpacked, annex: bytes) -> None:
        line, _, packed = annex.partition(b"\n")
        self.legacy: dict[str, Any] = json.loads(line)["legacy"]
        self.common = common
        self.head = serial.read_head(packed) if packed else {}
        self.tensors = serial.read_tensors(packed, self.head) if packed else []
        self.rest: dict[str, Any] = serial.decode(self.head.get("rest"), self.tensors) or {}

        self.kept: list[Any] = common.head["settings"]["tuple"][1]["list"]
        self.is_local = bool(self.head.get("notes", {}).get("local"))
        self.has_sets = not self.legacy["count"]
        self.has_gradients = bool(common.head["moments"]["tuple"][1]["dict"])
        self.variables = [Variable.at(path, value, changed) for path, changed, value in self.head.get("variables", [])]
        self.objects = [(Variable.at(path, state), kind) for path, kind, state in self.head.get("objects", [])]
        self.further_optimizers = [(each, kind) for each, kind in self.objects if each.encoded is not None]

    def unsaved(self) -> list[str]:
        """Returns the names of the values that training has changed, and that the checkpoint lacks."""
        opaque = [Variable.at(path, None).name for path, *_ in self.head.get("opaque", [])]
        return list(dict.fromkeys([*self.head.get("withheld", []), *opaque]))


def load_given_optimizers(common: serial.Unpacked, candidates: list[Optimizer]) -> list[Optimizer]:
    """Gives the state of each optimizer of join to the first candidate of its type. Returns the ones that were chosen."""
    head = common.head
    misfit = _misfit(f"{', '.join(head['optimizers'])}, but this script has {_types_of(candidates)}")

    chosen: list[Optimizer] = []
    for kind in head["optimizers"]:
        alike = [each for each in candidates if type(each).__name__ == kind and each not in chosen]
        if not alike:
            raise misfit
        chosen.append(alike[0])

    groups = list(head["settings"]["tuple"][0]["list"])
    if len(groups) != (own := sum(len(each.param_groups) for each in chosen)):
        raise _misfit(f"{len(groups)} parameter groups, but this script has {own}")

    # With local steps the moments of a confidential peer stayed at its site.
    moments = serial.decode(head["moments"]["tuple"][0], common.tensors)
    for optimizer, states in zip(chosen, moments):
        _load_moments(optimizer, states)

    own_groups = [group for each in chosen for group in each.param_groups]
    for group, saved in zip(own_groups, groups):
        group.update(serial.decode(saved, common.tensors, group))
    return chosen


def load_further_optimizer(checkpoint: Checkpoint, saved: Variable, optimizer: Optimizer) -> None:
    """Loads one of Checkpoint.further_optimizers."""
    groups, moments = serial.decode(saved.encoded, checkpoint.tensors, (optimizer.param_groups, None))
    if len(groups) != len(optimizer.param_groups):
        raise _misfit(f"{len(groups)} parameter groups in {saved.name}, but this script has {len(optimizer.param_groups)}")

    _load_moments(optimizer, moments)
    for group, settings in zip(optimizer.param_groups, groups):
        group.update(settings)


def kind_of(optimizer: Optimizer) -> str:
    """Returns what Checkpoint.objects has as the type of an optimizer."""
    return f"{type(optimizer).__name__} of {len(list(parameters_of(optimizer)))} parameters"


def _load_moments(optimizer: Optimizer, states: dict[Any, Any]) -> None:
    own = optimizer.state_dict()
    if "state" not in own:
        return

    # Torch loads moments of any shape. Those of other libraries, and of Adafactor, need not have that of their parameter.
    parameters = list(parameters_of(optimizer))
    is_of_torch = type(optimizer).__module__.startswith("torch.optim.") and type(optimizer).__name__ != "Adafactor"
    for number, state in states.items():
        if not isinstance(number, int):
            continue
        shapes = [each.shape for each in state.values() if serial.is_tensor(each) and each.dim()]
        if number >= len(parameters) or (is_of_torch and shapes and parameters[number].shape not in shapes):
            raise _misfit(f"other parameters in {type(optimizer).__name__} than this script")

    optimizers.load_in_place(optimizer, {**own, "state": states})


def _types_of(given: list[Optimizer]) -> str:
    return ", ".join(type(each).__name__ for each in given)


def _misfit(difference: str) -> Error:
    return refusal(
        f"the checkpoint of ringrun.join has {difference}: give Replica the optimizers that join had, in the same order. "
        "To begin a new run from its weights, get them with ringrun model -export"
    )
