"""The loop of a peer that makes every step together with the others.

The ballots of a step show whether its mean is the gradient of one process. If it is not, because a peer has died or the
scripts have done different things, nobody updates, and all repeat the step; remedies.py decides how.
"""

from __future__ import annotations

import contextlib
import dataclasses
import time
import warnings
from collections.abc import Iterable
from typing import Any

import torch

from ..core import ballots, serial
from ..core.answers import Answer
from ..core.ballots import Flag
from ..core.batchnorm import Peers
from ..core.errors import Error, note, refusal
from ..core.model import Model
from ..core.same_bits import SameBits
from ..core.trials import VARIES_SEEDS
from . import carried, draws, source, stored
from .advice import advice
from .finishing import Finishing
from .iterators import Iterators
from .loop import Backward
from .member import Member
from .mixing import MixingWatch
from .patches import share_clipping, watch_activations, watch_zero_grad
from .place import Here, Site
from .private import SKIPS_PRIVATE
from .reducer import Reducer, Reduction
from .remedies import Action, Division, Remedies
from .repeat import Repeat, Undo, inspect_loop
from .samplers import Batch, Cursor, Span
from .snapshots import Snapshot, copies_by_number, only_data, restore_variables
from .state import Mark, Unfinished
from .variables import Roots
from .weigher import Agreement, Weigher

# A model with fewer parameters is copied in the first steps of a loop, in case these have several backward passes.
CHEAP_TO_COPY = 1 << 26


@dataclasses.dataclass
class Record:
    """What has happened in the last step that the peer has heard of.

    Attributes:
        arrays: The tensors that the script may change before its backward pass, as they were at its start.
        before: The gradients before its first backward pass.
        rollback: The state at that time, if the step may need to be repeated after an update.
        late: Its collectives after the first backward pass.
        mark: The Mark before it.
        dropped: What the script gets back at its end, if the batch is left out.
    """

    site: str = ""
    arrays: Snapshot | None = None
    before: dict[int, torch.Tensor] = dataclasses.field(default_factory=dict)
    rollback: Undo | None = None
    late: int = 0
    is_accepted: bool = False
    is_settled: bool = False
    mark: Mark | None = None
    dropped: tuple[Undo, Roots] | None = None
    losses: list[float] = dataclasses.field(default_factory=list)
    gathered: list[list[torch.Tensor]] = dataclasses.field(default_factory=list)


class TogetherLoop(Member):
    """A Member whose steps are those of one process.

    Attributes:
        peers: Among how many the batches are divided. Unlike size, it also changes within a repeated step.
    """

    def __init__(self, model: Model, optimizers: list[torch.optim.Optimizer], program: str, average_buffers: bool) -> None:
        self.record = Record()
        self._repeat: Repeat | None = None
        self._finishing: Finishing | None = None
        super().__init__(model, optimizers, program)

        self.peers = self.size
        self.mixing = MixingWatch(self._own_rows)
        weigher = Weigher({p.numel() for p in model.names}, self.mixing)
        self.reducer = Reducer(self, self, weigher)
        self.remedies = Remedies(self, self, weigher, lambda: self.record.rollback is not None, average_buffers)
        self._own_rank = self.rank
        self._shares: tuple[int, ...] = ()  # none: this peer has no part
        self._holders: list[int] = []  # those of Sets, in the view of the shares
        self._is_divided = False  # the shares are of the current view
        self._same_bits: SameBits | None = None
        self._late: dict[str, int] = {}  # the most of Record.late, by site
        self._steps_at: dict[str, int] = {}
        self._divided_at: set[str] = set()  # the sites that have trained on a divided batch
        self._pass_loop: tuple[Cursor, Iterators] | None = None
        self._last_part = (0, 0)  # the rows of this peer and of all in the last step
        watch_zero_grad(self._before_zeroing)
        share_clipping(self.stepper.host)
        watch_activations(self.state.gradients.hooks)

    @property
    def is_undivided(self) -> bool:
        """Whether every peer computes the whole batch."""
        return self.remedies.is_undivided or self.remedies.attempt.division is Division.WHOLE

    def notes(self) -> dict[str, Any]:
        return {
            **super().notes(),
            "agreements": {key: vars(each) for key, each in self.reducer.weigher.agreements.items()},
            "compared": sorted(self.reducer.compared),
            "undivided": self.remedies.is_undivided,
            "buffers_checked": self.remedies.buffers_checked,
            "parts": self.remedies.has_trained_on_part,
            "late": self._late,
            "draws": [sorted(self.draws.own), self.draws.cleared],
            "private": self.state.mark.moment and carried.hidden_state(self.state.mark.moment, *self._last_part),
        }

    def take_notes(self, notes: dict[str, Any]) -> None:
        super().take_notes(notes)
        if notes.get("private"):
            remedy = advice.with_gather(
                "keep it for the whole batch with ring.gather, and take this peer's part from the result in each step",
                "reset it for each batch",
            )
            raise refusal(
                f"{notes['private']} is carried from batch to batch but covers only one peer's samples, so it cannot be "
                f"resumed: {remedy}"
            )
        self._late = notes.get("late", {})
        own, self.draws.cleared = notes.get("draws", ([], {}))
        self.draws.own = set(own)
        self.remedies.end_step()

        # A script may have been edited since its checkpoint, so a resumed run finds these out again.
        if self.options["newcomer"] or self.state.has_stepped:
            self.reducer.weigher.agreements = {key: Agreement(**each) for key, each in notes.get("agreements", {}).items()}
            self.reducer.compared = set(notes.get("compared", ()))
            self.remedies.is_undivided = notes.get("undivided", False)
            self.remedies.has_trained_on_part = notes.get("parts", False)
            self.remedies.buffers_checked |= notes.get("buffers_checked", False)

    # The start of a step.

    def batch_scale(self) -> int:
        return self.size if self.options["scale"] else 1

    def compares_data_in_step(self) -> bool:
        return not self.options["newcomer"] and self.main is not None and not self.main.order.spec.shard

    def entered(self, answer: Answer) -> None:
        if self.arrival.is_behind and not self.options["newcomer"]:  # the script may fetch ahead before it has arrived
            self._ask_for_step()

    def begin_step(self, here: Here, cursor: Cursor | None) -> None:
        if self.record.dropped is not None:
            self._undo_dropped(here)
        if self._repeat is None:
            super().begin_step(here, cursor)
            return
        if not self._repeat.arrives(here, cursor):
            self.step.muted = True
            return

        if not self._repeat.is_pass:
            self.draws.rewind()
        self.step.start = self._repeat.start
        self._repeat = None
        self.output.mute(False)
        if cursor is not None and not cursor.started:
            self._start(cursor, here)
        self._prepare()

    def synchronise(self, here: Here, cursor: Cursor | None) -> None:
        state = self.state
        start = self.step.start
        assert start is not None
        self.step.muted = False
        self._ask_for_step(ends_epoch=start.place.ends)
        if self.arrival.is_behind:
            return

        if self._shares:
            self.rank, self.size = self._own_rank, self.peers
        if start.place.ends:
            self._end_loop()
        else:
            state.buffers.begin_step(start.buffers)
            self._prepare()

    def _ask_for_step(self, abandons: bool = False, ends_epoch: bool = False) -> None:
        division = self.stepper.begin(abandons, ends_epoch)
        self._is_divided = bool(division.shares)
        if self._is_divided:
            self._shares = division.shares
            self._own_rank = division.rank
            self._holders = self.sets.holders
            self.peers = len(self._shares)
        self.reducer.flags = 0
        self.reducer.passes = None

    def _prepare(self) -> None:
        assert self.step.start is not None
        self.record = Record(self.step.start.site.name, mark=self.state.mark)
        if self.peers > 1:
            self.record.arrays = self.state.copy_arrays(everything=self._steps_at.get(self.record.site, 0) < 4)
            passes = self.reducer.passes
            self.state.seeds.begin_step(self.steps, self._own_rank, passes.high if passes else 0)
            self.draws.begin_step(self.steps, self._own_rank, passes.high if passes else 0)
            if self.record.site not in self._divided_at and self._may_watch(self.step.start.site):
                self.mixing.start()
        elif VARIES_SEEDS:
            self.state.seeds.begin_step(self.steps)
            self.draws.begin_step(self.steps)
        if self.stepper.is_mixed:
            self._same_bits = SameBits()
            self._same_bits.start()

    def _may_watch(self, site: Site) -> bool:
        """Returns whether to watch the first step of a loop. torch.compile would compile everything twice."""
        if self.private is not None:  # it has a watch of its own
            return False
        if not site.loops or self.is_undivided or any(hasattr(module, "_orig_mod") for module in self.model.modules()):
            return False
        files = {level.code.co_filename for level in site.levels if level.is_script}
        return not any(source.mentions(file, "torch", "compile") for file in files)

    def _own_rows(self) -> int:
        batch = self.current_batch()
        return batch.rows if batch and not batch.whole else 0

    def _end_loop(self) -> None:
        self.state.seeds.end_loop()
        self.draws.end_step()
        if self.peers > 1 and not self.stepper.is_open:
            self.state.buffers.level_statistics()
        self.state.freeze()

    def reload(self, common: bytes, healed: bool) -> None:
        state = self.state
        pending = stored.load_common(state, common, settings=healed and self.state.mark.moment is self.step.start)
        state.buffers.take_shared()
        if healed:
            state.buffers.agree()
            state.gradients.adopt(pending)
        if state.mark.moment is not None:
            state.mark = Mark(self.state.refreshed(state.mark.moment), unfinished=state.mark.unfinished)

    # Dividing batches.

    def divide(self, batch: Batch) -> list[int]:
        if self.own_set is not None:
            return self._divide_set(batch)

        feed = batch.cursor.sampler.feed
        size = batch.span.size
        lead = self.holding[0].held[-1] if self.holding[0] is not feed else None

        # A loop that may not train at all gets whole batches until it does.
        is_new = not batch.cursor.trains and lead is None and self.has_trained and not feed.track.used
        batch.whole = bool(self.step.passed) or self.is_undivided or (is_new and batch.site.direct)
        if batch.whole and lead is None:
            self.mixing.stop()
        if self.arrival.is_behind and not self.arrival.is_due(batch):
            return batch.cursor.samples(batch.span, 0, size) if self.step.passed or batch.whole else self.filler(batch, 2)

        if lead is not None:
            batch.whole = lead.whole or self._smallest_part(lead) * size < lead.span.size
            batch.low, batch.high = (offset * size // lead.span.size for offset in (lead.low, lead.high))
        elif batch.whole:
            batch.high = size if self._shares and self._own_rank == 0 else 0
        else:
            batch.low, batch.high = self._next_offsets(batch)

        if batch.whole:
            return batch.cursor.samples(batch.span, 0, size)
        return self._samples(batch.cursor, batch.span, batch.low, batch.high)

    def _divide_set(self, batch: Batch) -> list[int]:
        """Is divide for a named set, whose peers never have a whole batch."""
        cursor = batch.cursor
        if self.step.passed:  # the loop may not train at all, and then wants all samples of the set
            batch.low, high = cursor.order.window(batch.span)
            batch.high = high if self._holders[:1] == [self._own_rank] else batch.low
            return cursor.samples(batch.span, batch.low, high)
        if self.arrival.is_behind and not self.arrival.is_due(batch):
            return self.filler(batch, 2)

        batch.low, batch.high = self._next_offsets(batch)
        if self.private is not None:
            batch.is_drawn = self._own_rank in self._holders and self._is_divided
            batch.high = batch.high if batch.is_drawn else batch.low
            return self.private.begin_step(self.private.draw(batch.span, self._division()) if batch.is_drawn else [])
        return self._samples(cursor, batch.span, batch.low, batch.high)

    def _division(self) -> tuple[int, ...]:
        return self._own_rank, *self._holders

    def _next_offsets(self, batch: Batch) -> tuple[int, int]:
        done = self.reducer.passes.high if self.reducer.passes else 0
        return next(each for each in self._passes(batch.cursor, batch.span) if each[0] >= done)

    def _samples(self, cursor: Cursor, span: Span, low: int, high: int) -> list[int]:
        return self.computable(cursor.samples(span, low, high) if low < high else cursor.filler(span, 1))

    def _offsets(self, cursor: Cursor, size: int, shares: tuple[int, ...]) -> list[int]:
        is_probe = self.remedies.attempt.division is Division.PROBE
        return ballots.cut(size, shares, cursor.sampler.order.spec.shard or 1, is_probe)

    def _passes(self, cursor: Cursor, span: Span) -> list[tuple[int, int]]:
        """Returns the offsets between which this peer computes a batch, in each pass."""
        if not self._shares:
            return [(0, 0)]
        if self.own_set is None:
            low, high = self._offsets(cursor, span.size, self._shares)[self._own_rank : self._own_rank + 2]
        else:
            low, high = self._part_of_set(cursor, span)

        most = cursor.sampler.order.spec.shard or span.size
        return [(first, min(first + most, high)) for first in range(low, high, most)] or [(low, high)]

    def _part_of_set(self, cursor: Cursor, span: Span) -> tuple[int, int]:
        if self._own_rank not in self._holders:
            return 0, 0
        first, end = cursor.order.window(span)

        # No sample can move to another set, so a probe leaves one out. The step is repeated after it anyway.
        if self.remedies.attempt.division is Division.PROBE and end - first > 1:
            end -= 1

        shares = tuple(self._shares[rank] for rank in self._holders)
        offsets = self._offsets(cursor, end - first, shares if any(shares) else (1,) * len(shares))
        place = self._holders.index(self._own_rank)
        return first + offsets[place], first + offsets[place + 1]

    def _smallest_part(self, batch: Batch) -> int:
        offsets = self._offsets(batch.cursor, batch.span.size, self._shares or (1,))
        return min(high - low for low, high in zip(offsets, offsets[1:]) if high > low)

    def upcoming(self, cursor: Cursor, count: int) -> list[list[int]]:
        held = cursor.sampler.feed.held
        rest = []
        if held and not cursor.reads and not held[-1].whole:
            batch = held[-1]
            passes = [each for each in self._passes(cursor, batch.span) if each[0] >= batch.high > batch.low]
            rest = [self._samples(cursor, batch.span, *each) for each in passes]
        return rest + super().upcoming(cursor, count)

    def predict(self, cursor: Cursor, span: Span) -> list[list[int]]:
        if self.step.passed or self.remedies.is_undivided:
            return [samples for samples in super().predict(cursor, span) if samples]
        if self.arrival.is_behind:
            return [self.computable(cursor.filler(span, 2))]
        if self.private is not None:
            return [self.private.predict(span, self._division()) or [0]]

        lead = self.holding[0].held[-1] if self.holding else None
        if lead is not None and lead.cursor is not cursor:
            return [self._samples(cursor, span, *(offset * span.size // lead.span.size for offset in (lead.low, lead.high)))]
        return [self._samples(cursor, span, *each) for each in self._passes(cursor, span)]

    def current_batch(self) -> Batch | None:
        """Returns the batch that the script is computing."""
        if self.step.batches:
            return self.step.batches[0]
        if not self.holding:
            return None
        feed = self.holding[0]
        return feed.held[-1] if feed.trained_at is not None and not feed.looks_ahead else feed.held[0]

    # Backward passes.

    def train(self, run: Backward, loss: torch.Tensor | None) -> None:
        gradients = self.state.gradients
        if self._finishing is not None:
            self._finishing.backward(run, loss)
        elif self.step.muted:
            gradients.discard(run)
        elif self.record.is_settled:
            self.refuse("backward is called after ring.sum for the same batch: evaluate after the last backward pass")
        else:
            try:
                self._reduce(run, loss)
            except Error as error:
                self.leaving.refused = error
                raise

        self.leaving.changed_at = time.monotonic()
        if self._same_bits is not None:
            self._same_bits.active = True

    def skip(self, here: Here) -> None:
        if self.step.muted or self._finishing is not None:
            return
        if self.private is not None:
            self.refuse(SKIPS_PRIVATE)
        if self.reducer.passes is not None:
            self.refuse(
                "with shard= the script must not skip only a part of a batch: "
                "base the condition on ring.steps, or remove shard="
            )

        self.reducer.flags |= Flag.SKIPPED
        if self.step.start is not None and self.state.buffers.capture().equals(self.step.start.buffers):
            self.reducer.flags |= Flag.UNCHANGED
        self._reduce(lambda: None, None)

    def _reduce(self, run: Backward, loss: torch.Tensor | None) -> None:
        record = self.record
        batch = self.step.batches[0]
        spec = batch.cursor.sampler.order.spec
        if self.step.backwards:
            self.state.gradients.release_kept()
            self._expect_late()
        else:
            self._begin_reducing(batch)

        if spec.shard and (self.step.backwards or len(self.step.batches) > 1 or self.holding):
            self.refuse(
                "with shard= a step can have only one batch and one backward pass: add the losses up, or remove shard="
            )
        more = bool(spec.shard) and not batch.whole and batch.high < self._passes(batch.cursor, batch.span)[-1][1]
        if more and self.reducer.has_skipped:
            batch.high = self._passes(batch.cursor, batch.span)[-1][1]
            more = False

        if self.peers > 1 and not batch.whole and self.draws.suspects(batch.rows):
            self._suspect_draws(batch)

        reduction = self.reducer.reduce(run, loss, more)
        record.late += bool(self.step.backwards)
        if more:
            self._next_pass(reduction)
            return

        # The peer has replaced this script's state, so its gradient does not count.
        while reduction.means is None and not self.stepper.is_open and not self.arrival.is_behind:
            batch.high = batch.low
            batch.is_drawn = False
            reduction = self.reducer.reduce(lambda: None, None)
        if self.arrival.is_behind:
            self._mute(reduction.unused)
            return

        if self._act(self.remedies.choose(reduction), reduction.unused if batch.high > batch.low else []):
            record.losses.append(self.reducer.accept(reduction, loss))
            self.loss = record.losses[0]

    def _suspect_draws(self, batch: Batch) -> None:
        if not self.is_confidential:
            self.reducer.flags |= draws.FLAG
        elif self.rank:  # a ballot would tell the other sites about this one's samples
            self.draws.give_up(batch.rows)

    def _begin_reducing(self, batch: Batch) -> None:
        record = self.record
        left = list(self.state.gradients.leave_buffers(self.reducer.has_skipped))
        record.before = self.state.gradients.set_aside(left)
        self._last_part = batch.rows, batch.span.size
        if self.peers == 1:
            return

        if self.step.start is not None:
            self.state.note_early_changes(self.step.start)
        made = self._steps_at.get(record.site, 0)
        if made == 0:
            self.check_batch_norm()
        if self._late.get(record.site) or (made < 2 and sum(p.numel() for p in self.model.trained) < CHEAP_TO_COPY):
            record.rollback = Undo(self.state.snapshot(constants=made < 2), copies_by_number(record.before))

    def _expect_late(self) -> None:
        record = self.record
        self._late[record.site] = max(self._late.get(record.site, 0), record.late + 1)

    def _act(self, action: Action, unused: list[int]) -> bool:
        """Carries out a remedy, and returns whether the script gets the means."""
        record = self.record
        if action is Action.REPEAT:
            self._repeat_step(unused)
            return False

        record.is_accepted = True
        if action is Action.DROP:
            here = Here()
            record.dropped = self._undo(here, self.state.gradients.current()), self.state.roots(here)
            self._mute(unused)
        return action is Action.ACCEPT

    def _undo(self, here: Here, gradients: dict[int, torch.Tensor]) -> Undo:
        self.draws.end_step()
        self.state.look(here)
        self.must_look = True
        tensors = self.state.snapshot()
        for optimizer in self.state.all_optimizers():
            tensors.add_optimizer(optimizer)
        return Undo(tensors, copies_by_number(gradients))

    def _mute(self, unused: list[int], quietly: bool = True) -> None:
        self.step.muted = True
        self.state.gradients.show_zeros(unused)
        if quietly:
            self.output.mute(True)
        warnings.filterwarnings("ignore", r"Detected call of `lr_scheduler\.step\(\)` before")

    def _repeat_step(self, unused: list[int]) -> None:
        here = Here()
        record = self.record
        found = self.remedies.take_iterators()
        rollback = record.rollback if self.step.backwards else None

        # The earlier copies have only what is known to change. The rest of this step may change more, so all is copied.
        with contextlib.ExitStack() as earlier:
            if rollback is not None:
                earlier.enter_context(rollback.tensors.in_place())
            if record.arrays is not None:
                earlier.enter_context(record.arrays.in_place())
            undo = self._undo(here, rollback.gradients if rollback else record.before)

        record.is_accepted = False
        self.state.gradients.drop_unkept()
        with undo.tensors.in_place():
            self._ask_for_step(abandons=True)
        if not self.arrival.is_behind:  # otherwise some peers have completed the step
            self._repeat = Repeat(self.state, here, found, undo)
        self._mute(unused)

    def _next_pass(self, reduction: Reduction) -> None:
        here = Here()
        cursor = self.step.batches[0].cursor
        found = inspect_loop(
            self.step, here, self._pass_loop[1] if self._pass_loop and self._pass_loop[0] is cursor else None
        )
        if found.obstacle:
            self.refuse(f"with shard= the loop must be able to repeat a batch, but {found.obstacle}: remove shard=")
        self._pass_loop = cursor, found

        tensors = self.state.snapshot(weights=self.state.by_hand, constants=False)
        self._repeat = Repeat(self.state, here, found, Undo(tensors, self.record.before), is_pass=True)
        self._mute(reduction.unused, quietly=False)

    def _undo_dropped(self, here: Here | None) -> None:
        assert self.record.dropped is not None
        undo, roots = self.record.dropped
        self.record.dropped = None
        undo.tensors.restore(only_data)
        if here is not None:
            restore_variables(roots, self.state.roots(here), here, only_data)
        self.state.gradients.adopt(undo.gradients)
        self.output.mute(False)

    # The rest of a step.

    def may_update(self, optimizer: torch.optim.Optimizer) -> bool:
        record = self.record
        if self._finishing is not None:
            return self._finishing.may_update()
        if self.step.muted:
            return False

        mark = self.state.mark
        if (not self.step.batches or record.is_settled) and mark.stored is None:
            self.state.freeze()
            if mark.tensors is not None:
                mark.tensors.add_optimizer(optimizer)
        elif record.rollback is not None:
            if record.late < self._late.get(record.site, 0) or self._steps_at.get(record.site, 0) < 2:
                record.rollback.tensors.add_optimizer(optimizer)
            else:
                record.rollback = None
        return True

    def _before_zeroing(self, parameters: Iterable[torch.Tensor]) -> None:
        if self.has_trained and (self.step.updates or not self.step.backwards):
            self.state.gradients.before_zeroing(parameters)

    def _has_others(self) -> bool:
        """Returns whether other peers have the rest of the batch that the script is computing."""
        batch = self.current_batch()
        is_live = not self.step.muted and self._finishing is None and not self.record.is_settled and self.link.task is None
        return batch is not None and is_live and not batch.whole and (self.peers > 1 or batch.rows != batch.span.size)

    def sharers(self) -> Peers | None:
        if self.step.order and torch.is_grad_enabled():
            self._before_forward()
        batch = self.current_batch()
        if batch is None or not self._has_others() or (self.step.updates and not torch.is_grad_enabled()):
            return None
        if self.is_confidential:
            self.refuse(
                "SyncBatchNorm would reveal each site's batch statistics to the other sites: use GroupNorm or LayerNorm"
            )
        if batch.cursor.sampler.order.spec.shard:
            self.refuse("SyncBatchNorm needs the whole batch at once: remove shard=")
        return self.reducer

    def gather(self, tensors: list[torch.Tensor], dim: int) -> list[torch.Tensor]:
        batch = self.current_batch()
        if batch is None or self.link.task is not None:
            return tensors
        if self.own_set is not None:
            self.refuse("ring.gather would send values of single samples to other sites: use ring.sum(…, set=…)")
        if self._finishing is not None:
            return self._finishing.gather(tensors)
        if any(tensor.shape[dim] != batch.rows for tensor in tensors):
            shapes = ", ".join(str(tuple(tensor.shape)) for tensor in tensors)
            self.refuse(
                f"ring.gather: dimension {dim} of {shapes} does not match this peer's {batch.rows} samples: "
                "pass the batch dimension as dim="
            )
        if batch.cursor.sampler.order.spec.shard or self.record.is_settled:
            self.refuse(
                "ring.gather needs all peers to be at the same batch: remove shard=, and call ring.gather before ring.sum"
            )

        whole = self._gather_rows(tensors, dim, batch) if self._has_others() else None
        if whole is None:  # the script needs something of the right shape, whether or not this step counts
            rows = torch.arange(batch.span.size) % batch.rows
            whole = [tensor.index_select(dim, rows.to(tensor.device)) for tensor in tensors]
        self.record.gathered.append(whole)
        return whole

    def _gather_rows(self, tensors: list[torch.Tensor], dim: int, batch: Batch) -> list[torch.Tensor] | None:
        if self.step.backwards:
            self._expect_late()
            self.record.late += 1
        own = [tensor.narrow(dim, 0, batch.high - batch.low) for tensor in tensors]
        packed = self.stepper.gather(serial.dumps((batch.low, own))) or []
        parts = sorted((serial.loads(each, (0, own)) for each in packed if each.startswith(b"{")), key=lambda part: part[0])
        parts = [part for _, part in parts if part[0].shape[dim]]

        if sum(part[0].shape[dim] for part in parts) == batch.span.size:
            return [torch.cat(each, dim) for each in zip(*parts)]
        if self.step.backwards:
            self._act(self.remedies.after_break(), [])
        else:
            self.reducer.flags |= Flag.SPOILED
        return None

    # The end of a step.

    def end_step(self) -> None:
        record = self.record
        if self.private is not None:  # its trace would follow all that this method does
            self.private.stop_following()
        if self._same_bits is not None:
            self._same_bits.stop()
            self._same_bits = None
        self.mixing.stop()
        self.draws.end_step()
        if self.step.backwards and not self.step.muted:
            self.stepper.host.end_step()
        if self._repeat is not None:
            self.step.batches = []  # it does not count
        elif self._finishing is not None and self.step.batches:
            self._end_finishing()
        elif self.step.batches and record.is_accepted:
            self.state.counted = not record.is_settled
            self._steps_at[record.site] = self._steps_at.get(record.site, 0) + 1
            if self.step.backwards and self.peers > 1 and not self.step.batches[0].whole:
                self._divided_at.add(record.site)
            self.remedies.end_step()

        self.state.gradients.carry()
        super().end_step()

    def finish_step(self, unfinished: Unfinished) -> None:
        self._finishing = Finishing(self.state, unfinished)

    def _end_finishing(self) -> None:
        if self._finishing is not None and self._finishing.is_due():
            self._finishing.end()
            self._finishing = None
            self.record.is_settled = True

    def leave_loop(self) -> None:
        self._pass_loop = None
        if not self.peer.is_open() or self.peer.waiting or self.leaving.is_torn:
            return
        if self._repeat is not None:
            self.leaving.refused = self._repeat.escaped()
            return

        self._mark_step()
        self.end_step()
        if not self.arrival.is_behind:
            self._end_loop()

    def _mark_step(self) -> None:
        """Makes the current step that of the Mark, though the script has not come to its next batch."""
        record = self.record
        start = self.step.start
        self.draws.end_step()
        self._end_finishing()
        if record.dropped is not None:
            self._undo_dropped(None)
        if self.step.batches and record.is_accepted and not record.is_settled and start is not None:
            record.is_settled = True
            self.state.has_stepped = True
            self.state.mark_unfinished(start, Unfinished(self.step.updates, [], record.losses, record.gathered))
            self.publish(start.place, at_once=True)

    def settle(self) -> None:
        self._mark_step()
        self.state.freeze()
        self.stepper.is_open = False

    def can_sum(self) -> bool:
        return self._repeat is None and self.reducer.passes is None

    def undo_partial_step(self) -> bool | None:
        record = self.record
        self.draws.end_step()
        if self._repeat is not None:
            self._repeat.undo_tensors()
        if not self.stepper.is_open:
            return False
        if not record.is_accepted:
            return True
        if record.late >= self._late.get(record.site, 0) and self.leaving.refused is None:
            return False
        if record.rollback is None or record.mark is None:
            return None

        record.rollback.tensors.restore(only_data)
        record.is_accepted = False
        self.state.mark = record.mark
        return True

    def check_end(self) -> None:
        if self._repeat is not None:
            raise self._repeat.escaped()
        owed = sum(len(track.owed) for track in self.tracks.values())
        if owed:
            note(
                f"training ended before the {owed} samples of the lost peer could move into a later batch, so they were "
                "not trained on"
            )
