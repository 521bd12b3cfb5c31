"""The options of optimizers and schedulers, as plain values that can be stored and compared."""

from __future__ import annotations

import collections
import math
from typing import Any

from torch.optim import Optimizer

from .. import serial
from ..optimizers import settings_of
from .storable import SCALARS

DEPTH = 6
MOST_ITEMS = 1000  # a larger container holds data

# Numbers, texts and lists of them, by their paths, such as ".param_groups[0].lr". Checkpoints contain these paths.
Options = dict[str, Any]


def options_of(owner: Any) -> Options:
    """Returns the options of an optimizer, or the plain values in a dict or in the state of a scheduler."""
    found: Options = {}
    if not isinstance(owner, Optimizer):
        _collect(owner if isinstance(owner, dict) else owner.state_dict(), "", found)
        return found

    for i, group in enumerate(settings_of(owner)):
        if "initial_lr" in group:  # a scheduler has moved the script's own rate there
            group["lr"] = group.pop("initial_lr")
        _collect(group, f".param_groups[{i}]", found)
    return found


def are_alike(a: Any, b: Any) -> bool:
    """Returns whether two options are equal apart from rounding."""
    if isinstance(a, list) and isinstance(b, list):
        return len(a) == len(b) and all(map(are_alike, a, b))
    if isinstance(a, float) and isinstance(b, float):  # a larger tolerance would hide 0.99999 for 0.999999
        return math.isclose(a, b, rel_tol=1e-9) or (math.isnan(a) and math.isnan(b))
    return bool(a == b or not (a or b))  # some defaults of torch have changed from False to None


def set_options(owner: Any, wanted: Options) -> None:
    """Is the reverse of options_of, for some paths."""
    if isinstance(owner, dict):
        _with_options(owner, "", wanted)
        return
    if not isinstance(owner, Optimizer):
        owner.load_state_dict(_with_options(owner.state_dict(), "", wanted))
        return

    for i, group in enumerate(owner.param_groups):
        path = f".param_groups[{i}]"
        own = dict(wanted)
        if f"{path}.lr" in own and "initial_lr" in group:  # the schedule stays at its fraction of the first rate
            fraction = float(group["lr"] / group["initial_lr"]) if group["initial_lr"] else 1.0
            own[f"{path}.initial_lr"] = own[f"{path}.lr"]
            own[f"{path}.lr"] *= fraction
        _with_options(group, path, own)


def _with_options(value: Any, path: str, wanted: Options) -> Any:
    """Returns a value with the wanted options. Dicts and lists are changed in place."""
    if path in wanted:
        return _as_type_of(value, wanted[path])
    if not any(each.startswith(path) for each in wanted):
        return value

    if isinstance(value, dict):
        for key, item in list(value.items()):
            value[key] = _with_options(item, f"{path}[{key}]" if type(key) is int else f"{path}.{key}", wanted)
    elif type(value) in (list, tuple):
        return _as_type_of(value, [_with_options(item, f"{path}[{i}]", wanted) for i, item in enumerate(value)])
    return value


def _as_type_of(old: Any, new: Any) -> Any:
    if isinstance(new, list) and isinstance(old, list):
        old[:] = map(_as_type_of, old, new) if len(old) == len(new) else new
        return old
    if isinstance(new, list) and type(old) in (tuple, collections.Counter):
        return type(old)(new)
    if isinstance(new, (int, float)) and serial.is_tensor(old):
        return old.new_tensor(new)
    return new


def _collect(value: Any, path: str, found: Options, depth: int = DEPTH) -> None:
    if isinstance(value, collections.Counter):  # the milestones of a scheduler
        value = list(value.keys())

    if not isinstance(value, (dict, list, tuple)):
        if type(_plain(value)) in SCALARS:
            found[path] = _plain(value)
        return
    if not depth or len(value) > MOST_ITEMS:
        return

    if isinstance(value, dict):
        items = {key: item for key, item in value.items() if type(key) in (str, int)}
    else:
        items = dict(enumerate(map(_plain, value)))
        if all(type(item) in SCALARS for item in items.values()):
            found[path] = list(items.values())
            return

    for key, item in items.items():
        _collect(item, f"{path}[{key}]" if type(key) is int else f"{path}.{key}", found, depth - 1)


def _plain(value: Any) -> Any:
    """Returns the number in a tensor or an array without axes, as a learning rate may be. Other values stay."""
    is_number = (serial.is_tensor(value) or serial.is_numpy(value)) and not value.shape
    return value.item() if is_number else value
