"""The lines that the peer sends. message.go describes their fields, and leaves out most of those that are zero or empty.

A test of the Go package holds the keys of these types to the fields of its own.
"""

from __future__ import annotations

from typing import Any, TypedDict


class Answer(TypedDict, total=False):
    """An answer to a request, or an order that comes before it."""

    order: str
    sizes: list[int]
    range: list[int]
    payload: list[Any]  # the byte strings that follow the line, or the result of Peer.read_state

    rank: int
    size: int
    unstage: bool
    over: bool
    error: str
    missed: bool
    refused: bool

    failed: bool
    mismatch: bool
    writes: bool

    run: Options
    notice: Notice
    homes: list[list[int]]
    sets: SetNews

    shares: list[int]
    side: int
    early: bool
    mixed: bool

    length: int
    cuts: bool
    fate: str

    means: Means
    shape: str
    verdict: Verdict


class Options(TypedDict, total=False):
    """What the script must know about the run."""

    newcomer: bool
    resumes: bool
    local: bool
    scale: bool
    lossy: bool
    flushes: bool


class Notice(TypedDict, total=False):
    """Where the run is. The peer only passes place on from another script."""

    size: int
    place: dict[str, Any]


class SetNews(TypedDict, total=False):
    """The named sets of the run."""

    all: list[dict[str, Any]]
    holders: list[int]
    masked: bool


class Means(TypedDict, total=False):
    """Describes the averaged gradients. loss and amount are strings, since JSON has no NaN."""

    unused: list[int]
    rates: list[float]
    rows: dict[str, int]
    host: OnHost
    peers: int
    loss: str
    amount: str
    odd: list[list[float]]
    excused: int
    ends: bool


class OnHost(TypedDict, total=False):
    """Describes the shared update of a step."""

    team: Team
    means: bool
    factor: float


class Team(TypedDict):
    """This script's place in a new team, and offsets in the team's file."""

    member: int
    members: int
    means: int
    room: int


class Verdict(TypedDict):
    """Which of several unlike peers prevails."""

    rank: int
    prevailing: int
    outcome: str
