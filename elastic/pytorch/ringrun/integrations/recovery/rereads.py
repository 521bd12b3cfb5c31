"""Renews the spare before the script overwrites or extends a part of an open file that it has read.

An older spare would repeat the read, and get the later contents.
"""

from __future__ import annotations

import io
import math
import os
from typing import Any, Callable

from .patches import READ_METHODS, wrap_method


class Rereads:
    """Watches one file that is open for writing, but not for appending."""

    def __init__(self, file: io.FileIO, before_change: Callable[[], None]) -> None:
        self._before_change = before_change
        self._read_until = 0.0  # an offset; infinite if the script has seen where the file ends
        self._tell = file.tell

        wrap_method(file, "write", self._write)
        wrap_method(file, "truncate", self._truncate)
        wrap_method(file, "seek", self._seek)
        for name in READ_METHODS:
            wrap_method(file, name, self._read)

    def note_reading_all(self) -> None:
        """Is called when the script may see where the file ends."""
        self._read_until = math.inf

    def _read(self, plain: Callable[..., Any], descriptor: int, *args: Any) -> Any:
        result = plain(*args)
        self._read_until = max(self._read_until, self._tell())

        # A buffer reads ahead with readinto, so the script learns of the end only when that returns 0.
        is_short = isinstance(result, bytes) and args != (len(result),)
        if is_short or not result:
            self.note_reading_all()
        return result

    def _seek(self, plain: Callable[[int, int], int], descriptor: int, offset: int, whence: int = os.SEEK_SET) -> int:
        if whence > 1:  # SEEK_END; at Python's exit a file may be flushed after the module os is gone
            self.note_reading_all()
        return plain(offset, whence)

    def _write(self, plain: Callable[[Any], int], descriptor: int, data: Any) -> int:
        if self._read_until and self._tell() < self._read_until:
            self._renew()
        return plain(data)

    def _truncate(self, plain: Callable[..., int], descriptor: int, *size: Any) -> int:
        if self._read_until:
            self._renew()
        return plain(*size)

    def _renew(self) -> None:
        self._read_until = 0.0
        self._before_change()
