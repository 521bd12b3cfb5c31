"""When one of two peers dies, the survivor keeps its own gradient, and computes only the rows of the other.

Repeating the whole batch alone would make that update three times as long as the others. With more peers the survivors
divide the batch anew, and their new parts do not contain their old ones.
"""

from __future__ import annotations

import dataclasses

from ..model import Model
from ..stepper import Division, Reduction
from ..sums import Result
from .session import Piece


@dataclasses.dataclass
class Salvage:
    """This peer's part of an incomplete attempt. Its gradients stay in their buffer.

    Attributes:
        rest: The division that gives this peer the missing rows.
        amount, loss, sums: The totals over its pieces, as they were sent to the peer.
        signature: That of their losses.
    """

    rest: Division
    amount: float
    loss: float
    sums: Result
    signature: int


def is_possible(division: Division, piece: Piece, reduction: Reduction, model: Model) -> bool:
    """Returns whether this peer has lost its only partner, and its gradient buffer has all that its passes have yielded."""
    is_alone = len(division.shares) == 2 and reduction.means is not None and reduction.means["peers"] == 1
    is_partial = 0 < len(piece.part) < piece.batch.size
    is_unreduced = reduction.side == reduction.target.side  # a compression method runs even on one peer

    # The rows that batch norm has seen are those of both peers.
    has_more = model.has_batch_norm or reduction.thawed or reduction.changed or model.vectors
    has_tables = any(each.sparse for each in model.embeddings())
    has_flags = any(ballot.flags for ballot in reduction.ballots)
    return is_alone and is_partial and is_unreduced and not (has_more or has_tables or has_flags)
