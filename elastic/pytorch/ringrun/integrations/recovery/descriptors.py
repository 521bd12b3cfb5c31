"""Deals with the open descriptors, whose state a fork shares. This file imports no torch.

Files and folders get their offsets back, and a few devices have no state. Nothing else can be put back. Yet libraries keep
many idle connections and pipes, so these are named at once, and stop a takeover if they may have been used after the fork.
"""

from __future__ import annotations

import contextlib
import ctypes
import dataclasses
import fcntl
import os
import select
import socket
import stat
import struct
import sys
import termios
from collections.abc import Collection, Iterator
from typing import Callable

from .notes import Obstacle, warn

Identity = tuple[int, int]  # device and inode

STATELESS = ("/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty", "/dev/pts/")
TCP_COUNTERS = struct.Struct("=120xQQ")  # tcpi_bytes_acked and tcpi_bytes_received of struct tcp_info

# appends.py intercepts these for the script.
plain_fstat = os.fstat
plain_lseek = os.lseek
plain_open = os.open
plain_close = os.close

_given: set[Identity] = set()  # the pipes and sockets that the script has not opened itself


@dataclasses.dataclass
class Descriptor:
    """An open descriptor, as it was when it was listed. Only files and folders have an offset."""

    number: int
    path: str
    flags: int
    info: os.stat_result
    offset: int | None

    @property
    def identity(self) -> Identity:
        return identity_of(self.info)

    @property
    def is_file(self) -> bool:
        return stat.S_ISREG(self.info.st_mode)

    @property
    def is_readable(self) -> bool:
        return self.flags & os.O_ACCMODE != os.O_WRONLY

    @property
    def is_writable(self) -> bool:
        return self.flags & os.O_ACCMODE != os.O_RDONLY

    def reopen(self, source: int) -> None:
        """Points this descriptor at the file of another one, or of itself, with an offset that no other process shares."""
        again = plain_open(f"/proc/self/fd/{source}", self.flags & (os.O_ACCMODE | os.O_APPEND | os.O_SYNC))
        plain_lseek(again, self.offset or 0, os.SEEK_SET)
        os.dup2(again, self.number, inheritable=os.get_inheritable(self.number))
        plain_close(again)


def identity_of(info: os.stat_result) -> Identity:
    """Returns what identifies a file, whatever its name is."""
    return info.st_dev, info.st_ino


def describe(number: int) -> Descriptor:
    """Returns the present state of a descriptor."""
    info = plain_fstat(number)
    flags = fcntl.fcntl(number, fcntl.F_GETFL)
    has_offset = stat.S_ISREG(info.st_mode) or stat.S_ISDIR(info.st_mode)
    offset = plain_lseek(number, 0, os.SEEK_CUR) if has_offset else None
    return Descriptor(number, os.readlink(f"/proc/self/fd/{number}"), flags, info, offset)


def list_open(without: Collection[int] = ()) -> list[Descriptor]:
    """Returns the descriptors of this process."""
    found = []
    for number in map(int, os.listdir("/proc/self/fd")):
        if number not in without:
            with contextlib.suppress(OSError):  # the listing had one of its own
                found.append(describe(number))
    return found


def count_open() -> int:
    """Returns a number that changes with the number of descriptors. Linux 6.2 reports it as the size of the folder."""
    return os.lstat("/proc/self/fd").st_size or len(os.listdir("/proc/self/fd"))


def details_of(number: int) -> str:
    """Returns what the kernel reports about a descriptor."""
    with open(f"/proc/self/fdinfo/{number}", "rb", buffering=0) as file:
        return file.read().decode()


def accept_inherited() -> None:
    """Is called when a process starts. Its pipes and sockets so far are no obstacle, unless input arrives in a pipe."""
    _given.update(_pipes_and_sockets())


@contextlib.contextmanager
def accepting_new() -> Iterator[None]:
    """Is like accept_inherited for the descriptors that ringrun opens in this block."""
    before = _pipes_and_sockets()
    yield
    _given.intersection_update(before)
    _given.update(_pipes_and_sockets() - before)


def _pipes_and_sockets() -> set[Identity]:
    return {each.identity for each in list_open() if stat.S_ISFIFO(each.info.st_mode) or stat.S_ISSOCK(each.info.st_mode)}


def with_effects(descriptors: list[Descriptor]) -> set[Identity]:
    """Returns the files that are open for writing, and the pipes, sockets and devices that the script has opened."""
    return {each.identity for each in descriptors if each.is_writable or each.offset is None} - _given


def watch_unrestorable(descriptors: list[Descriptor]) -> Callable[[], None]:
    """Is called before a fork. Returns the function that stops a spare that would miss input or repeat output."""
    written = {each.identity for each in descriptors if each.is_writable}
    read = {each.identity for each in descriptors if each.is_readable}
    watched = []
    unseen = []
    for each in descriptors:
        if _is_harmless(each):
            continue

        name = _name_of(each)
        if _may_change_unseen(each, has_both_ends=each.identity in written):
            raise Obstacle(f"it reads from {name}, and a spare cannot read the same data again: read from a file")
        if stat.S_ISFIFO(each.info.st_mode) and each.is_readable and _waiting_bytes(each.number):
            warn(f"if the rank reads from {name} and then dies, all ranks restart: read from a file")
        if _hides_output(each, has_both_ends=each.identity in read):
            warn(f"-recover cannot restore {name}, and cannot see writes to it: if the rank dies now, all ranks restart")
            unseen.append(name)
        else:
            warn(f"-recover cannot restore {name}: if the rank uses it and dies before its next fork, all ranks restart")
            watched.append((name, _watch(each)))

    def check() -> None:
        if unseen:
            raise Obstacle(f"it may have written to {unseen[0]} since its spare was forked, which must not be repeated")
        for name, has_changed in watched:
            if has_changed():
                raise Obstacle(f"it has used {name} since its spare was forked, which cannot be repeated")

    return check


def _is_harmless(each: Descriptor) -> bool:
    if each.offset is not None or each.path.startswith(STATELESS) or each.number in (1, 2):
        return True
    if each.path == "anon_inode:[eventpoll]":  # it only refers to other descriptors
        return True

    if stat.S_ISFIFO(each.info.st_mode) and each.is_readable:
        return not _waiting_bytes(each.number) and (each.identity in _given or _has_no_writer(each.number))

    tracker = sys.modules.get("multiprocessing.resource_tracker")
    return each.identity in _given or (tracker is not None and each.number == tracker._resource_tracker._fd)


def _may_change_unseen(each: Descriptor, has_both_ends: bool) -> bool:
    """Returns whether this is an empty pipe that others can fill. Only a named pipe has the time of its last write."""
    if not each.path.startswith("pipe:") or not each.is_readable or _has_no_writer(each.number):
        return False
    return not has_both_ends and not _waiting_bytes(each.number)


def _hides_output(each: Descriptor, has_both_ends: bool) -> bool:
    """Returns whether writes to a descriptor leave this process without being counted, by the kernel or by appends.py."""
    if not each.is_writable or each.flags & os.O_APPEND or each.path.startswith("anon_inode:"):
        return False
    if stat.S_ISFIFO(each.info.st_mode):
        return not has_both_ends
    if not stat.S_ISSOCK(each.info.st_mode):
        return True

    with _as_socket(each.number) as connection:
        if connection.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            return False
        if connection.getsockopt(socket.SOL_SOCKET, socket.SO_DOMAIN) != socket.AF_UNIX:
            return _tcp_traffic(each.number) is None

        # Only the two ends of a socketpair have no names. They wake up an event loop of this process.
        with contextlib.suppress(OSError):
            return bool(connection.getsockname() or connection.getpeername())
    return True


def _name_of(each: Descriptor) -> str:
    if each.number == 0:
        return "the standard input"
    if stat.S_ISFIFO(each.info.st_mode):
        return f"the pipe {each.path}" if each.path.startswith("/") else f"a pipe (descriptor {each.number})"
    if not stat.S_ISSOCK(each.info.st_mode):
        return f"{each.path} (descriptor {each.number})"

    with contextlib.suppress(OSError), _as_socket(each.number) as connection:
        address = connection.getpeername()
        if address:
            return f"the socket that is connected to {address!r}"
    return f"a socket (descriptor {each.number})"


def _watch(each: Descriptor) -> Callable[[], bool]:
    """Returns a function that reports whether a descriptor has lost some of its present state."""
    traffic = _tcp_traffic(each.number)
    if traffic is None:
        state = _state_of(each)
        return lambda: _has_lost(state, _state_of(each))

    def was_used() -> bool:
        sent, read = _tcp_traffic(each.number) or traffic
        return sent > traffic[0] or read > traffic[1] + 1  # a FIN counts as one byte

    return was_used


@dataclasses.dataclass
class _Input:
    """What waits to be read from a descriptor. Only pipes and counters show their contents."""

    length: int
    contents: bytes = b""
    written_at: int = 0


def _state_of(each: Descriptor) -> _Input | None:
    """Returns None if the descriptor has no input, or if a library has closed it in the fork."""
    with contextlib.suppress(OSError):
        if each.path == "anon_inode:[eventfd]":
            return _Input(0, details_of(each.number).encode())
        if each.is_readable:
            written_at = plain_fstat(each.number).st_mtime_ns if each.path.startswith("/") else 0
            contents = _peek(each.number) if stat.S_ISFIFO(each.info.st_mode) else b""
            return _Input(_waiting_bytes(each.number), contents, written_at)
    return None


def _has_lost(before: _Input | None, now: _Input | None) -> bool:
    """Returns whether input was read. Input that has only arrived is still there for the spare."""
    if before is None or now is None:
        return False
    if now.length > before.length and now.contents.startswith(before.contents):
        return bool(before.length and not before.contents)  # it may have been read and refilled
    return now != before


def _peek(pipe: int) -> bytes:
    """Returns the first bytes in a pipe, and leaves them there."""
    splice_nonblock = 2
    reader, writer = os.pipe()
    try:
        count = ctypes.CDLL(None).tee(pipe, writer, ctypes.c_size_t(1 << 16), splice_nonblock)
        return os.read(reader, count) if count > 0 else b""
    finally:
        plain_close(reader)
        plain_close(writer)


def _tcp_traffic(number: int) -> tuple[int, int] | None:
    """Returns the bytes that were sent and read, or None if this is not a TCP connection."""
    with contextlib.suppress(OSError, struct.error), _as_socket(number) as connection:
        sent, received = TCP_COUNTERS.unpack(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_COUNTERS.size))
        unacknowledged = struct.unpack("i", fcntl.ioctl(number, termios.TIOCOUTQ, bytes(4)))[0]
        return sent + unacknowledged, received - _waiting_bytes(number)
    return None


@contextlib.contextmanager
def _as_socket(number: int) -> Iterator[socket.socket]:
    # With SOCK_NONBLOCK, Python does not apply its default timeout, which would change the flags of the descriptor.
    connection = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK, fileno=number)
    try:
        yield connection
    finally:
        connection.detach()


def _waiting_bytes(number: int) -> int:
    return struct.unpack("i", fcntl.ioctl(number, termios.FIONREAD, bytes(4)))[0]


def _has_no_writer(number: int) -> bool:
    poll = select.poll()
    poll.register(number, select.POLLHUP)
    return bool(poll.poll(0))
