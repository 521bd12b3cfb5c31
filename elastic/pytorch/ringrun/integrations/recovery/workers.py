"""Workers of DataLoaders that keep spares too, with their random generators and their place in the data.

Torch's workers talk through the queues of multiprocessing, whose threads and locks do not survive a fork or a death.
So with -recover a DataLoader gets a context of ours, in which each worker has one socket. Torch's loop in the worker stays
as it is. Tried with torch 1.13 and 2.13.
"""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import fcntl
import functools
import io
import multiprocessing
import os
import pickle
import queue
import select
import signal
import socket
import struct
import threading
import time
import weakref
from collections.abc import Iterator
from multiprocessing import connection
from typing import Any, Callable, Protocol

import torch
from torch.utils.data import _utils, dataloader

from ...core import devices
from ...core.pages import memory_file
from . import clocks, descriptors
from .files import plain_kill
from .forks import fork, reap, without_collector
from .locks import RANGE
from .notes import Obstacle
from .signals import STOPS
from .threads import check_threads

LENGTH = struct.Struct("=Q")
DESCRIPTOR = struct.Struct("i")
FORK = "fork a spare"  # a message to a worker; the socket for that spare follows it
FORK_TIME = 60.0  # seconds for which a rank waits for a worker to finish its batches, and to fork
EXIT_TIME = 5.0  # seconds in which a worker ends once its socket is closed

is_starting = False  # whether a worker is being forked
_workers: weakref.WeakSet[Worker] = weakref.WeakSet()

# Each worker that is not asleep holds a shared lock on this file. So a spare finds even those that are younger than itself.
with memory_file() as _file:
    _roll = os.dup(_file.fileno())


class Rank(Protocol):
    """What the workers need from the spares of a rank."""

    def renew_if_due(self) -> None:
        """Is called whenever the script takes a batch from any DataLoader."""

    def after_worker_death(self, what: str) -> None:
        """Lets the spare take over, or returns if that is not possible."""

    def give_up(self, why: str) -> None:
        """Ends a spare that cannot take over."""


@dataclasses.dataclass
class Forked:
    """A worker's answer to FORK."""

    pid: int = 0
    obstacle: str = ""


def install(rank: Rank) -> None:
    """Gives DataLoaders these workers."""
    plain_check = _utils.signal_handling._error_if_any_worker_fails
    plain_init = dataloader._MultiProcessingDataLoaderIter.__init__
    plain_next = dataloader._BaseDataLoaderIter.__next__
    attribute = "_DataLoader__multiprocessing_context"

    @functools.wraps(plain_init)
    def init(iterator: Any, loader: Any) -> None:
        given = loader.multiprocessing_context
        if (given or multiprocessing).get_start_method() != "spawn" and not devices.is_available():
            vars(loader)[attribute] = Context(rank)
        try:
            plain_init(iterator, loader)
        finally:
            vars(loader)[attribute] = given

    @functools.wraps(plain_next)
    def next_batch(iterator: Any) -> Any:
        rank.renew_if_due()
        return plain_next(iterator)

    def check_workers() -> None:
        """Is called by torch's handler of SIGCHLD."""
        try:
            plain_check()
        except RuntimeError:
            for worker in list(_workers):
                worker.report_if_killed()
            raise

    _utils.signal_handling._error_if_any_worker_fails = check_workers
    dataloader._MultiProcessingDataLoaderIter.__init__ = init
    dataloader._BaseDataLoaderIter.__next__ = next_batch


def processes() -> list[int]:
    """Returns the IDs of the workers."""
    return [worker.pid for worker in _workers]


def links() -> list[int]:
    """Returns the descriptors of the sockets to the workers."""
    return [worker.link.fileno() for worker in _workers]


def end_orphans() -> None:
    """Returns when the workers of a dead rank have ended. They get time for their last batch, which may write a cache."""
    deadline = time.monotonic() + EXIT_TIME
    while True:
        kind, *_, pid = RANGE.unpack(fcntl.fcntl(_roll, fcntl.F_GETLK, RANGE.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)))
        if kind == fcntl.F_UNLCK:
            return
        if time.monotonic() > deadline + FORK_TIME:
            raise Obstacle(f"the old worker {pid} of its DataLoader does not end")
        if time.monotonic() > deadline and pid > 0:
            with contextlib.suppress(ProcessLookupError):
                plain_kill(pid, signal.SIGKILL)
        time.sleep(0.001)


@contextlib.contextmanager
def spares() -> Iterator[Callable[[], None]]:
    """Lets all workers fork, and yields the function by which the spare of the rank turns to their spares.

    These end when no process has their sockets.
    """
    forked: list[tuple[Worker, socket.socket, int]] = []

    def turn_to_spares() -> None:
        while forked:
            worker, link, pid = forked.pop()
            worker.turn_to(link, pid)

    try:
        for worker in list(_workers):
            if worker.is_alive():
                forked.append((worker, *worker.fork_spare()))
        yield turn_to_spares
    finally:
        for _, link, _ in forked:
            link.close()


class _Pickler(pickle.Pickler):
    def reducer_override(self, value: Any) -> Any:
        """Keeps a row of a data set from bringing the whole data set along."""
        if type(value) is torch.Tensor and value._base is not None and not value.requires_grad:
            return value.clone().__reduce_ex__(pickle.HIGHEST_PROTOCOL)
        return NotImplemented


def _encode(message: Any) -> memoryview:
    file = io.BytesIO()
    file.seek(LENGTH.size)
    _Pickler(file, pickle.HIGHEST_PROTOCOL).dump(message)
    LENGTH.pack_into(file.getbuffer(), 0, file.tell() - LENGTH.size)
    return file.getbuffer()


def _receive(link: socket.socket) -> Any:
    """Returns the next message, or raises EOFError."""

    def read(count: int) -> bytearray:
        data = bytearray(count)
        rest = memoryview(data)
        while rest:
            try:
                got = link.recv_into(rest)
            except ConnectionError:
                got = 0
            if not got:
                raise EOFError
            rest = rest[got:]
        return data

    return pickle.loads(read(LENGTH.unpack(read(LENGTH.size))[0]))


def _send_socket(link: socket.socket, other: socket.socket) -> None:
    """In Python 3.14, sendfds of multiprocessing waits for an acknowledgement, and would take a byte of a batch for it."""
    link.sendmsg([b"."], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, DESCRIPTOR.pack(other.fileno()))])


def _receive_socket(link: socket.socket) -> socket.socket:
    attached = link.recvmsg(1, socket.CMSG_LEN(DESCRIPTOR.size), socket.MSG_CMSG_CLOEXEC)[1]
    if not attached:
        raise EOFError

    other = socket.socket(fileno=DESCRIPTOR.unpack(attached[0][2])[0])
    other.settimeout(None)
    return other


def _socket_pair() -> tuple[socket.socket, socket.socket]:
    pair = socket.socketpair()
    for end in pair:
        end.settimeout(None)
    return pair


class Queue:
    """The rank's side of the queue to one worker, or of the queue from all."""

    def __init__(self) -> None:
        self.workers: list[Worker] = []
        self.arrived: collections.deque[Any] = collections.deque()

    def put(self, message: Any) -> None:
        if message is None:  # the worker is to end
            self.workers[0].link.close()
        else:
            self.workers[0].send(message)

    def get(self, timeout: float | None = None) -> Any:
        if not self.arrived:
            alive = [worker for worker in self.workers if worker.is_alive()]
            ready = connection.wait([worker.link for worker in alive], timeout)
            for worker in alive:
                if worker.link in ready:
                    worker.receive()
        if not self.arrived:
            raise queue.Empty
        return self.arrived.popleft()

    def close(self) -> None:
        """Does nothing, since the sockets belong to the workers."""

    cancel_join_thread = close


class Worker:
    """The rank's side of a worker, in place of a Process."""

    def __init__(self, rank: Rank, target: Callable[..., None], args: tuple[Any, ...]) -> None:
        indices, results = (each for each in args if isinstance(each, Queue))
        indices.workers.append(self)
        results.workers.append(self)

        self.pid = 0
        self.link, self._their_link = _socket_pair()
        self._rank = rank
        self._arrived = results.arrived
        self._forked: list[Forked] = []
        self._is_forking = False
        self._process: Any = multiprocessing.get_context("fork").Process(target=self._work, args=(target, args), daemon=True)

    def start(self) -> None:
        global is_starting
        _workers.add(self)
        is_starting = True
        try:
            with descriptors.accepting_new():
                self._process.start()
        finally:
            is_starting = False
        self._their_link.close()
        self.pid = self._process.pid

    def _work(self, target: Callable[..., None], args: tuple[Any, ...]) -> None:
        for worker in _workers:
            worker.link.close()
        _utils.worker.ManagerWatchdog.is_alive = lambda _: True  # it watches the parent, and a spare outlives that

        fcntl.lockf(_roll, fcntl.LOCK_SH)
        inside = Inside(self._their_link)
        target(*(inside if isinstance(each, (Queue, threading.Event)) else each for each in args))

    def is_alive(self) -> bool:
        return self.link.fileno() >= 0

    def join(self, timeout: float | None = None) -> None:
        # Process.join would also wait for the worker's spare, which has inherited its pipe.
        deadline = time.monotonic() + (timeout or 0)
        while self._process is not None and self._process.is_alive() and time.monotonic() < deadline:
            time.sleep(0.001)

    def terminate(self) -> None:
        self.link.close()

    def send(self, message: Any) -> None:
        """Sends a message. The worker reads it only when it is rid of its last batch."""
        rest = _encode(message)
        while rest and self.is_alive():
            try:
                rest = rest[self.link.send(rest, socket.MSG_DONTWAIT) :]
            except BlockingIOError:
                if select.select([self.link], [self.link], [])[0]:
                    self.receive()
            except ConnectionError:
                self._lose()

    def receive(self) -> None:
        """Reads one message."""
        try:
            message = _receive(self.link)
        except EOFError:
            self._lose()
            return

        if isinstance(message, Obstacle):
            self._rank.give_up(f"a worker of its DataLoader cannot be replaced, since {message}")
        (self._forked if isinstance(message, Forked) else self._arrived).append(message)

    def _lose(self) -> None:
        """Is called when the worker has closed its socket without being told to end."""
        if self._process is None:  # only a parent learns the cause
            self._rank.after_worker_death(f"the worker {self.pid} of its DataLoader has died")
        self.join(EXIT_TIME)
        self.report_if_killed()
        self.link.close()

    def report_if_killed(self) -> None:
        """Reports a death that neither the worker nor the user has decided on."""
        status = None if self._process is None else self._process.exitcode
        if status is not None and status < 0 and -status not in STOPS:
            cause = f"signal {-status} ({signal.strsignal(-status)})"
            self._rank.after_worker_death(f"the worker {self.pid} of its DataLoader was killed by {cause}")

    def fork_spare(self) -> tuple[socket.socket, int]:
        """Takes the batches that are under way, and returns the socket and the ID of the worker's new spare."""
        if self._is_forking and not self._forked:
            raise Obstacle(f"a worker of its DataLoader needs more than {FORK_TIME:.0f}s for its batches")
        self._forked.clear()
        self._is_forking = True

        ours, theirs = _socket_pair()
        with theirs, contextlib.suppress(ConnectionError):  # receiving notices a worker that has died
            self.send(FORK)
            if self.is_alive():
                _send_socket(self.link, theirs)

        deadline = time.monotonic() + FORK_TIME
        while not self._forked and self.is_alive() and connection.wait([self.link], deadline - time.monotonic()):
            self.receive()

        answer = self._forked[0] if self._forked else Forked(obstacle="it does not answer")
        if answer.obstacle:
            ours.close()
            raise Obstacle(f"a worker of its DataLoader cannot be forked, since {answer.obstacle}")
        return ours, answer.pid

    def turn_to(self, link: socket.socket, pid: int) -> None:
        """Replaces the worker by its spare, which is no child of this process."""
        self.link.close()
        self.link = link
        self.pid = pid
        self._process = None


class Context:
    """What torch takes from a context of multiprocessing."""

    Queue = Queue
    Event = threading.Event

    def __init__(self, rank: Rank) -> None:
        self.Process = functools.partial(Worker, rank)


class Inside:
    """The worker's side of both queues, and of the event that ends it."""

    def __init__(self, link: socket.socket) -> None:
        self._link = link
        self._spares: list[int] = []
        self._has_ended = False
        self._inherited = {(each.number, each.identity) for each in descriptors.list_open()}  # the rank checks these

    def get(self, timeout: float | None = None) -> Any:
        try:
            while not self._has_ended:
                message = _receive(self._link)
                if message != FORK:
                    return message
                with without_collector(), clocks.without_watchdog():
                    self._fork()
        except (EOFError, ConnectionError):
            self._has_ended = True
        return None

    def _fork(self) -> None:
        link = _receive_socket(self._link)
        try:
            threads = check_threads()  # first, since it waits for tasks that read files
            files = descriptors.list_open(without=[link.fileno(), self._link.fileno()])
            own = [each for each in files if (each.number, each.identity) not in self._inherited]
            repairs = [descriptors.watch_unrestorable(own), clocks.save(), threads.restart]
            child = fork()
        except (Obstacle, OSError) as obstacle:
            link.close()
            self.put(Forked(obstacle=str(obstacle)))
            return

        if child:
            link.close()
            self._spares = reap([*self._spares, child])
            self.put(Forked(child))
            return

        self._link.close()
        self._link = link
        if not link.recv(1, socket.MSG_PEEK):
            os._exit(0)

        fcntl.lockf(_roll, fcntl.LOCK_SH)
        try:
            # The old worker may still be at work, so this one needs offsets of its own.
            for file in files:
                if file.offset is not None and (file in own or not file.is_writable):
                    file.reopen(file.number)
            for repair in repairs:
                repair()
        except (Obstacle, OSError) as obstacle:
            self.put(Obstacle(str(obstacle)))

    def put(self, message: Any) -> None:
        try:
            self._link.sendall(_encode(message))
        except ConnectionError:
            self._has_ended = True

    def is_set(self) -> bool:
        return self._has_ended

    def close(self) -> None:
        self._link.close()
        fcntl.lockf(_roll, fcntl.LOCK_UN)  # the exit may take seconds

    cancel_join_thread = close
