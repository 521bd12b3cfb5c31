"""The run of memory_run.py, with each script in a fork of this process.

Threads would share what belongs to a process: the module __main__, patches of torch, and the notes that are written once.
Still only one script runs at a time, so a seed determines the whole run.
"""

import concurrent.futures
import contextlib
import gc
import io
import mmap
import multiprocessing
import os
import pickle
import signal
import sys
import traceback
import types
from multiprocessing import reduction
from unittest import mock

import memory_run
import torch
from harness import HANG_TIME

from ringrun.core import link
from ringrun.core.replica import peer_session

MOST_NEWCOMERS = 2  # of those that come by chance
MOST_COLLECTIVES = 5000  # beyond these, a run repeats a step for ever


class ForkedRun(memory_run.Run):
    """A Run whose scripts may also exchange values in the forward and the backward pass.

    The script and its result are pickled. Without forks, each peer is a new process.

    Attributes:
        errors: Of each script that has failed, the exception in one line, and then its traceback.
        output: What all scripts have printed, one script after the other.
    """

    def __init__(self, script, peers=2, forks=None, **options):
        self._most_peers = peers + MOST_NEWCOMERS
        self._collectives = 0
        self._ring = []
        torch.optim.SGD([torch.zeros(1)], lr=1)  # the first optimizer imports much more of torch

        with contextlib.ExitStack() as stack:
            forks = forks or stack.enter_context(Forks(reuses=False))
            stack.enter_context(mock.patch.object(memory_run, "MemoryPeer", lambda *args: RunSide(forks, *args)))
            super().__init__(script, peers, **options)
        self.output = "".join(peer.output for peer in self._all)

    def _happens(self, event):
        if event == "newcomer" and len(self._all) >= self._most_peers:
            return False
        return super()._happens(event)

    def _serve_together(self):
        self._collectives += 1
        assert self._collectives < MOST_COLLECTIVES, "the run does not end"

        # The peers that divide a batch have a ring from then on. A peer that comes later is not in it.
        beginning = self._members("next", "abandon")
        if beginning and not self._members("gather", "add", "step"):
            self._ring = beginning
            self._is_broken = False
        super()._serve_together()

    def _synchronise(self):
        # The states of these peers were compared when their step began, and reading them again takes time.
        members = self._members()
        if all(peer.op == "step" and not peer.batch and peer.steps == members[0].steps for peer in members):
            return False
        return super()._synchronise()


class Forks(contextlib.AbstractContextManager):
    """The processes of some runs.

    A new fork spends more time on page faults than on a small script. With reuses, a process runs one script after
    another, as a notebook does.
    """

    def __init__(self, reuses=True):
        self._reuses = reuses
        self._pids = []
        self._channels = []
        self._idle = []

    def __exit__(self, *_):
        self.end_all()

    def end_all(self):
        """Ends the processes. Later scripts get new ones."""
        for pid, channel in zip(self._pids, self._channels):
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
            channel.connection.close()
        self._pids, self._channels, self._idle = [], [], []

    def take(self):
        """Returns the channel to a process that waits for a script."""
        if self._idle:
            return self._idle.pop()

        ours, theirs = multiprocessing.Pipe()
        pid = os.fork()
        if pid == 0:
            try:
                ours.close()
                serve(Channel(theirs))
            finally:
                os._exit(0)

        theirs.close()
        self._pids.append(pid)
        self._channels.append(Channel(ours))
        return self._channels[-1]

    def give_back(self, channel):
        if self._reuses:
            self._idle.append(channel)


class Channel:
    """One end of a pipe. Unlike Connection.send, it copies tensors."""

    def __init__(self, connection):
        self.connection = connection

    def put(self, message):
        self.connection.send_bytes(pickle.dumps(message))

    def get(self):
        return pickle.loads(self.connection.recv_bytes())


class RunSide(memory_run.MemoryPeer):
    """What the run has of a script."""

    def __init__(self, forks, script, number):
        self.output = ""
        self._forks = forks
        self._channel = forks.take()
        super().__init__(script, number)

    def start(self):
        self._channel.put((self.script, self.number))
        self._requests.put(self._receive())

    def answer(self, answer):
        self._channel.put(answer)
        self.request = self._receive()

    def order(self, name, **fields):
        self._channel.put({"order": name, **fields})
        self.sent = self._receive()
        assert self.sent, f"a script has failed in the order {name}: {self.error}"
        return self.sent["bytes"]

    def read_state(self, file, size):
        """Leaves a state as bytes, which the script's side reads."""
        return file.read(size)

    def _receive(self):
        """Returns the next message of the script, or None if it has ended."""
        try:
            message = self._channel.get()
        except (EOFError, ConnectionError):
            self.error = "the process has crashed, or was hanging"
            return None

        if message["op"] == "connect":
            self.memory = self._map_file()
            self._weights = self._map_file()
            return self._receive()
        if message["op"] == "exit":
            self.result, self.error, self.output = message["result"], message["error"], message["output"]
            self.memory = self._weights = None
            self._forks.give_back(self._channel)
            return None

        self.claim = message["claim"]
        return message

    def _map_file(self):
        with open(reduction.recv_handle(self._channel.connection), "r+b") as file:
            return mmap.mmap(file.fileno(), 0)


class ScriptSide(memory_run.MemoryPeer):
    """What a script gets in place of a Peer."""

    def __init__(self, channel, script, number):
        self._channel = channel
        super().__init__(script, number)

    def start(self):
        link.Peer = self.connect
        peer_session.atexit = types.SimpleNamespace(register=lambda handler: setattr(self, "on_exit", handler))

        # In a new thread, the script does not have the frames of the test above its own.
        try:
            with concurrent.futures.ThreadPoolExecutor() as thread:
                self.result = thread.submit(self.script, self.number).result()
            self.on_exit()
        except memory_run.Killed:
            self.result = None
        except BaseException as error:
            self.error = f"{type(error).__name__}: {error}\n{traceback.format_exc()}"
        self.over = True
        self._requests.put(None)

    def connect(self, *args):
        super().connect(*args)
        self._channel.put({"op": "connect"})
        for file in (self.memory_file, self.weights_file):
            reduction.send_handle(self._channel.connection, file.fileno(), os.getppid())
        return self

    def ask(self, request, pieces=()):
        if self.over:  # the handlers of a killed script must not reach the run
            raise memory_run.Killed
        self.send(request, pieces)

        while True:
            self._channel.put({**self.sent, "claim": self.claim})
            answer = self._channel.get()
            self.over = answer is None or "over" in answer
            if answer is None:
                raise memory_run.Killed
            if "order" not in answer:
                return answer

            if answer["order"] == "set":
                (state,) = answer["payload"]
                answer["payload"] = [self.read_state(io.BytesIO(state), len(state))]
            self.obey(answer)


def serve(channel):
    """Runs scripts in a fork, until the channel closes."""
    gc.freeze()  # a collection would copy the pages of all inherited objects
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    main = sys.modules["__main__"]

    while True:
        script, number = channel.get()
        sys.stdout = sys.stderr = output = io.StringIO()
        signal.alarm(HANG_TIME)
        peer = ScriptSide(channel, script, number)
        signal.alarm(0)
        channel.put({"op": "exit", "result": peer.result, "error": peer.error, "output": output.getvalue()})

        # The loop of a script that has failed is closed only when its objects are released.
        sys.modules["__main__"] = main
        peer = link.Peer = peer_session.atexit = None
        gc.collect()
