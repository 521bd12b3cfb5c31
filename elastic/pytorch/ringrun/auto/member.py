"""The loop of a peer: how it joins the run, takes its state, and evaluates. Subclasses make the steps."""

from __future__ import annotations

import base64
import dataclasses
import json
import secrets
import sys
import time
import weakref
from collections.abc import Iterable, Iterator, Sized
from typing import Any, Callable

import torch

from ..core import fingerprints, sums
from ..core.answers import Answer, Options
from ..core.errors import note_once, refusal
from ..core.link import Link
from ..core.model import BatchNorm, Model, parameters_of
from ..core.peer import Peer
from ..core.seeds import mix
from ..core.stepper import Stepper
from ..core.trials import seed_for_part
from . import carried, datacheck, division, iterators, opaque, source, stored, totals
from .advice import advice
from .arrival import Arrival
from .catchup import Place, Visits
from .constants import Constants
from .draws import Draws, check_seeding
from .facts import Board
from .handover import Handover
from .leaving import Leaving
from .loop import Backward, Loop, number
from .output import Output
from .place import Here, Site
from .private import Private, check_opacus
from .samplers import Batch, Cursor, CustomOrder, Feed, Order, Sampler, Span, Spec
from .sets import PooledOrder, Sets
from .snapshots import Moment
from .state import Mark, State, Unfinished
from .streams import Window

NOTICE_EVERY = 0.05  # seconds between two reports of the place, for newcomers
REMEMBERED = 1 << 20  # bytes of a sum that newcomers get


class Member(Loop):
    """A Loop with a peer.

    Attributes:
        options: What the peer has said about the run; see options in message.go.
        must_look: Whether the next step must search the script's variables again.
        main: The sampler by which the peer names checkpoints, and whose positions it audits.
    """

    def __init__(self, model: Model, optimizers: list[torch.optim.Optimizer], program: str) -> None:
        super().__init__(model)
        check_opacus(model, optimizers)
        self.private: Private | None = None
        self.state = State(self, optimizers)
        self.draws = Draws(self.state)
        self.sets = Sets()
        self.link = Link(program, model, Handover(self.state, self.sets, self.notes))
        self.output = Output(self.state.variables.is_weight)
        self.visits = Visits()
        self.board = Board(self.link, self.sets)
        self.arrival = Arrival(self, self.state, self.link, self.board, self.visits, self.output)
        self.stepper = Stepper(self.link, self.state.gradients, self.state.buffers, self.arrival.receive)
        self.leaving = Leaving(self, self.state, self.link, self.arrival, self.output)
        self.options: Options = {}
        self.must_look = False
        self.main: Sampler | None = None

        self._constants = Constants(model)
        self._place: Place | None = None  # where the current step has begun
        self._dry_start: Moment | None = None  # stands for Step.start in the first dry steps of a loop
        self._turns: dict[str, int] = {}  # steps, by the name of their site
        self._noticed_at = 0.0
        self._structure: Any = None
        self._used_optimizers: weakref.WeakSet[torch.optim.Optimizer] = weakref.WeakSet(optimizers)
        self._last_epochs = self.visits.epochs
        self._listed: weakref.WeakKeyDictionary[Cursor, dict[int, int]] = weakref.WeakKeyDictionary()  # digests, by walk
        self._cache_checked: set[Site] = set()
        self._parts_checked: set[Site] = set()
        self._summed_losses: dict[str, str] = {}  # the variable that adds up the losses of several batches, by site
        self._join()
        self._has_reported = self.rank != 0  # what the state has; the first peer prints that

    @property
    def peer(self) -> Peer:
        """The child process."""
        return self.link.peer

    @property
    def has_own_data(self) -> bool:
        """Whether the script has named a set, or must do so."""
        return self.own_set is not None or self.is_confidential

    def _join(self) -> None:
        state = self.state
        layout = self.stepper.lay_out(self.leaving.signals.interruptible)

        state.variables.note_join(Here())
        self.arrival.before_join()
        with self._constants.watching(), self._constants.sharing_draws(state.buffers):
            answer = self.link.ask("join", model=layout)
        self.options = answer["run"]
        self.is_confidential = self.options["secure"]
        self.withholds_moments = self.is_confidential and self.options["local"]
        self.take_rank(answer)
        self.output.patch_save()
        self.arrival.after_join(answer)

        self.leaving.install()

    def enter(self, main: Sampler) -> Answer:
        """Asks for admission to the run, and returns when the peer has its state."""
        self.record_data([main])
        return self.stepper.enter(self.samples_for_peer(), self.digest_of_set())

    def take_rank(self, answer: Answer) -> None:
        """Takes the rank and the size from an answer."""
        self.rank = answer.get("rank", 0)
        self.size = answer["size"]

    def notes(self) -> dict[str, Any]:
        """Returns what the annex has about the loop."""
        return {"facts": vars(self.board.facts), "visits": self.visits.counts}

    def take_notes(self, notes: dict[str, Any]) -> None:
        """Is the reverse of notes."""
        self.visits.counts = notes["visits"]

    def refuse(self, text: str) -> None:
        raise refusal(text)

    def shuffle(self, count: int, seed: int, walk: int, first: int, end: int) -> list[int]:
        fields: dict[str, Any] = {"samples": {"count": count, "seed": seed}, "epoch": walk, "from": first, "to": end}
        return memoryview(self.link.ask("shuffle", **fields)["payload"][0]).cast("q").tolist()

    def shown_steps(self) -> int:
        target = self.arrival.target
        return super().shown_steps() if target is None or not self.has_fetched else max(target.steps - 1, 0)

    # The data.

    def new_sampler(self, spec: Spec, custom: Iterable[Any] | Window | None = None) -> Sampler:
        sampler = super().new_sampler(spec, custom)
        if spec.privacy is not None:
            sampler.private = self.private
        return sampler

    def new_order(self, spec: Spec, custom: Iterable[Any] | Window | None, site: Site) -> Order:
        if not spec.set:
            return super().new_order(spec, custom, site)
        if self.own_set is None and self.main is not None:
            self.refuse(
                "the sampler with set= is created after another sampler has yielded a batch: create it before any loop"
            )
        if self.own_set not in (None, spec):
            self.refuse(
                "this is a second sampler with set=, but a peer can train on only one data set: "
                "evaluate with ring.sum(…, set=…)"
            )

        if self.own_set is None:
            self.own_set = spec
            self.first_sampler = None
            if spec.privacy is not None:
                self.private = Private(self.state, self.link, spec.privacy, spec.count)
                self.is_confidential = True
            self.stepper.ask("set", samples={"set": spec.set, "count": spec.count})
        own = dataclasses.replace(spec, seed=mix(spec.seed, spec.set), drop_last=False, privacy=None)
        return PooledOrder(spec, super().new_order(own, custom, site), self.sets)

    def draw_ahead(self, cursor: Cursor) -> None:
        order = cursor.order
        if not isinstance(order, CustomOrder):
            return

        drawn = self.board.facts.drawn
        if drawn is None:
            order.listed = sys.maxsize
        else:
            order.drawn = drawn.setdefault(cursor.sampler.feed.name, {})
        if self.options["local"]:  # the peer deals out all positions of an epoch
            order.listed = max(order.listed, order.spec.count + 1)

        if order.draw_ahead(cursor.walk, cursor.position, self.batch_scale()):
            self.board.publish()

    def end_streams(self, span: Span) -> None:
        """Notes that all streams end with a batch."""
        self.sets.ends.setdefault(str(span.walk), span.end)
        self.board.facts.ends = self.sets.ends
        self.board.publish()

    def samples_for_peer(self) -> dict[str, Any]:
        """Returns what the peer must know of the main sampler."""
        assert self.main is not None
        spec = self.main.spec
        return spec if self.private is None else {**spec, "private": self.private.plan(spec["steps"])}

    def digest_of_set(self) -> str:
        """Returns a text that is equal on the peers of one named set."""
        if self.own_set is None or self.main is None:
            return ""
        return fingerprints.digest(
            each for name, each in self.board.fingerprints.items() if name.startswith(self.main.feed.name)
        )

    def inspect_data(self, sampler: Sampler, loader: Any = None) -> None:
        feed = sampler.feed
        if loader is None and feed.name not in self.board.fingerprints:
            self.board.fingerprints[feed.name] = datacheck.of_variables(Here(), sampler.order.spec.count)
        elif loader is not None and feed.random is None and hasattr(loader.dataset, "__len__"):
            self.board.fingerprints[feed.name + " loader"], feed.random = fingerprints.of_loader(
                loader, json.dumps(Here().turns())
            )
        else:
            return
        self.board.learn(vars(self.board.facts))

    def fingerprints_of(self, samplers: Iterable[Sampler]) -> dict[str, dict[str, Any]]:
        """Returns this peer's fingerprints for some samplers, as JSON. Those of a named set stay here."""
        if self.has_own_data:
            return {}
        names = [sampler.feed.name + suffix for sampler in samplers for suffix in ("", " loader")]
        return {name: vars(self.board.fingerprints[name]) for name in names if name in self.board.fingerprints}

    def record_data(self, samplers: Iterable[Sampler]) -> None:
        """Makes this peer's data that of the run, for samplers that the run has not trained on."""
        self.board.facts.data = {**self.fingerprints_of(samplers), **self.board.facts.data}
        self.board.publish()

    def sample_seed(self) -> int | None:
        return seed_for_part(self.state.seeds.origins["torch"]) if self.private is None else secrets.randbits(63)

    def fetch(self, cursor: Cursor) -> list[int] | None:
        self.leaving.check()
        if not cursor.started and not cursor.reads and torch.is_grad_enabled():
            self._check_cache(cursor)
        return super().fetch(cursor)

    def keeps_batch(self, feed: Feed, here: Here) -> bool:
        site = here.site
        start = self.step.start or self._dry_start
        added = carried.added(start, here) if start else {}
        self._summed_losses.update((site.name, name) for name, value in added.items() if carried.is_loss(value))
        if not site.direct or site.name in feed.ahead:
            return site.direct and feed.ahead[site.name] != 0

        names = [name for name, value in added.items() if carried.is_batch(value, feed.held[-1].rows)]
        if names:
            self.state.variables.note_own(site.loops[-1].level.scope, names)
        return bool(names)

    def backward(self, run: Backward, loss: torch.Tensor | None) -> None:
        if self.holding and self.arrival.is_behind:
            self.output.hold_all()
        name = self.step.start and self._summed_losses.get(self.step.start.site.name)
        if name and self.holding:
            self.refuse(
                f"{name} accumulates the losses of several batches: "
                "call backward for each batch, and optimizer.step() after the last one"
            )
        super().backward(run, loss)

    def protect_and_train(self, run: Backward, loss: torch.Tensor | None) -> None:
        if not self.state.has_stepped or "opacus" in sys.modules:
            check_opacus(self.model, self.state.all_optimizers())

        # With set= the script knows only its own data set, of which this peer may well compute all.
        batch = self.step.batches[0]
        if self.rank == 0 and self.size > 1 and self.own_set is None and not batch.whole:
            if batch.site not in self._parts_checked:
                self._parts_checked.add(batch.site)
                check_seeding(batch.site)
                totals.check(batch.site, Here().site, is_loss_whole=not (advice.is_local or advice.has_shard))

        if self.private is None or self.step.muted:
            self.train(run, loss)
            return

        with self.state.gradients.hooks.suspended():  # they get the noisy mean instead
            clipped = self.private.clip(loss)
        self.train(clipped, None)  # the loss has no noise, so it stays here
        self.loss = number(loss)

    def _check_cache(self, cursor: Cursor) -> None:
        site = Here().site
        if site in self._cache_checked:
            return
        self._cache_checked.add(site)
        files = {level.code.co_filename for level in site.levels if level.is_script}
        if any(source.calls(file, "cycle") for file in files) and iterators.is_cached(cursor):
            self.refuse(
                "itertools.cycle would replay this peer's parts of the first epoch's batches, even after peers join or "
                "leave: write ring.loader(loader, steps=N), or a generator with `while True: yield from loader`"
            )

    # Steps.

    def begin(self, here: Here, sampler: Sampler) -> None:
        """Is called before the first batch."""
        if self.is_confidential and self.own_set is None:
            self.refuse('-secure needs named data sets: name this site\'s data, as in ring.loader(loader, set="north")')
        if self.main is None:
            self.main = sampler
            self.has_fetched = True
            self._settle_mode(sampler.order.spec)
            division.check(self.has_own_data)
            if self.own_set is not None and not self.arrival.is_outside:
                self._constants.give_loaded(self.state.buffers, self.rank == 0, self._add_up_other_sites)
            self.state.begin()
            self.state.look(here, thorough=True)
            with self._constants.watching():
                self.arrival.begin(here, sampler)
            if self.has_own_data:
                self._constants.fill_copies(self.state.variables.found.objects.values())
                self._check_site()

    def _add_up_other_sites(self, numbers: list[int]) -> list[float]:
        """Returns the sums of some numbers over the other sets with data, or nothing if there are none."""
        assert self.own_set is not None
        own = torch.tensor([1, *numbers], dtype=torch.float64) * bool(self.own_set.count)
        answer = self.stepper.sum("constants", sums.Task(lambda _: own, 1, 1, self.own_set.set))
        if "failed" in answer:
            return []

        sites, *totals = (sums.Result(answer["shape"], answer["payload"][0]).value() - own).tolist()
        return totals if sites > 0 else []

    def _settle_mode(self, spec: Spec) -> None:
        """Passes on the mode of the run, which is certain only at the first batch."""
        advice.has_sets = self.own_set is not None
        advice.is_confidential = self.is_confidential
        advice.is_local = self.options["local"]
        advice.has_shard = bool(spec.shard)
        if self.has_own_data:
            self._constants.withhold_overwritten(self.state.buffers)
        self.state.buffers.begin(self.has_own_data)
        self._constants.begin()

    def _check_site(self) -> None:
        """Reports the parts of the model that treat the sites as if their data were alike."""
        self._constants.report(is_first_peer=self.rank == 0, is_new_run=not self.arrival.is_behind)
        if self.options["local"]:  # otherwise the first divided batch does that
            self.check_batch_norm()

    def check_batch_norm(self) -> None:
        """Writes a note if the model normalises over less than the whole batch."""
        layers = [each for each in self.model.modules() if isinstance(each, BatchNorm) and each.training]
        if self.rank == 0 and any(advice.is_local or not isinstance(each, torch.nn.SyncBatchNorm) for each in layers):
            harm = ", which costs much accuracy if the sites' data differ" if self.has_own_data else ""
            aim = "To avoid that" if self.has_own_data else "To get the same model as a single process"
            note_once(f"batch norm normalises over each peer's part of a batch{harm}. {aim}, {advice.for_batch_norm()}")

    def place(self, here: Here, cursor: Cursor | None) -> Place:
        """Returns where the script is."""
        held = len(self.holding[0].held) if self.holding else 0
        place = self.visits.place(here, cursor, self.steps, held)
        if cursor is not None:
            self.arrival.align(cursor, place)

        # The samplers run before the state is captured, since a repeated step does not run them again.
        for feed in self.feeds.values():
            if feed.cursor is not None and not (feed.cursor.stopped or feed.cursor.closed):
                self.draw_ahead(feed.cursor)

        if cursor is not None:
            place.walk = cursor.walk
            place.order = cursor.sampler.order.digest(cursor.walk)
            place.ends = not held and self.is_at_end(cursor)
        elif held:
            last = self.holding[0].held[-1].cursor
            place.walk, place.index = last.walk, last.index
        return place

    def begin_step(self, here: Here, cursor: Cursor | None) -> None:
        if cursor is not None:
            self.begin(here, cursor.sampler)
        self._look(here, cursor)
        self._place = place = self.place(here, cursor)

        if not self.arrival.is_behind:
            if cursor is not None and cursor.index in (1, 4, 64):
                self._check_sampler(cursor)
            self._start_step(here, cursor, place)
        while self.arrival.is_behind:
            reached = self.arrival.approach(here, cursor, place)
            if reached is None:
                self.step.muted = True
                self._dry_start = self.state.capture(here, place) if cursor and not cursor.trains else None
                return
            self._place = reached
            self._start_step(here, cursor, reached)

    def _start_step(self, here: Here, cursor: Cursor | None, place: Place) -> None:
        self.step.start = self.state.capture(here, place)
        self.state.doubts.begin_step(self.step.start.positions, self.steps)
        if self.state.counted:
            self.state.mark = Mark(self.step.start, fresh=True)
            self.state.counted = False
            self.state.has_stepped = True
            self.publish(place)
        self.synchronise(here, cursor)
        self.link.share_frozen(trims=self.state.mark.stored is None)  # a stored Mark has a copy of the weights

    def arrive(self, place: Place, cursor: Cursor | None, unfinished: Unfinished | None) -> None:
        """Is called when the script has caught up with the run, and has loaded its state."""
        self.steps = place.steps
        self.has_trained = True
        self.draws.look()
        if cursor is not None:
            cursor.visit = ("", 0)
            cursor.trains = True
            self.visits.count(place, cursor)
            place.ends = not place.held and self.is_at_end(cursor)
        self.publish(place, at_once=True)

        if unfinished is not None:
            self.finish_step(unfinished)

    def publish(self, place: Place, at_once: bool = False) -> None:
        """Lets newcomers know of a place."""
        now = time.monotonic()
        if at_once or place.ends or place.index <= 1 + place.held or now - self._noticed_at > NOTICE_EVERY:
            self._noticed_at = now
            self.link.extra["place"] = vars(place)
            self.leaving.signals.claim_ctrl_c()

    def _look(self, here: Here, cursor: Cursor | None) -> None:
        """Searches the script's variables for each new loop or optimizer, and in a loop's steps ever more rarely."""
        turn = self._turns[here.site.name] = self._turns.get(here.site.name, 0) + 1
        is_new_loop = cursor is not None and cursor.index == 0
        if not (is_new_loop or self.must_look) and turn & (turn - 1) and turn % 1024:
            return
        self.must_look = False

        state = self.state
        for feed in self.holding:
            state.variables.note_fetch(feed.held[-1].site)
        state.look(here, thorough=turn < 4)
        self.draws.look()
        if turn > 1:
            state.seeds.look()
        if self.arrival.is_behind:
            objects = [*self.kept, *state.variables.found.objects.values()]
            state.first_values.plans.note({f"later {i}": each for i, each in enumerate(objects)})
        else:
            self._note_doubts(here)
        self._note_structure()

    def _note_doubts(self, here: Here) -> None:
        state = self.state
        if state.doubts.need_every_batch and not self.board.facts.every_batch:
            self.board.facts.every_batch = True
            self.board.publish()
        if self.rank or self._place is None or not (state.counted or state.has_stepped):
            return

        where = here.site.where()
        if not self._has_reported:
            self._has_reported = True
            state.doubts.report(stored.restored_names(state, self._place), where)
        state.doubts.warn(where)

    def _check_sampler(self, cursor: Cursor) -> None:
        """Writes a note if the script changes a sampler whose batches have been listed already."""
        order = cursor.order.own
        if not isinstance(order, CustomOrder) or order.drawn or self.rank:
            return

        now = opaque.digest(order.batch_sampler, opaque.DEPTH + 2)
        if now != self._listed.setdefault(cursor, {}).setdefault(cursor.walk, now):
            sampler = getattr(order.batch_sampler, "sampler", order.batch_sampler)
            note_once(
                f"the {type(sampler).__name__} has changed during the epoch, but ringrun has listed its batches before. "
                "If it is to react at once, as in a single process, let it yield fewer batches in each epoch"
            )

    def _note_structure(self) -> None:
        state = self.state
        objects = {path: id(each) for path, each in state.variables.found.objects.items() if len(path) == 2}
        stage = [(id(each), len(each.param_groups)) for each in state.all_optimizers()]
        structure = stage, objects, len(self.feeds)
        if self._structure not in (None, structure) and self.has_trained and not self.arrival.is_behind:
            turns = (self._last_epochs, self.visits.epochs)
            self.board.facts.epochs += [
                turn for turn in turns if turn[1] is not None and turn not in self.board.facts.epochs
            ]
            if stage != self._structure[0]:
                self.board.facts.last_stage = self.steps
            self.board.publish()
        self._structure = structure
        self._last_epochs = self.visits.epochs

    def end_step(self) -> None:
        step = self.step
        if step.batches and self._place is not None:
            self.visits.count(self._place, step.batches[0].cursor)
            self.arrival.count_step(step)
        if self.private is not None:
            self.private.end_step()
        super().end_step()

    def filler(self, batch: Batch, count: int = 1) -> list[int]:
        """Returns samples that the script can compute, for a peer that has none that count."""
        return self.computable(batch.cursor.filler(batch.span, count))

    def computable(self, samples: list[int]) -> list[int]:
        """Returns a single sample twice if the model has batch norm."""
        return samples * 2 if len(samples) == 1 and self.model.has_batch_norm else samples

    def before_update(self) -> None:
        if not self.holding or self.step.batches:
            return

        # The script has set p.grad itself, so its hooks have run already, if at all.
        hooks = self.state.gradients.hooks
        with hooks.suspended():
            super().before_update()
        if hooks.hooked and self.size > 1 and not self.options["local"]:
            note_once(
                "the script sets p.grad itself, so the hooks of its parameters see only each peer's part of a batch: "
                "call loss.backward() instead of torch.autograd.grad"
            )

    def claim_gradients(self) -> Backward:
        return self.state.gradients.claim()

    def update(self, optimizer: torch.optim.Optimizer, step: Callable[[], object]) -> None:
        self.before_update()
        if self.own_gradients and not self.step.batches and self.own_set is not None:
            self.refuse(
                "optimizer.step() uses gradients that do not come from a batch of the sampler with set=: "
                "train only on that sampler"
            )
        if self.own_gradients and not self.step.batches:
            self.refuse(
                "optimizer.step() uses gradients that were not averaged over the peers, because their batch did not come "
                "from ringrun: loop over ring.loader(loader) itself, outside of torch.no_grad(), with the model in "
                "training mode"
            )

        if optimizer not in self._used_optimizers:
            self._used_optimizers.add(optimizer)
            self.must_look = True

        self.step.updates += 1
        if self.arrival.is_behind or not self.may_update(optimizer):
            return

        if not self.state.gradients.spend(optimizer):
            self.check_stranger(optimizer)
        self.state.by_hand = False

        self.leaving.is_torn = True
        self.stepper.host.step(optimizer, step, self.steps)
        self.leaving.is_torn = False
        self.leaving.changed_at = time.monotonic()

    def check_stranger(self, optimizer: torch.optim.Optimizer) -> None:
        strangers = [p for p in parameters_of(optimizer) if p not in self.model.names and p.grad is not None]
        if self.step.batches and any(isinstance(p, torch.nn.Parameter) for p in strangers):
            self.refuse(
                "this optimizer trains a parameter that was not in the model at ringrun.join, so its gradient is not "
                "averaged over the peers: create all layers first, and pass all models to ringrun.join"
            )

    def end_reading(self, cursor: Cursor, here: Here) -> None:
        loops = here.site.loops
        if self.arrival.has_only_read and len(loops) == 1:
            self.output.mute(False)
        if not self.has_trained and cursor.index > 1 and loops and source.trains_in(loops[-1].node):
            self.leaving.untrained_loop = here.site.where()

    def epochs(self, epochs: Iterable[Any]) -> Iterator[Any]:
        assert self.first_sampler is not None
        if self.private is not None and not self.private.loops and isinstance(epochs, Sized):
            self.private.loops = len(epochs)
        self.begin(Here(), self.first_sampler)
        call = self.visits.epochs[0] + 1
        by_value = isinstance(epochs, range) and epochs.step > 0
        try:
            for index, epoch in enumerate(epochs):
                self.visits.epochs = [call, epoch if by_value else index]
                if not self.arrival.skips_epoch():
                    yield epoch
        finally:
            self.visits.epochs = [call, None]

    # Evaluating and saving.

    def sum(self, task: sums.Task) -> sums.Result:
        name = _name_of_call(Here().site, "sum")
        if self.link.task is not None or self.private is not None or (self.has_own_data and not task.set):
            return task.compute_all()

        result = None if self._is_passing() else self._evaluate(name, task)
        if result is None and name in self.board.facts.sums and self._is_passing():
            shape, numbers = self.board.facts.sums[name]
            return sums.Result(shape, base64.b64decode(numbers))
        if result is None and task.set:
            if not self._is_passing():
                note_once(
                    "the other peers are not at this call of ring.sum, so the total covers only this peer's data set: "
                    "call ring.sum between epochs"
                )
            return task.compute_all()
        result = result or task.compute_all()

        if len(result.numbers) <= REMEMBERED:
            self.board.facts.sums[name] = [result.shape, base64.b64encode(result.numbers).decode()]
            self.board.publish()
        return result

    def _evaluate(self, name: str, task: sums.Task) -> sums.Result | None:
        """Returns the total over the ring, or None if this peer must compute it alone."""
        buffers = self.state.buffers
        before = buffers.capture()

        def compute_and_check(samples: list[int]) -> tuple[Any, bool]:
            return task.function(samples), not buffers.capture().equals(before)

        result = self._sum_over_ring(name, dataclasses.replace(task, function=compute_and_check))
        total, changes = result.value() if result else (None, 0)
        if changes > 0 and task.set:
            self.refuse(
                "this evaluation changes the model's buffers, using the samples of only one data set: "
                "call model.eval() before it"
            )
        if changes > 0 and self.size > 1:
            note_once(
                "this evaluation changes the model's buffers, so every peer computes the whole evaluation: "
                "is model.eval() missing?"
            )
            buffers.restore(before)
            return None
        return result and sums.Result.of(total)

    def save(self, write: Callable[[], object]) -> None:
        write = self.link.saving(write)

        def write_once(_: list[int]) -> None:
            write()

        site = Here().site
        start = self.step.start
        in_step = bool(self.step.batches or self.holding)
        if self.link.task is not None:
            write()
        elif self._is_passing():
            pass
        elif (in_step and start is not None and site.name.startswith(start.site.name)) or not self.can_sum():
            if self.rank == 0 or self.sets.saves_copy:
                write()
        else:
            self._sum_over_ring(_name_of_call(site, "save"), sums.Task(write_once, 1, 1))
            if self.sets.saves_copy:
                write()

    def _is_passing(self) -> bool:
        """Returns whether the script runs through code that does not count."""
        if self.arrival.has_only_read and not Here().site.loops:
            return False
        return self.arrival.target is not None or self.output.muted

    def _sum_over_ring(self, name: str, task: sums.Task) -> sums.Result | None:
        self.leaving.check()
        if not self.can_sum():
            return None
        self.settle()

        answer = self.stepper.sum(name, task)
        if "failed" in answer:
            self.arrival.refresh()
            return None

        self.arrival.has_summed = True
        if not self.holding:
            self.take_rank(answer)
        return sums.Result(answer["shape"], answer["payload"][0])

    # What subclasses supply.

    def is_at_end(self, cursor: Cursor) -> bool:
        """Returns whether a loop has had all its batches."""
        return cursor.at_end() and not cursor.sampler.feed.again

    def synchronise(self, here: Here, cursor: Cursor | None) -> None:
        """Lets the peer commit the last step, and prepare the next."""
        raise NotImplementedError

    def compares_data_in_step(self) -> bool:
        """Returns whether the peers will compare their data with each other, so that all stop if these differ."""
        return False

    def entered(self, answer: Answer) -> None:
        """Is called when the peer has been admitted, or has resumed."""

    def reload(self, common: bytes, healed: bool) -> None:
        """Loads a state of the place where the script is: that of other peers if healed, or else one that was set aside."""
        raise NotImplementedError

    def check_end(self) -> None:
        """Raises an error if the script must not end here."""

    def may_update(self, optimizer: torch.optim.Optimizer) -> bool:
        """Is called before the step of an optimizer, and returns whether that is to be made."""
        return not self.step.muted

    def can_sum(self) -> bool:
        """Returns whether all peers can be expected in a sum now."""
        return True

    def settle(self) -> None:
        """Makes the Mark include a step that the script has not ended, because the peer is about to commit that."""

    def undo_partial_step(self) -> bool | None:
        """Undoes a step that lacks a backward pass. Returns whether it has; None if it should and cannot."""
        return False

    def finish_step(self, unfinished: Unfinished) -> None:
        """Is called when the script has arrived at a step that the run has averaged already."""


def _name_of_call(site: Site, method: str) -> str:
    if not site.levels:
        return method
    level = site.levels[-1]
    return f"{level.name}/{method} {level.scope.call_number(method, level.line)}"
