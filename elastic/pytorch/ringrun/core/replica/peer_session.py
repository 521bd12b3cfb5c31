"""The updates of a Replica in a run. If the ballots show that rows are missing, nobody updates, and all try again."""

from __future__ import annotations

import atexit
import contextlib
import dataclasses
import math
import sys
import time
import zlib
from typing import Any, Callable

import torch

from .. import ballots, buffers, compatibility, fingerprints, serial, unlike
from ..ballots import Ballot, Finding, Flag
from ..errors import Error, note, refusal
from ..gradients import Gradients
from ..hosting import clipping
from ..joined.heir import Heir
from ..link import Link
from ..order import SAME_BATCHES, Batch, Order
from ..peer import exit_now
from ..same_bits import SameBits
from ..seeds import mix_numbers
from ..signals import Signals
from ..state import outlines
from ..state.declared import PARAMETERS, Declared, differing
from ..state.first_values import name_optimizers
from ..stepper import Claim, Computed, Division, Reduction, Stepper
from ..sums import Result, Task, add_up
from . import gathering, salvage
from .committed import Committed, CommittedRound, LoopState
from .evaluation import Evaluation
from .jobs import Jobs, meeting
from .loop_variables import LoopVariables
from .seeding import SeededOrder
from .session import INSIDE_IF, UNLIKE_SUMS, Loss, Piece, Session
from .whole_batches import SIGNATURE_BITS

NOTICE_EVERY = 0.05  # seconds between two reports of the progress, for newcomers
LAPS = 4  # how often a newcomer follows the run to a later batch before it lets the others wait

# A lossy codec needs gradients of their true size, but the total count of a batch is known only after the all-reduce.
# If the expected count was too small or too large by these factors, the attempt is repeated.
MOST_WEIGHT = 8
MOST_CORRECTION = 256

NO_SCALING = (
    "Replica does not support -batch-policy scale, nor does -elastic: leave it out, and give the loader a larger batch size"
)

NO_LOCAL_STEPS = (
    "-elastic does not support -local, since a framework's loop cannot repeat a round. To send less, use -codec int8, and "
    "raise gradient_accumulation_steps or accumulate_grad_batches. For -local, write the loop with ringrun.Replica"
)

COMMON_VALUES = (
    "compute it from values that are equal on all peers, such as replica.steps, replica.loss or replica.sum. "
    "For statistics of the batch, pass sums= to replica.backward, and read replica.sums"
)

Outlines = dict[str, outlines.Outline]


class PeerSession(Session):
    """A Session with a peer. With averages_buffers, a buffer that differs after the forward pass gets the mean.

    Attributes:
        reports: Those in the Losses of this update, by rank.
        jobs: The collectives of an update.
        settings: What a resumed script has changed.
        accepts_reports: Is called on all peers when reports is set. If it returns False, the attempt is repeated.
        how_to_agree: The advice for a value that differs between the peers.
        why_unshared: The likely causes of an update that has not gone through step.
    """

    def __init__(
        self, declared: Declared, program: str, averages_buffers: bool, length: Any, loop: LoopState | None = None
    ) -> None:
        """length has the plain values that decide how long the run is."""
        super().__init__(declared)
        self.reports: list[bytes] = []
        self.accepts_reports: Callable[[], bool] = lambda: True
        self.how_to_agree = COMMON_VALUES
        self.why_unshared = "the script calls optimizer.step() in place of replica.step(), skips it, or has a GradScaler"
        self.model.averages_buffers = averages_buffers
        self._gradients = Gradients(self.model)
        self._buffers = buffers.Buffers(self.model)
        holder = CommittedRound if self.takes_local_steps else Committed
        self._committed = holder(declared, self._buffers, self.progress, loop)
        self._link = Link(program, self.model, self._committed)
        self._link.peer.read_state = serial.receive
        self._stepper = Stepper(self._link, self._gradients, self._buffers, self._take_state)
        self._stepper.host.heap.first_trim = 1  # this loop takes no snapshots
        self._link.lend = self._lend
        self._link.borrow = self._stepper.host.borrow
        self._signals = Signals(self._link.peer)
        self._same_bits = SameBits()
        self._loop = loop
        self._order: Order | None = None
        self._is_resuming = False  # from a checkpoint, until finish_resuming
        self._may_salvage = loop is None  # the loop of a framework needs a report for every part
        self._salvage: salvage.Salvage | None = None  # of the last attempt
        self._division = Division()  # of this attempt, as the peer has made it
        self._loss = 0.0  # of its pieces so far, weighted
        self._peers = 1  # in the update
        self._factor: torch.Tensor | None = None  # from clip, which p.grad does not show
        self._noticed_at = 0.0
        self._saved_in = 0  # the last update in which the run has saved, or may have
        self._gathers_after_loop = 0
        self._first_digests = declared.digests()
        self._first_outlines: Outlines | None = declared.outline(self._first_digests)
        self._first_state: serial.Unpacked | None = None  # from when another peer's replaces it until the first step
        self._last_digests: dict[str, int] = {}  # at a break
        self._last_outlines: Outlines | None = None  # likewise
        self._earlier_error = getattr(sys, "last_value", None)

        self.settings = self._committed.first_values
        self.settings.begin(self._objects, loop.first_step() if loop else 0, length)
        self.jobs = Jobs(self._link)
        request = self._introduce()
        atexit.register(self.leave)
        answer = self._link.ask("join", **request)
        self._options = answer["run"]
        self._is_first = not answer.get("rank")
        self._signals.catch_sigterm()

    def _introduce(self) -> dict[str, Any]:
        """Returns the fields of the first request. Nothing has been sent before."""
        return {"model": self._stepper.lay_out(), "lockstep": self.takes_local_steps}

    def carry(self, order: SeededOrder, variables: LoopVariables) -> None:
        """Makes the seed and the variables of a Replica part of the state. It is called before enter."""
        self._committed.order = order
        self._committed.variables = variables
        self.settings.note_seed(order.script_seed)
        variables.compare = self.settings.compare_variables

        self._committed.heir = heir = Heir(self.declared, self._buffers, self.progress, order, self._is_first)
        variables.complete = heir.begin_loop

    def describe(self, epochs: int | None, steps: int | None) -> None:
        """Passes the limits of the loop on to ringbench report. None, a negative number and a huge one mean no limit."""
        course = {"threads": torch.get_num_threads()}
        for name, limit in (("max_epochs", epochs), ("max_steps", steps)):
            if limit is not None and 0 < limit < sys.maxsize:
                course[name] = int(limit)
        self._link.extra["course"] = course

    def enter(self, order: Order) -> None:
        if self._options["scale"]:
            raise refusal(NO_SCALING)
        if self._options["local"] != self.takes_local_steps:
            raise refusal(NO_LOCAL_STEPS)

        samples = {"count": order.rows(), "batch": order.first_size()}
        self._order = order
        self._committed.data = order.fingerprint()
        if self._options["newcomer"]:
            self._follow(order)
            self._stepper.prepare_pass()

        self._gradients.find_staged()
        self._ask_to_enter(samples)
        if self._link.common is not None and not self._options["newcomer"] and not self._options["resumes"]:
            own = self.declared.dump()
            self._first_state = serial.Unpacked(own.head, [tensor.to("cpu", copy=True) for tensor in own.tensors])
        self._take_state()
        self._gradients.hooks.look()

        self._is_resuming = self.progress.steps > 0 and not self._options["newcomer"]
        if self._loop is None:
            self.finish_resuming()

        if self.progress.has_stopped and not self._options["newcomer"]:
            self.progress.has_stopped = False
            if self._is_first:
                note(
                    f"the script left its loop by break after step {self.progress.steps}; the resumed run goes on from there"
                )

    def _ask_to_enter(self, samples: dict[str, Any]) -> None:
        self._stepper.enter(samples)

    def finish_resuming(self) -> None:
        """Compares the settings of this start with those of the run, if it has just resumed from a checkpoint."""
        if self._is_resuming:
            self._is_resuming = False
            was_torn, self.is_torn = self.is_torn, True  # a refusal must leave the checkpoint as it is
            self.settings.resume(is_reporter=self._is_first)
            self.is_torn = was_torn

    def _objects(self) -> dict[str, Any]:
        of_loop = self._loop.options() if self._loop else {}
        return {**of_loop, **self.declared.schedulers(), **name_optimizers(self.declared.optimizers)}

    def _follow(self, order: Order) -> None:
        """Moves to the run's batch from outside of the group, so that nobody waits while a stream is read."""
        reached = (0, 0)
        for _ in range(LAPS):
            place = self._link.ask("peek").get("notice", {}).get("place", {})
            position = tuple(place.get("position", reached))
            if position <= reached:
                return
            if self._committed.order is not None:
                self._committed.order.take_seed(place.get("seed", 0))
            order.approach(*position)
            reached = position

    def _lend(self) -> bytes | None:
        return self._stepper.host.lend(self._committed.common()) if self._committed.final is None else None

    def _take_state(self) -> None:
        link = self._link
        common, annex = link.common, link.annex
        link.common = link.annex = None
        self._salvage = None

        if self._committed.final is None:
            self.is_torn = True
            self._committed.load(common, annex)
            self.is_torn = False
            self._saved_in = self.progress.steps
        elif annex is not None:
            self.is_torn = True
            raise Error("this peer has left its loop with another state than the others, so it has no result to save")
        elif common is not None:  # the peer has undone the last update
            self._committed.final = serial.pieces_of(common), self._committed.final[1]

    # An attempt.

    def _synchronise(self, is_last: bool) -> Division:
        was_updating, self.is_updating = self.is_updating, False
        self._same_bits.stop()
        self._gradients.release_kept()
        self.jobs.begin_attempt()
        if was_updating:
            self._stepper.host.end_step(self.why_unshared)
            self._publish(is_last)

        if self._salvage is not None:
            self._link.extra["keeps"] = True
        ends_epoch = was_updating and (is_last or self.progress.index == 0)
        division = self._stepper.begin(abandons=self._stepper.is_open and not was_updating, ends_epoch=ends_epoch)
        if not is_last:
            self._link.share_frozen(trims=not self._options["newcomer"])  # see prepare_pass
            self._committed.begin_attempt()

        self._division = division
        self._loss = 0.0
        if self._salvage is None or len(division.shares) != 1:
            self._salvage = None
            return division
        return self._salvage.rest

    def _publish(self, is_last: bool) -> None:
        now = time.monotonic()
        if is_last or now - self._noticed_at > NOTICE_EVERY:
            self._noticed_at = now
            self._signals.claim_ctrl_c()
            position = (0, 0) if is_last else (self.progress.epoch, self.progress.index)
            self._link.extra["place"] = {"steps": self.progress.steps, "position": position, "saved": self._saved_in}
            if self._committed.order is not None:
                self._link.extra["place"]["seed"] = self._committed.order.seed

    def gather_in_pass(self, mine: bytes) -> list[bytes] | None:
        return self._stepper.gather(mine)

    def _accumulate(self, piece: Piece, loss: Loss) -> float | None:
        batch = piece.batch
        expected = batch.size * self.progress.unit

        salvaged = self._salvage
        part = range(batch.size) if salvaged else piece.part
        if salvaged and piece.is_first:
            self._amount += salvaged.amount
            self._add_sums(salvaged.sums)

        flags = self._flags_of(loss, expected)
        weight = 0.0 if flags & Flag.SPOILED else loss.amount * loss.factor / expected
        weighted = loss.value * weight if weight else 0.0
        if salvaged and piece.is_first:
            weighted += salvaged.loss
        self._loss += weighted

        # Gradients travel without the scale of a GradScaler, which would overflow a codec and change its residuals.
        statistics = loss.statistics
        run = loss.tensor.backward if weight else lambda: None
        if statistics is not None:
            run = statistics.backward_pass(loss.tensor, weight)
        adds = salvaged is not None or not piece.is_first
        overlaps = statistics is None or not statistics.is_used
        computed = self._stepper.backward(run, _claim(piece, part), weight / loss.scale, adds, overlaps, loss.tensor)
        if statistics is not None:
            flags |= statistics.flags
        self._check_pass(computed)

        # The shape of the sums is part of the identity too, since the peer ignores the pattern of a ballot without rows.
        shape = zlib.crc32(self.sums.shape.encode()) if self.sums.numbers else 0
        identity = mix_numbers(batch.digest() ^ shape, bool(self.rows), *computed.thawed)
        pattern = (shape & 0x1FF) << SIGNATURE_BITS | loss.signature  # it travels as a float64, so it has 53 bits
        ballot = Ballot(part.start, part.stop, self._amount, int(flags), pattern, identity, buffers.digest(computed.changed))

        rates = [float(group.get("lr") or 0) for group in self.declared.groups()]
        room = self.progress.room_for_sums if piece.is_last else 0
        sums = self.sums.numbers[:room].ljust(room, b"\0")
        reduction = self._stepper.reduce(computed, ballot, weighted, expected * loss.scale, sums, rates=rates)
        if not piece.is_last:
            return None

        self._salvage = self._salvage_of(piece, loss, reduction)
        means = reduction.means
        is_whole = means is not None and self._exchange_reports(loss) and self._is_whole(reduction, ballot, batch)
        is_whole = is_whole and self._stepper.exchange_rest(reduction) and self._take_sums(reduction) and self._take_rows()
        if means is None or not is_whole:
            self._committed.undo_attempt()
            return None
        if "rates" in means:
            self._take_rates(rates, means["rates"])

        self._begin_update(reduction, means["peers"])
        if not reduction.amount:
            return math.nan
        self.progress.unit = reduction.amount / batch.size
        return float(means["loss"]) * reduction.factor / loss.scale

    def _check_pass(self, computed: Computed) -> None:
        """Is called before the results of a backward pass are sent."""

    def _flags_of(self, loss: Loss, expected: float) -> Flag:
        """Returns the flags of the ballot, as far as they are known before the backward pass."""
        flags = loss.flags | self.whole_batches.flags_at(self.progress.steps)
        if self._options.get("lossy") and self._amount > MOST_WEIGHT * expected:
            flags |= Flag.SPOILED

        # The last survivor would have a single ballot for two parts.
        if self._salvage is not None and (flags or loss.signature != self._salvage.signature):
            flags |= Flag.SPOILED
        return flags

    def _take_rates(self, own: list[float], rates: list[float]) -> None:
        """Refuses learning rates that differ from the oldest peer's by more than the rounding of another torch."""
        if not all(math.isclose(a, b, rel_tol=1e-12) for a, b in zip(own, rates)):
            self._link.extra["unlike"] = True
            raise refusal(f"the learning rate is {own} here and {rates} on the oldest peer: {self.how_to_agree}")
        for group, mine, rate in zip(self.declared.groups(), own, rates):
            if mine != rate:
                group["lr"] = rate

    def _salvage_of(self, piece: Piece, loss: Loss, reduction: Reduction) -> salvage.Salvage | None:
        division = self._division
        if not self._may_salvage or self.rows or not salvage.is_possible(division, piece, reduction, self.model):
            return None
        rest = Division(1 - division.rank, division.shares)
        return salvage.Salvage(rest, self._amount, self._loss, self.sums, loss.signature)

    def _is_whole(self, reduction: Reduction, own: Ballot, batch: Batch) -> bool:
        """Returns whether the peers have computed every row of the same batch once, and with the right weights."""
        steps = self.progress.steps
        if not steps and not self._compare_start():
            return False
        if not reduction.ballots:
            return self._has_true_size(reduction, batch) and self.whole_batches.accept([], own, True, steps)

        if unlike.dismiss_unequal(self._link, [each.pattern >> SIGNATURE_BITS for each in reduction.ballots], UNLIKE_SUMS):
            return False

        finding = ballots.judge([each._replace(flags=0, pattern=0) for each in reduction.ballots], batch.size)
        if finding is Finding.OTHER_BATCHES:
            text = f"the peers have different batches in step {steps + 1}: {SAME_BATCHES}"
            unlike.dismiss_unequal(self._link, [ballot.batch for ballot in reduction.ballots], text)
            return False

        is_complete = finding is Finding.NONE
        has_true_size = not is_complete or self._has_true_size(reduction, batch)
        if not self.whole_batches.accept(reduction.ballots, own, is_complete, steps) or not has_true_size:
            return False

        digests = [ballot.buffers if ballot.high > ballot.low else None for ballot in reduction.ballots]
        return self.model.averages_buffers or self._have_equal_buffers(reduction.changed, digests)

    def _has_true_size(self, reduction: Reduction, batch: Batch) -> bool:
        """Returns whether the gradients had about their true size in a lossy codec. Otherwise the next attempt has that."""
        # reduction.factor would have the scale of a GradScaler in it.
        factor = batch.size * self.progress.unit / reduction.amount if reduction.amount else 1.0
        if not self._options.get("lossy") or 1 / MOST_WEIGHT <= factor <= MOST_CORRECTION:
            return True
        self.progress.unit = reduction.amount / batch.size
        return False

    def _have_equal_buffers(self, changed: dict[int, torch.Tensor], digests: list[int | None]) -> bool:
        """Returns False if other peers leave, because their forward passes have changed a buffer in another way."""
        watched = self._buffers.watched
        names = [watched[i].entry.name for i in changed if watched[i].limited is None]
        if not names and any(each.limited is not None for each in watched):  # such embeddings are meant to differ
            return True

        subject = f"the buffer {', '.join(names[:3])}" if names else "a buffer"
        text = f"{subject} differs between the peers after the forward pass: change it {self.where_to_update}"
        if self.where_to_update == INSIDE_IF:
            text += " from replica.sums, or accept the mean of the peers with replica.batches(…, average_buffers=True)"
        leavers = unlike.dismiss_unequal(self._link, digests, text)
        if leavers:  # a script with average_buffers has not compared them
            self._link.extra["complaint"] = text
        return not leavers

    def _exchange_reports(self, loss: Loss) -> bool:
        """Returns whether the ring has held, and the loop accepts the reports."""
        if loss.report is None:
            return True
        self.reports = self.jobs.gather(meeting("report"), loss.report) or []
        return bool(self.reports) and self.accepts_reports()

    def dismiss(self, values: list[Any], difference: Callable[[Any, Any], str]) -> bool:
        """Is unlike.dismiss for accepts_reports. Returns whether other peers leave."""
        leavers = unlike.dismiss(self._link, values, difference)
        if leavers and not self.progress.steps:
            self._return_to_own_state()
        return bool(leavers)

    def _return_to_own_state(self) -> None:
        """Entering has given all peers the state of one, which may be among those that leave."""
        if self._first_state is not None:
            self._committed.undo_attempt()
            self.declared.load(self._first_state)

    def _take_sums(self, reduction: Reduction) -> bool:
        """Replaces this peer's sums by those of the batch, and returns whether the ring has held.

        An all-reduce needs a length that all peers know before, so sums that are longer than ever take an exchange.
        """
        own = self.sums
        if len(own.numbers) <= self.progress.room_for_sums:
            self.sums = Result(own.shape, reduction.sums[: len(own.numbers)])
            return True

        everybody = self.jobs.gather("sums", own.numbers)
        if everybody is None:
            return False
        self.sums = add_up([Result(own.shape, numbers) for numbers in everybody])
        return True

    def _take_rows(self) -> bool:
        """Does the same for gather=."""
        everybody = self.jobs.exchange(meeting("gather"), self.rows.packed()) if self.rows else []
        if everybody:
            self.rows.take(everybody)
        return everybody is not None

    def _compare_start(self) -> bool:
        """Compares the data sets and the declared states of the first peers. Returns whether all peers are still there."""
        data = self._committed.data
        assert data is not None
        everybody = self.jobs.exchange(meeting("data"), data.fields)
        if everybody is None:
            return False

        if self._dismiss_unlike(self._first_digests, self._first_outlines):
            self._return_to_own_state()
            return False

        all_data = [dataclasses.replace(data, fields=fields) for fields in everybody]
        return not unlike.dismiss(self._link, all_data, fingerprints.difference, data.line)

    # The update.

    def _begin_update(self, reduction: Reduction, peers: int) -> None:
        self._peers = peers
        self.progress.room_for_sums = max(self.progress.room_for_sums, len(self.sums.numbers))
        self._first_state = self._first_outlines = None
        self._committed.start = None
        self.is_updating = True  # a hook of the script may step an optimizer
        self._stepper.accept(reduction, reduction.factor, total=1)
        self._gradients.has_strays = False
        if self._stepper.is_mixed:
            compatibility.check_same_bits()
            self._same_bits.active = True
            self._same_bits.start()

    def before_step(self) -> None:
        super().before_step()
        if self.has_ended:
            self._committed.copy_optimizers()
        elif self._gradients.has_strays:
            raise refusal(
                "this step uses gradients from the script's own backward pass, which were not averaged: "
                + self.how_to_add_losses
            )

    def clip(self, max_norm: float) -> float:
        gradients = [p.grad for p in self.model.names if p.grad is not None]
        if self._factor is not None:  # of an earlier call
            for gradient in gradients:
                gradient.mul_(self._factor)
            self._factor = None

        are_dense = bool(gradients) and all(each.is_cpu and not each.is_sparse for each in gradients)
        obstacles = [each for each in self.declared.optimizers if not clipping.can_defer(each)]
        if gradients and obstacles:
            self._stepper.host.end_step(
                f"the gradients are clipped for {type(obstacles[0]).__name__}, and only SGD, Adam and AdamW "
                "without hooks or wrappers can clip within a shared update"
            )
        if obstacles or not are_dense or not self._stepper.host.cuts_updates():
            return super().clip(max_norm)
        norm, self._factor = clipping.measure(gradients, max_norm)
        return norm

    def step(self, optimizer: torch.optim.Optimizer) -> None:
        self._stepper.host.step(optimizer, optimizer.step, self.progress.steps, self._factor)

    def clear_gradients(self) -> None:
        super().clear_gradients()
        self._factor = None

    def _compare(self, digests: dict[str, int]) -> None:
        self._dismiss_unlike(digests)
        progress = self.progress
        if self._peers > 1 and self._order and self._order.is_due(progress.epoch, progress.index, progress.steps):
            rows = self.jobs.exchange(meeting("rows"), self._order.further_rows(progress.epoch)) or []
            unlike.dismiss(self._link, [fingerprints.Fingerprint(each, "") for each in rows], fingerprints.difference)

    def _exchange(self, topic: str, value: Any) -> list[Any] | None:
        return self.jobs.exchange(topic, value)

    def _dismiss_unlike(self, digests: dict[str, int], earlier: Outlines | None = None) -> bool:
        """Compares the declared states, and returns whether other peers leave. earlier is for a state that has changed."""
        names: set[str] = set()
        for theirs in self.jobs.exchange(meeting("state"), digests) or ():
            names.update(differing(digests, theirs))

        # Weights that differ are the peer's matter, which follows -on-divergence. The rest may only be a consequence.
        if not names or PARAMETERS in names:
            return False

        suspects = {name: digest for name, digest in digests.items() if name in names}
        own = self.declared.outline(suspects) if earlier is None else {name: earlier[name] for name in suspects}
        everybody = self.jobs.exchange("outlines", self._shown(own)) or []
        return bool(unlike.dismiss(self._link, everybody, self._describe_difference))

    def _shown(self, own: Outlines) -> Outlines:
        """Returns what the other peers may see of some outlines."""
        return own

    def _describe_difference(self, first: Outlines, second: Outlines) -> str:
        details = {}
        for name in sorted(first.keys() | second.keys()):
            detail = outlines.difference(first.get(name), second.get(name))
            if detail is not None:
                details[name] = detail
        if not details:
            return ""

        when = f"after step {self.progress.steps}" if self.progress.steps else "before the first step"
        example = next(iter(details.values()))
        return f"{', '.join(details)} differs between the peers {when}{example and f' ({example})'}: {self.how_to_agree}"

    # Evaluations and saves.

    def sum(self, evaluation: Evaluation) -> Any:
        if not self._is_with_others():
            return evaluation.compute_all()

        self._watch_buffers(evaluation)
        if self.is_updating:
            return self.jobs.sum(evaluation, self._peers)

        answer = self._stepper.sum(f"sum {evaluation.digest}", evaluation.task)
        return evaluation.compute_all() if "failed" in answer else Result(answer["shape"], answer["payload"][0]).value()

    def gather(self, evaluation: Evaluation) -> list[Any]:
        if not self._is_with_others():
            return gathering.alone(evaluation)

        # A peer that arrives after the loop may be some calls behind the others.
        if self.has_ended:
            self._gathers_after_loop += 1
        self._watch_buffers(evaluation)
        return gathering.together(evaluation, self.jobs, f"gather {self.progress.steps}.{self._gathers_after_loop}")

    def _watch_buffers(self, evaluation: Evaluation) -> None:
        if not self.has_ended:
            self.declared.supplement.inventory.check()
        before = self._buffers.capture()

        def check_buffers() -> None:
            if not self._buffers.capture().equals(before):
                raise refusal(
                    "this evaluation changes the model's buffers, differently on each peer: call model.eval() first"
                )

        evaluation.after_batch = check_buffers

    def save(self, write: Callable[[], object]) -> None:
        write = self._link.saving(write)

        def write_once(_: list[int]) -> None:
            write()

        if not self._is_with_others():
            write()
        elif self.is_updating:
            self.save_by(self.jobs.is_writer(), write)
        elif self._stepper.sum("save", Task(write_once, 1, 1)).keys() & {"failed", "writes"}:
            write()

    def save_by(self, is_writer: bool | None, write: Callable[[], object]) -> None:
        """Is like save within an update, for writers that the caller has chosen; see Jobs.save."""
        self.jobs.save(is_writer, write, self.progress.steps)
        self._saved_in = self.progress.steps
        self._noticed_at = 0.0  # a peer that comes late to this save must learn that it is done

    def _meets_for_job(self) -> bool:
        """Returns whether all peers have one model, for an evaluation or a save."""
        return True

    def _is_with_others(self) -> bool:
        """Commits the update before a break. Returns False if this peer is leaving alone, as in a finally clause."""
        if not self._link.peer.is_open() or self._link.peer.waiting:
            return False
        if self.has_ended and (self.is_updating or self.failure) and sys.exc_info()[1] is not None:
            self.is_torn = self.is_torn or self.is_updating
            return False
        if self.has_ended:
            self._commit_break()
        return True

    # The end.

    def end(self) -> None:
        super().end()
        self._make_final()

    def interrupt(self) -> None:
        super().interrupt()
        self._same_bits.stop()
        if not self._link.peer.is_open() or self._link.peer.waiting:
            return

        if not self.is_updating and self.failure is None:
            self.failure = Error(f"the script has left its loop in the middle of a step: break only {INSIDE_IF}")
        try:
            self._last_digests = self.declared.digests()
            self._last_outlines = self.declared.outline(self._last_digests)
            self._make_final()
        except Error as error:  # Python would ignore it here
            self.failure = error

    def _make_final(self) -> None:
        """Hides from the peer what the script does from now on, such as loading its best weights."""
        self._committed.make_final()
        self._link.trained.separate()
        self._link.frozen.separate()
        if not hasattr(torch.optim.Optimizer, "register_step_pre_hook"):  # before torch 2.0
            self._committed.copy_optimizers()

    def _commit_break(self) -> None:
        if self.failure is not None:
            raise self.failure
        if self.is_torn:
            raise Error("an exception has interrupted an update, so the state of this peer is incomplete")
        if self.is_updating:
            if self._last_digests:
                self._dismiss_unlike(self._last_digests, self._last_outlines)
            self._synchronise(is_last=True)

    def has_missed_end(self) -> bool:
        """Returns whether the run has ended without this peer."""
        return self._link.has_missed_end

    def leave(self) -> None:
        """Leaves the run, when the process is about to exit. After a failure it may exit here."""
        if not self._link.peer.is_open():
            return
        uncaught = getattr(sys, "last_value", None)
        if uncaught is not None and uncaught is not self._earlier_error:
            self._fail(uncaught)
            return

        try:
            if self._link.peer.waiting:
                raise Error("the script has ended while it was waiting for the other peers")
            if not self.has_ended:
                self.interrupt()
            self._commit_break()
            self._link.ask("leave")
        except SystemExit:
            pass
        except Error as error:
            note(str(error))
            self._fail(error)
            exit_now(1)

    def _fail(self, error: BaseException) -> None:
        peer = self._link.peer
        reason = f"{type(error).__name__}: {error}"
        if peer.waiting:
            peer.abandon(reason)
            return

        is_intact = not self.is_updating and not self.is_torn
        is_final = isinstance(error, Error) and error.final
        with contextlib.suppress(Error, SystemExit):  # the peer repeats the reason
            self._link.ask("fail", error=reason, final=is_final, intact=is_intact, undone=is_intact)


def _claim(piece: Piece, part: range) -> Claim:
    batch = piece.batch
    return Claim(
        weight=len(piece.rows) / batch.size,
        mine=len(part) / batch.size,
        total=1,
        more=not piece.is_last,
        last=batch.ends_epoch,
        epoch=batch.epoch,
        first=batch.first,
        size=batch.size,
    )
