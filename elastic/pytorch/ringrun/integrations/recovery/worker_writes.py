"""Keeps a spare from taking over if the workers of its DataLoaders would repeat a write. This file imports no torch."""

from __future__ import annotations

import os
from typing import Callable

from .notes import Obstacle, lasting_memory, warn

# The workers set these in memory that they share with the rank and its spares.
_last_append = lasting_memory(8)  # random bytes, since several workers cannot count together
_has_updated = lasting_memory(1)


def note_append(path: str) -> None:
    """Is called before a child of the rank appends to a file."""
    _last_append[:] = os.urandom(len(_last_append))
    _warn(path)


def note_update(path: str) -> None:
    """Is called when a child of the rank opens a file to change it in place. The writes themselves are not seen."""
    _has_updated[0] = 1
    _warn(path)


def watch(end_orphans: Callable[[], None]) -> Callable[[], None]:
    """Is called at a fork, while the workers are idle. Returns the function that raises an Obstacle in the spare."""
    at_fork = bytes(_last_append)

    def check() -> None:
        if any(_last_append):
            end_orphans()  # the workers of the dead rank may still be writing
        if _has_updated[0] or bytes(_last_append) != at_fork:
            raise Obstacle("a worker of its DataLoader has written to a file, which must not be repeated")

    return check


def _warn(path: str) -> None:
    warn(
        f"-recover cannot restore {path}, which a child process writes: if the rank dies after that, all ranks may restart",
        topic="a child writes",
    )
