"""Keeps a spare from appending what its predecessor has appended: to standard output, and to logs.

Other ranks may write to the same log, so it cannot be cut back. Instead each process counts what it appends, also in
memory that it shares with its spare. Text is counted in lines, since a repeated line may show another time.
"""

from __future__ import annotations

import ctypes
import fcntl
import functools
import io
import os
import stat
import struct
from typing import Any, Callable, Protocol

from ...core.errors import Error
from . import worker_writes
from .descriptors import Descriptor, Identity, describe, identity_of, plain_fstat, plain_lseek
from .drafts import Draft
from .notes import Obstacle, lasting_memory, plain_write, warn
from .patches import READ_METHODS, wrap_function, wrap_method
from .sizes import Sizes, with_size

Position = tuple[int, int]  # whole lines, and the bytes after them

# The position that is written; the one that a write in progress leads to; and the size of the file before that write.
RECORD = struct.Struct("=5q")
MOST_STREAMS = 1 << 20


class Rank(Protocol):
    """What the watchers of files need from the spares of a rank."""

    def is_rank(self) -> bool:
        """Returns whether this process is the rank, and not a child of it."""

    def is_watching(self) -> bool:
        """Returns whether the script itself is running in the rank."""

    def before_change(self, undo: Callable[[], None]) -> None:
        """Forks a spare before a change to a file. If that spare takes over, it calls undo first."""

    def before_rewrite(self) -> None:
        """Forks a spare before a write that changes what the script has read."""

    def before_command(self, what: str) -> None:
        """Drops the spare before an action that cannot be repeated."""

    def give_up(self, why: str) -> None:
        """Ends a spare that cannot take over."""


class Stream:
    """Something that the script appends to."""

    def __init__(self, path: str, record: memoryview, rank: Rank) -> None:
        self.counts_lines = True
        self._path = path
        self._record = record
        self._rank = rank
        self._position: Position = (0, 0)
        self._written: Position = (0, 0)  # by the predecessors

    def write(self, plain: Callable[[bytes], int], descriptor: int, data: Any) -> int:
        """Is the write method of a file."""
        if not self._rank.is_rank():
            return plain(data)
        data = bytes(data)
        skipped = self._count_written(data)
        if skipped == len(data):
            self._position = self._after(data)
            return skipped

        before = max(self._position, self._written)
        RECORD.pack_into(self._record, 0, *before, *self._after(data), plain_fstat(descriptor).st_size)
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


class Marks(ctypes.Structure):
    """The evidence of writes that were not counted. A spare sees the last values of its predecessor.

    Attributes:
        end: The offset after the last known operation. Other ranks do not move it, so a larger offset shows such a write.
        opening: The number of the last opening of the file, or 0 once it was closed.
        is_bypassed: Whether such a write was seen.
    """

    _fields_ = [("end", ctypes.c_int64), ("opening", ctypes.c_int64), ("is_bypassed", ctypes.c_int64)]


SLOT = RECORD.size + ctypes.sizeof(Marks)


class AppendedFile(Stream):
    """A regular file that the script appends to. It may also read the file, ask for its size, or pass it to native code.

    Attributes:
        is_observed: Whether the script may have looked at the file since it last appended to it. A spare from before that
            would see what is appended later.
        draft: Stands in for the file while a spare repeats writes that were not counted.
    """

    def __init__(self, path: str, slot: memoryview, rank: Rank, sizes: Sizes) -> None:
        super().__init__(path, slot[: RECORD.size], rank)
        self.is_observed = True
        self.draft: Draft | None = None
        self._sizes = sizes
        self._marks = Marks.from_buffer(slot[RECORD.size :])
        self._openings = 0
        self._needs_draft = False
        self._position_before_draft = self._position

    def note_opening(self, descriptor: int) -> None:
        """Is called with each new descriptor of the file."""
        actual = plain_fstat(descriptor).st_size
        self.is_observed = False
        self._openings += 1
        self._marks.end = actual
        self._marks.opening = self._openings

        size = self._ask("open", actual)
        if self.draft is not None or (self._needs_draft and size < actual):
            self._divert(describe(descriptor), size)

    def write(self, plain: Callable[[bytes], int], descriptor: int, data: Any) -> int:
        """Is the write method of a file."""
        if not self._rank.is_rank():
            worker_writes.note_append(self._path)
        elif self.is_observed:
            self.is_observed = False
            self._rank.before_rewrite()

        if self.draft is not None:
            count = plain(data)
            self.draft.counted += count
            self._position = self._after(bytes(data)[:count])
            return count

        self.check_offset(descriptor)
        if self._position < self._written:
            plain_lseek(descriptor, 0, os.SEEK_END)  # as the write would, which may be skipped
        count = super().write(plain, descriptor, data)
        self._marks.end = plain_lseek(descriptor, 0, os.SEEK_CUR)
        return count

    def read(self, plain: Callable[..., Any], descriptor: int, *args: Any) -> Any:
        """Is each read method of a file."""
        self.note_reading()
        result = plain(*args)
        self._marks.end = max(self._marks.end, plain_lseek(descriptor, 0, os.SEEK_CUR))
        return result

    def tell(self, plain: Callable[[], int], descriptor: int) -> int:
        """Is the tell method of a file."""
        return self._ask("tell", plain())

    def seek(self, plain: Callable[..., int], descriptor: int, offset: int, whence: int = os.SEEK_SET) -> int:
        """Is the seek method of a file."""
        actual = plain(offset, whence)
        if whence == os.SEEK_SET:
            self.check_offset(descriptor)  # numpy seeks to the end of what it has written
            return actual

        self._marks.end = max(self._marks.end, actual)
        return plain(self._ask("seek", actual), os.SEEK_SET)

    def size(self, function: str, actual: int) -> int:
        """Returns the size that os.stat or os.fstat is to report."""
        return self._ask(function, actual if self.draft is None else self.draft.size())

    def _ask(self, question: str, actual: int) -> int:
        # With the position in the question, a spare that asks more or less often gets no answer that belongs elsewhere.
        return self._sizes.answer((self._path, question, self._position), actual)

    def note_reading(self) -> None:
        """Is called before the script reads the file."""
        self.is_observed = True
        self.settle()

    def note_closing(self, descriptor: int) -> None:
        """Is called before the script closes the file."""
        self.check_offset(descriptor)
        self._marks.opening = 0

    def check_offset(self, descriptor: int) -> None:
        """Notices whether something was appended through a descriptor without being counted."""
        if (
            not self._marks.is_bypassed
            and plain_lseek(descriptor, 0, os.SEEK_CUR) > self._marks.end
            and self._rank.is_rank()
        ):
            self._marks.is_bypassed = True
            warn(
                f"native code appends to {self._path}: -recover can restore that file only if no other process appends to "
                "it, and if its contents do not depend on the clock"
            )

    def begin_replay(self) -> None:
        """Learns how far the predecessor has come, and whether the file may have bytes of it that were not counted."""
        super().begin_replay()
        is_offset_lost = self._marks.opening > self._openings
        has_grown = os.path.isfile(self._path) and os.path.getsize(self._path) > self._marks.end
        self._needs_draft = bool(self._marks.is_bypassed) or (is_offset_lost and has_grown)

    def resume(self, file: Descriptor) -> None:
        """Is called after begin_replay, with each descriptor as it was at the fork."""
        self._needs_draft |= plain_lseek(file.number, 0, os.SEEK_CUR) > self._marks.end
        plain_lseek(file.number, file.offset or 0, os.SEEK_SET)
        if self._needs_draft and plain_fstat(file.number).st_size > file.info.st_size:
            self._divert(file, file.info.st_size)

    def _divert(self, file: Descriptor, size: int) -> None:
        try:
            if self.draft is None:
                self.draft = Draft(file, size)
                self._position_before_draft = self._position
            if file.offset == file.info.st_size:
                file.offset = self.draft.size()
            self.draft.divert(file)
        except (Obstacle, OSError) as obstacle:
            self._rank.give_up(str(obstacle))

    def settle(self) -> None:
        """Gives the file what it lacks of the draft, if there is one. In a child of the rank, it only leaves the draft."""
        draft = self.draft
        if draft is None:
            return
        self.draft = None

        try:
            if self._rank.is_rank():
                self._append_draft(draft)
            draft.end_diversion()
        except (Obstacle, OSError) as obstacle:
            self._rank.give_up(str(obstacle))
        draft.close()

    def _append_draft(self, draft: Draft) -> None:
        if draft.has_native_writes():
            draft.complete_original()
            self._written = self._position
            RECORD.pack_into(self._record, 0, *self._position, *self._position, 0)
        else:  # the other bytes in the file are those of other processes
            self._position = self._position_before_draft
            for chunk in draft.chunks():
                super().write(functools.partial(plain_write, draft.original), draft.original, chunk)
        self._marks.end = plain_fstat(draft.original).st_size


class Appends:
    """All Streams of a process."""

    def __init__(self, rank: Rank) -> None:
        self._rank = rank
        self._sizes = Sizes(rank.is_watching)
        self._slots = lasting_memory(MOST_STREAMS * SLOT)
        self._streams: dict[str, Stream] = {}
        self._files: dict[str, AppendedFile] = {}
        self._by_identity: dict[Identity, AppendedFile] = {}  # a file may be renamed while it is open
        self._drafted: list[AppendedFile] = []
        self._written_at_fork: set[Identity] = set()
        self._outputs = [self.stream("standard output"), self.stream("standard error")]

    def stream(self, name: str) -> Stream:
        """Returns the Stream of something other than a file. A spare must have been forked after the first such call."""
        if name not in self._streams:
            self._streams[name] = Stream(name, self._next_slot()[: RECORD.size], self._rank)
        return self._streams[name]

    def file(self, path: str) -> AppendedFile:
        """Is like stream, for a regular file."""
        if path not in self._files:
            self._files[path] = AppendedFile(path, self._next_slot(), self._rank, self._sizes)
        return self._files[path]

    def _next_slot(self) -> memoryview:
        if not self._rank.is_rank():  # the rank gives the next slot to a file of its own
            return memoryview(bytearray(SLOT))

        count = len(self._streams) + len(self._files)
        if count == MOST_STREAMS:
            raise Error(f"with -recover a rank can append to at most {MOST_STREAMS} files")
        return self._slots[count * SLOT : (count + 1) * SLOT]

    def note_reading(self, path: str) -> None:
        """Is called when the script opens any file to read it."""
        if path in self._files:
            self._files[path].note_reading()

    def install(self) -> None:
        """Intercepts the functions of the module os that work on appended files."""
        wrap_function(os, "open", self._open)
        wrap_function(os, "write", self._write)
        wrap_function(os, "lseek", self._lseek)
        wrap_function(os, "close", self._close)
        wrap_function(os, "stat", self._stat)
        wrap_function(os, "fstat", self._stat)
        os.register_at_fork(after_in_child=self.settle)

    def adopt(self, file: io.FileIO, is_text: bool) -> bool:
        """Takes over a file if it is open for appending, and returns whether it is."""
        stream = self._stream_of(file.fileno(), is_new=True)
        if stream is None:
            return False

        stream.counts_lines = is_text or stream in self._outputs
        wrap_method(file, "write", stream.write)
        if isinstance(stream, AppendedFile):
            wrap_method(file, "tell", stream.tell)
            wrap_method(file, "seek", stream.seek)
            wrap_method(file, "close", functools.partial(_close_file, file, stream))
            for name in READ_METHODS:
                wrap_method(file, name, stream.read)
        return True

    def _open(self, plain: Callable[..., int], *args: Any, **kwargs: Any) -> int:
        descriptor = plain(*args, **kwargs)
        self._stream_of(descriptor, is_new=True)
        return descriptor

    def _write(self, plain: Callable[[int, Any], int], descriptor: int, data: Any) -> int:
        stream = self._stream_of(descriptor)
        if stream is None:
            return plain(descriptor, data)
        return stream.write(functools.partial(plain, descriptor), descriptor, data)

    def _lseek(self, plain: Callable[[int, int, int], int], descriptor: int, offset: int, whence: int) -> int:
        stream = self._stream_of(descriptor)
        if isinstance(stream, AppendedFile):
            return stream.seek(functools.partial(plain, descriptor), descriptor, offset, whence)
        return plain(descriptor, offset, whence)

    def _close(self, plain: Callable[[int], None], fd: int) -> None:
        stream = self._stream_of(fd) if fd >= 0 and self._rank.is_watching() else None
        if isinstance(stream, AppendedFile):
            stream.note_closing(fd)
        plain(fd)

    def _stat(self, plain: Callable[..., os.stat_result], *args: Any, **kwargs: Any) -> os.stat_result:
        info = plain(*args, **kwargs)
        identity = info.st_dev, info.st_ino
        if identity in self._by_identity:
            return with_size(info, self._by_identity[identity].size(plain.__name__, info.st_size))
        if identity in self._written_at_fork:
            return with_size(info, self._sizes.answer(identity, info.st_size))
        return info

    def _stream_of(self, descriptor: int, is_new: bool = False) -> Stream | None:
        if descriptor in (1, 2):
            return self._outputs[descriptor - 1]
        if not fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_APPEND:
            return None

        info = plain_fstat(descriptor)
        path = os.readlink(f"/proc/self/fd/{descriptor}")
        if not stat.S_ISREG(info.st_mode):
            return self.stream(path)

        identity = identity_of(info)
        file = self._by_identity.get(identity)
        if file is None or (is_new and file.draft is None):
            file = self._by_identity[identity] = self.file(path)
            is_new = True
        if is_new and self._rank.is_rank():
            file.note_opening(descriptor)
            self._track_draft(file)
        return file

    def _track_draft(self, file: AppendedFile) -> None:
        if file.draft is not None and file not in self._drafted:
            self._drafted.append(file)
            self._by_identity[file.draft.identity] = file

    def has_drafts(self) -> bool:
        """Returns whether some file is waiting for settle. A fork would share its draft."""
        return bool(self._drafted)

    def settle(self) -> None:
        """Is called when a spare has passed the point at which its predecessor has died."""
        while self._drafted:
            self._drafted.pop().settle()

    def save(self, descriptors: list[Descriptor]) -> Callable[[], None]:
        """Is called before a fork. Returns the function that begins the replay in the spare."""
        self._written_at_fork = {each.identity for each in descriptors if each.is_file and each.is_writable}
        appended = []
        for each in descriptors:
            stream = self._stream_of(each.number) if each.is_file and each.flags & os.O_APPEND else None
            if isinstance(stream, AppendedFile):
                stream.check_offset(each.number)
                appended.append((stream, each))

        def begin_replay() -> None:
            self._sizes.begin_replay()
            for stream in [*self._streams.values(), *self._files.values()]:
                stream.begin_replay()
            for file, descriptor in appended:
                file.resume(descriptor)
                self._track_draft(file)

        return begin_replay

    def end_replay(self) -> None:
        """Is called when it has caught up. How much a script shows often depends on the time, as with a progress bar."""
        self.settle()
        self._sizes.end_replay()
        for stream in self._outputs:
            stream.end_replay()


def _close_file(file: io.FileIO, stream: AppendedFile, plain: Callable[[], None], descriptor: int) -> None:
    try:
        if not file.closed:
            stream.note_closing(descriptor)
    finally:
        plain()
