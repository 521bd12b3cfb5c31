"""Takes the script back to the start of its step, so that it computes the same batch again.

That is how the others compute the samples of a peer that has died. The script is in the middle of its loop's body then.
It runs on with its updates held back, until it comes to the place where the step began. There its variables and tensors
get their old values, and the sampler yields the old batch.

The loop must not count that turn. A loop that fetches, as `for i, x in enumerate(loader)` does, gets its count set back.
Any other, such as `for step in range(n): x = next(batches)`, jumps to the top of its body, as in a debugger.
"""

from __future__ import annotations

import ast
import dataclasses
import dis
import sys
import types
import warnings
from typing import Any

import torch

from ..core.errors import Error
from . import iterators, source, values
from .iterators import Iterators
from .loop import CHUNKED, Loop, Step
from .place import Enclosing, Here, pretend, set_variable
from .samplers import Cursor
from .snapshots import Moment, Snapshot, restore_variables
from .state import State
from .variables import Frame, is_tally


def inspect_loop(step: Step, here: Here, known: Iterators | None = None) -> Iterators:
    """Returns the iterators of the loop that a step is in. If they have an obstacle, the step cannot be repeated."""
    assert step.start is not None
    site = step.start.site
    batch = step.batches[0]
    feed = batch.cursor.sampler.feed
    if not site.loops:
        return Iterators("it is not a for or a while statement whose source code is available")

    loop = site.loops[-1]
    outer = len(site.loops) - 1
    is_within = (
        here.site.loop_names[: outer + 1] == site.loop_names and here.turns()[:outer] == step.start.place.turns[:outer]
    )
    if not is_within or (not site.fetching and (here.site.name != site.name or site.header)):
        return Iterators("it fetches and trains in different loops")
    if loop.node.body[0].lineno == loop.node.lineno:
        return Iterators("it is written in one line")

    if feed.looks_ahead:
        is_last = batch.site.header and (batch.cursor.stopped or not site.fetching)
        is_first = not batch.site.header and batch.site.name != site.name
        if is_last or is_first or feed.ahead[feed.trained_at or ""] == CHUNKED:
            return Iterators("it has prefetched batches")
    return known or iterators.find(here, site, feed)


@dataclasses.dataclass
class Undo:
    """What the script had before the part of a step that must not count."""

    tensors: Snapshot
    gradients: dict[int, torch.Tensor]


class Repeat:
    """One return to the start of a step.

    Attributes:
        is_pass: Whether the step goes on with further samples, as with shard. Running statistics, random numbers and
            tallies then stay as they are.
    """

    def __init__(self, state: State, here: Here, found: Iterators, undo: Undo, is_pass: bool = False) -> None:
        loop = state.loop
        assert loop.step.start is not None
        self.start: Moment = loop.step.start
        self.is_pass = is_pass
        self._state = state
        self._undo = undo
        self._iterators = found
        self._rewound = False

        # A loop that was filling its queue may have left batches out before the step began. These turns are not repeated.
        fetches = loop.step.batches[0].cursor.index - self.start.place.index
        turns = min(1 + loop.step.passed, max(fetches, 1))
        self.start.passed += 1 + loop.step.passed - turns
        self._counts = [count - turns for count in found.counts()]

        enclosing = self.start.site.loops[-1]
        self._jumper: Jumper | None = None
        if not self.start.site.fetching or source.exits(enclosing.node):
            self._jumper = Jumper(self, here, enclosing, found.outermost)

    def arrives(self, here: Here, cursor: Cursor | None) -> bool:
        """Is called when the script turns to a new batch. Returns whether it is back at the start of the step."""
        start = self.start
        loop = self._state.loop
        if here.site.name != start.site.name or (cursor.sampler.feed.name if cursor else "") != start.place.feed:
            return False

        first = start.feeds[start.place.feed].cursor if start.site.header else None
        if first is not None and first is not cursor and not first.stopped:
            raise self.escaped()

        if not self._rewound:
            self._rewound = True
            for name, feed in loop.feeds.items():
                feed.again = list(start.feeds[name].held) if name in start.feeds else []
                for batch in feed.held:
                    batch.stale = True
        if any(feed.again for feed in loop.holding):  # the script must first use up what it has fetched ahead
            return False

        self._rewind_feeds(loop)
        self._restore(here)
        if self._jumper is not None:
            self._jumper.arrive()
        return True

    def escaped(self) -> Error:
        """Returns the error for a script that has left its loop meanwhile."""
        return Error(
            f"{self.start.site.where()}: the script has left this loop while step {self.start.place.steps + 1} was waiting "
            "to be repeated, so that step is missing: put the break into a statement of its own, at the end of the loop "
            "body"
        )

    def undo_tensors(self) -> None:
        """Gives the tensors and the optimizers their old values."""
        self._undo.tensors.restore(self._is_restored)

    def _rewind_feeds(self, loop: Loop) -> None:
        for kind, track in self.start.tracks.items():
            vars(loop.tracks[kind]).update(track)

        for name, feed in loop.feeds.items():
            was = self.start.feeds.get(name)
            cursor = feed.cursor
            if cursor is None or cursor.stopped or cursor.closed:
                continue
            if was is not None and was.cursor is cursor and was.position is not None:
                cursor.walk, cursor.position, cursor.index = was.position
            else:  # it has begun within the step
                cursor.started = False
                feed.resume = was.position if was is not None and was.cursor is None else None

    def _restore(self, here: Here) -> None:
        state = self._state
        start = self.start

        self.undo_tensors()
        if self.is_pass:
            start.objects.restore_mappings(self._is_restored)
        else:
            start.objects.restore(self._is_restored)
            state.buffers.restore(start.buffers)
            state.seeds.restore(start.seeds)
        restore_variables(start.roots, state.roots(here), here, self._is_restored)

        if not self.is_pass:
            state.doubts.check_repeat(start.positions, state.roots(here))
        state.gradients.adopt(self._undo.gradients)
        state.loop.steps = start.place.steps + start.passed
        self._iterators.set_counts(self._counts)

    def _is_restored(self, frame: Frame | None, name: Any, value: Any) -> bool:
        if frame is None:
            return values.is_data(value) and not self._state.variables.is_fetched(name, value)
        return values.is_data(value) and not (self.is_pass and is_tally(frame, name, value))


class Jumper:
    """Keeps the script in one turn of a loop, by a trace function. Tried with Python 3.9 to 3.14."""

    def __init__(self, repeat: Repeat, here: Here, loop: Enclosing, iterator: Any) -> None:
        self._site = repeat.start.site
        self._node = loop.node
        self._iterator = iterator
        self._arrived = False
        self._is_fetching = False  # a jump is still to follow

        # A for statement that does not fetch must be passed by once, and once more for each batch that was fetched ahead.
        counts = isinstance(loop.node, ast.For) and not self._site.fetching
        self._jumps = 1 + repeat.start.place.held if counts else 0

        self._frame = frame = here.frames[loop.level.depth]
        lines = [line for _, line in dis.findlinestarts(frame.f_code) if line is not None]
        needed = (frame.f_lineno, loop.level.line)
        self._exits = [each for each in source.exits(loop.node) if not any(_has(each, line) for line in needed)]
        kept = [each for each in loop.node.body if each not in self._exits]
        self._starts = [next((line for line in lines if _has(each, line)), each.lineno) for each in kept]

        self._others = sys.gettrace(), frame.f_trace
        frame.f_trace = self._trace
        sys.settrace(lambda *_: None)

    def arrive(self) -> None:
        """Notes that the script is back at the start of its step."""
        self._arrived = True
        if not self._jumps and not self._is_fetching:
            sys.settrace(self._others[0])
            self._frame.f_trace = self._others[1]

    def _trace(self, frame: types.FrameType, event: str, _: object) -> None:
        line = frame.f_lineno
        in_header = self._node.lineno <= line < self._node.body[0].lineno
        if event != "line":
            return

        if not self._arrived and any(_has(each, line) for each in self._exits):
            later = [start for start in self._starts if start > line]
            self._jump(later[0] if later else self._begin_turn())
        elif in_header and not self._site.fetching:
            self._jump(self._begin_turn())

    def _begin_turn(self) -> int:
        """Does what the header of the loop would do for the repeated turn, and returns the line at which that begins."""
        if self._site.fetching and isinstance(self._node, ast.For):
            self._is_fetching = True
            with pretend(self._site):
                item = next(self._iterator)
            self._is_fetching = False
            for name, value in _unpack(self._node.target, item).items():
                set_variable(self._frame, name, value)

        self._jumps = max(self._jumps - 1, 0)
        return self._starts[0] if not self._arrived else min(self._starts[0], self._node.body[0].lineno)

    def _jump(self, line: int) -> None:
        frame: Any = self._frame
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # about variables that have no value yet
            frame.f_lineno = line
        if self._arrived:
            self.arrive()


def _has(statement: ast.stmt, line: int) -> bool:
    return statement.lineno <= line <= source.last_line(statement)


def _unpack(target: ast.expr, item: Any) -> dict[str, Any]:
    """Returns the variables that a for statement sets for an item."""
    assignment = ast.Assign([target], ast.Name("item", ast.Load()), lineno=1, col_offset=0)
    module = ast.fix_missing_locations(ast.Module([assignment], []))
    variables: dict[str, Any] = {}
    exec(compile(module, "<for>", "exec"), {"item": item}, variables)
    return variables
