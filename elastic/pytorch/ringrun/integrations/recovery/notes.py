"""Tells the user what stands in the way of a recovery, as soon as it appears. This file imports no torch."""

from __future__ import annotations

import ctypes
import mmap
import os
import re

from ...core.errors import script_line

MOST_TOPICS = 1 << 20

plain_write = os.write

# The addresses of the shared memory that belongs to ringrun, and not to the script.
own_mappings: set[int] = set()


class Obstacle(Exception):
    """A rank cannot have a spare now, or its spare cannot take over. The text completes "it cannot be recovered:"."""


def lasting_memory(size: int) -> memoryview:
    """Returns memory in which a spare finds what its predecessor has written after the fork."""
    memory = memoryview(mmap.mmap(-1, size))
    own_mappings.add(ctypes.addressof(ctypes.c_char.from_buffer(memory)))
    return memory


_warned = lasting_memory(MOST_TOPICS)  # a flag for each hash of a topic


def note_aside(text: str) -> None:
    """Writes a line for the user that is not counted, since no other process of this rank writes it."""
    plain_write(2, f"ringrun: {text}\n".encode(errors="replace"))


def warn(text: str, topic: str = "") -> None:
    """Writes a note, unless a process of this rank has written one on the topic. Numbers do not make a new topic."""
    slot = hash(re.sub(r"\d+", "", topic or text)) % MOST_TOPICS
    if not _warned[slot]:
        _warned[slot] = 1
        note_aside(f"{script_line()}: {text}")
