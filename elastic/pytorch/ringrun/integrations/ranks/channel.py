"""Requests to the peer of a rank. internal/ranks/message.go describes the messages."""

from __future__ import annotations

import collections
import contextlib
import ctypes
import enum
import json
import math
import mmap
import os
import resource
import select
import socket
import struct
import sys
import threading
import time
import traceback
import weakref
from collections.abc import Sequence
from typing import Any, Callable, NamedTuple

from ...core import stacks
from ...core.errors import Error, is_ours, is_script_file
from ...core.pages import round_up
from ...core.peer import map_new_file, start_peer
from . import lifetime

REQUEST = struct.Struct("=5QqiiH3B")
ANSWER = struct.Struct("=QQIi")

LEAST_REGION = 4096
MOST_TEXT = 2000  # bytes, so that a request is written at once
LOOK_EVERY = 1  # seconds between two looks at the timeout of a wait

Span = tuple[int, int]  # an address and a number of bytes


class Kind(enum.IntEnum):
    """What a request asks for."""

    REDUCE = 0
    REDUCE_SCATTER = enum.auto()
    ALL_GATHER = enum.auto()
    BROADCAST = enum.auto()
    GATHER = enum.auto()
    EXCHANGE = enum.auto()
    GROUP = enum.auto()
    END = enum.auto()
    SEND = enum.auto()
    RECEIVE = enum.auto()
    JOIN = enum.auto()
    RESIZE = enum.auto()
    NEWCOMERS = enum.auto()
    REGROUP = enum.auto()
    FAIL = enum.auto()
    STORE = enum.auto()
    LATE = enum.auto()
    BLOCKED = enum.auto()
    FORGET = enum.auto()
    RESUME = enum.auto()
    AGAIN = enum.auto()


class Lost(Error):
    """The ring has broken."""

    __module__ = "ringrun"


class Over(Error):
    """The run has ended without this rank."""

    __module__ = "ringrun"


ERRORS = {1: Error, 2: Lost, 3: Over}
DIVERGED = 4
BUSY = 5


class Call(NamedTuple):
    """The fields of a request that say what to do."""

    kind: Kind
    text: str = ""
    group: int = 0
    other: int = 0
    tag: int = 0
    element: int = 0
    op: int = 0


class Request:
    """A request that was sent.

    Attributes:
        take: Gets the address and the length of the output, which is valid only during that call.
        source: The rank from which a message has come.
        timed_out: The error of a wait for it that was given up.
    """

    def __init__(self, call: Call, number: int, at: int, size: int, take: Callable[[int, int], object] | None) -> None:
        self.call = call
        self.number = number
        self.at = at
        self.size = size
        self.take = take
        self.owns_region = True
        self.is_done = False
        self.error: Exception | None = None
        self.source = -1
        self.timed_out = ""


class Regions:
    """Divides the shared memory. Sizes are powers of two, since pages that are never touched cost nothing."""

    def __init__(self, total: int, busy: Sequence[range] = ()) -> None:
        """busy has the offsets that must not be used."""
        self._busy = sorted(busy, key=lambda offsets: offsets.start)
        self._total = total
        self._top = 0
        self._free: dict[int, list[int]] = {}

    def allocate(self, size: int) -> int:
        """Returns the offset of a region."""
        size = _rounded(size)
        free = self._free.get(size)
        if free:
            return free.pop()

        while self._busy and self._busy[0].start < self._top + size:
            self._top = max(self._top, round_up(self._busy.pop(0).stop, LEAST_REGION))
        if self._top + size > self._total:
            raise Error(
                f"the collectives in progress need more than {self._total >> 20} MiB: "
                "wait for some of them to finish, or raise ulimit -v"
            )
        self._top += size
        return self._top - size

    def release(self, at: int, size: int) -> None:
        """Is the reverse of allocate."""
        self._free.setdefault(_rounded(size), []).append(at)


def _rounded(size: int) -> int:
    return LEAST_REGION if size <= LEAST_REGION else 1 << (size - 1).bit_length()


def _address_space() -> int:
    """Returns the size of the shared memory. Each peer maps that of all others on its host."""
    size = min(2 * os.sysconf("SC_PHYS_PAGES") * mmap.PAGESIZE, 1 << 38)
    for kind, share in ((resource.RLIMIT_AS, 16), (resource.RLIMIT_FSIZE, 1)):
        limit = resource.getrlimit(kind)[0]
        if limit != resource.RLIM_INFINITY:
            size = min(size, limit // share)
    return size - size % mmap.PAGESIZE


class Channel:
    """The script's end of the socket. Any thread may use it.

    Attributes:
        open: The requests without an answer, by number.
        sent: The number of the last request.
        traffic: The bytes of all regions so far.
        gradients: The memory of each large bucket that was reduced, by its number.
        steps: The updates that the script has made.
        owner: The process that is the rank. Its children are not.
        subgroups: How many groups were made of the ranks of each group, by its number.
        is_lost: Whether a ring has broken.
        lends_memory: Whether the script may keep tensors in the shared memory.
        before_request: Is called before each request.
        on_divergence: Is called with the reason if a spare does not repeat its predecessor, and does not return.
    """

    def __init__(self, program: str) -> None:
        file, self._memory = map_new_file(_address_space())
        with file:
            self.peer, self._socket = start_peer(program, "_ranks", file)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", LOOK_EVERY, 0))
        self.address = ctypes.addressof(ctypes.c_char.from_buffer(self._memory))

        self.open: dict[int, Request] = {}
        self.sent = 0
        self.traffic = 0
        self.gradients: dict[int, list[Span]] = {}
        self.steps = 0
        self.owner = os.getpid()
        self.subgroups: collections.Counter[int] = collections.Counter()
        self.is_lost = False
        self.lends_memory = True
        self.before_request: Callable[[], None] = lambda: None
        self.on_divergence: Callable[[str], None] = lambda _: None

        self._regions = Regions(len(self._memory))
        self._lent: dict[int, int] = {}  # sizes by address
        self._copying = 0  # calls that are filling or reading a region
        self._threads: set[int] = set()
        self._writing = threading.RLock()  # a handler of a signal may call collectives too
        self._reading = threading.RLock()

    @property
    def timed_out(self) -> str:
        """The error of a wait that was given up, unless the request has been answered since."""
        return next((request.timed_out for request in list(self.open.values()) if request.timed_out), "")

    def post(
        self, call: Call, inputs: Sequence[Span] = (), size: int = 0, take: Callable[[int, int], object] | None = None
    ) -> Request:
        """Copies the inputs into a region of so many bytes, and sends a request."""
        self._prepare()
        with self._writing:
            self._copying += 1
            try:
                at = self._regions.allocate(size)
                filled = 0
                for address, length in inputs:
                    ctypes.memmove(self.address + at + filled, address, length)
                    filled += length
                return self._send(Request(call, self.sent + 1, at, size, take), filled)
            finally:
                self._copying -= 1

    def post_in_place(self, call: Call, span: Span) -> Request:
        """Sends a request whose region is a part of what allocate has returned."""
        self._prepare()
        with self._writing:
            request = Request(call, self.sent + 1, span[0] - self.address, span[1], None)
            request.owns_region = False
            return self._send(request, request.size)

    def _prepare(self) -> None:
        if os.getpid() != self.owner:
            raise Error(
                "a child process of the script calls a collective, but only the process that has joined the run may do so"
            )
        self.before_request()
        self._threads.add(threading.get_ident())

    def _send(self, request: Request, filled: int) -> Request:
        self.sent = request.number
        self.traffic += request.size
        self.open[request.number] = request
        self.write(request.call, request.number, request.at, request.size, filled)
        return request

    def allocate(self, size: int) -> Any:
        """Returns a buffer in the shared memory for the script to keep, or None if it must not have one."""
        if not self.lends_memory or not size:
            return None
        with self._writing:
            at = self._regions.allocate(size + LEAST_REGION)  # its last piece needs room for an error

        buffer = (ctypes.c_char * size).from_buffer(self._memory, at)
        self._lent[self.address + at] = size
        finalizer: Any = weakref.finalize(buffer, self._take_back, at)
        finalizer.atexit = False
        return buffer

    def _take_back(self, at: int) -> None:
        self._regions.release(at, self._lent.pop(self.address + at) + LEAST_REGION)

    def is_resident(self, span: Span) -> bool:
        """Returns whether a span is a whole buffer of allocate."""
        return self._lent.get(span[0]) == span[1]

    def ask(self, call: Call, data: bytes = b"", timeout: float = math.inf, room: int = LEAST_REGION) -> bytes:
        """Sends a request whose output has at most room bytes, and returns that."""
        outputs = []
        size = max(len(data), room)
        self.wait(self.post(call, [span_of(data)], size, lambda *span: outputs.append(ctypes.string_at(*span))), timeout)
        return outputs[0]

    def write(self, call: Call, number: int = 0, at: int = 0, size: int = 0, filled: int = 0) -> None:
        """Sends a message."""
        kind, text, group, other, tag, element, op = call
        encoded = text.encode(errors="replace")[:MOST_TEXT]
        head = REQUEST.pack(number, self.steps, at, size, filled, tag, group, other, len(encoded), kind, element, op)
        try:
            self._socket.sendall(head + encoded)
        except ConnectionError:
            pass  # reading notices that the peer has ended

    def wait(self, request: Request, timeout: float = math.inf) -> None:
        """Returns when a request is answered, or raises its error."""
        if not request.is_done:
            self.wait_any([request], timeout)
        if request.error is not None:
            raise request.error

    def wait_any(self, requests: list[Request], timeout: float = math.inf) -> None:
        """Returns when one of some requests is answered."""
        self._threads.add(threading.get_ident())
        began = time.monotonic()
        waited = 0.0
        may_tell = len(requests) == 1 and timeout > 10 * LOOK_EVERY  # a script may count on a short timeout
        while not self._read_unless_done(requests, timeout - waited):
            waited = time.monotonic() - began
            if waited > timeout:
                raise self._time_out(requests[0], timeout)

            if may_tell and waited > LOOK_EVERY / 2 and not self._may_another_thread_call():
                may_tell = False
                self.write(Call(Kind.BLOCKED), requests[0].number)

    def _time_out(self, request: Request, timeout: float) -> Error:
        call = request.call.text.replace("\n", " at ")
        late = []
        if not lifetime.is_recovered():  # a spare would not repeat this request, since it need not wait
            late = json.loads(self.ask(Call(Kind.LATE, f"the timeout of {call}", tag=request.number)))

        culprits = ", ".join(f"rank {rank}" for rank in late) or "another rank"
        request.timed_out = f"{call} has timed out after {timeout:g} s: it waits for {culprits}"
        return Error(request.timed_out)

    def _may_another_thread_call(self) -> bool:
        """Returns whether another thread may yet make a request. Those of progress bars and idle pools do not."""
        threads = {thread.ident: thread for thread in threading.enumerate()}
        for ident, top in sys._current_frames().items():
            is_idle = top.f_globals.get("__name__") in ("concurrent.futures.thread", stacks.__name__)
            if ident == threading.get_ident() or is_idle:
                continue

            thread = threads.get(ident)
            if ident in self._threads or thread is None or not thread.daemon or isinstance(thread, threading.Timer):
                return True
            for frame, _ in traceback.walk_stack(top):
                if is_script_file(frame.f_code.co_filename) and not is_ours(frame):
                    return True
        return False

    def _read_unless_done(self, requests: list[Request], patience: float) -> bool:
        # If another thread reads, it takes this thread's answers too.
        if self._reading.acquire(timeout=0.001):
            try:
                if not _any_done(requests) and (patience >= LOOK_EVERY or self._is_readable(patience)):
                    self._read(0)
            finally:
                self._reading.release()
        return _any_done(requests)

    def _is_readable(self, patience: float) -> bool:
        poller = select.poll()
        poller.register(self._socket, select.POLLIN)
        return bool(poller.poll(max(patience, 0) * 1000))

    def poll(self) -> None:
        """Takes the answers that have come."""
        if self._reading.acquire(blocking=False):
            try:
                self._read(socket.MSG_DONTWAIT)
            finally:
                self._reading.release()

    def _receive(self, answers: int, flags: int) -> bytes:
        try:
            data = self._socket.recv(answers * ANSWER.size, flags)
        except BlockingIOError:
            return b""
        except ConnectionError:
            data = b""
        if not data:
            raise Error(f"the ringrun process that communicates for this script (PID {self.peer.pid}) has died")
        return data

    def _read(self, flags: int) -> None:
        answers = self._receive(16, flags)
        self._copying += 1
        try:
            for number, length, status, source in ANSWER.iter_unpack(answers):
                self._finish(self.open.pop(number), length, status, source)
        finally:
            self._copying -= 1

    def _finish(self, request: Request, length: int, status: int, source: int) -> None:
        request.source = source
        try:
            self._take(request, length, status)
        except Exception as error:
            request.error = error

        request.take = None
        request.is_done = True
        if request.owns_region:
            self._regions.release(request.at, request.size)

    def _take(self, request: Request, length: int, status: int) -> None:
        if status:
            text = self._memory[request.at : request.at + length].decode(errors="replace")
            if status == DIVERGED:
                self.on_divergence(text)
            self.is_lost |= ERRORS[status] is Lost
            raise ERRORS[status](text)
        if request.take is not None:
            request.take(self.address + request.at, length)

    def resume(self, news: str) -> int:
        """Makes this process the rank, in place of one that has died. Returns the number of that one's last request."""
        self.owner = os.getpid()
        if self._copying:
            raise Error("its spare was forked in a signal handler that had interrupted a collective")
        self.write(Call(Kind.RESUME, news, other=self.owner))

        busy = []
        number = length = -1
        while number != 0:  # the other answers before it were for the dead
            with contextlib.suppress(struct.error):
                number, length, status, _ = ANSWER.unpack(self._receive(1, 0))
                if status == BUSY:
                    busy.append(range(length, number))

        self._regions = Regions(len(self._memory), busy)
        for request in self.open.values():
            request.at = self._regions.allocate(request.size)
            self.write(Call(Kind.AGAIN, request.call.text), request.number, request.at, request.size)
        return length


def _any_done(requests: list[Request]) -> bool:
    for request in requests:
        if request.is_done:
            return True
    return False


def span_of(data: bytes) -> Span:
    """Returns where some bytes are, as long as the caller keeps them."""
    return ctypes.c_void_p.from_buffer(ctypes.c_char_p(data)).value or 0, len(data)
