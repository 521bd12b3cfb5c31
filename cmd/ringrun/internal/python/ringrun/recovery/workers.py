"""Workers of DataLoaders that keep spares too, with their random generators and their place in the data.

Torch's workers talk through the queues of multiprocessing, whose threads and locks do not survive a fork or a death.
So with -recover a DataLoader gets a context of ours, in which each worker has one socket. Torch's loop in the worker stays
as it is. Tried with torch 1.13 and 2.13.
"""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import functools
import io
import logging
import multiprocessing
import os
import pickle
import queue
import random
import select
import socket
import struct
import threading
import time
import weakref
from multiprocessing import connection, reduction
from typing import Any, Callable, Iterator

import torch
from torch.utils.data import _utils, dataloader

from .files import list_open_files
from .obstacles import Obstacle, check_threads

LENGTH = struct.Struct("=Q")
FORK = "fork a spare"  # a message to a worker; the socket for that spare follows it
FORK_TIME = 60.0  # seconds for which a rank waits for a worker to finish its batches, and to fork

is_starting = False  # whether a worker is being forked
_workers: weakref.WeakSet[Worker] = weakref.WeakSet()


@dataclasses.dataclass
class Forked:
    """A worker's answer to FORK."""

    pid: int = 0
    obstacle: str = ""


def fork() -> int:
    """Is os.fork, but the child keeps what Python resets in it: the state of random, and the locks of logging."""
    state = random.getstate()
    locks = [handler.lock for handler in list(vars(logging)["_at_fork_reinit_lock_weakset"]) if handler.lock]
    held = [lock for lock in locks if getattr(lock, "_is_owned", bool)()]  # a handler may be rotating its file

    try:
        child = os.fork()
    except Exception as error:  # libraries forbid it at times
        raise Obstacle(f"it cannot fork: {error}") from error

    if not child:
        random.setstate(state)
        for lock in held:
            lock.acquire()
    return child


def reap(children: list[int]) -> list[int]:
    """Reaps those of some children that have ended, and returns the others."""
    alive = []
    for child in children:
        with contextlib.suppress(ChildProcessError):
            if os.waitpid(child, os.WNOHANG)[0] == 0:
                alive.append(child)
    return alive


def install(before_batch: Callable[[], None]) -> None:
    """Gives DataLoaders these workers, and calls before_batch whenever the script takes a batch from any."""
    plain_init = dataloader._MultiProcessingDataLoaderIter.__init__
    plain_next = dataloader._BaseDataLoaderIter.__next__
    attribute = "_DataLoader__multiprocessing_context"

    @functools.wraps(plain_init)
    def init(iterator: Any, loader: Any) -> None:
        given = loader.multiprocessing_context
        if (given or multiprocessing).get_start_method() != "spawn" and not torch.cuda.is_available():
            vars(loader)[attribute] = Context()
        try:
            plain_init(iterator, loader)
        finally:
            vars(loader)[attribute] = given

    @functools.wraps(plain_next)
    def next_batch(iterator: Any) -> Any:
        before_batch()
        return plain_next(iterator)

    dataloader._MultiProcessingDataLoaderIter.__init__ = init
    dataloader._BaseDataLoaderIter.__next__ = next_batch


def processes() -> list[int]:
    """Returns the IDs of the workers."""
    return [worker.pid for worker in _workers]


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

    def __init__(self, target: Callable[..., None], args: tuple[Any, ...]) -> None:
        indices, results = (each for each in args if isinstance(each, Queue))
        indices.workers.append(self)
        results.workers.append(self)

        self.pid = 0
        self.link, self._their_link = _socket_pair()
        self._arrived = results.arrived
        self._forked: list[Forked] = []
        self._is_forking = False
        self._process: Any = multiprocessing.get_context("fork").Process(target=self._work, args=(target, args), daemon=True)

    def start(self) -> None:
        global is_starting
        _workers.add(self)
        is_starting = True
        try:
            self._process.start()
        finally:
            is_starting = False
        self._their_link.close()
        self.pid = self._process.pid

    def _work(self, target: Callable[..., None], args: tuple[Any, ...]) -> None:
        for worker in _workers:
            worker.link.close()
        _utils.worker.ManagerWatchdog.is_alive = lambda _: True  # it watches the parent, and a spare outlives that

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
                self.link.close()

    def receive(self) -> None:
        """Reads one message."""
        try:
            message = _receive(self.link)
        except EOFError:
            self.link.close()
            return
        (self._forked if isinstance(message, Forked) else self._arrived).append(message)

    def fork_spare(self) -> tuple[socket.socket, int]:
        """Takes the batches that are under way, and returns the socket and the ID of the worker's new spare."""
        if self._is_forking and not self._forked:
            raise Obstacle(f"a worker of its DataLoader needs more than {FORK_TIME:.0f}s for its batches")
        self._forked.clear()
        self._is_forking = True

        ours, theirs = _socket_pair()
        with theirs:
            self.send(FORK)
            reduction.sendfds(self.link, [theirs.fileno()])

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
    Process = Worker
    Event = threading.Event


class Inside:
    """The worker's side of both queues, and of the event that ends it."""

    def __init__(self, link: socket.socket) -> None:
        self._link = link
        self._spares: list[int] = []
        self._has_ended = False

    def get(self, timeout: float | None = None) -> Any:
        try:
            while not self._has_ended:
                message = _receive(self._link)
                if message != FORK:
                    return message
                self._fork()
        except (EOFError, ConnectionError):
            self._has_ended = True
        return None

    def _fork(self) -> None:
        link = socket.socket(fileno=reduction.recvfds(self._link, 1)[0])
        link.settimeout(None)
        files = list_open_files()
        try:
            check_threads()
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

        # The old worker may still be reading, so this one needs offsets of its own.
        for file in files:
            if file.flags & os.O_ACCMODE == os.O_RDONLY:
                again = os.open(f"/proc/self/fd/{file.descriptor}", os.O_RDONLY)
                os.lseek(again, file.offset, os.SEEK_SET)
                os.dup2(again, file.descriptor, inheritable=False)
                os.close(again)

    def put(self, message: Any) -> None:
        try:
            self._link.sendall(_encode(message))
        except ConnectionError:
            self._has_ended = True

    def is_set(self) -> bool:
        return self._has_ended

    def close(self) -> None:
        self._link.close()

    cancel_join_thread = close
