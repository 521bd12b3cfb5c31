"""The updates of a site.

Without masks a step that lacks rows is repeated, as in any run. With masks the peer repeats it only if it has not been in a
sum. Otherwise its samples count as missed, and the script gets an update without gradients.
"""

from __future__ import annotations

import dataclasses
import math
from typing import Any

import torch

from .. import ballots, fingerprints, serial, unlike
from ..ballots import Ballot, Finding, Flag
from ..errors import note_once, refusal
from ..order import Batch, Order
from ..replica.evaluation import Evaluation
from ..replica.jobs import meeting
from ..replica.peer_session import Outlines, PeerSession
from ..replica.session import UNLIKE_SUMS, Loss, Piece
from ..replica.whole_batches import SIGNATURE_BITS
from ..state import outlines
from ..state.declared import digest_of
from ..state.inventory import listed
from ..stepper import Computed, Reduction
from ..sums import Result, Task
from . import constants
from .order import SetOrder

# The exchanges of a confidential peer. They carry positions, hashes of the common state, and options of optimizers.
PUBLIC_TOPICS = frozenset([meeting("state"), meeting("round"), "outlines", "extra state", "save", "saved"])

# The keys of the annex that depend on no site's samples. The variables are those of variables.py.
PUBLIC_KEYS = frozenset(
    "steps epoch index stopped unit loss order seed trained modes on_device buffers retyped first_values variables".split()
)

NO_GATHER = (
    "with set= {} would send values of single samples to other sites: use {}, or a loop of your own for this site's results"
)
UNLIKE_LOSSES = (
    "the losses of the sites have other terms, or terms with different counts, and with set= no peer has a whole batch: "
    "write the loss as one mean or sum over the rows, or pass micro_batch_size= to replica.batches"
)


@dataclasses.dataclass
class Declaration:
    """What a script says about its site; see Replica.batches."""

    name: str
    per_site: list[str]
    common: list[str]


class SiteSession(PeerSession):
    """A PeerSession whose peers hold named sets. The arguments after the first are those of the base class."""

    may_lack_data = True
    _order: SetOrder

    def __init__(self, site: Declaration, *arguments: Any) -> None:
        self._site = site
        self._is_missed = False  # the samples of the last attempt
        super().__init__(*arguments)
        self._may_salvage = False
        self._first_constants = self._digests_of_constants()
        self.how_to_agree = (
            "declared state is common to all sites, so compute it from replica.steps, replica.loss or replica.sum"
        )

    @property
    def is_confidential(self) -> bool:
        """Whether what depends on samples leaves this peer only with masks or with noise."""
        return self._link.sets.get("masked", False)

    # Entering.

    def _introduce(self) -> dict[str, Any]:
        self.jobs.public = PUBLIC_TOPICS
        self._committed.censor = self._censor

        own = [f"the buffer {name}" for name in self._own_buffers()]
        self.settings.keep_tensors(lambda name: name not in own)

        described = constants.describe(self.declared, self._site.per_site, self._site.common)
        request = super()._introduce()
        request["model"]["constants"] = described
        return {**request, "samples": {"set": self._site.name}}

    def _own_buffers(self) -> list[str]:
        """Returns the names of the buffers that stay at this site, also in declared modules."""
        names = [entry.name for entry in self.model.withheld]
        names += [f"{module}.{key}" for module, keys in self.declared.withheld.items() for key in keys]
        return names + [name.replace("(", "").replace(")", "") for name in self.declared.supplement.unlisted_buffers()]

    def _censor(self, annex: dict[str, Any]) -> dict[str, Any]:
        supplement = {**annex["supplement"], "unlisted": {}}
        public = {key: value for key, value in annex.items() if key in PUBLIC_KEYS}
        return {**public, "supplement": supplement, "signature": [], "data": {}}

    def enter(self, order: Order) -> None:
        assert isinstance(order, SetOrder)
        order.news = lambda: self._link.sets
        super().enter(order)

    def _ask_to_enter(self, samples: dict[str, Any]) -> None:
        data = self._committed.data
        assert data is not None
        digest = fingerprints.digest([data]) if self._order.count else ""
        self._stepper.enter({**samples, "set": self._site.name}, digest)

    # An attempt.

    def backward(self, piece: Piece, loss: Loss) -> bool:
        if loss.rows is not None:
            raise refusal(NO_GATHER.format("gather=", "sums="))
        return super().backward(piece, loss)

    def _accumulate(self, piece: Piece, loss: Loss) -> float | None:
        if self.takes_local_steps:
            return super()._accumulate(piece, loss)

        if self._order.is_stream:
            self._link.extra["streamLength"] = self._order.stream_length(piece.batch) or 0
        mean = super()._accumulate(piece, loss)
        return self.progress.loss if mean is not None and self._is_missed else mean

    def _check_pass(self, computed: Computed) -> None:
        if self.is_confidential:
            self._check_buffers(computed.changed)

    def _check_buffers(self, changed: dict[int, torch.Tensor]) -> None:
        if names := [self._buffers.watched[i].entry.name for i in changed]:
            raise refusal(
                f"{listed(names)} has changed in the forward pass, or within a round of -local, and so may describe this "
                "site's samples: keep it constant, or change it inside the if, when all peers have the same model"
            )

    def _is_whole(self, reduction: Reduction, own: Ballot, batch: Batch) -> bool:
        if not self.progress.steps and not self._compare_start():
            return False
        if reduction.ballots and not self._accepts(reduction, batch):
            return False
        if reduction.amount and not self._has_true_size(reduction, batch):
            return False

        self._is_missed = bool(reduction.ballots) and all(each.low == each.high for each in reduction.ballots)
        assert reduction.means is not None
        batch.ends_epoch = batch.ends_epoch or "ends" in reduction.means
        return True

    def _accepts(self, reduction: Reduction, batch: Batch) -> bool:
        """Returns whether a step with irregular ballots counts. All peers get the same answer."""
        votes = reduction.ballots
        text = f"the sites have different batches in step {self.progress.steps + 1}: give all the same batch size and loop"
        if unlike.dismiss_unequal(self._link, [each.batch for each in votes], text):
            return False
        if unlike.dismiss_unequal(self._link, [each.pattern >> SIGNATURE_BITS for each in votes], UNLIKE_SUMS):
            return False

        finding = ballots.judge([each._replace(flags=0, pattern=0) for each in votes], batch.size, reduction.excused)
        lacks_rows = finding is Finding.INCOMPLETE and reduction.excused < batch.size
        if not self.is_confidential and (lacks_rows or ballots.any_has(votes, Flag.SPOILED)):
            return False
        if ballots.any_has(votes, Flag.WHOLE):
            raise refusal("batch norm needs a whole batch in this step, and with set= no peer has one: use GroupNorm")

        signatures = [each.pattern % (1 << SIGNATURE_BITS) if each.high > each.low else 0 for each in votes]
        if unlike.dismiss_unequal(self._link, [each or None for each in signatures], UNLIKE_LOSSES):
            return False
        digests = [each.buffers if each.high > each.low else None for each in votes]
        return self.model.averages_buffers or self._have_equal_buffers(reduction.changed, digests)

    def _take_sums(self, reduction: Reduction) -> bool:
        """The step cannot be repeated any more, so the sums are NaN if the ring breaks."""
        own = self.sums
        if own.numbers and self._is_missed:
            self.sums = own.zeros()
        elif own.numbers:
            peers = len(self._link.sets.get("holders", []))
            self.sums = self._total(Task(lambda _: own.value(), peers, 1, self._site.name)) or _not_a_number(own)
        return True

    def _begin_update(self, reduction: Reduction, peers: int) -> None:
        super()._begin_update(reduction, peers)
        self.progress.room_for_sums = 0  # what travels in that room has no masks

    # Comparing the states.

    def _compare_start(self) -> bool:
        """The peer has compared the data of each set."""
        if self._dismiss_unlike(self._first_digests, self._first_outlines):
            self._return_to_own_state()
            return False
        return True

    def _end_update(self, is_last: bool) -> None:
        if self.is_updating and self._is_checked(is_last):
            self._check_own_tensors()
        super()._end_update(is_last)

    def _check_own_tensors(self) -> None:
        """Refuses a change to a tensor that no other process gets."""
        changed = [name for name, digest in self._digests_of_constants().items() if digest != self._first_constants[name]]
        for name, is_updated in self.declared.supplement.unlisted_buffers().items():
            if is_updated and not constants.is_named(name, self._site.per_site):
                changed.append(name)

        if changed:
            raise refusal(
                f"training changes {listed(changed)}, which stays at this site, so a replacement or a resumed run would "
                "lack that: keep it constant, or make it a persistent buffer that is not in per_site=. If it is a cache "
                "with persistent=False, name it in per_site="
            )

    def _digests_of_constants(self) -> dict[str, int]:
        return {entry.name: digest_of([entry.tensor]) for entry in self.model.withheld}

    def _compare(self, digests: dict[str, int]) -> None:
        if self.takes_local_steps:
            return

        self._dismiss_unlike(digests)
        if extras := constants.digests_of_extras(self.declared):
            text = f"the result of get_extra_state differs between the peers: {self.how_to_agree}"
            unlike.dismiss_unequal(self._link, self.jobs.exchange("extra state", extras) or [], text)

    def _exchange(self, topic: str, value: Any) -> list[Any] | None:
        """The buffers that the state does not list are this site's own."""
        return None

    def _shown(self, own: Outlines) -> Outlines:
        """A declared value that differs may be a statistic of this site, so the others get only its hash."""
        shown = {}
        for name, outline in own.items():
            digest = outline["digest"] or 0
            shown[name] = outline if self._may_show(outline) else outlines.outline_of(digest, digest, has_options=False)
        return shown

    def _may_show(self, outline: outlines.Outline) -> bool:
        return outline["has_options"]

    # Evaluations.

    def sum(self, evaluation: Evaluation) -> Any:
        task = dataclasses.replace(evaluation.task, set=self._site.name)
        total = None
        if self._meets_for_job() and self._is_with_others():
            self._watch_buffers(evaluation)
            total = self._total(task) if self.is_updating else _result_of(self._stepper.sum("sum", task))

        if total is None:
            note_once("replica.sum gives NaN, since this peer cannot reach the other sites for this evaluation")
            total = _not_a_number(evaluation.task.compute(0, 1))
        return total.value()

    def gather(self, evaluation: Evaluation) -> list[Any]:
        raise refusal(NO_GATHER.format("replica.gather", "replica.sum"))

    def _total(self, task: Task) -> Result | None:
        return _result_of(self._stepper.total(task))


def _result_of(answer: Any) -> Result | None:
    return None if "failed" in answer else Result(answer["shape"], b"".join(answer.get("payload", ())))


def _not_a_number(like: Result) -> Result:
    return Result(like.shape, bytes(serial.bytes_of(like.vector().fill_(math.nan))))
