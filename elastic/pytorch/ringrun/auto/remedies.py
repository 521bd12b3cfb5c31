"""What the peers do about a step that is not that of one process. All of them decide alike, from the same ballots.

    a peer has died                       repeat the step among the others
    some scripts have left the batch out  repeat it with the whole batch on every peer, where they decide as one process
    the weights of the loss are unclear   repeat it with another division
    a generator may serve each sample     repeat it with another division; see draws.py
    buffers differ                        repeat it whole once, to see whether their mean was right
    the loss or a buffer is indivisible   compute whole batches from now on, and say so

A loop that cannot repeat a batch gets the nearest thing with a note, or is refused.
"""

from __future__ import annotations

import dataclasses
import enum
from typing import Callable

import torch

from ..core import ballots, unlike
from ..core.ballots import Finding, Flag
from ..core.errors import note, note_once, refusal, script_line
from . import draws
from .advice import advice
from .iterators import Iterators
from .member import Member
from .place import Here
from .reducer import Parts, Reduction
from .repeat import inspect_loop
from .weigher import WEIGH, Weigher

MOST_ATTEMPTS = 32  # at one step

PLAIN_LOOP = "A loop such as `for i, batch in enumerate(loader)` has no such limit"


class Action(enum.Enum):
    """What becomes of a backward pass."""

    ACCEPT = enum.auto()
    REPEAT = enum.auto()
    PASS = enum.auto()  # the step counts, and this script has left out its batch
    DROP = enum.auto()  # the step counts, and what the script does in the rest of it does not


class Division(enum.Enum):
    """How a batch is divided."""

    SHARES = enum.auto()
    PROBE = enum.auto()
    WHOLE = enum.auto()


@dataclasses.dataclass
class Attempt:
    """The current attempt at a step.

    Attributes:
        cause: Why the attempt before it has failed.
        probed: For a probe, the backward pass that has asked for it.
        buffers: For a check of buffers, the backward pass after which they differed, and their means.
        draws: For a probe of generators, the backward pass that has asked for it, and their digests then.
    """

    number: int = 1
    division: Division = Division.SHARES
    cause: Finding = Finding.NONE
    probed: str = ""
    buffers: tuple[str, dict[int, torch.Tensor]] | None = None
    draws: tuple[str, dict[str, int]] | None = None


class Remedies:
    """Chooses the Action for each backward pass.

    Attributes:
        is_undivided: Whether every peer computes whole batches for the rest of the run.
        buffers_checked: Whether the mean of the peers' buffers may be used.
        has_trained_on_part: Whether the script has accepted a part of a batch, and so does not test its length.
    """

    def __init__(
        self, loop: Member, parts: Parts, weigher: Weigher, can_roll_back: Callable[[], bool], average_buffers: bool
    ) -> None:
        self.attempt = Attempt()
        self.is_undivided = False
        self.buffers_checked = average_buffers
        self._loop = loop
        self._parts = parts
        self._weigher = weigher
        self._can_roll_back = can_roll_back  # whether the updates of this step can be undone
        self._iterators: Iterators | None = None  # of the current attempt, once they are known
        self.has_trained_on_part = False
        self._unprobed = 0  # the backward passes whose generators could not be probed

    def end_step(self) -> None:
        """Forgets the attempts at the last step."""
        if self.attempt.number > 1:
            self.attempt = Attempt()
        self._iterators = None
        self._weigher.seen.clear()

    def take_iterators(self) -> Iterators:
        """Returns the iterators of the loop, after REPEAT."""
        found, self._iterators = self._iterators, None
        assert found is not None
        return found

    def _obstacle(self, after_skip: bool = False) -> str:
        """Returns why the step cannot be repeated, or nothing."""
        loop = self._loop
        step = loop.step
        if loop.is_confidential:
            return "a secure or private run must not include a sample in two gradient sums"
        if step.backwards and not self._can_roll_back():
            return "it has made more backward passes than in any earlier step"
        if (after_skip or step.passed) and not (step.start and step.start.site.fetching):
            return "its body fetches the batches"
        self._iterators = self._iterators or inspect_loop(step, Here())
        return self._iterators.obstacle

    def _can_repeat_whole(self, after_skip: bool = False) -> bool:
        """Returns whether the step can be repeated with the whole batch on every peer."""
        return self._loop.own_set is None and not self._obstacle(after_skip)

    def _repeat(self, cause: Finding, division: Division) -> Action:
        if self.attempt.number == MOST_ATTEMPTS:
            raise refusal(
                f"step {self._loop.steps + 1} has failed {MOST_ATTEMPTS} times: "
                "all peers must run the same operations in a step"
            )
        self.attempt = Attempt(self.attempt.number + 1, division, cause)
        return Action.REPEAT

    def _where(self) -> str:
        return self._loop.step.batches[0].site.where()

    def choose(self, reduction: Reduction) -> Action:
        """Returns what is to become of a backward pass."""
        loop = self._loop
        batch = loop.step.batches[0]
        if reduction.mismatch:
            loop.stepper.link.extra["complaint"] = (
                f"{script_line()}: a peer makes an extra backward pass for a batch, but other peers do not: "
                "use a condition that is the same on all peers"
            )
        if reduction.means is None:
            return self.after_break()

        finding = ballots.judge(reduction.ballots, batch.span.size, reduction.excused) if reduction.ballots else Finding.NONE
        action = self._for_finding(finding, reduction)
        if action is Action.ACCEPT and self.attempt.probed == reduction.key:
            action = self._end_check()
        if action is Action.ACCEPT and (reduction.ballots or self.attempt.draws):
            action = self._check_draws(reduction)
        if action is Action.REPEAT:
            return action
        if not loop.stepper.exchange_rest(reduction):
            return self.after_break()
        if loop.step.start is not None and ballots.any_has(reduction.ballots, Flag.UNCHANGED):
            loop.state.buffers.restore(loop.step.start.buffers)

        if action is Action.ACCEPT:
            self._check_length_test()
            self.has_trained_on_part |= not batch.whole
        if action is Action.ACCEPT and not self.buffers_checked and (reduction.ballots or self.attempt.buffers):
            return self._check_buffers(reduction)
        return action

    def _for_finding(self, finding: Finding, reduction: Reduction) -> Action:
        if finding is Finding.NONE:
            return Action.ACCEPT
        if finding is Finding.OTHER_BATCHES:
            return self._for_other_batches(reduction)
        if finding is Finding.ALL_SKIPPED:
            return self._for_skip_by_all()
        if finding is Finding.SOME_SKIPPED:
            return self._for_skip_by_some(reduction)
        if finding is Finding.INCOMPLETE:
            return self._for_missing_samples(reduction)
        if finding is Finding.PROBE:
            return self._for_doubt(reduction)
        return self._for_indivisible(finding, reduction)

    # A peer has died.

    def after_break(self) -> Action:
        """Returns what to do when the ring has broken after the first gradients of a step were averaged."""
        obstacle = self._obstacle()
        if not obstacle:
            return self._repeat(Finding.INCOMPLETE, Division.SHARES)
        self._note_loss(obstacle, "the step's remaining updates are skipped")
        return Action.DROP

    def _for_missing_samples(self, reduction: Reduction) -> Action:
        if reduction.excused == self._loop.step.batches[0].span.size:
            return Action.DROP

        obstacle = self._obstacle()
        if not obstacle:
            # Collectives within a pass also fail if one script has left the batch out, without any death.
            again = self.attempt.cause is Finding.INCOMPLETE and self.attempt.number > 3 and self._can_repeat_whole()
            return self._repeat(Finding.INCOMPLETE, Division.WHOLE if again else Division.SHARES)

        step = self._loop.step
        batch = step.batches[0]
        span = batch.span
        offsets = ballots.missing(reduction.ballots, span.size)
        if self._loop.own_set is not None:
            self._note_loss(obstacle, f"{len(offsets) - reduction.excused} of its samples are not trained on")
        elif not step.backwards:
            positions = [(span.walk, position) for position in range(span.first, span.end)] + list(span.owed)
            batch.cursor.sampler.feed.track.owed += tuple(positions[offset] for offset in offsets)
            self._note_loss(obstacle, f"{len(offsets)} of its samples move into a later batch")
        return Action.ACCEPT if len(offsets) < span.size else Action.DROP

    def _note_loss(self, obstacle: str, consequence: str) -> None:
        if self._loop.is_confidential:  # that is the rule of such a run, whose last line counts the samples
            return
        cause = f"step {self._loop.steps + 1} has lost a peer, and this loop cannot repeat a batch, since {obstacle}"
        if self._loop.options["strict"]:
            raise refusal(f"{cause}: start the run again from its checkpoint. {PLAIN_LOOP}", self._where())
        note(f"{self._where()}: {cause}. So {consequence}, unlike in a single process. {PLAIN_LOOP}")

    # Scripts leave batches out.

    def _for_other_batches(self, reduction: Reduction) -> Action:
        if not self._parts.is_undivided and self._can_repeat_whole(after_skip=True):
            return self._repeat(Finding.OTHER_BATCHES, Division.WHOLE)

        text = (
            "the peers are at different batches or epochs. Base break and continue on values that are the same on all "
            f"peers, such as {advice.common_values()}; seed a sampler's own generator; and let all hosts "
            "resume from the same snapshot"
        )
        unlike.dismiss_unequal(self._loop.stepper.link, [ballot.batch for ballot in reduction.ballots], text, self._where())
        return self.after_break()

    def _for_skip_by_all(self) -> Action:
        """Checks a decision that may be due to the length of a peer's part."""
        batch = self._loop.step.batches[0]
        is_short = batch.span.size < batch.cursor.sampler.order.spec.batch
        is_suspect = is_short or not self.has_trained_on_part
        if is_suspect and self._parts.peers > 1 and not batch.whole and self._can_repeat_whole(after_skip=True):
            return self._repeat(Finding.ALL_SKIPPED, Division.WHOLE)
        return Action.PASS

    def _check_length_test(self) -> None:
        if self.attempt.cause is Finding.ALL_SKIPPED and not self.has_trained_on_part:
            raise refusal(
                "the script skips a peer's part of a batch, although it would train on the whole batch: "
                "use drop_last=True instead of testing the batch's length",
                self._where(),
            )

    def _for_skip_by_some(self, reduction: Reduction) -> Action:
        has_lost = bool(ballots.missing(reduction.ballots, self._loop.step.batches[0].span.size))
        if (has_lost or not self._parts.is_undivided) and self._can_repeat_whole(after_skip=True):
            return self._repeat(Finding.SOME_SKIPPED, Division.WHOLE)

        if not all(ballot.flags & Flag.SKIPPED for ballot in reduction.ballots):
            note_once(
                "some peers skip a batch that others train on, so all peers skip it, although a single process might not. "
                f"Base the condition on values that are the same on all peers, such as {advice.common_values()}",
                self._where(),
            )
        return Action.PASS if reduction.skipped else Action.DROP

    # Random numbers.

    def _check_draws(self, reduction: Reduction) -> Action:
        loop = self._loop
        if self.attempt.draws is not None and self.attempt.draws[0] == reduction.key:
            opinions = loop.stepper.gather(loop.draws.opinion(self.attempt.draws[1]))
            if opinions is None:
                return self.after_break()
            loop.draws.conclude(opinions)
            return self._end_check()

        # The first peer takes its generators for shared even if the script has not seeded them.
        if sum(bool(ballot.flags & draws.FLAG) for ballot in reduction.ballots) < 2:
            return Action.ACCEPT

        batch = loop.step.batches[0]
        may_probe = self.attempt.division is Division.SHARES and self.attempt.number < MOST_ATTEMPTS // 2
        if may_probe and not batch.cursor.sampler.order.spec.shard and not self._obstacle():
            action = self._repeat(Finding.NONE, Division.PROBE)
            self.attempt.draws = reduction.key, loop.draws.digests()
            return action

        # A loop that prefetches can repeat all but its first batch.
        self._unprobed += 1
        if self._unprobed > 2:
            loop.draws.give_up(batch.rows)
        return Action.ACCEPT

    # Losses and buffers.

    def _for_doubt(self, reduction: Reduction) -> Action:
        loop = self._loop
        has_passes = loop.step.batches[0].cursor.sampler.order.spec.shard
        if self.attempt.number < 6 and not has_passes and not self._obstacle():
            was_probe = self.attempt.division is Division.PROBE
            action = self._repeat(Finding.PROBE, Division.SHARES if was_probe else Division.PROBE)
            self.attempt.probed = "" if was_probe else reduction.key
            return action

        if reduction.weighing.mixing:
            text = (
                "if this line computes a statistic over the samples, it covers only each peer's part of a batch, unlike "
                "in a single process"
            )
            remedy = advice.with_gather("compute it from the result of ring.gather", "compute it once, before training")
            note_once(f"{text}: {remedy}", reduction.weighing.mixing)
            return Action.ACCEPT

        # The peers try again in the next step, unless this loop can never repeat one.
        if reduction.weighing.assumed is not None and loop.step.batches[0].cursor.index > 2:
            structure, rules = reduction.weighing.assumed
            self._weigher.agreement(reduction.key).rules[structure] = rules
        note_once(
            "this loop cannot repeat a batch, so ringrun cannot check how the peers' losses combine. "
            f"It treats a sum as a mean if the sum is divided by at least the number of this peer's samples. {WEIGH}"
        )
        return Action.ACCEPT

    def _end_check(self) -> Action:
        """Repeats a step that a check has divided differently, since random numbers and rounding depend on the division.

        A resumed run makes its checks again, in a step in which the first run has made none.
        """
        return Action.ACCEPT if self._obstacle() else self._repeat(Finding.NONE, Division.SHARES)

    def _for_indivisible(self, finding: Finding, reduction: Reduction) -> Action:
        loop = self._loop
        reason = reduction.weighing.reason or f"the peers' losses do not add up to the loss of the whole batch. {WEIGH}"
        if loop.step.batches[0].cursor.sampler.order.spec.shard or self._obstacle():
            return self._for_unlike_terms(reduction, reason)

        if finding is Finding.UNLIKE_LOSSES and self.attempt.cause is not finding:
            self._weigher.agreements.pop(reduction.key)
            return self._repeat(finding, Division.SHARES)
        if not self._can_repeat_whole():
            return self._for_unlike_terms(reduction, reason)

        if finding is Finding.INDIVISIBLE:
            self._stop_dividing(reason)
        return self._repeat(finding, Division.WHOLE)

    def _for_unlike_terms(self, reduction: Reduction, reason: str) -> Action:
        """Refuses losses that do not add up. If some peers have another number of terms, only these leave."""
        stepper = self._loop.stepper
        counts = None if self._loop.is_confidential else stepper.gather(str(reduction.weighing.terms).encode())
        if not unlike.dismiss_unequal(stepper.link, [None if each == b"0" else each for each in counts or ()], reason):
            raise refusal(reason)

        self._weigher.seen.clear()
        return self.after_break()

    def _stop_dividing(self, reason: str) -> None:
        self.is_undivided = True
        note_once(f"every peer computes whole batches from now on, so more peers do not speed up training: {reason}")

    def _check_buffers(self, reduction: Reduction) -> Action:
        """Compares the mean of the peers' buffers with what the whole batch gives."""
        loop = self._loop
        buffers = loop.state.buffers
        now = {i: tensor.clone() for i, tensor in buffers.changed().items() if buffers.watched[i].limited is None}
        names = ", ".join(buffers.watched[i].entry.name for i in list(now)[:3])
        remedy = "To use the average anyway, call ringrun.join(…, average_buffers=True)"

        if self.attempt.buffers is not None and self.attempt.buffers[0] == reduction.key:
            self.buffers_checked = True
            if _are_close(now, self.attempt.buffers[1]):
                return self._end_check()
            self._stop_dividing(
                f"the forward pass changes the buffer {names} in a way that averaging it over the peers does not "
                f"reproduce. {remedy}"
            )
            return Action.ACCEPT

        active = [ballot for ballot in reduction.ballots if ballot.high > ballot.low]
        if not now or len(active) < 2:
            return Action.ACCEPT
        if loop.step.batches[0].cursor.sampler.order.spec.shard or not self._can_repeat_whole():
            self.buffers_checked = True
            note_once(
                f"the forward pass changes the buffer {names}, and the peers average it, so its value may differ from "
                "training in a single process"
            )
            return Action.ACCEPT

        action = self._repeat(Finding.WHOLE, Division.WHOLE)
        self.attempt.buffers = reduction.key, now
        return action


def _are_close(whole: dict[int, torch.Tensor], means: dict[int, torch.Tensor]) -> bool:
    if whole.keys() != means.keys():
        return False
    for i in whole:
        exact, mean = whole[i].cpu().double(), means[i].cpu().double()
        slack = 1e-6 * float(exact.nan_to_num(0, 0, 0).abs().max())
        if exact.shape != mean.shape or not torch.allclose(exact, mean, 1e-5, slack, equal_nan=True):
            return False
    return True
