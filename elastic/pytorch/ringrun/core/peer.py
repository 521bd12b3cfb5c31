"""The peer: a child process that does everything that needs a network. message.go describes the messages."""

from __future__ import annotations

import array
import contextlib
import ctypes
import io
import json
import mmap
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from typing import IO, Any, Callable, NoReturn

from . import huge, stacks
from .answers import Answer
from .environment import take_secrets
from .errors import Error
from .pages import has_address_space, memory_file
from .worker import REPORT_PIPE, open_report_pipe


class Peer:
    """The script's end of the socket, and the memory that both processes map.

    Attributes:
        obey: Carries out an order that the peer gives before it answers, and confirms it.
        read_state: Reads the payload of the order "set", of so many bytes, if it is not to be a byte string.
        over: Whether the peer has left the run.
        waiting: Whether a request has not been answered. After an exception this means that the socket is of no use.
        memory, weights: What both processes map. The other peers of the host can read the first, which has the gradients.
        lendable: A second mapping of memory, for lending.py; None if the address space is limited.
        remapped: The regions of the weights that were covered or uncovered, for the next message.
        descriptors: Of the weights and of the socket for files, in the peer.
    """

    def __init__(self, program: str, memory_size: int, weights_size: int, obey: Callable[[Answer], None]) -> None:
        self.obey = obey
        self.read_state: Callable[[io.BufferedIOBase, int], object] | None = None
        self.over = False
        self.waiting = False
        self._script = os.getpid()
        self._lock = threading.Lock()  # autograd has a thread for each GPU
        self._encode = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode
        self._decode = json.JSONDecoder().raw_decode

        self.memory_file, self.memory = map_new_file(memory_size)
        self.weights_file = memory_file()
        self.weights_file.truncate(weights_size)
        self.weights = huge.map_file(self.weights_file, weights_size)
        self.remapped: list[dict[str, int]] = []

        # The peer seals the file against further writable mappings, so this one cannot wait until it is needed.
        self.lendable = huge.map_file(self.memory_file, memory_size) if has_address_space() else None

        self._files, theirs = socket.socketpair()
        with theirs:
            self.descriptors = [self.weights_file.fileno(), theirs.fileno()]
            self.process, self._socket = start_peer(program, "_python", self.memory_file, self.descriptors)
        self._lines = os.fdopen(self._socket.fileno(), "rb", closefd=False)

    def is_open(self) -> bool:
        """Returns whether this process is in the run. A child of the script is not."""
        return not self.over and os.getpid() == self._script

    def send(self, message: dict[str, Any], pieces: Sequence[bytes | memoryview] = ()) -> None:
        """Sends a line, and the bytes that follow it."""
        if pieces:
            message["bytes"] = sum(map(len, pieces))
        if self.remapped:
            message["remapped"], self.remapped = self.remapped, []
        text = f'{{"op":"{message["op"]}"}}' if len(message) == 1 else self._encode(message)
        line = text.encode() + b"\n"

        try:
            with self._lock:
                self._socket.sendall(line)
                for piece in pieces:
                    self._socket.sendall(piece)
        except ConnectionError:
            pass  # ask notices that the peer has ended

    def send_file(self, file: IO[bytes]) -> None:
        """Sends the file that the next request refers to."""
        with contextlib.suppress(ConnectionError):  # ask notices that the peer has ended
            self._files.sendmsg([b"\0"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [file.fileno()]))])

    def receive_file(self) -> IO[bytes]:
        """Returns the file that the last answer refers to."""
        _, control, _, _ = self._files.recvmsg(1, socket.CMSG_SPACE(4), socket.MSG_CMSG_CLOEXEC)
        if not control:
            raise Error(
                "a file descriptor from the ringrun process has not arrived: is the limit on open files (ulimit -n) too low?"
            )
        return os.fdopen(array.array("i", control[0][2])[0], "r+b")

    def ask(self, request: dict[str, Any], pieces: Sequence[bytes | memoryview] = ()) -> Answer:
        """Sends a request, and returns its answer. If the peer has died, this process ends in the same way."""
        if not self.is_open():
            raise Error("this process has left the run")
        self.waiting = True
        self.send(request, pieces)

        answer = self._receive()
        while "order" in answer:
            self.obey(answer)
            answer = self._receive()
        self.waiting = False

        if "over" in answer:
            self.over = True
            self.process.wait()
        return answer

    def abandon(self, reason: str) -> None:
        """Makes the peer fail in the middle of a request, and gives it a moment to inform the others."""
        self.over = True
        self.send({"op": "fail", "error": reason})
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(5)

    def _receive(self) -> Answer:
        try:
            line = self._lines.readline()
        except ConnectionError:
            line = b""
        if not line.endswith(b"\n"):
            exit_now(self.process.wait() or 1)

        answer: Answer = self._decode(line.decode())[0]
        if self.read_state is not None and answer.get("order") == "set":
            try:
                answer["payload"] = [self.read_state(self._lines, sum(answer["sizes"]))]
            except EOFError:
                exit_now(self.process.wait() or 1)
        elif "sizes" in answer:
            sizes = [sum(answer["sizes"])] if "order" in answer else answer["sizes"]
            answer["payload"] = [self._lines.read(size) for size in sizes]
            if list(map(len, answer["payload"])) != sizes:
                exit_now(self.process.wait() or 1)
        return answer


def exit_now(status: int) -> NoReturn:
    """Ends this process with a status, or by a signal if the status is negative."""
    sys.stdout.flush()
    if status < 0:
        with contextlib.suppress(OSError, ValueError):
            signal.signal(-status, signal.SIG_DFL)
        os.kill(os.getpid(), -status)
    os._exit(status)


def map_new_file(size: int) -> tuple[IO[bytes], mmap.mmap]:
    """Returns a memory file, and a mapping of it."""
    file = memory_file()
    file.truncate(size)
    return file, mmap.mmap(file.fileno(), size)


def start_peer(
    program: str, kind: str, memory: IO[bytes], inherited: Sequence[int] = ()
) -> tuple[subprocess.Popen[bytes], socket.socket]:
    """Starts a hidden command of ringrun, which maps the memory too, and returns it with the socket to it."""
    ours, theirs = socket.socketpair()
    with theirs:
        process = _start(program, kind, [theirs.fileno(), memory.fileno()], inherited)
    os.environ["RINGRUN_JOINED"] = "1"
    take_secrets().clear()

    ours.settimeout(None)
    return process, ours


def _start(program: str, kind: str, descriptors: list[int], inherited: Sequence[int]) -> subprocess.Popen[bytes]:
    command = [program, kind, *map(str, descriptors), *sys.argv[1:]]
    env = {**take_secrets(), **os.environ}
    env.pop("RINGRUN_REPORT", None)
    env.pop(REPORT_PIPE, None)

    with _coarse_timers(), contextlib.ExitStack() as stack:
        report = open_report_pipe()
        if report is not None:
            stack.callback(os.close, report)
            env["RINGRUN_REPORT"] = str(report)
            descriptors = [*descriptors, report]
        env[stacks.VARIABLE], pipes = stack.enter_context(stacks.offer())
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=[*descriptors, *inherited, *pipes], env=env)


@contextlib.contextmanager
def _coarse_timers() -> Iterator[None]:
    """Lets the timers of a child be half a millisecond late. Go's runtime otherwise interrupts each sum every 20 µs."""
    set_timer_slack = 29
    prctl = getattr(ctypes.CDLL(None), "prctl", lambda *_: None)
    prctl(set_timer_slack, ctypes.c_ulong(500_000))
    try:
        yield
    finally:
        prctl(set_timer_slack, ctypes.c_ulong(0))  # the default
