"""Describes the script's backward passes to the core's Stepper: their batches, and the weights of their losses."""

from __future__ import annotations

import ctypes
import dataclasses
import json
import math
from typing import Any, Protocol

import torch

from ..core import ballots, buffers, fingerprints, serial, stepper, unlike
from ..core.ballots import Ballot, Flag
from ..core.errors import note_once, refusal
from ..core.seeds import mix_numbers
from ..core.stepper import Claim
from .advice import advice
from .loop import Backward, number
from .losses import scale_terms
from .member import Member
from .samplers import Batch
from .weigher import Weigher, Weighing


@dataclasses.dataclass
class Passes:
    """What the earlier passes of a step with shard have computed."""

    low: int
    high: int
    amount: float
    pattern: int


@dataclasses.dataclass
class Reduction(stepper.Reduction):
    """The result of one backward pass, with what was found out about its loss."""

    key: str
    weighing: Weighing
    skipped: bool


class Parts(Protocol):
    """How the current batch is divided. together.TogetherLoop describes the members."""

    peers: int

    @property
    def is_undivided(self) -> bool: ...

    def current_batch(self) -> Batch | None: ...


class Reducer:
    """The communication within a step.

    Attributes:
        flags: For the next ballot.
        passes: Is set between the passes of a step with shard.
        compared: The feeds whose data the peers have compared.
    """

    def __init__(self, loop: Member, parts: Parts, weigher: Weigher) -> None:
        self.weigher = weigher
        self.flags = 0
        self.passes: Passes | None = None
        self.compared: set[str] = set()

        self._loop = loop
        self._parts = parts
        self._stepper = loop.stepper
        self._state = loop.state
        self._weight: float | None = None  # of the backward pass in progress
        self._syncs = any(isinstance(module, torch.nn.SyncBatchNorm) for module in loop.model.modules())

    @property
    def has_skipped(self) -> bool:
        """Whether the script has left out the current batch."""
        return bool(self.flags and self.flags & Flag.SKIPPED)

    # For SyncBatchNorm.

    def row_weight(self) -> float:
        batch = self._parts.current_batch()
        return (batch.high - batch.low) / batch.rows if batch else 0.0

    def gradient_weight(self) -> float:
        batch = self._parts.current_batch()
        if self._weight == 0 and self.row_weight():  # its rows count in the statistics, though it has no tokens
            self.flags |= Flag.WHOLE
        return self._weight if self._weight is not None else batch.high - batch.low if batch else 0.0

    def add(self, tensor: torch.Tensor) -> torch.Tensor:
        mine = bytes(serial.bytes_of(tensor.detach().cpu().contiguous()))
        parts = self._stepper.gather(mine)
        if parts is None or any(len(part) != len(mine) for part in parts):
            self.flags |= Flag.SPOILED
            return tensor.clone()
        stacked = torch.frombuffer(bytearray(b"".join(parts)), dtype=tensor.dtype).view(-1, *tensor.shape)
        return sum(stacked[1:], stacked[0].clone()).to(tensor.device)

    # Backward passes.

    def reduce(self, run: Backward, loss: torch.Tensor | None, more: bool = False) -> Reduction:
        """Runs a backward pass, and averages its gradients. They do not reach p.grad before accept.

        Args:
            run: The backward pass.
            loss: What it is called on.
            more: Whether another pass of this peer follows, so that nothing is averaged yet.
        """
        step = self._loop.step
        batch = step.batches[0]
        spec = batch.cursor.sampler.order.spec
        skipped = self.has_skipped

        key = f"{batch.site.name} #{step.backwards}"
        weighing = self._weigh(key, loss, batch)
        unit = self.weigher.agreement(key).unit
        weight = weighing.amount / unit / (spec.shard or spec.batch)
        if self._loop.private is not None:  # the peer divides the clipped sum
            weight = 1.0
        passes = self._add_pass(batch, weighing)
        self.passes = passes if more else None

        claim = self._claim(batch, passes, more)
        self._weight = weight / self._scale_for_hooks(loss, weighing, weighing.amount / unit / batch.span.size)
        adds = passes.low < batch.low
        plain_loss = loss if self._loop.private is None else None
        try:
            # Gradients travel without the scale of a GradScaler, which would overflow a codec and change its residuals.
            unscaled = self._weight / self._loop.loss_scale
            computed = self._stepper.backward(run, claim, unscaled, adds, overlaps=not self._syncs, loss=plain_loss)
        finally:
            self._weight = None
            for hook in weighing.hooks:
                hook.remove()

        self._state.check_buffers(computed.changed)
        ballot = self._ballot(passes, weighing, unit, computed.thawed, computed.changed)
        weighted = number(loss) * weight * (weighing.scale or 1) if weight else 0.0
        news: dict[str, Any] = batch.cursor.order.own.news(batch.span.walk)
        result = self._stepper.reduce(computed, ballot, weighted, batch.span.size * unit, rates=self._rates(), **news)

        if result.means and "ends" in result.means:
            self._loop.end_streams(batch.span)
        if ballots.any_has(result.ballots, Flag.DOUBT):
            self.weigher.agreement(key).consults = True
        return Reduction(**vars(result), key=key, weighing=weighing, skipped=skipped)

    def _scale_for_hooks(self, loss: torch.Tensor | None, weighing: Weighing, share: float) -> float:
        """Gives the gradients of activations the size that they have in one process, if hooks see them.

        A mean over this peer's share of the batch would make them larger. Returns the factor of the backward pass.
        """
        is_seen = self._state.gradients.hooks.on_activations
        if not is_seen or not share or loss is None or loss.grad_fn is None:
            return 1.0
        weighing.hooks += scale_terms([loss.grad_fn], [share])
        return share

    def _add_pass(self, batch: Batch, weighing: Weighing) -> Passes:
        earlier = self.passes
        if earlier is None:
            return Passes(batch.low, batch.high, weighing.amount, weighing.pattern)
        if earlier.pattern != weighing.pattern:
            self.flags |= Flag.WHOLE
        return Passes(earlier.low, batch.high, earlier.amount + weighing.amount, earlier.pattern)

    def _claim(self, batch: Batch, passes: Passes, more: bool) -> Claim:
        span = batch.span
        sampler = batch.cursor.sampler
        spec = sampler.order.spec
        full = spec.shard or spec.batch
        claim: Claim = {
            "weight": (batch.high - batch.low) / full,
            "mine": (passes.high - passes.low) / full,
            "total": span.size / full,
            "epoch": span.walk,
            "first": span.first,
            "size": span.end - span.first,
        }

        if self._loop.private is not None:  # its draw does not depend on its part of the batch
            claim["mine"] = float(batch.is_drawn)
        if self.has_skipped and self._loop.is_confidential:  # the sum of the others may have too few sets
            claim["mine"] = 0
        if more:
            claim["more"] = True
        if batch.cursor.at_end() and not sampler.feed.held:
            claim["last"] = True
        if span.owed:
            claim["owed"] = [position if walk == span.walk else -1 for walk, position in span.owed]
        is_main = self._loop.main is not None and sampler.feed.track is self._loop.main.feed.track
        if not is_main or (span.end > spec.count and not spec.set):
            claim["foreign"] = True
        return claim

    def _ballot(
        self, passes: Passes, weighing: Weighing, unit: float, thawed: list[int], changed: dict[int, torch.Tensor]
    ) -> Ballot:
        batches = self._loop.step.batches
        first = batches[0]
        flags = self.flags | weighing.flags
        if self.passes is None:
            self.flags = 0

        # A batch that is too small to divide is whole on every peer. That is right only if it has a term of its own.
        if len(batches) > 1 and weighing.terms == 1 and any(batch.whole for batch in batches):
            flags |= Flag.WHOLE

        # A single sample that came twice, for batch norm, has half the weight. That must not apply to another batch.
        if len(batches) > 1 and any(not batch.whole and batch.rows > batch.high - batch.low > 0 for batch in batches):
            flags |= Flag.WHOLE

        sampler = first.cursor.sampler
        identity = mix_numbers(sampler.feed.code, first.span, sampler.order.digest(first.span.walk), *thawed)
        companions = [(each.span, each.cursor.sampler.order.digest(each.span.walk)) for each in batches[1:]]
        pattern = mix_numbers(weighing.pattern, unit, *companions)
        return Ballot(passes.low, passes.high, passes.amount, int(flags), pattern, identity, buffers.digest(changed))

    def _rates(self) -> list[float]:
        rates = []
        for optimizer in self._state.optimizers:
            rates += [float(group.get("lr") or 0) for group in optimizer.param_groups]
        return rates

    def _weigh(self, key: str, loss: torch.Tensor | None, batch: Batch) -> Weighing:
        loop = self._loop
        samplers = [each.cursor.sampler for each in loop.step.batches]
        has_new_data = any(sampler.feed.name not in self.compared for sampler in samplers)
        if has_new_data:
            loop.record_data(samplers)
            self.compared.update(sampler.feed.name for sampler in samplers)

        may_consult = self._parts.peers > 1 and not samplers[0].order.spec.shard and not loop.is_confidential
        wants = has_new_data or (self.weigher.agreement(key).consults and not self._parts.is_undivided)
        data = loop.fingerprints_of(samplers) if has_new_data else {}

        def consult(opinion: Any) -> list[Any] | None:
            parts = self._stepper.gather(json.dumps([opinion, data]).encode())
            if parts is None or not all(part.startswith(b"[") for part in parts):
                return None
            answers = [json.loads(part) for part in parts]
            if not self._have_same_data([theirs for _, theirs in answers]):
                return None
            return [each for each, _ in answers]

        return self.weigher.weigh(
            key, loss, batch, None if loop.private else loop.step.stated, consult if may_consult and wants else None
        )

    def _have_same_data(self, everybody: list[dict[str, Any]]) -> bool:
        """Compares the fingerprints of each rank, by feed. Returns False if other peers leave because theirs differ."""
        for name in sorted(set().union(*everybody)):
            own = self._loop.board.fingerprints.get(name)
            found = [fingerprints.Fingerprint(**each[name]) if name in each else None for each in everybody]
            is_comparable = len({each.turns for each in found if each}) == 1
            if is_comparable and unlike.dismiss(self._stepper.link, found, fingerprints.difference, own.line if own else ""):
                return False

            for rank, theirs in enumerate(found):
                if own and theirs and not is_comparable:
                    fingerprints.compare(own, theirs, f"rank {rank}")
        return True

    def accept(self, reduction: Reduction, loss: torch.Tensor | None) -> float:
        """Adds the means to p.grad, and returns the loss of the whole batch. The script's loss gets that value too."""
        means = reduction.means
        assert means is not None
        batch = self._loop.step.batches[0]
        spec = batch.cursor.sampler.order.spec

        factor = reduction.factor if self._loop.private is None else 1.0
        if factor != 1:
            self.weigher.agreement(reduction.key).unit = reduction.amount / batch.span.size
        if "rates" in means:
            self._take_rates(means["rates"])

        total = float(means["loss"]) * factor
        if loss is not None and batch.high - batch.low < batch.span.size and not spec.shard:
            set_loss(loss, total, self._loop.retains_graph)

        # This comes last, since it runs the script's hooks, which may even make the update.
        self._stepper.accept(reduction, factor * self._loop.loss_scale, batch.span.size / (spec.shard or spec.batch))
        return total

    def _take_rates(self, rates: list[float]) -> None:
        own = self._rates()
        if not all(math.isclose(a, b, rel_tol=1e-6) for a, b in zip(own, rates)):
            text = (
                f"the learning rate is {own} here and {rates} on the oldest peer, so it depends on a value that differs "
                f"between peers, such as a local accuracy or the clock: compute it {advice.common_metrics()}"
            )
            if self._loop.options["strict"]:
                raise refusal(text)
            note_once(f"{text}. All peers use the learning rates of the oldest peer", topic="rates")

        remaining = iter(zip(own, rates))
        for optimizer in self._state.optimizers:
            for group, (mine, rate) in zip(optimizer.param_groups, remaining):
                if mine != rate:
                    group["lr"] = rate


def set_loss(loss: torch.Tensor, value: float, is_retained: bool = True) -> None:
    """Gives the script's loss a value. If its graph is retained, that may need the old memory as it is."""
    if is_retained or loss.dtype != torch.float32 or not loss.is_cpu or type(loss) is not torch.Tensor:
        loss.data = torch.full_like(loss, value)
    else:  # with cold caches an operation of torch would cost each step some 50 µs
        ctypes.c_float.from_address(loss.data_ptr()).value = value
