"""This process as one rank of a run, from its first init_process_group or hvd.init to its exit."""

from __future__ import annotations

import contextlib
import functools
import json
import os
import socket
import sys
from typing import Any

import torch

from ...core import compatibility, devices, worker, world_size
from ...core.errors import Error, note, refusal, script_line
from ..recovery import keeper
from . import lifetime
from .channel import Call, Channel, Kind, Lost, Over
from .collectives import Group, Place

_run: Run | None = None


def current() -> Run | None:
    """Returns the Run if this process has joined."""
    return _run if _run is not None and _run.channel.owner == os.getpid() else None


def join(rank: int | None = None, has_nccl: bool = False) -> Run:
    """Returns the Run when all ranks have called this. The rank is that of the launcher, unless one is given."""
    global _run
    if _run is None:
        if "RINGRUN_JOINED" in os.environ:
            raise refusal(
                "this worker has already joined the run, through ringrun.Replica or in its parent process: join only once"
            )
        compatibility.note_untested_versions()
        world_size.take_readers()  # ends the watch, since a script with fixed ranks is meant to know their number
        _run = Run(int(os.environ.get("RANK", 0)) if rank is None else rank, has_nccl)
    return _run


class Run:
    """The peer of this process, and its groups.

    Attributes:
        has_nccl: Whether all ranks can use nccl.
    """

    def __init__(self, rank: int, has_nccl: bool) -> None:
        self.has_nccl = False
        self._updated: set[object] = set()  # identifies the optimizers of the last step
        self.channel = Channel(os.environ["RINGRUN_EXE"])
        self._counted_at = 0  # Channel.sent at the last step
        self._exit = (0, "")  # Channel.sent at the last sys.exit, and that call if it was a failure

        hello = {
            "rank": rank,
            "size": int(os.environ.get("WORLD_SIZE", 1)),
            "beside": int(os.environ.get("LOCAL_WORLD_SIZE", 1)),
            "host": f"{socket.gethostname()} {os.environ.get('HOROVOD_HOSTNAME', 'localhost')}",
            "slot": worker.slot(),
            "devices": devices.count(),
            "nccl": has_nccl,
            "process": os.getpid(),
        }
        self.place = self._meet(Kind.JOIN, json.dumps(hello).encode())

        lifetime.at_exit.append(self._leave)
        self._count_steps()
        self._watch_exit()
        keeper.protect(self.channel, self.place.rank, self.failure)

    def _meet(self, kind: Kind, hello: bytes = b"") -> Place:
        try:
            fields = json.loads(self.channel.ask(Call(kind), hello))
        except Over:
            sys.exit(0)  # the launcher says that this worker came too late

        self.has_nccl = fields.pop("has_nccl")
        return Place(**fields)

    def regroup(self) -> None:
        """Changes to the workers that the run has now. All groups are void then."""
        for request in list(self.channel.open.values()):
            request.take = None
        self.place = self._meet(Kind.REGROUP)
        self.channel.subgroups.clear()

    def group(self, ranks: list[int] | None = None, timeout: float = float("inf")) -> Group | None:
        """Returns the Group of all ranks, or a new one, which all ranks must ask for. Those outside of it get None."""
        everybody = Group(self.channel, 0, self.place.rank, self.place.size, self.place, timeout)
        return everybody if ranks is None else everybody.subgroup(ranks, timeout)

    def _count_steps(self) -> None:
        """Calls _count after each update of an optimizer."""
        module = sys.modules["torch.optim.optimizer"]
        if hasattr(module, "register_optimizer_step_post_hook"):
            module.register_optimizer_step_post_hook(lambda optimizer, *_: self._count(id(optimizer)))
            return

        # Torch 1.13 has no such hook, but names each update for its profiler.
        record = torch.autograd.profiler.record_function
        plain_exit = record.__exit__

        @functools.wraps(plain_exit)
        def exit_and_count(span: Any, *exception: Any) -> Any:
            if span.name.startswith("Optimizer.step#"):
                self._count(span.name)
            return plain_exit(span, *exception)

        record.__exit__ = exit_and_count

    def _count(self, optimizer: object) -> None:
        """A step begins when an optimizer updates again. Unlike collectives, that is alike with any number of ranks."""
        if not self._updated or optimizer in self._updated:
            self._updated.clear()
            self.channel.steps += 1

            # Every message has the count. A single rank may send none, nor do those whose group has a backend of torch.
            if self._counted_at == self.channel.sent and current() is self:
                self.channel.write(Call(Kind.BLOCKED))  # it names no request
            self._counted_at = self.channel.sent
        self._updated.add(optimizer)

    def _watch_exit(self) -> None:
        """Notes the status of sys.exit, which Python does not tell its exit handlers."""
        plain = sys.exit

        @functools.wraps(plain)
        def exit_with(status: Any = None) -> None:
            self._exit = self.channel.sent, f"sys.exit({status!r}) at {script_line()}" if status else ""
            plain(status)

        vars(sys)["exit"] = exit_with

    def failure(self) -> str:
        """Returns why the script is ending, unless it ends well. A rank that fails does not wait for the others."""
        error = _uncaught_error()
        if error is not None:
            return f"{type(error).__name__}: {error}".splitlines()[0]

        sent, call = self._exit
        return self.channel.timed_out or (call if sent == self.channel.sent else "")

    def _leave(self) -> None:
        if current() is not self:
            return
        with contextlib.suppress(OSError, ValueError, AttributeError):
            sys.stdout.flush()

        failure = self.failure()
        try:
            self.channel.ask(Call(Kind.FAIL, failure) if failure else Call(Kind.END, "the end of the script"))
        except Lost:
            pass  # the launcher knows how the other rank has ended
        except Error as problem:
            if not failure:
                note(str(problem))


def _uncaught_error() -> BaseException | None:
    """Returns the exception with which the script is ending. pytest and debuggers set sys.last_value too."""
    error = getattr(sys, "last_value", None)
    if error is None or error.__traceback__ is None:
        return None
    outermost = error.__traceback__.tb_frame
    return error if outermost.f_back is None and outermost.f_globals.get("__name__") in ("__main__", "runpy") else None
