"""The micro-batches of a site. No peer has a whole batch, so a loss that does not add up is refused."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import torch

from ..ballots import Flag
from ..division.terms import Terms, Unknown, terms_of
from ..division.weights import MEAN, SUM, leading_term, share_of, without_doubt
from ..errors import Error, refusal
from ..order import Batch
from ..replica.pieces import Pieces, Schedule
from ..replica.probing import Prober
from ..replica.reader import Reader, Request
from ..replica.session import Piece
from ..replica.weighing import Weigher, Weight
from ..replica.whole_batches import signature_of
from ..stepper import Division
from .order import SetBatch, SetOrder
from .session import SiteSession

NO_BATCH_NORM = (
    "batch norm needs the statistics of the whole batch, and those of a site must not leave it: use GroupNorm or LayerNorm, "
    "or freeze the layers with eval(). With sync_batchnorm=False in replica.batches each peer uses its own rows, which "
    "costs much accuracy if the data of the sites differ"
)


def indivisible(why: str) -> Error:
    """Returns the refusal of a loss that needs a whole batch."""
    return refusal(
        f"{why}, and with set= no peer has a whole batch. Write the loss as one mean or sum over the rows, or pass "
        "micro_batch_size= to replica.batches, so that each micro-batch has a loss of its own"
    )


class SitePieces(Pieces):
    """Divides the window of a set among the peers that hold it."""

    _session: SiteSession
    _order: SetOrder

    def __init__(self, session: SiteSession, order: SetOrder, reader: Reader, schedule: Schedule) -> None:
        super().__init__(session, order, reader, schedule)
        self._weigher = _SiteWeigher(session, self._prober, bool(schedule.micro_batch_size), len(order.spare.samples) > 1)

    def _part(self, batch: Batch, division: Division) -> tuple[range, bool]:
        assert isinstance(batch, SetBatch)
        holders = self._order.news().get("holders", [])
        if division.rank not in holders or not batch.window:
            return range(0), True

        shares = tuple(division.shares[rank] for rank in holders)
        offsets = self._offsets(len(batch.window), shares if any(shares) else (1,) * len(shares))
        place = holders.index(division.rank)
        part = batch.window[offsets[place] : offsets[place + 1]]
        return part, len(part) < batch.size

    def _request(self, piece: Piece) -> Request:
        batch = piece.batch
        assert isinstance(batch, SetBatch)
        if not piece.rows:  # no batch has these positions
            samples = (self._order.spare.samples * 2)[: self._schedule.micro_batch_size or 2]
            return Request(batch.epoch, range(-len(samples), 0), samples)

        positions = range(batch.first + piece.rows.start, batch.first + piece.rows.stop)
        start = piece.rows.start - batch.window.start
        return Request(batch.epoch, positions, batch.samples[start : start + len(piece.rows)])

    def _may_put_off(self) -> bool:
        return bool(self._layers) or super()._may_put_off()

    def _serve(self, piece: Piece, upcoming: Iterator[Request], division: Division) -> Iterator[tuple[Piece, Any]]:
        has_others = self._shares_statistics and len(division.shares) > 1
        if has_others and self._session.is_confidential and self._layers.are_training():
            raise refusal(NO_BATCH_NORM)

        assert isinstance(self._weigher, _SiteWeigher)
        self._weigher.shares_statistics = has_others and self._layers.are_training()
        return super()._serve(piece, upcoming, division)

    def _probe(self, piece: Piece) -> Iterator[tuple[Piece, Any]]:
        """Takes this site's rows of the batch, or spare ones if those are too few to show much."""
        spare = self._order.spare.samples
        samples = piece.batch.samples if len(piece.batch.samples) >= len(spare) else spare
        own = Batch(piece.batch.epoch, piece.batch.index, piece.batch.first, samples, [], [])
        rows = range(len(samples) if self._weigher.may_keep_whole else min(len(piece.rows), len(samples)))
        return super()._probe(Piece(own, rows, rows, is_cut=True))


class _SiteWeigher(Weigher):
    """Decides from this site's own rows, and tells the others only the form of the loss.

    Attributes:
        shares_statistics: Whether the other peers are in the same pass, so that it cannot be put off.
    """

    def __init__(self, session: SiteSession, prober: Prober, has_micro_batches: bool, can_probe: bool) -> None:
        super().__init__(session, prober, has_micro_batches)
        self.shares_statistics = False
        self._can_probe = can_probe  # a set of one row has no parts
        self._last_signature = 0

    def needs_probe(self, is_last_update: bool) -> bool:
        return self._can_probe and super().needs_probe(is_last_update)

    def after_probe(self) -> None:
        if self.may_keep_whole and self._prober.verdict.objection:
            raise indivisible(self._prober.verdict.objection)
        super().after_probe()

    def look_at(self, piece: Piece, data: Any) -> None:
        """Leaves the padding out of the signature, since it shows the lengths of samples."""

    def weigh(self, piece: Piece, loss: torch.Tensor, value: float, stated: float | None) -> Weight | None:
        if not self._can_probe:
            self._probed_at = self._session.progress.steps
        if not (piece.rows and piece.is_cut and self.may_keep_whole):
            return super().weigh(piece, loss, value, stated)

        try:
            terms = terms_of(loss, value, len(piece.rows))
        except Unknown as unknown:
            if stated is None:
                raise indivisible(f"{unknown}. It has no weight= either") from None
            terms = Terms.stated(value, len(piece.rows), stated)

        # The signature of an earlier batch hides that this one has no items.
        kind = self._prober.verdict.kinds.get(terms.pattern)
        if stated == 0 or (terms.is_empty and kind != SUM):
            return Weight(0, signature=self._last_signature)
        if kind is None and self._probed_at != self._session.progress.steps:
            self.wants_probe = True
            return Weight(0, flags=Flag.SPOILED) if self.shares_statistics else None

        if kind is None:  # the rows of the probe had too few items, so the next update has another
            is_mean = not terms.terms or leading_term(terms).is_mean or leading_term(terms).divisor
            kind = MEAN if is_mean else SUM
        share = share_of(without_doubt(terms) if kind == MEAN else terms, kind)
        if share is None:
            raise indivisible("a term of the loss has no items among this site's rows")

        weight = self._weight_of(piece, share, kind)
        if share.amount:
            self._last_signature = signature_of(f"{kind == SUM} {share.signature}", None)
        weight.signature = self._last_signature
        return weight
