"""Brings the loops of a newcomer, or of a resumed script, to the place where the run is.

The script runs from its first line. Until it is at that place it gets dry batches of two samples, which do not train.
A loop that only counts with enumerate needs one dry batch for each finished epoch. Any other loop may count in ways that
cannot be seen, and gets as many as the run has had. So do the loops of a framework, and all loops of a script with state
that cannot be restored.

Places are compared by the counters of the script's own loops, so it may begin at any epoch.
"""

from __future__ import annotations

import dataclasses
import enum
from typing import Any

from ..core.errors import refusal
from . import iterators, source
from .place import Here, Site
from .samplers import Cursor

MOST_VISITS = 4096  # keys that are counted, the latest ones


@dataclasses.dataclass
class Place:
    """Where a script is when it turns to a new batch.

    Attributes:
        loops: The names of the enclosing loops.
        turns: The counters of these, apart from one that is fetching.
        epochs: The number of the last call of Ring.epochs, and its turn; None after its end.
        key: All that as text. It is empty for a checkpoint without an annex, which has only passes.
        occurrence: How often the script has been at this key, from 1 on; 0 in a while loop, where that does not matter.
        feed: The feed that it fetches from; empty at a forward pass.
        walk, index: Those of the cursor.
        order: Order.digest of that walk.
        number: The last count of enumerate.
        held: How many batches the script has fetched ahead.
        ends: Whether the cursor is at its end.
        passes: How many earlier loops over a sampler have trained.
    """

    loops: list[str] = dataclasses.field(default_factory=list)
    turns: list[list[Any]] = dataclasses.field(default_factory=list)
    epochs: list[Any] = dataclasses.field(default_factory=list)
    key: str = ""
    occurrence: int = 0
    feed: str = ""
    walk: int = 0
    index: int = 0
    order: int = 0
    number: int | None = None
    held: int = 0
    ends: bool = False
    passes: int = 0
    steps: int = 0

    def describe(self) -> str:
        """Returns the place for a message."""
        names = [loop.rpartition(" for ")[2].rpartition(" ")[0] for loop in self.loops]
        counters = [f"{name} is {turn[0]}" for name, turn in zip(names, self.turns) if len(turn) == 1]
        return f"step {self.steps}" + (f", where {' and '.join(counters)}" if counters else "")


class Visits:
    """Counts where the script has trained."""

    def __init__(self) -> None:
        self.counts: dict[str, int] = {}
        self.passes = 0
        self.epochs: list[Any] = [0, None]

    def place(self, here: Here, cursor: Cursor | None, steps: int, held: int) -> Place:
        """Returns the place of the script, without what depends on the order of the samples."""
        site = here.site
        turns = here.turns()
        key = f"{site.name}{turns}{self.epochs}"
        place = Place(site.loop_names, turns, self.epochs, key, held=held, passes=self.passes, steps=steps)

        if site.header and cursor is not None and cursor.visit[0] == key:
            place.occurrence = cursor.visit[1]
        elif site.header or not site.in_while:
            place.occurrence = self.counts.get(key, 0) + 1

        if cursor is not None:
            place.feed = cursor.sampler.feed.name
            place.index = cursor.index
            place.number = here.number()
        place.passes -= cursor is None or bool(cursor.visit[0])
        return place

    def count(self, place: Place, cursor: Cursor) -> None:
        """Notes that the script has trained at a place."""
        self.passes += not cursor.visit[0]
        cursor.visit = (place.key, place.occurrence) if place.feed or not cursor.visit[0] else cursor.visit
        self.counts[place.key] = place.occurrence
        if len(self.counts) > MOST_VISITS:
            del self.counts[next(iter(self.counts))]


class Distance(enum.Enum):
    """How far the script is from the place of the run."""

    LOOP_BEHIND = enum.auto()  # its present loop can end at once
    BEHIND = enum.auto()
    THERE = enum.auto()
    BEYOND = enum.auto()


class CatchUp:
    """The way of one script to the place of the run.

    Attributes:
        target: That place; None while the run has made no step.
        dry_steps: The steps that the script has made on its way.
        since_update: Those since the last one with an update.
        cycle: For a checkpoint without an annex, what the latter must be on arrival, and the most that it has been.
        skipped_epochs: Whether Ring.epochs has left out any.
        least_steps: The steps that a while loop must make before it jumps to the target.
        needs_every_batch: Whether the run has changed a value that the script can only reproduce.
    """

    def __init__(self, target: Place | None, dry_steps: int = 0) -> None:
        self.target = target
        self.dry_steps = dry_steps
        self.since_update = 0
        self.cycle = (0, 0)
        self.skipped_epochs = False
        self.least_steps = 0
        self.needs_every_batch = False
        self._known: dict[str, tuple[bool, list[str]]] = {}

    def distance(self, here: Here, cursor: Cursor | None, own: Place) -> Distance:
        """Compares the place of the script with the target."""
        target = self.target
        site = here.site
        if target is None:
            return Distance.THERE
        if self.epochs_beyond(site, own):
            return Distance.BEYOND

        is_warm = cursor is not None and cursor.trains and self.dry_steps > 0  # the body has set its variables
        if not self.is_same_loop(own):
            contains = target.loops[: len(own.loops)] == own.loops and target.turns[:-1][: len(own.turns)] == own.turns
            is_inside = contains and len(target.turns) > len(own.turns)
            may_end = site.header and is_warm and not is_inside and self._is_movable(here, cursor)
            return Distance.LOOP_BEHIND if may_end else Distance.BEHIND

        if not site.header and target.key:
            is_there = own.held == target.held and (own.occurrence > 0 or self._may_jump(here, cursor, own))
        elif cursor is None or cursor.index >= target.index or cursor.at_end():
            is_there = True
        else:
            in_cycle = self.since_update == self.cycle[0] or cursor.index > 2 * self.cycle[1]
            is_there = is_warm and in_cycle and not (own.held or target.held) and self._is_movable(here, cursor)
        return Distance.THERE if is_there else Distance.BEHIND

    def is_same_loop(self, own: Place) -> bool:
        """Returns whether the script is in the same turn of the same loops as the run."""
        target = self.target
        if target is None:
            return False
        if not target.key:
            return own.passes == target.passes and bool(own.loops or (not self.dry_steps and not target.index))
        return (own.key, own.occurrence, own.feed) == (target.key, target.occurrence, target.feed)

    def epochs_beyond(self, site: Site, own: Place) -> int:
        """Returns by how much the counter of the script's outermost loop is greater than that of the run."""
        target = self.target
        if target is None or not (own.turns and target.turns) or own.loops[0] != target.loops[0]:
            return 0
        mine, theirs = own.turns[0], target.turns[0]
        ascends = len(source.range_arguments(site.loops[0].node)) in (1, 2)
        are_numbers = len(mine) == len(theirs) == 1 and isinstance(mine[0], int) and isinstance(theirs[0], int)
        return int(max(mine[0] - theirs[0], 0)) if ascends and are_numbers else 0

    def _may_jump(self, here: Here, cursor: Cursor | None, own: Place) -> bool:
        """Returns whether a while loop can continue from the variables of the run."""
        target = self.target
        assert target is not None
        if own.steps >= target.steps:
            return True
        if own.steps < self.least_steps or not self._may_skip_batches(here):
            return False
        if target.held and len(own.loops) > 1 and own.walk == target.walk:  # it can fetch the right batches within an epoch
            return own.index >= target.index
        return self.dry_steps > target.held and not self._inspect(here, cursor)[1]

    def _is_movable(self, here: Here, cursor: Cursor | None) -> bool:
        return here.site.header and self._may_skip_batches(here) and self._inspect(here, cursor)[0]

    def _may_skip_batches(self, here: Here) -> bool:
        return not self.needs_every_batch and not here.site.framework_loops

    def _inspect(self, here: Here, cursor: Cursor | None) -> tuple[bool, list[str]]:
        """Returns whether the loop can be moved, and its foreign iterators."""
        site = here.site
        if site.name not in self._known:
            found = iterators.find(here, site, cursor.sampler.feed if cursor else None)
            is_movable = not found.obstacle and (not found.counters or here.number() is not None)
            self._known[site.name] = is_movable, found.foreign
        return self._known[site.name]

    def move_counters(self, here: Here, cursor: Cursor | None, own: Place) -> None:
        """Lets enumerate count on from where it is in the run."""
        target = self.target
        assert target is not None
        self._check_foreign(here, cursor)
        if cursor is None or own.number is None or not self.dry_steps or not self._is_movable(here, cursor):
            return

        shift = target.index - own.index if target.number is None else target.number - own.number
        is_fresh = not cursor.trains and here.site.direct
        if shift and not is_fresh:
            found = iterators.find(here, here.site, cursor.sampler.feed)
            found.set_counts([count + shift if cursor.trains or count > 1 else count for count in found.counts()])

    def _check_foreign(self, here: Here, cursor: Cursor | None) -> None:
        if not self.skipped_epochs or not here.site.loops:
            return
        for name in self._inspect(here, cursor)[1]:
            if name not in here.site.loops[-1].level.scope.loop_variables:
                raise refusal(
                    f"ring.epochs has skipped the finished epochs, so the iterator {name} is not at the position that it "
                    "has in the run: pass its DataLoader to ring.loader too, or use range instead of ring.epochs"
                )
