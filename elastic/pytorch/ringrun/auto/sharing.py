"""Which of a script's state may leave its site, in a run with named sets. A newcomer gets that state from any other peer.

Lists, texts and tensors may hold samples, so they stay unless a model owns them. A confidential peer also keeps its numbers,
apart from those that count the run's progress.
"""

from __future__ import annotations

import math
from typing import Any

from torch import nn

from ..core.errors import note_once
from ..core.state.schedules import SCHEDULERS
from . import values
from .catchup import Place
from .state import State
from .variables import Path, Slot


def may_leave_site(state: State, place: Place, path: Path, slot: Slot) -> bool:
    """Returns whether the annex may have a variable or an attribute."""
    loop = state.loop
    value = slot.value
    if path not in state.variables.changed:  # each site makes its constants itself
        return False
    if isinstance(slot.owner, SCHEDULERS):
        return True
    if _is_constant(state, path, slot):
        return False
    if isinstance(value, nn.Parameter):  # of an averaged model
        return not loop.withholds_moments

    if loop.is_confidential:
        return type(value) is int and any(abs(value - count) <= 1 for count in (place.steps, place.passes, place.index))
    is_buffer = isinstance(slot.owner, nn.Module) and any(value is each for each in slot.owner.buffers())
    return is_buffer or (values.is_scalar(value) and not isinstance(value, (str, bytes)))


def may_keep(state: State, kept: Any) -> bool:
    """Returns whether the state may have an object of Ring.keep. With local steps it may follow this site's own weights."""
    return not state.loop.withholds_moments or isinstance(kept, SCHEDULERS)


def without_constants(state: State, contents: dict[str, Any]) -> dict[str, Any]:
    """Returns the state_dict of a kept module. An ellipsis tells the reader to keep its own copy of a site's constant."""
    is_own = state.buffers.is_copy_of_withheld
    return {name: ... if is_own(_key_of(name), value) else value for name, value in contents.items()}


def would_be_missed(state: State, path: Path, slot: Slot) -> bool:
    """Returns whether a newcomer lacks something if the annex has not got a value."""
    if path not in state.variables.changed or (slot.frame is not None and path[-1] in slot.frame.scratch):
        return False
    if _is_constant(state, path, slot):
        return False
    shared = [*state.optimizers, *(each for each in state.loop.kept if may_keep(state, each))]
    return not any(each is slot.owner or each is slot.holder or each is slot.value for each in shared)


def note_withheld(state: State, names: list[str]) -> None:
    """Reports what a newcomer, or a script that resumes, has not got."""
    remedy = "pass objects that are equal at all sites to ring.keep"
    if state.loop.withholds_moments:
        remedy = "compute the values that training needs from ring.steps"
    note_once(
        f"{', '.join(names)} may contain one site's private data, so the run's values were not restored in this script: "
        f"{remedy}"
    )


def censor(state: State, rest: dict[str, Any]) -> None:
    """Removes from the annex of a confidential peer what may come from its own samples."""
    rest["buffers"] = state.buffers.common(), {}
    own_set = state.loop.own_set
    if state.loop.withholds_moments or (own_set is not None and own_set.privacy is not None):
        rest["loss"] = math.nan


def _is_constant(state: State, path: Path, slot: Slot) -> bool:
    """Returns whether a value is the copy of a site's constant, which an averaged model rewrites in each step."""
    return state.buffers.is_copy_of_withheld(_key_of(str(path[-1])), slot.value)


def _key_of(name: str) -> str:
    return name.rpartition(".")[2]
