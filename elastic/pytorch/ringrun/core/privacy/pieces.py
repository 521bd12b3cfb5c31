"""The passes of a private step. The script gets one row at a time, or one blank row that stands for all."""

from __future__ import annotations

import collections
import copy
import dataclasses
import math
import secrets
from collections.abc import Generator, Iterator
from typing import Any, Callable

import torch
from torch import Tensor

from ..errors import refusal
from ..hooks import Hooks
from ..order import Batch
from ..replica.loop_variables import LoopVariables
from ..replica.pieces import Outcome, Schedule
from ..replica.reader import Reader, Request, reseed
from ..replica.session import Piece
from ..sites.order import SetOrder
from ..sites.pieces import SitePieces
from ..sites.session import NO_GATHER
from ..state.objects import Missing
from ..stepper import Division
from ..sums import Result, add_up
from ..trees import leaves_of, with_leaves
from .clipping import ClippedSum, are_alike
from .session import ClippedLoss, PrivateSession
from .shortcut import Shortcut
from .tape import Recorder, Tape

Passes = Iterator[tuple[Piece, Any]]

NO_BATCH_NORM = (
    "epsilon= does not work with batch norm, which mixes the rows: use GroupNorm or LayerNorm, or call its eval()"
)
CARRIED_OVER = (
    "with epsilon= the gradient of a row must depend on that row alone, but the same row has given another one after the "
    "other rows: keep nothing from one pass of the loop for the next, and draw from the global random generators"
)


class Hidden(Missing):
    """Stands for a variable of a pass while the script updates."""

    __slots__ = ()

    def ringrun_text(self) -> str:
        return (
            f"with epsilon=, {self.ringrun_name} has only one row of the batch, and must not reach an update or another "
            "row: for statistics of the batch, pass sums= to replica.backward, and read replica.sums"
        )


@dataclasses.dataclass
class Step:
    """What the passes of a step have added up."""

    piece: Piece
    clipped: ClippedSum
    rows: int = 0
    loss: float = 0.0
    sums: Result | None = None

    def count(self, rows: int, loss: float, sums: Result) -> None:
        """Adds the loss and the sums= of some rows."""
        self.rows += rows
        self.loss += loss
        self.sums = sums if self.sums is None else add_up([self.sums, sums])


class PrivatePieces(SitePieces):
    """Pieces of which the session sees only one in each step, with the sum of the clipped gradients."""

    _session: PrivateSession

    def __init__(
        self,
        session: PrivateSession,
        order: SetOrder,
        reader: Reader,
        schedule: Schedule,
        variables: LoopVariables,
        norm: float,
    ) -> None:
        super().__init__(session, order, reader, schedule)
        self._variables = variables
        self._norm = norm
        self._hooks = Hooks(session.model)
        self._shortcut = Shortcut(session.model, schedule.micro_batch_size)

        self._draws: collections.deque[Request] = collections.deque()  # which the loader's workers are reading
        self._drawn_for: Any = None
        self._recorder: Recorder | None = None  # of the present pass
        self._take: Callable[[Outcome, Tape | None], bool] = lambda *_: False  # returns whether that pass is the last
        self._step: Step | None = None

    def around(self, loop: Generator[Any, None, None]) -> Generator[Any, None, None]:
        try:
            for data in loop:
                if self._recorder is not None:
                    self._recorder.start()
                yield data
        finally:
            if self._recorder is not None:
                self._recorder.stop()
            loop.close()

    def backward(self, piece: Piece, outcome: Outcome) -> bool:
        recorder, self._recorder = self._recorder, None
        tape = None
        if recorder is not None:
            tape = recorder.finish([outcome.plain, *filter(torch.is_tensor, leaves_of(outcome.sums))])
        if outcome.rows is not None:
            raise refusal(NO_GATHER.format("gather=", "sums="))
        if not self._take(outcome, tape):
            return False

        step, self._step = self._step, None
        assert step is not None
        mean = step.loss / step.rows if step.rows else math.nan
        sums = step.sums or Result.of(outcome.sums).zeros()
        loss = ClippedLoss(outcome.plain, mean, step.rows, 1.0, sums=sums, totals=step.clipped.totals)

        # A variable that only the first pass sets would reach all rows, and the repetition of that pass would not show it.
        self._variables.check_early()
        self._variables.replace_those_of_batch(lambda name, value: _hide(name, value, outcome.plain))
        if not self._session.backward(step.piece, loss):
            return False
        outcome.plain.data.fill_(self._session.progress.loss)
        return True

    def _attempt(self, division: Division) -> Passes:
        batch = self._order.next_batch(self._session)
        if self._layers.are_training():
            raise refusal(NO_BATCH_NORM)
        part = self._part(batch, division)[0] if division.shares else range(0)
        piece = Piece(batch, part, part, is_cut=True)
        rows = self._load(batch, division)

        if self._shortcut.serves(rows):
            yield from self._replay(piece, rows)
            if self._step is None:
                return
        yield from self._row_by_row(piece, rows)

    def _begin_step(self, piece: Piece) -> Step:
        self._step = Step(piece, ClippedSum(self._session.model.trained, self._norm))
        return self._step

    def _pass(
        self, piece: Piece, row: Any, take: Callable[[Outcome, Tape | None], bool], is_recorded: bool = False
    ) -> tuple[Piece, Any]:
        self._take = take
        self._recorder = Recorder(row, self._session.model.trained[0].device) if is_recorded else None
        return piece, row

    # The two ways.

    def _replay(self, piece: Piece, rows: list[Any]) -> Passes:
        step = self._begin_step(piece)

        def take(outcome: Outcome, tape: Tape | None) -> bool:
            assert tape is not None
            if not rows:
                return True
            outputs = None if outcome.stated == 0 else self._shortcut.add(tape, rows, step.clipped)
            if outputs is None:
                return False

            losses, *columns = outputs
            totals = iter(each.sum(0) for each in columns)
            sums = [next(totals) if torch.is_tensor(each) else _times(each, len(rows)) for each in leaves_of(outcome.sums)]
            step.count(len(rows), float(losses.sum()), Result.of(with_leaves(outcome.sums, sums)))
            return True

        _seed_secretly()
        yield self._pass(piece, self._shortcut.blank(), take, is_recorded=True)

    def _row_by_row(self, piece: Piece, rows: list[Any]) -> Passes:
        step = self._begin_step(piece)

        def add(outcome: Outcome) -> dict[Tensor, Tensor]:
            gradients = self._gradients_of(outcome)
            step.clipped.add_row(gradients)
            is_counted = outcome.stated != 0
            step.count(int(is_counted), outcome.plain.item() if is_counted else 0.0, Result.of(outcome.sums))
            return gradients

        seed = _seed_secretly()
        if not rows:  # the script needs a pass to reach its update
            spare = Request(piece.batch.epoch, range(1), self._order.spare.samples[:1], secret=seed)
            yield self._pass(piece, self._reader.read(spare, ())[0], lambda *_: True)
            return

        first = copy.deepcopy(rows[0])
        found: dict[Tensor, Tensor] = {}
        tapes: list[Tape] = []

        def take_first(outcome: Outcome, tape: Tape | None) -> bool:
            found.update(add(outcome))
            tapes.extend([] if tape is None else [tape])
            self._shortcut.check(tape)
            return len(rows) == 1

        is_tried = self._shortcut.wants_trial(self._session.progress.steps, len(rows))
        yield self._pass(piece, rows[0], take_first, is_recorded=is_tried)
        if len(rows) == 1:
            return

        def take_further(outcome: Outcome, _: Tape | None) -> bool:
            add(outcome)
            return False

        for row in rows[1:]:
            yield self._pass(piece, row, take_further)

        # One row at a time keeps the rows apart, unless the script carries something from pass to pass.
        blank = self._shortcut.blank_for(tapes[0], first) if tapes else None

        def compare(outcome: Outcome, _: Tape | None) -> bool:
            if not are_alike(found, self._gradients_of(outcome)):
                raise refusal(CARRIED_OVER)
            return blank is None

        reseed(seed)
        yield self._pass(piece, copy.deepcopy(first), compare)
        if blank is None:
            return

        def try_out(_: Outcome, tape: Tape | None) -> bool:
            assert tape is not None
            reseed(seed)
            self._shortcut.try_out(tape, first, found)
            return True

        _seed_secretly()
        yield self._pass(piece, blank, try_out, is_recorded=True)

    def _gradients_of(self, outcome: Outcome) -> dict[Tensor, Tensor]:
        """Runs the backward pass of one row. The script's hooks on parameters get the noisy mean instead."""
        parameters = self._session.model.trained
        self._session.drop_stray_gradients()
        if outcome.stated != 0 and outcome.plain.requires_grad:
            with self._hooks.suspended():
                outcome.plain.backward()  # torch.autograd.grad would fail with reentrant checkpointing

        gradients = {p: p.grad for p in parameters if p.grad is not None}
        self._session.clear_gradients()
        return gradients

    # Drawing the rows.

    def _load(self, batch: Batch, division: Division) -> list[Any]:
        """Returns this peer's rows for an attempt, each as a batch of one. No draw serves twice."""
        holders = self._session.holders(division)
        if self._drawn_for != (batch.epoch, holders):
            self._drawn_for = batch.epoch, holders
            self._draws.clear()
            self._order.seek(batch.epoch, 0)  # for set_epoch of the data set
        if not holders:
            return []

        request = self._draws.popleft() if self._draws else self._draw(batch.epoch)
        rows: list[Any] = self._reader.read(request, self._draw_ahead(batch.epoch))
        return rows

    def _draw(self, epoch: int) -> Request:
        samples = self._session.draw()
        return Request(epoch, range(len(samples)), samples, secret=secrets.randbits(63))

    def _draw_ahead(self, epoch: int) -> Iterator[Request]:
        while True:
            self._draws.append(self._draw(epoch))
            yield self._draws[-1]


def _seed_secretly() -> int:
    """Other sites know the seed of the run. With its numbers, one more row would change the dropout of all later ones."""
    seed = secrets.randbits(63)
    reseed(seed)
    return seed


def _hide(name: str, value: Any, loss: Tensor) -> Any:
    has_rows = value is not loss and any(torch.is_tensor(each) or hasattr(each, "__array__") for each in leaves_of(value))
    return Hidden(name, "") if has_rows else value


def _times(value: Any, rows: int) -> Any:
    return None if value is None else value * rows
