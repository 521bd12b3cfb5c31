"""Keeps a spare from appending what its predecessor has appended: to standard output, and to logs.

Other ranks may write to the same log, so it cannot be cut back. Instead each process counts what it appends, also in
memory that it shares with its spare. Text is counted in lines, since a repeated line may show another time.
"""

from __future__ import annotations

import builtins
import ctypes
import fcntl
import functools
import gc
import io
import mmap
import os
import struct
from typing import Any, Callable, Tuple

from ..errors import Error

Position = Tuple[int, int]  # whole lines, and the bytes after them

# The position that is written; the one that a write in progress leads to; and the size of the file before that write.
RECORD = struct.Struct("=5q")
MOST_STREAMS = 1 << 20

plain_write = os.write


def note_aside(text: str) -> None:
    """Writes a line for the user that is not counted, since no other process of this rank writes it."""
    plain_write(2, f"ringrun: {text}\n".encode(errors="replace"))


class Stream:
    """One file that the script appends to.

    Attributes:
        is_observed: Whether the script may have looked at the file since it last opened it to append. A spare from before
            that would see what is appended later.
    """

    def __init__(self, path: str, record: memoryview, is_rank: Callable[[], bool]) -> None:
        self.counts_lines = True
        self.is_observed = True
        self._path = path
        self._record = record
        self._is_rank = is_rank
        self._position: Position = (0, 0)
        self._written: Position = (0, 0)  # by the predecessors

    def write(self, plain: Callable[[bytes], int], descriptor: int, data: Any) -> int:
        """Is the write method of a file."""
        if not self._is_rank():
            return plain(data)
        data = bytes(data)
        skipped = self._count_written(data)
        if skipped == len(data):
            self._position = self._after(data)
            return skipped

        before = max(self._position, self._written)
        RECORD.pack_into(self._record, 0, *before, *self._after(data), os.fstat(descriptor).st_size)
        count = skipped + (plain(data[skipped:]) or 0)
        self._position = self._after(data[:count])
        RECORD.pack_into(self._record, 0, *self._position, *self._position, 0)
        return count

    def _after(self, data: bytes) -> Position:
        lines, column = self._position
        if self.counts_lines and b"\n" in data:
            return lines + data.count(b"\n"), len(data) - data.rindex(b"\n") - 1
        return lines, column + len(data)

    def _count_written(self, data: bytes) -> int:
        """Returns how many bytes at the start of data a predecessor has written."""
        if self._position >= self._written:
            return 0
        if self._after(data) <= self._written:
            return len(data)

        lines = self._written[0] - self._position[0]
        rest = data.split(b"\n", lines)[-1]
        columns = self._written[1] - (0 if lines else self._position[1])
        line = rest.partition(b"\n")[0] if self.counts_lines else rest
        return len(data) - len(rest) + min(columns, len(line))

    def begin_replay(self) -> None:
        """Learns how far the predecessor has come."""
        lines, column, next_lines, next_column, size = RECORD.unpack(self._record)
        has_failed = os.path.isfile(self._path) and os.path.getsize(self._path) == size
        self._written = (lines, column) if has_failed else (next_lines, next_column)

    def end_replay(self) -> None:
        """Writes all from now on, also if the spare has had fewer lines."""
        self._position = max(self._position, self._written)


class Appends:
    """All Streams of a process.

    Attributes:
        address: That of the shared memory.
    """

    def __init__(self, is_rank: Callable[[], bool]) -> None:
        self._is_rank = is_rank
        self._records = memoryview(mmap.mmap(-1, MOST_STREAMS * RECORD.size))
        self._streams: dict[str, Stream] = {}
        self._outputs = [self.stream("standard output"), self.stream("standard error")]
        self.address = ctypes.addressof(ctypes.c_char.from_buffer(self._records))

    def note_reading(self, path: str) -> None:
        """Is called when the script opens any file to read it."""
        if path in self._streams:
            self._streams[path].is_observed = True

    def stream(self, path: str) -> Stream:
        """Returns the Stream of a file. A spare must have been forked after the first such call."""
        if path not in self._streams:
            if len(self._streams) == MOST_STREAMS:
                raise Error(f"with -recover a rank can append to at most {MOST_STREAMS} files")
            at = len(self._streams) * RECORD.size
            self._streams[path] = Stream(path, self._records[at : at + RECORD.size], self._is_rank)
        return self._streams[path]

    def install(self) -> None:
        """Takes over the files that are open for appending, now or later."""
        everything = gc.get_objects()
        for kind in (io.TextIOWrapper, io.FileIO):
            for each in everything:
                if type(each) is kind:
                    self._adopt(each)

        plain_open = io.open

        @functools.wraps(plain_open)
        def open_and_adopt(*args: Any, **kwargs: Any) -> Any:
            return self._adopt(plain_open(*args, **kwargs))

        @functools.wraps(plain_write)
        def write(descriptor: int, data: Any) -> int:
            stream = self._stream_of(descriptor)
            if stream is None:
                return plain_write(descriptor, data)
            return stream.write(functools.partial(plain_write, descriptor), descriptor, data)

        vars(builtins)["open"] = vars(io)["open"] = open_and_adopt
        vars(os)["write"] = write

    def _stream_of(self, descriptor: int) -> Stream | None:
        if descriptor in (1, 2):
            return self._outputs[descriptor - 1]
        if fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_APPEND:
            return self.stream(os.readlink(f"/proc/self/fd/{descriptor}"))
        return None

    def _adopt(self, file: Any) -> Any:
        buffer = getattr(file, "buffer", file)
        raw = getattr(buffer, "raw", buffer)
        if type(raw) is io.FileIO and not raw.closed and raw.writable() and "write" not in vars(raw):
            stream = self._stream_of(raw.fileno())
            if stream is not None:
                stream.counts_lines = isinstance(file, io.TextIOWrapper) or stream in self._outputs
                vars(raw)["write"] = functools.partial(stream.write, raw.write, raw.fileno())
        return file

    def begin_replay(self) -> None:
        """Is called in a spare that takes over."""
        for stream in self._streams.values():
            stream.begin_replay()

    def end_replay(self) -> None:
        """Is called when it has caught up. How much a script shows often depends on the time, as with a progress bar."""
        for stream in self._outputs:
            stream.end_replay()
