"""The updates of a site with a privacy budget. Only the sum of the clipped gradients goes to the peer."""

from __future__ import annotations

import dataclasses
import math
from typing import Any

import torch

from ..answers import Answer
from ..ballots import Ballot
from ..devices import GradScaler
from ..errors import refusal
from ..gradients import Pass
from ..replica.evaluation import Evaluation
from ..replica.local_session import Round
from ..replica.session import Loss, Piece
from ..rounds import thawed_name
from ..sites.rounds import SiteRounds
from ..sites.session import SiteSession
from ..state import outlines
from ..stepper import Claim, Division


@dataclasses.dataclass
class ClippedLoss(Loss):
    """All rows that a peer has drawn for a step. value is their mean loss, and totals as in ClippedSum."""

    totals: dict[torch.Tensor, torch.Tensor] = dataclasses.field(default_factory=dict)


class PrivateSession(SiteSession):
    """A SiteSession whose loss, sums and evaluations stay in this process. plan is the result of Budget.plan."""

    def __init__(self, plan: dict[str, Any], *arguments: Any) -> None:
        self._plan = plan
        super().__init__(*arguments)
        self.how_to_agree = (
            "with epsilon=, replica.loss and all sums are a site's own, and must not steer the training: compute it from "
            "replica.steps, and use the same version of torch at all sites"
        )

    @property
    def is_confidential(self) -> bool:
        return True

    def holders(self, division: Division) -> tuple[int, ...]:
        """Returns what a draw depends on: this peer's rank and those of its set. It is empty if this peer draws nothing."""
        holders = self._link.sets.get("holders", [])
        return (division.rank, *holders) if division.shares and division.rank in holders else ()

    def draw(self) -> list[int]:
        """Returns this peer's secret samples for one step."""
        return memoryview(b"".join(self._link.ask("draw").get("payload", ()))).cast("q").tolist()

    def _introduce(self) -> dict[str, Any]:
        if any(isinstance(each, GradScaler) and each.is_enabled() for each in self.declared.objects().values()):
            raise refusal("epsilon= does not work with a GradScaler: remove it, and use autocast with bfloat16")
        return super()._introduce()

    def _ask_to_enter(self, samples: dict[str, Any]) -> None:
        super()._ask_to_enter({**samples, "private": self._plan})

    def _censor(self, annex: dict[str, Any]) -> dict[str, Any]:
        return {**super()._censor(annex), "loss": math.nan}

    def _may_show(self, outline: outlines.Outline) -> bool:
        return False  # a scheduler may have seen this site's loss

    def _accumulate(self, piece: Piece, loss: Loss) -> float | None:
        assert isinstance(loss, ClippedLoss)
        self._check_model()
        self.sums = loss.sums
        batch = piece.batch

        # The part only stands for the rows that the peer expects, and the peer divides the sum.
        claim = Claim(weight=1, mine=float(bool(self.holders(self._division))), total=1, last=batch.ends_epoch)
        claim.update(Claim(epoch=batch.epoch, first=batch.first, size=batch.size))
        computed = self._stepper.backward(self._gradients.giving(loss.totals), claim, 1, adds=False, overlaps=False)
        computed.unused = self._frozen_now()

        ballot = Ballot(piece.part.start, piece.part.stop, 0, 0, 0, batch.digest(), 0)
        reduction = self._stepper.reduce(computed, ballot, 0.0, 0.0)
        if reduction.means is None or not self._is_whole(reduction, ballot, batch):
            self._committed.undo_attempt()
            return None

        if self._is_missed:
            reduction.means["unused"] = list(range(len(self.model.trained)))
        self._begin_update(reduction, reduction.means["peers"])
        return self._shown_loss(loss)

    def _check_model(self) -> None:
        """Refuses what would pass from one row to another, or to the other sites, without being clipped."""
        if name := thawed_name(self._gradients):
            raise refusal(
                f"{name} was frozen at replica.batches, but is trained now: "
                "with epsilon=, leave it trainable until then, and set requires_grad at the top of the loop"
            )
        self._check_buffers(self._buffers.changed())

        start = self._committed.start
        if start is not None and not self._buffers.has_vectors_of(start.buffers):
            raise refusal(
                "the forward pass changes running statistics, which would leave this site without noise: "
                "use GroupNorm or LayerNorm, or freeze the layers with eval()"
            )

    def _frozen_now(self) -> list[int]:
        return [i for i, p in enumerate(self.model.trained) if not p.requires_grad]

    def _shown_loss(self, loss: Loss) -> float:
        return loss.value if loss.amount else self.progress.loss

    def sum(self, evaluation: Evaluation) -> Any:
        self._meets_for_job()
        return evaluation.compute_all()


class PrivateRounds(PrivateSession, SiteRounds):
    """The same with -local. The peer adds the whole noise to each local step."""

    def _accumulate(self, piece: Piece, loss: Loss) -> float | None:
        assert isinstance(loss, ClippedLoss)
        current = self._round
        assert current is not None
        if not current.division.shares:  # this peer has come in the middle of a round
            self._average(current, None, needs_model=False)
            return None

        self._check_model()
        self.sums = loss.sums
        if not self._add_up_batch(current, piece, 0.0):
            return None
        if self.holders(current.division):
            self._add_noise(loss)

        self._count(current, piece, 0.0)
        return self._shown_loss(loss)

    def _add_noise(self, loss: ClippedLoss) -> None:
        gradients = self._gradients
        gradients.release_kept()
        gradients.collect(gradients.giving(loss.totals), Pass(0, 1, by_rows=False), {}, [])
        self._link.ask("noise")
        gradients.find_means(0)
        gradients.add_means(0, {"unused": self._frozen_now()}, 1)
        gradients.has_strays = False

    def _check_sums(self) -> None:
        """They stay in this process."""

    def _own_loss(self, current: Round) -> dict[str, Any]:
        return {}

    def _loss_of_round(self, answer: Answer) -> float:
        return self.progress.loss
