"""The peer: a child process that does everything that needs a network. message.go describes the messages."""

from __future__ import annotations

import contextlib
import ctypes
import json
import mmap
import os
import signal
import socket
import stat
import subprocess
import sys
import tempfile
import threading
from typing import IO, Any, Callable, Dict, Iterator, NoReturn, Sequence

from .environment import take_secrets
from .errors import Error

# A line from the peer. The byte strings that follow it are under "payload".
Answer = Dict[str, Any]


class Peer:
    """The script's end of the socket, and the memory that both processes map.

    Attributes:
        obey: Carries out an order that the peer gives before it answers, and confirms it.
        over: Whether the peer has left the run.
        waiting: Whether a request has not been answered. After an exception this means that the socket is of no use.
    """

    def __init__(self, program: str, memory_size: int, obey: Callable[[Answer], None]) -> None:
        self.obey = obey
        self.over = False
        self.waiting = False
        self._script = os.getpid()
        self._lock = threading.Lock()  # autograd has a thread for each GPU
        self._encode = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode
        self._decode = json.JSONDecoder().raw_decode

        self.process, self._socket, self.memory = start_peer(program, "_python", memory_size)
        self._lines = os.fdopen(self._socket.fileno(), "rb", closefd=False)

    def is_open(self) -> bool:
        """Returns whether this process is in the run. A child of the script is not."""
        return not self.over and os.getpid() == self._script

    def send(self, message: dict[str, Any], pieces: Sequence[bytes | memoryview] = ()) -> None:
        """Sends a line, and the bytes that follow it."""
        if pieces:
            message["bytes"] = sum(map(len, pieces))
        text = f'{{"op":"{message["op"]}"}}' if len(message) == 1 else self._encode(message)
        line = text.encode() + b"\n"

        try:
            with self._lock:
                self._socket.sendall(line)
                for piece in pieces:
                    self._socket.sendall(piece)
        except ConnectionError:
            pass  # ask notices that the peer has ended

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
        if "sizes" in answer:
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


def start_peer(program: str, kind: str, memory_size: int) -> tuple[subprocess.Popen[bytes], socket.socket, mmap.mmap]:
    """Starts a hidden command of ringrun, and returns it with the socket to it and the memory that both map."""
    ours, theirs = socket.socketpair()
    with memory_file() as file, theirs:
        file.truncate(memory_size)
        memory = mmap.mmap(file.fileno(), memory_size)
        process = _start(program, kind, [theirs.fileno(), file.fileno()])
    os.environ["RINGRUN_JOINED"] = "1"
    take_secrets().clear()

    ours.settimeout(None)
    return process, ours, memory


def _start(program: str, kind: str, descriptors: list[int]) -> subprocess.Popen[bytes]:
    command = [program, kind, *map(str, descriptors), *sys.argv[1:]]
    env = {**take_secrets(), **os.environ}

    # The peer reports to the launcher through a pipe, unless a wrapper has closed that.
    report = env.pop("RINGRUN_REPORT", "")
    with contextlib.suppress(ValueError, OSError):
        if stat.S_ISFIFO(os.fstat(int(report)).st_mode):
            env["RINGRUN_REPORT"] = report
            descriptors = [*descriptors, int(report)]

    with _coarse_timers():
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=descriptors, env=env)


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


def memory_file() -> IO[bytes]:
    """Returns a file that is never written to a disk, if the system has such. conda's Python lacks os.memfd_create."""
    close_on_exec = 1
    allow_sealing = 2
    create = getattr(ctypes.CDLL(None), "memfd_create", None)
    descriptor = create(b"ringrun", close_on_exec | allow_sealing) if create else -1
    return os.fdopen(descriptor, "r+b") if descriptor >= 0 else tempfile.TemporaryFile()
