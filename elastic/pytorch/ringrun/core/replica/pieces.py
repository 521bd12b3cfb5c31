"""The loop of a Replica: cuts each global batch into this peer's micro-batches, and loads them."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from typing import Any

from .. import ballots
from ..errors import note_once
from ..order import Batch
from ..stepper import Division
from ..trials import COMPARES_HALVES, IS_RESIZED, leave_sign, seed_for_part
from . import halves
from .reader import Reader, Request, reseed
from .session import Piece, Progress, Session
from .training_order import TrainingOrder


@dataclasses.dataclass
class Schedule:
    """The arguments of Replica.batches."""

    epochs: int | None
    steps: int | None
    micro_batch_size: int | None
    seed: int

    def has_more(self, progress: Progress) -> bool:
        """Returns whether another update is due."""
        has_epochs = self.epochs is None or progress.epoch < self.epochs
        has_steps = self.steps is None or progress.steps < self.steps
        return has_epochs and has_steps and not progress.has_stopped


class Pieces:
    """Yields each Piece with its data. The caller passes it to Session.backward before it asks for the next."""

    def __init__(self, session: Session, order: TrainingOrder, reader: Reader, schedule: Schedule) -> None:
        self._session = session
        self._order = order
        self._reader = reader
        self._schedule = schedule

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

    def close(self) -> None:
        """Ends the loader's workers."""
        self._reader.close()
        self._order.close()

    def _attempt(self, division: Division) -> Iterator[tuple[Piece, Any]]:
        progress = self._session.progress
        batch = self._order.next_batch(self._session)

        writes_notes = len(division.shares) > 1 and division.rank == 0
        if writes_notes and self._order.warning:
            note_once(self._order.warning)
        if writes_notes and self._needs_pairs():
            note_once(
                "batch norm normalises over each peer's part of a batch, so the weights depend on the number of peers: "
                "pass micro_batch_size= to replica.batches to avoid that"
            )

        pieces = self._cut(batch, division)
        for i, piece in enumerate(pieces):
            data = self._reader.read(self._request(piece), self._predict(pieces[i + 1 :], batch, division))
            reseed(seed_for_part(self._schedule.seed), progress.steps, piece.rows.start)
            yield piece, data

    def _needs_pairs(self) -> bool:
        """Returns whether a part must have at least two rows, which batch norm needs."""
        return self._session.model.has_batch_norm and not self._schedule.micro_batch_size

    def _most_rows(self, batch: Batch, division: Division) -> int | None:
        """Returns the size of a micro-batch.

        Equal micro-batches would hide a wrongly weighted loss from ringrun check, so its single peer gets others. Whole
        batches might not fit into memory, and many scripts cannot compute a single row.
        """
        most = self._schedule.micro_batch_size
        if most is None or most >= batch.size:
            return most

        leave_sign("micro-batches")
        if IS_RESIZED and len(division.shares) == 1:
            return 2 * most if most < 4 else (most + 1) // 2
        return most

    def _cut(self, batch: Batch, division: Division) -> list[Piece]:
        most = self._most_rows(batch, division)
        part = range(0)
        if division.shares and self._needs_pairs() and batch.size > 1:
            even = batch.size // 2 * 2
            offsets = [batch.size if each == even else each for each in ballots.cut(even, division.shares, 2)]
            part = range(*offsets[division.rank : division.rank + 2])
        elif division.shares:
            part = range(*ballots.cut(batch.size, division.shares, most or 1)[division.rank : division.rank + 2])

        # A peer without rows must still reach the update, so it gets a piece that does not count.
        if not part or not most:
            return [Piece(batch, part, part)]
        if COMPARES_HALVES:
            return [Piece(batch, rows, part) for rows in halves.cut(most, batch.size)]
        return [Piece(batch, part[i : i + most], part) for i in range(0, len(part), most)]

    def _request(self, piece: Piece) -> Request:
        if COMPARES_HALVES and self._schedule.micro_batch_size:
            return Request.of(piece.batch, halves.rows_to_read(piece, self._schedule.micro_batch_size))
        filler = range(min(self._schedule.micro_batch_size or 2, piece.batch.size))
        return Request.of(piece.batch, piece.rows or filler)

    def _predict(self, rest: list[Piece], batch: Batch, division: Division) -> Iterator[Request]:
        yield from map(self._request, rest)
        for later in self._order.after(batch):
            yield from map(self._request, self._cut(later, division))
