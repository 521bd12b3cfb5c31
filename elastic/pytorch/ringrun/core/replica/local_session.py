"""The updates of a Replica with -local. lockstep.go is the peer's side.

All peers go through the same batches, and each updates its own weights with the gradient of its own rows. Whatever a
Replica tells the script stays equal on all peers, so that all evaluate, save and stop in the same update.

    begin ─▶ updates ─▶ roll call ─▶ the mean ─▶ the rest of the last update ─┬─ counted: commit ─▶ begin
      ▲                                                                       │
      └─────────────── rows are missing: back to the start of the round ──────┘

An update cannot be left from within, so a script finishes it even if the round is to be repeated. It then has the mean of
the peers that are left, since an older model would look like a reason to stop early.
"""

from __future__ import annotations

import contextlib
import dataclasses
import math
import time
from typing import Any, Callable, TypedDict

from .. import buffers, serial, unlike
from ..answers import Answer
from ..errors import Error, note, note_once, refusal
from ..order import SAME_BATCHES, Order
from ..rounds import thawed_name
from ..seeds import mix, mix_numbers
from ..state.declared import Declared, differing, digest_of
from ..state.inventory import listed
from ..stepper import Division
from ..sums import Result, add_up
from . import gathering, roll_call
from .accumulation import Accumulation
from .committed import CommittedRound
from .evaluation import Evaluation
from .jobs import meeting
from .peer_session import PeerSession
from .roll_call import Call, Place, Verdict
from .session import UNLIKE_SUMS, Loss, Piece

POLL_EVERY = 0.05  # seconds between two questions to the peer whether the round is to be cut short
FEW_ROUNDS = 2  # that evaluations and saves may end early without a note

OWN_VALUES = "With -local, each peer has its own weights and gradients until the round ends"


@dataclasses.dataclass
class Round:
    """The round in progress.

    Attributes:
        length: The most updates that it may have.
        steps, epoch, first, size: Its updates so far, and the positions of their batches.
        spans: The positions that this peer has computed.
        loss, amount: The sum of their losses, and the number of items in that.
        batches, frozen: A hash of the batches, and one of the frozen parameters at the start.
        cut_at: The update of the run after which it is to be cut short, as far as this peer knows.
        is_due: Whether the present update is its last.
        fate: As in lockstep.go, once it has ended. A missed round is counted here.
        has_strayed: See roll_call.Verdict.
        weights: Identifies the weights that it has ended with.
        lacks_moments: Whether a last checkpoint would have older optimizer states than this round's.
    """

    division: Division
    length: int
    frozen: int
    steps: int = 0
    epoch: int = 0
    first: int = 0
    size: int = 0
    spans: list[list[int]] = dataclasses.field(default_factory=list)
    loss: float = 0.0
    amount: float = 0.0
    batches: int = 0
    cut_at: int | None = None
    is_due: bool = False
    fate: str = ""
    has_strayed: bool = False
    weights: tuple[int, int] | None = None
    lacks_moments: bool = False


class Account(TypedDict):
    """What a peer brings to the roll call that ends a round.

    Attributes:
        spans, loss, amount, batches: As in Round.
        buffers: A hash of the watched buffers that have changed; None without rows.
        forms, contents: Hashes of the declared state; see Declared.forms.
        is_last: Whether its loop ends with this round.
        flushes: Whether it needs the last round to be whole.
    """

    place: int
    spans: list[list[int]]
    loss: float
    amount: float
    batches: int
    buffers: int | None
    forms: int
    contents: dict[str, int]
    is_last: bool
    flushes: bool


class LocalSession(PeerSession):
    """A PeerSession whose peers meet only at the end of each round. epochs and steps are the limits of the loop."""

    takes_local_steps = True
    _committed: CommittedRound

    def __init__(
        self, declared: Declared, program: str, averages_buffers: bool, epochs: int | None, steps: int | None
    ) -> None:
        self._epochs = epochs
        self._steps = steps
        self._round: Round | None = None
        self._accumulation = Accumulation(declared.model)
        self._polled_at = 0.0
        self._counted_rounds = 0
        self._early_rounds = 0  # which an evaluation or a save has ended
        self._has_advised = False
        super().__init__(declared, program, averages_buffers, [epochs, steps])
        self.how_to_agree += f". {OWN_VALUES}"

    def enter(self, order: Order) -> None:
        for watched in self._buffers.watched:
            if watched.limited is not None:
                raise refusal(
                    f"with -local the forward pass must not change a weight, but max_norm changes {watched.entry.name}: "
                    "call renorm_ on it after replica.step instead"
                )

        self._order = order
        per_epoch = order.batches()
        limits = [self._steps, per_epoch and self._epochs and per_epoch * self._epochs]
        planned = min(filter(None, limits), default=0)
        self._link.extra["planned"] = planned
        super().enter(order)

    # The updates.

    def _synchronise(self, is_last: bool) -> Division:
        current = self._round
        if current is not None and not current.fate:
            self.is_updating = False
            return current.division

        self._round = None
        division = super()._synchronise(is_last)
        if not is_last:
            assert self._order is not None
            self._order.keep(self.progress.epoch, self.progress.index)
            self._peers = len(division.shares)
            self._round = Round(division, self._stepper.round_length, digest_of(self.model.frozen))
        return division

    def _accumulate(self, piece: Piece, loss: Loss) -> float | None:
        current = self._round
        assert current is not None
        if not current.division.shares:  # this peer has come in the middle of a round
            self._average(current, None, needs_model=False)
            return None

        if name := thawed_name(self._gradients):
            raise refusal(
                f"{name} was frozen at replica.batches, but is trained now: "
                "with -local, leave it trainable until then, and set requires_grad at the top of the loop"
            )

        mean = self._accumulation.add(loss.tensor, loss.value, loss.amount, loss.factor, piece.rows, piece.part)
        if mean is None:
            return None
        if not piece.part and loss.tensor.requires_grad:
            self._gradients.discard(loss.tensor.backward)

        total = mean * self._amount if self._amount else 0.0
        if not self._add_up_batch(current, piece, total):
            self.clear_gradients()
            return None

        self._count(current, piece, total)
        self._stepper.host.heap.step()
        return self.progress.loss

    def _count(self, current: Round, piece: Piece, loss: float) -> None:
        batch = piece.batch
        if not current.steps:
            current.epoch = batch.epoch
            current.first = batch.first
        current.steps += 1
        current.size += batch.size
        current.spans.append([batch.first + piece.part.start, batch.first + piece.part.stop])
        current.loss += loss
        current.amount += self._amount
        current.batches = mix_numbers(current.batches, batch.digest())
        current.is_due = current.steps >= current.length or batch.ends_epoch or self.progress.steps + 1 == self._steps

    def _add_up_batch(self, current: Round, piece: Piece, loss: float) -> bool:
        """Serves sums= and gather=, and gives the first round a loss to show. Returns False if the round is dropped."""
        is_first = not self.progress.steps
        if not (is_first or self.sums.numbers or self.rows):
            return True
        if (self.sums.numbers or self.rows) and self._peers > 1 and not current.division.rank:
            argument = "sums=" if self.sums.numbers else "gather="
            note_once(
                f"with -local, {argument} makes the peers wait for each other in every update; replica.sum does so only once"
            )

        mine = self.sums.shape, self.sums.vector(), loss, self._amount, self.rows.packed()
        everybody = self._meet(current, Call(self.progress.steps + 1, Place.BACKWARD), mine)
        if everybody is None:
            return False

        shapes, vectors, losses, amounts, rows = zip(*everybody)
        if unlike.dismiss_unequal(self._link, shapes, UNLIKE_SUMS) or (is_first and not self._compare_start()):
            self._average(current, None, needs_model=False)
            return False

        self.sums = add_up([Result(self.sums.shape, bytes(serial.bytes_of(vector))) for vector in vectors])
        self.rows.take(list(rows))
        if is_first:
            self.progress.loss = _mean(sum(losses), sum(amounts))
        return True

    def _return_to_own_state(self) -> None:
        super()._return_to_own_state()
        self._committed.begin_attempt()

    def before_step(self) -> None:
        super().before_step()
        if not self.has_ended and self._round is not None and self._round.fate:
            raise refusal(
                "with -local the peers have averaged their weights already, and this step would part them again: "
                "step each optimizer once in an update, before replica.sum, replica.gather and replica.save"
            )

    def after_step(self) -> None:
        if self._round is not None and self._round.is_due:
            self._end_round(Place.STEP)

    def after_attempt(self) -> None:
        current = self._round
        assert current is not None
        self.check_unchanged()
        if current.is_due:
            self._end_round(Place.AFTER)
        elif not current.fate and self._is_cut(current):
            self._end_round(Place.CUT)

        if current.fate == "counted":
            self._keep_changes(current)
        elif current.fate:
            steps = self.progress.steps
            self._go_back(current)
            self.is_updating = False
            if current.has_strayed:
                self._link.extra["unlike"] = True
                raise refusal(
                    f"this peer evaluates, saves or ends in step {steps}, but the others have gone on: decide on that by "
                    f"replica.steps, replica.ends_epoch, replica.loss or replica.sum, and not by the clock. {OWN_VALUES}"
                )

    def _is_cut(self, current: Round) -> bool:
        now = time.monotonic()
        if current.cut_at is None and now - self._polled_at > POLL_EVERY:
            self._polled_at = now
            self._signals.claim_ctrl_c()
            if "cuts" in self._link.ask("poll"):
                current.cut_at = self.progress.steps
        return current.cut_at is not None and self.progress.steps >= current.cut_at

    # The states are compared at the roll call instead.

    def _compare(self, digests: dict[str, int]) -> None:
        pass

    def _exchange(self, topic: str, value: Any) -> list[Any] | None:
        has_met = self._round is not None and self._round.fate == "counted"
        return super()._exchange(topic, value) if has_met else None

    # The end of a round.

    def _end_round(self, place: Place) -> None:
        """Gives all peers one model, unless they have it, or this peer must catch up first."""
        current = self._round
        if current is None or current.fate or not self.is_updating or self.has_ended:
            return

        try:
            accounts = self._meet(current, Call(self.progress.steps, place), self._account(current, place))
            if accounts is not None:
                self._average(current, accounts if self._level(accounts) else None, _needs_model(place))
        except Error as error:
            self.failure = error
            raise

    def _account(self, current: Round, place: Place) -> Account:
        if digest_of(self.model.frozen) != current.frozen:
            raise refusal(
                "the script changes a frozen parameter, but with -local the peers average only those that are trained: "
                "take that module out of the model, and declare it, as in Replica(model, optimizer, teacher=teacher)"
            )

        return Account(
            place=int(place),
            spans=current.spans,
            loss=current.loss,
            amount=current.amount,
            batches=current.batches,
            buffers=buffers.digest(self._buffers.changed()) if _rows(current.spans) else None,
            forms=mix(self.declared.forms()),
            contents=self.declared.digests_of_parts(with_optimizers=False),
            is_last=place is Place.BREAK or self.progress.steps == self._steps or self.progress.epoch == self._epochs,
            flushes=self._options["flushes"],
        )

    def _meet(self, current: Round, own: Call, value: Any) -> list[Any] | None:
        """Returns the values of all peers. With None, the round has ended without them, or this peer must catch up."""
        while everybody := self.jobs.exchange(meeting("round"), (own.steps, int(own.place), value)):
            calls = [Call(steps, Place(place)) for steps, place, _ in everybody]
            if any(call.place is Place.CUT for call in calls):
                current.cut_at = max(call.steps for call in calls)

            verdict = roll_call.judge(calls, own)
            if verdict is Verdict.MET:
                return [theirs for _, _, theirs in everybody]
            if verdict in (Verdict.STRAYED, Verdict.SPOILED):
                current.has_strayed = verdict is Verdict.STRAYED
                self._drop(current)
            if verdict is not Verdict.WAIT:
                return None

        self._average(current, None, _needs_model(own.place))
        return None

    def _level(self, accounts: list[Account]) -> bool:
        """Makes the buffers and the declared objects equal. Returns False if the ring has broken, or peers leave."""
        text = f"the peers have had different batches up to step {self.progress.steps}: {SAME_BATCHES}"
        if unlike.dismiss_unequal(self._link, [each["batches"] for each in accounts], text):
            return False

        # A peer that has skipped its step comes later in the update, so its schedulers are ahead.
        if len({each["place"] for each in accounts}) == 1 and not self._level_objects(accounts):
            return False

        changed = self._buffers.changed()
        digests = [each["buffers"] for each in accounts]
        if not self._buffers.watched or len(set(digests)) == 1:
            return True
        if not self.model.averages_buffers and not self._have_equal_buffers(changed, digests):
            return False
        return self._stepper.merge_buffers(changed, [_rows(each["spans"]) for each in accounts])

    def _level_objects(self, accounts: list[Account]) -> bool:
        """Refuses plain values that differ. Tensors may follow a peer's own weights, so all take those of one peer."""
        if len({each["forms"] for each in accounts}) > 1 and self._dismiss_unlike(self.declared.forms()):
            return False

        source = max(range(len(accounts)), key=lambda rank: _rows(accounts[rank]["spans"]))
        names = set()
        for each in accounts:
            names.update(differing(each["contents"], accounts[source]["contents"]))
        if not names:
            return True

        is_source = self.jobs.rank == source
        if is_source:
            note_once(
                f"{listed(sorted(names))} comes to differ between the peers within a round of -local, "
                "so all take one peer's copy when the round ends",
                topic="objects of a round",
            )
        copies = self.jobs.gather(meeting("objects"), self._committed.pack_objects() if is_source else b"")
        if copies is not None and not is_source:
            self._committed.unpack_objects(copies[source])
        return copies is not None

    def _average(self, current: Round, accounts: list[Account] | None, needs_model: bool) -> None:
        """Lets the peer end the round. There are no accounts if the roll call has failed."""
        progress = self.progress
        told = {"epoch": current.epoch, "first": current.first, "size": current.size, "steps": current.steps}
        request: dict[str, Any] = {**told, "own": current.spans, "needsModel": needs_model}
        flushes = False
        if accounts is not None:
            loss = _mean(sum(each["loss"] for each in accounts), sum(each["amount"] for each in accounts))
            flushes = any(each["flushes"] for each in accounts)
            is_last = any(each["is_last"] for each in accounts)
            is_cut = current.cut_at is not None
            request["parts"] = [each["spans"] for each in accounts]
            request["loss"] = repr(loss)
            request["whole"] = is_cut or (is_last and flushes)
            request["short"] = progress.index > 0 and 2 * current.steps <= current.length

        self._buffers.give()
        answer = self._ask_to_average(current, request)
        current.fate = "counted" if answer["fate"] == "missed" else answer["fate"]
        self.jobs.begin_attempt()

        # A whole state waits until the update is over. Without an annex, the peer has loaded only optimizer states.
        has_moments = self._link.common is not None and self._link.annex is None
        if has_moments:
            self.declared.load_moments(self._link.common)
            self._link.common = None
        if current.fate == "dropped":
            self._committed.show_start()
            return

        self._buffers.take()
        self._peers = answer["size"]
        if current.fate == "counted":
            progress.loss = self._loss_of_round(answer)
            current.weights = self._identify_weights()
            current.lacks_moments = flushes and not request["whole"]
            self._first_state = self._first_outlines = None
            self._committed.end_round()
            self._counted_rounds += 1

    def _ask_to_average(self, current: Round, request: dict[str, Any]) -> Answer:
        return self._link.ask("round", round=request)

    def _loss_of_round(self, answer: Answer) -> float:
        return float(answer["means"]["loss"]) if answer["fate"] == "counted" else self.progress.loss

    def _identify_weights(self) -> tuple[int, int]:
        # Tensor._version counts the changes in place, except those through .data. Tried with torch 1.13 and 2.13.
        return sum(p._version for p in self.model.trained), digest_of(self.model.trained)

    def _keep_changes(self, current: Round) -> None:
        """Keeps what the script has done to the agreed weights, such as clamping them, or loading its best ones."""
        if self._identify_weights() != current.weights:
            self._link.ask("rebase")

    def _drop(self, current: Round) -> None:
        current.fate = self._link.ask("drop")["fate"]
        self._committed.show_start()

    def _go_back(self, current: Round) -> None:
        """Returns to the start of the round, or takes the state of the peers that have ended it without this one."""
        if current.fate != "dropped":
            self._drop(current)

        self._unchanged = None
        self._round = None
        if self._link.annex is None:
            self._link.annex = self._committed.annex
        self._committed.undo_attempt()
        self._take_state()

    # Evaluations and saves.

    def sum(self, evaluation: Evaluation) -> Any:
        return super().sum(evaluation) if self._meets_for_job() else evaluation.compute_all()

    def gather(self, evaluation: Evaluation) -> list[Any]:
        return super().gather(evaluation) if self._meets_for_job() else gathering.alone(evaluation)

    def save(self, write: Callable[[], object]) -> None:
        if self._meets_for_job():
            super().save(write)
        else:
            self.jobs.save(None, self._link.saving(write), self.progress.steps)

    def _meets_for_job(self) -> bool:
        """Ends the round. Returns False if it is dropped, since the others may then be anywhere."""
        current = self._round
        is_early = current is not None and not (current.fate or current.is_due)
        self._end_round(Place.JOB)

        if current is not None and is_early and current.fate == "counted":
            self._count_early_end(current)
        return self.has_ended or current is None or current.fate != "dropped"

    def _count_early_end(self, current: Round) -> None:
        """Writes one note for the run, once evaluations and saves have ended most rounds early."""
        self._early_rounds += 1
        if self._has_advised or self._early_rounds <= max(FEW_ROUNDS, self._counted_rounds / 2):
            return

        self._has_advised = True
        if not current.division.rank:
            note_once(
                f"replica.save, replica.sum or replica.gather has ended {self._early_rounds} of {self._counted_rounds} "
                f"rounds of -local early, so the peers send their weights more often than every {current.length} updates: "
                f"call them only if replica.steps % {current.length} == 0, and keep log lines in a list until then"
            )

    # The end.

    def interrupt(self) -> None:
        current = self._round
        if current is not None and self._link.peer.is_open() and not self._link.peer.waiting:
            try:
                with contextlib.suppress(SystemExit):  # the link raises it again
                    self._stops_run = self._end_at_break(current)
            except Error as error:  # Python would ignore it here
                self.failure = error

        self._round = None
        super().interrupt()
        self._last_digests = {}  # the optimizers are meant to differ

    def _end_at_break(self, current: Round) -> bool:
        """Leaves the script with an agreed model. Returns False if that is not the result of this round."""
        is_break = self.is_updating and not self.is_torn and self.failure is None
        if is_break:
            self._end_round(Place.BREAK)

        if current.fate == "counted" or (is_break and current.fate == "partial"):
            self._committed.end_round()
            self._keep_changes(current)
            if current.fate == "partial":
                note(f"the loop ends in a round that has lost a peer, so the last {current.steps} updates lack its rows")
            elif is_break and current.lacks_moments:
                self._link.ask("moments")
            return True

        steps = self.progress.steps
        self._go_back(current)
        if is_break and self.progress.steps < steps:
            note(
                f"this peer has left its loop in step {steps}, and others have not, "
                f"so it returns to the end of the last round, in step {self.progress.steps}"
            )
        return False


def _needs_model(place: Place) -> bool:
    return place in (Place.STEP, Place.JOB, Place.BREAK)


def _rows(spans: list[list[int]]) -> int:
    return sum(stop - start for start, stop in spans)


def _mean(total: float, amount: float) -> float:
    return total / amount if amount else math.nan
