"""What happens when the process of a rank ends or is killed. This file imports no torch."""

from __future__ import annotations

import os
from typing import Callable

RECOVER = "RINGRUN_RECOVER"

# These run after all exit handlers of the script, which may still call collectives.
at_exit: list[Callable[[], None]] = []


def is_recovered() -> bool:
    """Returns whether the run has -recover, so that a spare may have to repeat what this process does."""
    return RECOVER in os.environ
