"""What a loop carries from one turn into the next that is made of this peer's samples."""

from __future__ import annotations

from typing import Any

from . import source, values
from .place import Here
from .snapshots import Moment


def hidden_state(moment: Moment, rows: int, size: int) -> str:
    """Returns a variable that has a tensor for this peer's rows of the last batch, and not for all of that size."""
    if rows == size or moment.place.ends:
        return ""
    for name, value in _variables(moment).items():
        shapes = [tensor.shape for tensor in values.tensors_in(value) if tensor.dim() > 1]
        has_rows = shapes and all(rows in shape[:2] and size not in shape[:2] for shape in shapes)
        if has_rows and name in moment.site.loops[-1].carried():
            return name
    return ""


def added(start: Moment, here: Here) -> dict[str, Any]:
    """Returns what the last turn has set or appended for later turns, by the name of the variable."""
    if not here.site.loops or start.site.name != here.site.name:
        return {}
    loop = here.site.loops[-1]
    before = _variables(start)
    now = here.variables(loop.level)
    lists = source.appended(loop.node)

    found = {}
    for name in source.used_later(loop.node):
        value = now.get(name)
        if name in lists and values.is_container(value):
            found[name] = next(reversed(values.contents(value)), None)
        elif name in before and value is not before[name]:
            found[name] = value
    return found


def is_loss(value: Any) -> bool:
    """Returns whether a value is a number that backward can be called on."""
    return any(not tensor.dim() and tensor.grad_fn is not None for tensor in values.tensors_in(value))


def is_batch(value: Any, rows: int) -> bool:
    """Returns whether a value has so many samples, or their indices."""
    if type(value) is list and len(value) == rows and type(value[0]) is int:
        return True
    return any(rows in tensor.shape[:2] and tensor.grad_fn is None for tensor in values.tensors_in(value))


def _variables(moment: Moment) -> dict[str, Any]:
    for frame, variables in moment.roots if moment.site.loops else ():
        if frame.name == moment.site.loops[-1].level.name:
            return {name: value for name, value in variables.items() if name not in frame.own}
    return {}
