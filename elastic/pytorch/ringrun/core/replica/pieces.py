"""The loop of a Replica: cuts each global batch into this peer's micro-batches, and loads them."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import math
from collections.abc import Generator, Iterator
from typing import Any

import torch

from .. import ballots
from ..errors import note_once
from ..order import Batch
from ..stepper import Division
from ..sums import Result
from ..trials import IS_SIMPLIFIED, leave_sign, seed_for_part
from . import probing
from .probing import Prober, SavedBuffers
from .reader import Reader, Request, reseed, reseed_part
from .session import Loss, Piece, Progress, Session
from .statistics import Layers, SharedStatistics
from .training_order import TrainingOrder
from .weighing import Weigher


@dataclasses.dataclass
class Schedule:
    """The arguments of Replica.batches."""

    epochs: int | None
    steps: int | None
    micro_batch_size: int | None
    seed: int
    sync_batchnorm: bool

    def has_more(self, progress: Progress) -> bool:
        """Returns whether another update is due."""
        has_epochs = self.epochs is None or progress.epoch < self.epochs
        has_steps = self.steps is None or progress.steps < self.steps
        return has_epochs and has_steps and not progress.has_stopped

    def ends_with(self, batch: Batch, progress: Progress) -> bool:
        """Returns whether the next update, which has this batch, is the last."""
        return progress.steps + 1 == self.steps or (batch.ends_epoch and batch.epoch + 1 == self.epochs)


@dataclasses.dataclass
class Outcome:
    """The arguments of Replica.backward. scaled is the plain loss times the scale of a GradScaler, and stated is weight=."""

    plain: torch.Tensor
    scaled: torch.Tensor
    scale: float
    stated: float | None
    sums: Any
    rows: Any


class Pieces:
    """Yields each Piece with its data. The caller calls backward before it asks for the next."""

    def __init__(self, session: Session, order: TrainingOrder, reader: Reader, schedule: Schedule) -> None:
        self._session = session
        self._order = order
        self._reader = reader
        self._schedule = schedule

        is_free = not schedule.micro_batch_size and not session.takes_local_steps
        self._layers = Layers(session.model)
        self._shares_statistics = is_free and schedule.sync_batchnorm and bool(self._layers) and not IS_SIMPLIFIED
        self._statistics: SharedStatistics | None = None  # of the present piece
        self._prober = Prober(session.model, self._layers, self._shares_statistics)
        self._weigher = Weigher(session, self._prober, bool(schedule.micro_batch_size))
        self._has_weighed = False
        self._is_put_off = False  # the present piece, until after a probe

    def __iter__(self) -> Iterator[tuple[Piece, Any]]:
        progress = self._session.progress
        if progress.steps:  # the loader's workers must not get the seeds of the first epoch again
            reseed(self._schedule.seed, progress.steps, "update")

        while self._schedule.has_more(progress):
            self._order.begin_epoch(self._session)  # a declared sampler may change only before the update is committed
            division = self._session.begin()
            if self._schedule.has_more(progress):  # begin may have loaded a later state
                yield from self._attempt(division)
                self._session.after_attempt()

        self._session.end()
        reseed(self._schedule.seed, "end")  # a peer that has joined after the last update has drawn other numbers

    def around(self, loop: Generator[Any, None, None]) -> Generator[Any, None, None]:
        """Surrounds the loop, so that nothing comes between the result and the script."""
        return loop

    def backward(self, piece: Piece, outcome: Outcome) -> bool:
        """Is Replica.backward."""
        plain, stated = outcome.plain, outcome.stated
        sums = Result.of(outcome.sums)
        if self._prober.is_in_trial:
            self._prober.record(piece, plain, stated)
            return False

        value = plain.item()
        weight = self._weigher.weigh(piece, plain, value, stated)
        self._is_put_off = weight is None
        if weight is None:
            return False

        self._has_weighed = self._has_weighed or weight.amount > 0
        loss = Loss(outcome.scaled, value, scale=outcome.scale, sums=sums, rows=outcome.rows, **vars(weight))
        loss.statistics = self._statistics
        if not self._session.backward(piece, loss):
            return False

        # No micro-batch has had an item. One process would have a gradient of zeros, with which momentum still acts.
        if (
            piece.is_cut
            and stated is None
            and not self._session.takes_local_steps
            and math.isnan(self._session.progress.loss)
        ):
            for p in self._session.model.names:
                if p.requires_grad and p.grad is None:
                    p.grad = torch.zeros_like(p)
        return True

    def close(self) -> None:
        """Ends the loader's workers."""
        self._reader.close()
        self._order.close()

    def _attempt(self, division: Division) -> Iterator[tuple[Piece, Any]]:
        batch = self._order.next_batch(self._session)
        if len(division.shares) > 1 and division.rank == 0 and self._order.warning:
            note_once(self._order.warning)

        pieces = self._cut(batch, division)
        is_last = self._schedule.ends_with(batch, self._session.progress)
        if batch.index % self._order.turns:
            self._weigher.follow_last_turn()
        if pieces[0].is_cut and pieces[0].rows and self._weigher.needs_probe(is_last):
            yield from self._probe(pieces[0])
            pieces = self._cut(batch, division)

        for i, piece in enumerate(pieces):
            upcoming = functools.partial(self._predict, pieces[i + 1 :], batch, division)

            buffers = SavedBuffers(self._session.model) if piece.rows and piece.is_cut and self._may_put_off() else None
            yield from self._serve(piece, upcoming(), division)

            if self._is_put_off:
                if buffers is not None:
                    buffers.restore()
                yield from self._probe(piece)
                yield from self._serve(piece, upcoming(), division)

    def _may_put_off(self) -> bool:
        """With micro_batch_size, only the first loss shows whether it needs a probe."""
        return bool(self._schedule.micro_batch_size) and not self._has_weighed

    def _serve(self, piece: Piece, upcoming: Iterator[Request], division: Division) -> Iterator[tuple[Piece, Any]]:
        data = self._reader.read(self._request(piece), upcoming)
        self._weigher.look_at(piece, data)
        self._reseed(piece)

        # A peer that computes a whole batch shares nothing, but another may not know yet that batches stay whole.
        self._statistics = None
        with contextlib.ExitStack() as stack:
            if self._shares_statistics and len(division.shares) > 1:
                self._statistics = SharedStatistics(self._layers, self._session.gather_in_pass, bool(piece.rows))
                if piece.is_cut:
                    stack.enter_context(self._statistics.in_place())
            yield piece, data

    def _probe(self, piece: Piece) -> Iterator[tuple[Piece, Any]]:
        whole, *parts = probing.cut(piece)
        request = Request.of(piece.batch, whole)
        request.trials = tuple(range(rows.start - whole.start, rows.stop - whole.start) for rows in (whole, *parts))

        batches = self._reader.read(request, ())
        yield from self._prober.run(piece, batches, functools.partial(self._reseed, piece))
        self._weigher.after_probe()

    def _reseed(self, piece: Piece) -> None:
        seed, steps = seed_for_part(self._schedule.seed), self._session.progress.steps
        reseed_part(seed, steps, 0 if self._weigher.may_keep_whole else piece.rows.start, piece.rows.start)

    def _stays_whole(self) -> bool:
        return bool(self._session.whole_batches.flags_at(self._session.progress.steps))

    def _cut(self, batch: Batch, division: Division) -> list[Piece]:
        most = self._schedule.micro_batch_size
        if most and most < batch.size:
            leave_sign("micro-batches")
        if not division.shares:
            return [Piece(batch, range(0), range(0))]

        part, is_divided = self._part(batch, division)
        is_cut = is_divided or (most or batch.size) < batch.size

        # A peer without rows must still reach the update, so it gets a piece that does not count.
        if not part or not most:
            return [Piece(batch, part, part, is_cut)]
        return [Piece(batch, part[i : i + most], part, is_cut) for i in range(0, len(part), most)]

    def _part(self, batch: Batch, division: Division) -> tuple[range, bool]:
        """Returns this peer's rows, and whether several peers have any."""
        offsets = self._offsets(batch.size, division.shares)
        return range(*offsets[division.rank : division.rank + 2]), len(set(offsets)) > 2

    def _offsets(self, size: int, shares: tuple[int, ...]) -> list[int]:
        most = self._schedule.micro_batch_size
        if self._stays_whole():
            return ballots.cut(size, shares, size)
        if self._layers and not most and size > 1:  # batch norm may need two rows
            even = size // 2 * 2
            return [size if each == even else each for each in ballots.cut(even, shares, 2)]
        return ballots.cut(size, shares, most or 1)

    def rows_of(self, piece: Piece) -> range:
        """Returns the rows that the script gets for a piece, also if they do not count."""
        size = piece.batch.size
        return piece.rows or range(size if self._stays_whole() else min(self._schedule.micro_batch_size or 2, size))

    def _request(self, piece: Piece) -> Request:
        return Request.of(piece.batch, self.rows_of(piece))

    def _predict(self, rest: list[Piece], batch: Batch, division: Division) -> Iterator[Request]:
        yield from map(self._request, rest)
        for later in self._order.following(batch):
            yield from map(self._request, self._cut(later, division))
