"""Gives each micro-batch of a Replica its weight, which is read from its loss.

By default a loss that does not add up keeps batches whole. With micro_batch_size= or -local the script has asked for
parts, so such a loss is taken as a mean over each part's rows.
"""

from __future__ import annotations

import dataclasses
from typing import Any

import torch

from ..ballots import Flag
from ..division.terms import Terms, Unknown, terms_of
from ..division.weights import MEAN, SUM, Share, leading_term, share_of, without_doubt
from ..errors import note_once
from .probing import Prober, padding_of
from .session import Piece, Session
from .whole_batches import signature_of


@dataclasses.dataclass
class Weight:
    """The fields of a Loss that weigh it."""

    amount: float
    factor: float = 1.0
    flags: Flag = Flag(0)
    signature: int = 0


class Weigher:
    """The weights of one loop.

    Attributes:
        may_keep_whole: Whether the script has left it to ringrun to divide its batches.
        wants_probe: Whether the last micro-batch had a loss that no probe has seen.
    """

    def __init__(self, session: Session, prober: Prober, has_micro_batches: bool) -> None:
        self.may_keep_whole = not has_micro_batches and not session.takes_local_steps
        self.wants_probe = False
        self._session = session
        self._prober = prober
        self._has_micro_batches = has_micro_batches
        self._probed_at = -1
        self._padding: int | None = None
        self._signature = ""  # of this peer's first micro-batch with items in the present batch

    def needs_probe(self, is_last_update: bool) -> bool:
        """Returns whether a batch that is to be divided needs a probe first.

        The last update has one, so that a run whose rows have come to affect each other does not end as if it were right.
        """
        steps = self._session.progress.steps
        if not self.may_keep_whole or self._probed_at == steps:
            return self.wants_probe
        is_due = steps >= self._prober.verdict.due or self._session.whole_batches.was_repeated(steps - 1)
        return self.wants_probe or is_last_update or is_due

    def follow_last_turn(self) -> None:
        """Asks for a probe if the last update had one. Each turn has another loss, which may have the same terms."""
        if self.may_keep_whole and self._probed_at == self._session.progress.steps - 1 >= 0:
            self.wants_probe = True

    def after_probe(self) -> None:
        """Takes the verdict."""
        verdict = self._prober.verdict
        self.wants_probe = False
        self._probed_at = self._session.progress.steps
        verdict.begin_probe(self._probed_at)
        if self.may_keep_whole and verdict.objection:
            self._session.whole_batches.object(verdict.objection, verdict.is_late)

    def look_at(self, piece: Piece, data: Any) -> None:
        """Is called before the script gets the data of a micro-batch."""
        is_needed = piece.is_cut and self.may_keep_whole and not self._prober.ignores_padding
        self._padding = padding_of(data, len(piece.rows)) if is_needed else None

    def weigh(self, piece: Piece, loss: torch.Tensor, value: float, stated: float | None) -> Weight | None:
        """Returns the weight of a micro-batch, or None if it is to be computed again after a probe."""
        if not piece.rows:
            return Weight(0)
        if piece.is_cut and self.may_keep_whole:
            return self._weigh_exactly(piece, loss, value, stated)

        if piece.is_cut and stated is None:
            return self._weigh_as_asked(piece, loss, value)
        if self.may_keep_whole and stated != 0:
            return Weight(len(piece.rows) * self._session.progress.unit)
        return Weight(len(piece.rows) if stated is None else stated)

    def _weigh_exactly(self, piece: Piece, loss: torch.Tensor, value: float, stated: float | None) -> Weight:
        try:
            terms = terms_of(loss, value, len(piece.rows))
        except Unknown as unknown:
            if stated is None:
                self._session.whole_batches.object(f"{unknown}. It has no weight= either")
                return Weight(0, flags=Flag.WHOLE)
            terms = Terms.stated(value, len(piece.rows), stated)

        kind = self._prober.verdict.kinds.get(terms.pattern)
        if stated == 0 or (terms.is_empty and kind != SUM):
            return Weight(0, flags=Flag.NO_ITEMS, signature=signature_of("", self._padding))
        if kind is None and self._probed_at != self._session.progress.steps:
            self.wants_probe = True
            return Weight(0, flags=Flag.SPOILED)

        share = None if kind is None else share_of(terms, kind)
        if kind is None or share is None:
            return Weight(0, flags=Flag.WHOLE)
        weight = self._weight_of(piece, share, kind)
        weight.signature = signature_of(f"{kind == SUM} {share.signature}", self._padding)
        return weight

    def _weigh_as_asked(self, piece: Piece, loss: torch.Tensor, value: float) -> Weight | None:
        if piece.is_first:
            self._signature = ""
        try:
            terms = terms_of(loss, value, len(piece.rows))
        except Unknown as unknown:
            return self._weigh_by_rows(piece, str(unknown))
        if terms.is_empty:
            return Weight(0)

        # Only a sum can be either. Scripts with micro-batches may need their size, so no other loss is probed.
        verdict = self._prober.verdict
        has_mean = not terms.terms or leading_term(terms).is_mean
        kind = MEAN if has_mean else verdict.kinds.get(terms.pattern)
        if kind is None and (verdict.objection or not self._has_micro_batches):
            return self._weigh_by_rows(piece, verdict.objection)
        if kind is None and self._probed_at != self._session.progress.steps:
            self.wants_probe = True
            return None
        if kind is None:  # the rows of the probe had too few items, so the next update has another
            kind = MEAN if leading_term(terms).divisor else SUM

        share = share_of(without_doubt(terms) if kind == MEAN else terms, kind)
        if share is None:
            return self._weigh_by_rows(piece, "a term of the loss has no items")
        if share.amount:
            self._signature = self._signature or share.signature
            if share.signature != self._signature:
                self._note(piece, "the terms of the loss have different counts", "its first mean")
        return self._weight_of(piece, share, kind)

    def _weight_of(self, piece: Piece, share: Share, kind: str) -> Weight:
        if kind == SUM:  # the session takes a mean over rows, which the factor undoes
            return Weight(len(piece.rows) * self._session.progress.unit, piece.batch.size / len(piece.rows))
        return Weight(share.amount)

    def _weigh_by_rows(self, piece: Piece, why: str) -> Weight:
        self._note(piece, why, "its rows, unless you pass weight= to replica.backward")
        return Weight(len(piece.rows))

    def _note(self, piece: Piece, why: str, weight: str) -> None:
        if self._has_micro_batches and piece.part.start == 0:
            note_once(
                f"{why}. So each micro-batch has a loss of its own, weighted by the count of {weight}", topic="weights"
            )
