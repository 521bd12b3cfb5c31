"""The rounds of a site with -local. Its roll call has no loss, and no peer takes the objects of another."""

from __future__ import annotations

from typing import Any

from ..answers import Answer
from ..errors import refusal
from ..replica.local_session import Account, LocalSession, Round
from ..replica.roll_call import Call, Place
from ..replica.session import Piece
from ..state.declared import differing
from ..state.inventory import listed
from .order import SetBatch
from .session import SiteSession


class SiteRounds(SiteSession, LocalSession):
    """A LocalSession whose peers hold named sets."""

    def __init__(self, *arguments: Any) -> None:
        self._positions: list[range] = []  # in this site's epoch, of the rows that this peer has computed in the round
        self._last_index: int | None = None  # of the epoch, if all streams end within the round
        self._stream_length = 0
        super().__init__(*arguments)

    def _add_up_batch(self, current: Round, piece: Piece, loss: float) -> bool:
        self._check_sums()
        if current.steps or (self.progress.steps and not self._order.is_stream):
            return True

        # The peers must know in which update an epoch ends, so each reads its stream to the end of the round.
        last_index = self._find_end(current, piece)
        everybody = self._meet(current, Call(self.progress.steps + 1, Place.BACKWARD), last_index)
        if everybody is None:
            return False
        self._last_index = None if None in everybody else max(everybody)

        if not self.progress.steps and not self._compare_start():
            self._average(current, None, needs_model=False)
            return False
        return True

    def _check_sums(self) -> None:
        if self.sums.numbers:
            raise refusal("with set= and -local the sites meet only when a round ends: use replica.sum in place of sums=")

    def _find_end(self, current: Round, piece: Piece) -> int | None:
        """Returns the index of the batch in which this peer's stream ends, if that is within the round."""
        if not self._order.count:
            return 0
        length = self._order.stream_length(piece.batch, current.length) if self._order.is_stream else None
        self._stream_length = length or 0
        return None if length is None else self._order.last_index(piece.batch, length)

    def _count(self, current: Round, piece: Piece, loss: float) -> None:
        batch = piece.batch
        assert isinstance(batch, SetBatch)
        if self._last_index is not None and batch.index >= self._last_index:
            batch.ends_epoch = True
        if not current.steps:
            self._positions = []
        super()._count(current, piece, loss)

        # The peer takes the whole round for one batch, in which the rows of each set lie together.
        start = batch.position + piece.part.start - batch.window.start
        self._positions += [range(start, start + len(piece.part))] if piece.part else []
        offset, position = self._order.window_of(current.epoch, current.first, current.size)
        shift = current.first + offset - position
        current.spans = [[each.start + shift, each.stop + shift] for each in self._positions]

    def _account(self, current: Round, place: Place) -> Account:
        account = super()._account(current, place)
        account["loss"], account["amount"] = 0.0, 0.0
        if self.is_confidential:
            self._check_buffers(self._buffers.changed())
            account["buffers"] = 0
        return account

    def _level_objects(self, accounts: list[Account]) -> bool:
        names = {name for each in accounts for name in differing(each["contents"], accounts[0]["contents"])}
        if names and self.is_confidential and len({each["forms"] for each in accounts}) == 1:
            raise refusal(
                f"{listed(sorted(names))} follows this site's own weights within a round of -local, and so must not leave "
                "the site: change it only when a round has ended, as when replica.ends_epoch is true"
            )
        return super()._level_objects(accounts)

    def _ask_to_average(self, current: Round, request: dict[str, Any]) -> Answer:
        self._link.extra["streamLength"] = self._stream_length
        return super()._ask_to_average(current, {**request, **self._own_loss(current)})

    def _own_loss(self, current: Round) -> dict[str, Any]:
        """Returns the fields with which the peer adds up the loss of the round."""
        return {"ownLoss": [repr(current.loss), repr(current.amount)]}
