"""The loop of a peer that takes local steps, with -local. That is another training than that of one process, by choice.

It maps the passes of core/rounds.py to the samples of the script's first sampler. The gradients stay with torch, unless a
step has several passes.
"""

from __future__ import annotations

import dataclasses
import warnings
from collections.abc import Iterable
from typing import Any

import torch

from ..core import answers, ballots
from ..core.model import Model
from ..core.rounds import DealtRounds, thawed_name
from . import stored
from .loop import READS_STREAM, Backward, number
from .member import Member
from .place import Here, Site
from .private import SKIPS_PRIVATE
from .samplers import STREAM, Batch, Cursor, Order, Span, Spec
from .snapshots import only_data
from .streams import Window


class LocalLoop(Member):
    """A Member that updates with its own gradients."""

    def __init__(self, model: Model, optimizers: list[torch.optim.Optimizer], program: str) -> None:
        self._is_idle = False  # the current step has no update, though the script calls for one
        self._gradients: dict[int, torch.Tensor] = {}  # those from before such a step
        super().__init__(model, optimizers, program)
        self._rounds = DealtRounds(self.stepper, self.state.gradients, self.state.buffers)
        self._plans = self._rounds.plans

    def notes(self) -> dict[str, Any]:
        return {**super().notes(), "local": True}

    def new_order(self, spec: Spec, custom: Iterable[Any] | Window | None, site: Site) -> Order:
        if spec.privacy is not None:  # with shard each local step goes through the peer, which adds the noise
            spec = dataclasses.replace(spec, shard=spec.batch)
        return super().new_order(spec, custom, site)

    def _is_main(self, cursor: Cursor) -> bool:
        return self.main is not None and cursor.sampler.feed.track is self.main.feed.track

    def is_at_end(self, cursor: Cursor) -> bool:
        return False  # only the peer knows

    def begin_step(self, here: Here, cursor: Cursor | None) -> None:
        if cursor is not None and self._plans and self._is_main(cursor):
            self._trim_plan(cursor)

        # Nobody reads the state within a series of plain steps, so it is not captured there.
        is_plain = cursor is not None and cursor.trains and here.site.header and not cursor.sampler.order.spec.shard
        if not (is_plain and self._plans and "positions" in self._plans[0]) or self.arrival.is_behind:
            super().begin_step(here, cursor)

        # Peers take different numbers of steps, so one may have more than a schedule expects.
        for each in self.kept:
            if isinstance(each, torch.optim.lr_scheduler.OneCycleLR):
                each.last_epoch = min(each.last_epoch, each.total_steps - 1)

    def synchronise(self, here: Here, cursor: Cursor | None) -> None:
        start = self.step.start
        assert start is not None
        self.step.muted = False
        if cursor is None or not self._is_main(cursor):
            return

        if not self._plans:
            answer = self._rounds.fetch(start.place.passes)
            self.take_rank(answer)
            self.steps = answer.get("steps", 0)
        if not self._plans:
            self.state.seeds.end_loop()
            self.state.freeze()
        elif self.size > 1:
            self.state.seeds.begin_step(self.steps, self.rank, cursor.index)
            self.draws.begin_step()

    def _trim_plan(self, cursor: Cursor) -> None:
        """Removes the positions beyond the end of a stream from the next plan."""
        order = cursor.order.own
        plan = self._plans[0]
        if order.spec.count != STREAM:
            return

        planned = plan.pop("positions", [])
        end = order.reach(plan["epoch"], planned[-1] + 1) if planned else 0
        existing = [position for position in planned if position < end]
        if existing:
            plan["positions"] = existing
            plan["weight"] *= len(existing) / len(planned)
        self.link.extra.update(order.news(plan["epoch"]))

    def reload(self, common: bytes, healed: bool) -> None:
        stored.load_common(self.state, common)
        if healed:
            self.state.buffers.take_shared()

    def deal(self, cursor: Cursor, here: Here) -> list[int] | None:
        if (
            self.arrival.is_behind
            or not self._is_main(cursor)
            or any(feed is not cursor.sampler.feed for feed in self.holding)
        ):
            return super().deal(cursor, here)

        spec = cursor.sampler.order.spec
        if self.step.passed or self.holding:  # the loop may not train at all, and gets the samples that it has not had
            if spec.count == STREAM:
                self.refuse(READS_STREAM)
            if cursor.index == 1:
                cursor.unread = sorted(set(range(spec.count)).difference(self._samples(cursor, self._plans[0])))
            if not cursor.unread:
                self.drop_held()
                return self.finish(cursor, here)
            samples = cursor.unread[: spec.shard or spec.batch]
            del cursor.unread[: len(samples)]
        elif self._plans:
            self._trim_plan(cursor)
            cursor.walk = self._plans[0]["epoch"]
            samples = self._samples(cursor, self._plans[0])
            if self.private is not None:
                self.private.begin_step(self._plans[0].get("positions", []))
        else:
            cursor.trains = True
            return self.finish(cursor, here)

        cursor.index += 1
        self.hold(Span(cursor.walk, 0, len(samples)), cursor, here).rows = len(samples)
        return samples

    def _samples(self, cursor: Cursor, plan: answers.Pass) -> list[int]:
        walk = plan["epoch"]
        order = cursor.order.own
        if order.spec.set and "positions" not in plan:
            return self.computable(cursor.order.spare_samples(1))
        if self.private is not None:
            return list(plan["positions"])  # the samples themselves
        if order.spec.custom and order.length(walk) != order.spec.count:
            self.refuse("with -local a sampler must draw as many samples as the data set has: run without -local")

        positions = plan.get("positions", [0])
        if positions[-1] - positions[0] == len(positions) - 1:
            return self.computable(cursor.between(walk, positions[0], positions[-1] + 1))
        return [cursor.between(walk, position, position + 1)[0] for position in positions]

    def divide(self, batch: Batch) -> list[int]:
        if self.step.passed or (len(self.holding) == 1 and not self._is_main(batch.cursor)):
            return super().divide(batch)
        if self.arrival.is_behind:
            return self.filler(batch, 2)
        batch.low, batch.high = ballots.cut(batch.span.size, (1,) * self.size)[self.rank : self.rank + 2]
        return self.computable(batch.cursor.samples(batch.span, batch.low, batch.high)) or self.filler(batch)

    def upcoming(self, cursor: Cursor, count: int) -> list[list[int]]:
        if cursor.reads or self.arrival.is_behind or not self._is_main(cursor) or not self._plans:
            return super().upcoming(cursor, count)

        plans = list(self._plans)[1 : count + 1]
        if len(plans) < count:
            later = self.link.ask("ahead", count=count * len(self._plans[0].get("positions", [0]))).get("samples", ())
            plans += [{"epoch": cursor.walk, **({"positions": positions} if positions else {})} for positions in later]
        return [self._samples(cursor, plan) for plan in plans]

    def train(self, run: Backward, loss: torch.Tensor | None) -> None:
        step = self.step
        gradients = self.state.gradients
        if step.muted:
            gradients.discard(run)
            return
        if self.holding or not self._is_main(step.batches[0].cursor) or not self._plans:
            self.refuse(
                "with -local the script must train on its first sampler, and must not prefetch batches: run without -local"
            )
        if name := thawed_name(gradients):
            self.refuse(
                f"{name} was frozen at ringrun.join, but is trained now: "
                "with -local, call ringrun.join first and freeze it afterwards"
            )

        if self.rank and step.start is not None:  # the peers are at different steps, so there can be no probe
            self.draws.give_up(step.batches[0].rows)

        self._drop_copies()
        plan = self._plans[0]
        if step.batches[0].cursor.sampler.order.spec.shard:
            self._add_pass(run, loss)
        elif "positions" in plan:
            super().train(run, loss)
            if not step.backwards:
                self._rounds.count(self.loss)
        else:
            self._idle(gradients.current())
            gradients.discard(run)

    def _drop_copies(self) -> None:
        """Frees the copies from the end of the last epoch. Once a round has a step, the peer reads the present weights."""
        mark = self.state.mark
        if mark.tensors is not None and mark.stored is None:
            mark.tensors = None
            self.stepper.host.heap.trim()

    def _add_pass(self, run: Backward, loss: torch.Tensor | None) -> None:
        if self.step.backwards:
            self.refuse("with shard= a step can have only one backward pass: add the losses up, or remove shard=")
        gradients = self.state.gradients
        before = gradients.leave_buffers()
        self.state.mark.fresh = True  # the peer is to read this peer's own weights
        mean = self._rounds.add_pass(run, number(loss), before)
        if mean is not None:
            self.loss = mean
        else:
            self._idle(before)
            gradients.show_zeros()

    def _idle(self, gradients: dict[int, torch.Tensor]) -> None:
        self.step.muted = True
        self._is_idle = True
        self._gradients = {i: gradient.clone() for i, gradient in gradients.items()}  # the step may zero the originals
        warnings.filterwarnings("ignore", r"Detected call of `lr_scheduler\.step\(\)` before")

    def skip(self, here: Here) -> None:
        if self.private is not None and not self.step.muted:
            self.refuse(SKIPS_PRIVATE)
        if not self.step.muted and self._plans and self.step.batches[0].cursor.sampler.order.spec.shard:
            self._add_pass(lambda: None, None)

    def end_step(self) -> None:
        step = self.step
        has_plan = bool(step.batches) and (self._is_idle or not step.muted) and bool(self._plans)
        if self._is_idle and step.start is not None:
            step.start.objects.restore_mappings(only_data)
            self.state.gradients.adopt(self._gradients)
            self.steps -= 1
        self._is_idle = False

        if has_plan:
            self._rounds.end_pass()
            self.state.counted = not self.arrival.is_behind
            if step.batches[0].cursor.sampler.order.spec.shard:
                self.state.gradients.carry()
        super().end_step()

    def gather(self, tensors: list[torch.Tensor], dim: int) -> list[torch.Tensor]:
        remedy = "use ring.sum(…, set=…)" if self.has_own_data else "run without -local"
        self.refuse(f"ring.gather needs all peers to be at the same batch: {remedy}")
        return tensors

    def can_sum(self) -> bool:
        return self._rounds.has_ended or self.main is None

    def settle(self) -> None:
        if not self._rounds.has_ended and self.main is not None:
            self.end_step()
            self.state.mark.fresh = True
            self.link.extra.update(self._rounds.report())
