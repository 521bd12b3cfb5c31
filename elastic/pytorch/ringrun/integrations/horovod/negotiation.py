"""Decides which collectives run, and in which order. This is a pure state machine.

Horovod matches collectives by name, so ranks may ask for them in any order. In each round all ranks gather what they
have asked for since the last one. All apply these messages to equal tables, and so come to the same decisions.
"""

from __future__ import annotations

import dataclasses
import json
from typing import Any, NamedTuple

MESSAGE_BYTES = 16 << 10  # what does not fit follows in the next round
JOIN = "join"


class Wish(NamedTuple):
    """One rank's request for a collective.

    Attributes:
        common: What must be equal on all ranks, such as types and shapes.
        own: What may differ, such as numbers of rows.
    """

    name: str
    kind: str
    line: str
    common: dict[str, Any]
    own: Any = None

    def describe(self) -> str:
        """Returns the call and its place."""
        label = "" if ".noname." in self.name or self.name == JOIN else f" {self.name.partition('.')[2]!r}"
        return f"{self.kind}{label} at {self.line}"


@dataclasses.dataclass
class Decision:
    """A collective that runs now, or fails.

    Attributes:
        wishes: By rank, in the order of their arrival. Ranks that have joined have none.
    """

    name: str
    wishes: dict[int, Wish]
    error: str = ""


class Negotiation:
    """The table of one rank in a process set, which has the given ranks of the run."""

    def __init__(self, ranks: list[int]) -> None:
        self._ranks = ranks
        self._outbox = b""
        self._inboxes = [b""] * len(ranks)
        self._wishes: dict[str, dict[int, Wish]] = {}

    def ask(self, wish: Wish) -> None:
        """Adds a Wish of this rank."""
        self._outbox += json.dumps(wish).encode() + b"\n"

    def message(self, awaited: str | None) -> bytes:
        """Returns this rank's message for a round. awaited names the collective without which it will do nothing."""
        notice = json.dumps(awaited).encode() + b"\n"
        if awaited is not None and len(self._outbox) + len(notice) <= MESSAGE_BYTES:
            self._outbox += notice

        message = self._outbox[:MESSAGE_BYTES]
        self._outbox = self._outbox[MESSAGE_BYTES:]
        return message

    def receive(self, messages: list[bytes]) -> list[Decision]:
        """Applies the messages of all ranks."""
        awaited = {}
        for rank, message in enumerate(messages):
            *lines, self._inboxes[rank] = (self._inboxes[rank] + message).split(b"\n")
            for item in map(json.loads, lines):
                if isinstance(item, str):
                    awaited[rank] = item
                else:
                    self._wishes.setdefault(item[0], {})[rank] = Wish(*item)

        joined = self._wishes.get(JOIN, {}).keys()
        ready = [name for name, wishes in self._wishes.items() if len(wishes.keys() | joined) == len(messages)]
        if not ready and len(awaited) == len(messages):
            return self._end_deadlock(awaited)

        ready.sort(key=lambda name: name == JOIN)
        decisions = [Decision(name, self._wishes.pop(name)) for name in ready]
        for decision in decisions:
            decision.error = self._compare(decision.wishes)
        return decisions

    def _compare(self, wishes: dict[int, Wish]) -> str:
        (first_rank, first), *others = sorted(wishes.items())
        if len(wishes) < len(self._ranks) and first.kind not in ("allreduce", "barrier"):
            return f"{first.describe()} needs all ranks, but some have called hvd.join, which supports only allreduce"

        for rank, wish in others:
            for key, value in first.common.items():
                if wish.common.get(key) != value:
                    return (
                        f"Mismatched {key}: rank {self._ranks[first_rank]} has {value} in {first.describe()}, "
                        f"and rank {self._ranks[rank]} has {wish.common.get(key)} in {wish.describe()}"
                    )
        return ""

    def _end_deadlock(self, awaited: dict[int, str]) -> list[Decision]:
        calls: dict[str, str] = {}
        for rank, name in awaited.items():
            calls.setdefault(name, f"rank {self._ranks[rank]} is at {self._wishes[name][rank].describe()}")

        error = (
            f"the ranks call different collectives: {', and '.join(calls.values())}. "
            "All ranks must make the same calls, and a rank that runs out of data must call hvd.join()"
        )
        return [Decision(name, self._wishes.pop(name), error) for name in calls]
