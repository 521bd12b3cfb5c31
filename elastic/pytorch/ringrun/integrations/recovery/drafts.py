"""Keeps a spare from appending twice in native code, as numpy's tofile would.

Such writes cannot be counted or skipped. The file cannot be cut back either, since other ranks may be using it. So the
spare appends to a draft until it has caught up, and the file then gets the part of the draft that it lacks.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

from ...core.pages import memory_file
from .descriptors import Descriptor, identity_of, list_open, plain_close, plain_fstat, plain_open
from .locks import locks_of
from .notes import Obstacle, plain_write

CHUNK = 1 << 20  # bytes


class Draft:
    """A file in memory that stands in for an appended file. It starts as a hole of the size that the file had.

    Attributes:
        identity: That of the file in memory.
        original: A descriptor of the appended file.
        counted: The bytes that Python's own writes have added to the draft.
    """

    def __init__(self, file: Descriptor, size: int) -> None:
        self._path = file.path
        self._start = size
        with memory_file() as memory:
            self._number = os.dup(memory.fileno())
        if size:
            os.pwrite(self._number, b"\0", size - 1)  # truncating would count as a change by the script

        self.identity = identity_of(plain_fstat(self._number))
        self.original = plain_open(f"/proc/self/fd/{file.number}", os.O_RDWR | os.O_APPEND)
        self.counted = 0

    def size(self) -> int:
        """Returns the size that the file had when the predecessor was at this point."""
        return plain_fstat(self._number).st_size

    def divert(self, file: Descriptor) -> None:
        """Points a descriptor of the file at the draft."""
        self._redirect(file, self._number)

    def end_diversion(self) -> None:
        """Points all descriptors of the draft at the file again."""
        for file in list_open(without=[self._number]):
            if file.identity == self.identity:
                self._redirect(file, self.original)

    def _redirect(self, file: Descriptor, target: int) -> None:
        if locks_of(file.number):
            raise Obstacle(f"it appends to {self._path} in native code, and holds a lock on that file")
        file.reopen(target)

    def has_native_writes(self) -> bool:
        """Returns whether the draft has bytes that were not counted."""
        return self.size() - self._start != self.counted

    def chunks(self) -> Iterator[bytes]:
        """Yields what was appended to the draft."""
        for offset in range(self._start, self.size(), CHUNK):
            yield os.pread(self._number, CHUNK, offset)

    def complete_original(self) -> None:
        """Appends to the file what the predecessor has not written, or raises an Obstacle if the file has other bytes."""
        mismatch = Obstacle(
            f"it appends to {self._path} in native code, and the file has other bytes than its spare would have appended"
        )
        if not self._start <= plain_fstat(self.original).st_size <= self.size():
            raise mismatch

        for index, chunk in enumerate(self.chunks()):
            present = os.pread(self.original, CHUNK, self._start + index * CHUNK)
            if not chunk.startswith(present):
                raise mismatch
            rest = chunk[len(present) :]
            while rest:
                rest = rest[plain_write(self.original, rest) :]

    def close(self) -> None:
        """Frees the draft."""
        plain_close(self._number)
        plain_close(self.original)
