"""Finds out whether a script reads the number of ranks. sitecustomize.py loads this file, so it imports no torch.

The launcher cannot hide that number as it does for -elastic: until a script trains, it may as well be one for torchrun.
"""

from __future__ import annotations

import os
import sys
import types
from collections.abc import Iterator
from typing import Any, NamedTuple

from .environment import WORLD_SIZES
from .errors import is_ours, is_script_file, refusal

_Environ: Any = type(os.environ)

# The package is loaded under two names, so the list of Readers is kept in this attribute of os.environ.
_READERS = "_ringrun_readers"

# Iterating over the environment yields these very objects, so that a copy of all variables does not count as reading.
_LISTED = {name: name.encode().decode() for name in WORLD_SIZES}


class Reader(NamedTuple):
    """A line of the script that has read one of the WORLD_SIZES."""

    variable: str
    file: str
    line: int

    @property
    def place(self) -> str:
        return f"{os.path.basename(self.file)}:{self.line}"


class _WatchedEnviron(_Environ):
    plain_class = _Environ

    def __iter__(self) -> Iterator[str]:
        return (_LISTED.get(name, name) for name in super().__iter__())

    def __getitem__(self, name: str) -> Any:
        value = super().__getitem__(name)
        if name is not _LISTED.get(name, name) and value != "1":
            _note_reader(name, sys._getframe(1))
        return value


def watch() -> None:
    """Notes the Readers from now on, unless that has begun already."""
    is_one_of_several = any(os.environ.get(name, "1") != "1" for name in WORLD_SIZES)
    if is_one_of_several and not hasattr(os.environ, _READERS):
        setattr(os.environ, _READERS, [])
        os.environ.__class__ = _WatchedEnviron


def take_readers() -> list[Reader]:
    """Ends the watch, and returns the Readers."""
    os.environ.__class__ = getattr(os.environ, "plain_class", type(os.environ))
    return getattr(os.environ, _READERS, [])


def refuse_readers() -> None:
    """Is called when a training begins whose batches ringrun divides."""
    if readers := take_readers():
        reader = readers[0]
        raise refusal(
            f"the script reads {reader.variable}, but ringrun divides each batch itself, among peers that come and go, so a "
            "batch or a data set that the script divides would be divided twice: remove the code that reads it, and give "
            "the loader the global batch size",
            reader.place,
        )


def _note_reader(variable: str, frame: types.FrameType) -> None:
    """Libraries read these variables for their own ends, such as their logs."""
    while frame.f_back is not None and frame.f_code.co_name in ("get", "getenv"):
        frame = frame.f_back

    reader = Reader(variable, frame.f_code.co_filename, frame.f_lineno)
    readers = getattr(os.environ, _READERS)
    if not is_ours(frame) and is_script_file(reader.file) and reader not in readers:
        readers.append(reader)
