"""Runs each collective when all ranks have asked for it. That happens within synchronize and poll, not in a thread."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import itertools
import threading
import time
from collections.abc import Iterator
from typing import Any, Callable

from ...core.errors import Error, script_line
from ..ranks.channel import Channel, Lost
from ..ranks.collectives import Group, Operation
from .exceptions import Disagreement, HorovodInternalError
from .negotiation import JOIN, MESSAGE_BYTES, Decision, Negotiation, Wish
from .reductions import stand_in
from .timeline import Timeline

# Starts a collective, and returns it with its output. It gets the wishes of the ranks, and whether it may block.
Start = Callable[[Group, "dict[int, Wish]", bool], "tuple[Operation, Any]"]

_numbers = itertools.count()


@dataclasses.dataclass
class Task:
    """A collective that the script has asked for."""

    team: Team
    wish: Wish
    start: Start
    since: float
    operation: Operation | None = None
    output: Any = None
    error: str = ""


class Team:
    """A process set that this rank is in.

    Attributes:
        undecided: The Tasks that other ranks have yet to ask for, by name.
        unnamed: How many Tasks of each kind had no name.
        round: The round in progress, which fills messages.
    """

    def __init__(self, group: Group, ranks: list[int]) -> None:
        self.group = group
        self.ranks = ranks
        self.negotiation = Negotiation(ranks)
        self.undecided: dict[str, Task] = {}
        self.unnamed: collections.Counter[str] = collections.Counter()
        self.round: Operation | None = None
        self.messages: list[bytes] = []


@contextlib.contextmanager
def horovod_errors() -> Iterator[None]:
    """Raises Horovod's exceptions in place of ours."""
    try:
        yield
    except Lost as error:
        raise HorovodInternalError(str(error)) from None
    except Error as error:
        raise Disagreement(str(error)) from None


class Engine:
    """The Tasks of this rank.

    Attributes:
        teams: By the ID of the process set.
    """

    def __init__(self, channel: Channel) -> None:
        self.teams: dict[int, Team] = {}
        self.timeline: Timeline | None = None
        self._channel = channel
        self._tasks: dict[int, Task] = {}  # by handle
        self._running: list[Task] = []
        self._lock = threading.RLock()

    def submit(self, team: Team, kind: str, name: str | None, common: dict[str, Any], start: Start, own: Any = None) -> int:
        """Asks for a collective, and returns its handle."""
        with self._lock:
            if not name:
                team.unnamed[kind] += 1
                name = f"noname.{team.unnamed[kind]}"
            wish = Wish(JOIN if kind == JOIN else f"{kind}.{name}", kind, script_line(), common, own)
            if wish.name in team.undecided:
                earlier = team.undecided[wish.name].wish
                raise ValueError(f"{earlier.describe()} is still in progress: synchronize it first, or use a different name")

            handle = next(_numbers)
            self._tasks[handle] = team.undecided[wish.name] = Task(team, wish, start, time.time())
            team.negotiation.ask(wish)
            return handle

    def advance(self) -> None:
        """Does what can be done without waiting."""
        with self._lock, horovod_errors():
            self._channel.poll()
            self._end_rounds(may_block=False)
            self._begin_rounds(None)
            self._complete()

    def poll(self, handle: int) -> bool:
        """Returns whether synchronize would return at once."""
        if handle not in self._tasks:
            raise ValueError(f"Handle {handle} was not created or has been cleared.")
        self.advance()
        task = self._tasks[handle]
        return bool(task.error) or (task.operation is not None and not any(task is each for each in self._running))

    def synchronize(self, handle: int) -> Any:
        """Returns the output of a collective; None if it was taken before."""
        task = self._tasks.pop(handle, None)
        if task is None:
            return None

        with self._lock, horovod_errors():
            while task.operation is None and not task.error:
                self._begin_rounds(task)
                self._channel.wait_any([team.round.requests[0] for team in self.teams.values() if team.round])
                self._end_rounds(may_block=len(self.teams) == 1)
            if task.operation is None:
                raise Disagreement(task.error)
            task.operation.wait()
            self._complete()
        return task.output

    def finish(self) -> None:
        """Runs the collectives that the script has not waited for, since other ranks may."""
        for handle, task in list(self._tasks.items()):
            if task.team in self.teams.values():
                with contextlib.suppress(HorovodInternalError):
                    self.synchronize(handle)

    def _begin_rounds(self, awaited: Task | None) -> None:
        for team in self.teams.values():
            if team.round is not None or not team.undecided:
                continue
            if self.timeline:
                self.timeline.mark_round()

            wish = awaited.wish if awaited and awaited.team is team else None
            text = f"a collective of Horovod\n{wish.line if wish else script_line()}"
            message = team.negotiation.message(wish.name if wish else None)
            team.messages = []
            team.round = team.group.gather_bytes(text, message, MESSAGE_BYTES, team.messages)

    def _end_rounds(self, may_block: bool) -> None:
        for team in self.teams.values():
            ended = team.round
            if ended is None or not ended.requests[0].is_done:
                continue
            team.round = None
            ended.wait()

            for decision in team.negotiation.receive(team.messages):
                self._carry_out(team, decision, may_block)

    def _carry_out(self, team: Team, decision: Decision, may_block: bool) -> None:
        if decision.name == JOIN:  # the ranks have made different numbers of calls
            team.unnamed.clear()
        if team.group.rank not in decision.wishes:
            wish = next(iter(decision.wishes.values()))
            if wish.kind == "allreduce" and not decision.error:
                stand_in(team.group, wish.common)
            return

        task = team.undecided.pop(decision.name)
        task.error = decision.error
        self._record(task, "NEGOTIATE_")
        if not task.error:
            task.operation, task.output = task.start(team.group, decision.wishes, may_block)
            self._running.append(task)

    def _complete(self) -> None:
        """Completes the outputs of the collectives that have ended, whether or not the script asks for them."""
        running, self._running = self._running, []
        for task in running:
            assert task.operation is not None
            if all(request.is_done for request in task.operation.requests):
                task.operation.wait()
                self._record(task, "")
            else:
                self._running.append(task)

    def _record(self, task: Task, phase: str) -> None:
        if self.timeline:
            self.timeline.span(task.wish.name, phase + task.wish.kind.upper(), task.since)
            task.since = time.time()
