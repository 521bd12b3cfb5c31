"""How the launcher has started this worker; see frameworks.go."""

from __future__ import annotations

import os

from ...core import world_size
from ...core.environment import find_ringrun
from ...core.errors import note, shorten_refusals


def can_join() -> bool:
    """Returns whether a training that begins now is that of the run."""
    if "RINGRUN_JOINED" in os.environ:
        note("only the first training of a script is elastic; this one runs in a single process")
        return False
    if find_ringrun() is None:
        return False

    shorten_refusals()  # for a script that has named the integration itself
    world_size.refuse_readers()
    return True


def is_founder() -> bool:
    """Returns whether this worker reports until the first update."""
    return "RINGRUN_FOUND" in os.environ or os.environ.get("RANK") == "0"


def is_newcomer() -> bool:
    """Returns whether the launcher has started this worker for a run that is under way."""
    return "RINGRUN_NEWCOMER" in os.environ


def accumulation_factor() -> int:
    """Returns the value of -accumulate."""
    return int(os.environ.get("RINGRUN_ELASTIC", 1))
