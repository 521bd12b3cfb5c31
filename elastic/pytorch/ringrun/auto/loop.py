"""Follows the script from batch to batch, and decides which batches a backward pass belongs to.

A step begins when the script turns to a new batch, and lasts until it turns to the next:

    fetch ── forward ── backward ── update, schedulers, logging ──▶ fetch ── …

If the script fetches ahead, the next step may begin with its forward pass instead. A script that runs alone needs nothing
but this module's Loop; peers use the subclasses in together.py and local.py.
"""

from __future__ import annotations

import collections
import dataclasses
import functools
import threading
import warnings
from collections.abc import Iterable, Iterator
from typing import Any, Callable

import torch

from ..core import sums
from ..core.batchnorm import Peers
from ..core.errors import note_once, refusal
from ..core.model import Model
from ..core.modes import is_compiling, uncompiled
from . import source
from .place import Here, Site
from .samplers import STREAM, Batch, Cursor, CustomOrder, Feed, Order, Sampler, Span, Spec, Track, shuffled
from .scalers import ScaledLoss, watch_scaling
from .snapshots import Moment
from .streams import StreamOrder, Window

# As Feed.ahead: the script fetches several batches, and then trains on one after another.
CHUNKED = -1

READS_STREAM = "this loop reads the IterableDataset of ring.loader without training: put the loop under torch.no_grad()"
READS_PRIVATE = "with epsilon= a loop must train on every batch: to only read the data, put the loop under torch.no_grad()"

Backward = Callable[[], None]


@dataclasses.dataclass
class Step:
    """What the script has done with its current batch.

    Attributes:
        start: The script's state when the step began. It is not kept alone.
        batches: One for each feed, from the first backward pass on. The first is the one that counts in the audit.
        passed: Batches that the script has left out before these, unknown to the other peers.
        order: Site.order of the first backward pass, if the script holds further batches.
        muted: Whether the step must not train.
        stated: The argument of Ring.weigh for the next backward pass.
    """

    start: Moment | None = None
    batches: list[Batch] = dataclasses.field(default_factory=list)
    passed: int = 0
    backwards: int = 0
    updates: int = 0
    order: list[int] = dataclasses.field(default_factory=list)
    muted: bool = False
    stated: float | None = None


class Loop:
    """The training loop of a script that runs alone.

    Attributes:
        steps: The batches before the current step.
        holding: The feeds from which the script holds batches, in the order of fetching.
        own_gradients: Whether p.grad comes from a backward pass outside of any batch.
        retains_graph: Whether the last backward pass has kept its graph for another.
        scaled_losses: The calls of GradScaler.scale in this step.
        loss_scale: The factor by which a GradScaler has multiplied the loss of the backward pass in progress.
        own_set: The arguments of the sampler with set=, on a peer.
        is_confidential: Whether other peers may learn of this one's samples only through sums.
        withholds_moments: Whether its optimizers learn from these samples alone, so that their state must stay here.
    """

    def __init__(self, model: Model) -> None:
        self.model = model
        self.rank = 0
        self.size = 1
        self.steps = 0
        self.loss = float("nan")
        self.step = Step()
        self.kept: list[Any] = []
        self.has_fetched = False
        self.has_trained = False
        self.own_gradients = False
        self.retains_graph = False
        self.scaled_losses: collections.deque[ScaledLoss] = collections.deque()
        self.loss_scale = 1.0

        self.is_confidential = False
        self.withholds_moments = False
        self.own_set: Spec | None = None
        self.first_sampler: Sampler | None = None
        self.tracks: dict[str, Track] = {}
        self.feeds: dict[str, Feed] = {}
        self.holding: list[Feed] = []

        self._origins: dict[Spec, list[tuple[Site, int]]] = {}  # where the script creates the samplers of each feed
        self._created: list[tuple[Spec, Site]] = []  # the samplers since the last fetch
        self._thread = threading.get_ident()
        self._in_backward = False
        self._forward_hook: Any = None

    def patch_backward(self) -> None:
        """Wraps torch.autograd.backward, which Tensor.backward calls in torch 1.13 to 2.13."""
        plain = torch.autograd.backward
        self.scaled_losses = watch_scaling()

        @functools.wraps(plain)
        def backward(tensors: Any, grad_tensors: Any = None, *args: Any, **kwargs: Any) -> None:
            is_loss = grad_tensors is None and isinstance(tensors, torch.Tensor) and tensors.numel() == 1
            self.retains_graph = any(args[:2]) or bool(kwargs.get("retain_graph") or kwargs.get("create_graph"))
            run = functools.partial(plain, tensors, grad_tensors, *args, **kwargs)
            if is_loss and self.scaled_losses and not self._in_backward:
                self._backward_scaled(run, tensors)
            else:
                self.backward(run, tensors if is_loss else None)

        torch.autograd.backward = uncompiled(backward)

    def _backward_scaled(self, run: Backward, loss: torch.Tensor) -> None:
        """Lets the loss that a GradScaler was given stand for the one that it has returned."""
        call = next((each for each in self.scaled_losses if each.scaled is loss), None)
        if call is None:
            if self.size > 1:
                note_once(
                    "this loss is not the result of scaler.scale, so ring.loss may include the scale, and the unscaled loss "
                    "covers only this peer's samples: scale last, as in scaler.scale(loss / n).backward()"
                )
            self.backward(run, loss)
            return

        self.loss_scale = call.scaler.get_scale() or 1.0  # endless overflows lead to 0
        try:
            self.backward(run, call.plain)
            loss.data = call.plain.detach().to(loss) * self.loss_scale  # it may cover the whole batch now
        finally:
            self.loss_scale = 1.0

    def new_sampler(self, spec: Spec, custom: Iterable[Any] | Window | None = None) -> Sampler:
        """Returns a sampler, whose batches are those of a sampler or a stream of the script if that is given."""
        site = Here().site
        origin = (site, self._created.count((spec, site)))
        self._created.append((spec, site))
        origins = self._origins.setdefault(spec, [])
        if origin not in origins:
            origins.append(origin)

        kind = spec.kind()
        track = self.tracks.setdefault(kind, Track())
        name = f"{kind} #{origins.index(origin)}"
        feed = self.feeds.setdefault(name, Feed(name, track))

        sampler = Sampler(self, feed, self.new_order(spec, custom, site))
        self.first_sampler = sampler if self.first_sampler is None else self.first_sampler
        return sampler

    def new_order(self, spec: Spec, custom: Iterable[Any] | Window | None, site: Site) -> Order:
        """Returns the order for new_sampler."""
        if spec.privacy is not None:
            raise refusal(
                "epsilon= needs a ringrun process, which adds the noise and tracks the privacy budget: "
                "start the script with ringrun"
            )
        if isinstance(custom, Window):
            return StreamOrder(spec, custom)
        if custom is not None:
            return CustomOrder(spec, self.shuffle, custom, None if site.loops else 0)
        return Order(spec, self.shuffle)

    # Fetching.

    def fetch(self, cursor: Cursor) -> list[int] | None:
        """Returns the samples of the next batch of a loop, or None at its end."""
        if cursor.stopped or cursor.closed:
            return None
        if not cursor.started and not cursor.reads:
            cursor.reads = self._cannot_train(cursor)
        if cursor.reads or not torch.is_grad_enabled():
            return self._fetch_whole(cursor)
        if threading.get_ident() != self._thread:
            self.refuse(
                "another thread fetches the batches, which ringrun does not support: "
                "use the DataLoader's num_workers to prefetch"
            )

        here = Here()
        feed = cursor.sampler.feed
        if feed.cursor is not cursor or not cursor.started:
            self._turn_to(cursor, here)
        self.has_fetched = True

        left_out = bool(feed.held) and not self.step.batches and not self.keeps_batch(feed, here)
        if left_out and cursor.trains and not feed.looks_ahead:
            self._take_batches(skipped=True)
            self.skip(here)
        elif left_out and here.site.direct:  # either it has left out the batch, or it will not train at all
            self.step.passed += 1
            self.drop_held()

        fills_queue = bool(feed.held) and not cursor.trains
        if self.step.batches or fills_queue or not (self.holding or self.step.passed):
            self._next_step(here, cursor)
        return None if cursor.stopped else self.deal(cursor, here)

    def _cannot_train(self, cursor: Cursor) -> bool:
        if not torch.is_grad_enabled():
            return True
        if self.own_set is not None:
            return not cursor.order.spec.set
        is_other = self.has_trained and not cursor.sampler.feed.track.used
        return is_other and not any(module.training for module in self.model.modules())

    def _fetch_whole(self, cursor: Cursor) -> list[int] | None:
        self.draw_ahead(cursor)
        if cursor.at_end():
            cursor.stopped = True
            return None
        span = cursor.advance(1)
        return cursor.samples(span, 0, span.size)

    def _turn_to(self, cursor: Cursor, here: Here) -> None:
        """Makes a cursor the current one of its feed, and drops the batches that the script has only looked at."""
        feed = cursor.sampler.feed
        site = here.site
        before = feed.cursor
        if before is not None and before is not cursor and not (before.stopped and feed.looks_ahead):
            if feed.held and feed.held[-1].site is site and site.header and not before.closed:
                remedy = "use one larger batch" if self.own_set else "call ring.loader or ring.sampler once for each loop"
                self.refuse(f"one step takes batches from two loops over the same sampler: {remedy}")
            self.drop_held([feed])

        for other in list(self.holding):
            batch = other.held[-1]
            encloses = batch.site.header and not batch.cursor.closed
            if other is not feed and batch.site.name != site.name and not encloses:
                self.drop_held([other])

        feed.cursor = cursor
        if not cursor.started:
            self._start(cursor, here)

    def _start(self, cursor: Cursor, here: Here) -> None:
        feed = cursor.sampler.feed
        track = feed.track
        order = cursor.sampler.order
        self._created.clear()

        # A script that resumes by itself continues with the order of its epoch.
        if not track.used and order.spec.steps and not order.spec.custom and order.spec.count != STREAM:
            track.walk, batches = divmod(here.first_epoch() * order.spec.steps, max(order.batches(), 1))
            track.position = batches * order.spec.batch
        elif not track.used:
            track.walk = here.first_epoch()

        taken = [other.held[-1].span.walk + 1 for other in self.holding if other.track is track and other is not feed]
        cursor.walk, cursor.position, cursor.index = feed.resume or (max([track.walk, *taken]), track.position, 0)
        cursor.started = True
        cursor.trains = cursor.trains or (
            not here.site.direct and feed.trained_at == here.site.name and not here.site.header
        )
        feed.resume = None

    def deal(self, cursor: Cursor, here: Here) -> list[int] | None:
        """Takes the next batch from a cursor, and returns this peer's samples."""
        feed = cursor.sampler.feed
        if self.step.passed and cursor.order.spec.privacy is not None:
            self.refuse(READS_PRIVATE)
        if self.step.passed and cursor.order.own is not cursor.order:
            self._pass_other_sets(cursor)

        self.draw_ahead(cursor)
        if feed.again:
            span = feed.again.pop(0)
        elif cursor.at_end():
            return self.finish(cursor, here)
        else:
            span = cursor.advance(self.batch_scale())
            if feed.track.owed:
                span = span._replace(owed=feed.track.owed)

        batch = self.hold(span, cursor, here)
        samples = self.divide(batch)
        batch.rows = len(samples)
        if not cursor.trains and not batch.whole:
            rest = collections.Counter(cursor.samples(span, 0, span.size))  # a weighted sampler repeats samples
            rest.subtract(samples)
            cursor.unread += rest.elements()
        return samples

    def _pass_other_sets(self, cursor: Cursor) -> None:
        """Moves a loop that may only read past the batches that have no sample of this peer's set."""
        while not cursor.at_end():
            low, high = cursor.order.window(dataclasses.replace(cursor).advance(self.batch_scale()))
            if low < high:
                return
            if cursor.order.spec.count == STREAM:
                self.refuse(READS_STREAM)
            cursor.advance(self.batch_scale())

    def hold(self, span: Span, cursor: Cursor, here: Here) -> Batch:
        """Notes that the script gets a batch."""
        feed = cursor.sampler.feed
        if any(held.span.owed for held in feed.held if not held.stale):
            span = span._replace(owed=())
        if not feed.held:
            self.holding.append(feed)
        feed.held.append(Batch(span, cursor, here.site))
        self.own_gradients = False
        return feed.held[-1]

    def finish(self, cursor: Cursor, here: Here) -> list[int] | None:
        """Ends a loop. One that has not trained first gets the samples that it has not had."""
        feed = cursor.sampler.feed
        has_queue = bool(here.site.wrappers) or any(batch.site is not here.site for batch in feed.held)
        may_train = cursor.trains or (has_queue and 0 < len(feed.held) <= 2)
        if not may_train:
            self.drop_held([feed])
            if cursor.unread:
                spec = cursor.sampler.order.spec
                rest = cursor.unread[: spec.shard or spec.batch]
                del cursor.unread[: len(rest)]
                return rest
            self.step.passed = 0
            self.end_reading(cursor, here)

        cursor.stopped = True
        return None

    def drop_held(self, feeds: Iterable[Feed] | None = None) -> None:
        """Forgets the batches of some feeds, or of all, that the script holds."""
        for feed in self.holding if feeds is None else feeds:
            feed.held.clear()
        self.holding = [feed for feed in self.holding if feed.held]

    def close(self, cursor: Cursor) -> None:
        """Notes that the script has dropped the iterator of a loop."""
        cursor.closed = True
        feed = cursor.sampler.feed
        if feed.cursor is not cursor:
            return

        left = not cursor.stopped and bool(feed.held) and feed.held[-1].site.header
        if left:
            self.drop_held([feed])
            self.step.passed = 0
        batches = self.step.batches
        if (left and not batches) or (batches and batches[0].cursor is cursor and not feed.held):
            self.leave_loop()

    # Steps.

    def _next_step(self, here: Here, cursor: Cursor | None) -> None:
        self.end_step()
        self.begin_step(here, cursor)

    def end_step(self) -> None:
        """Counts the current step, if the script has used its batch."""
        if self.step.batches:
            self.steps += self.step.passed + 1
        self.step = Step()
        self.scaled_losses.clear()
        if self._forward_hook is not None:
            self._forward_hook.remove()
            self._forward_hook = None

    def backward(self, run: Backward, loss: torch.Tensor | None) -> None:
        """Stands for a backward pass."""
        if self._in_backward:  # activation checkpointing
            run()
            return

        if self.step.order:
            self._check_turn()
        if not self.step.batches:
            self._take_batches(skipped=False)
        if not self.step.batches:
            self.own_gradients = True
            run()
            return

        step = self.step
        self._in_backward = True
        try:
            self.protect_and_train(run, loss)
        finally:
            self._in_backward = False
        step.backwards += 1
        step.stated = None

    def _take_batches(self, skipped: bool) -> None:
        """Moves the batch of each feed that the script is working on into the step."""
        step = self.step
        for feed in self.holding:
            passed = self._count_passed(feed, skipped)
            batch = feed.held[passed]
            del feed.held[: passed + 1]
            step.passed += 0 if step.batches else passed
            step.batches.append(batch)
            _consume(batch)

        self.holding = [feed for feed in self.holding if feed.held]
        self.has_trained = self.has_trained or bool(step.batches)
        if self.holding and not skipped:
            step.order = Here().site.order
            warnings.filterwarnings("ignore", r"Using `torch\.compile\(module\)` when there are global hooks")
            self._forward_hook = torch.nn.modules.module.register_module_forward_pre_hook(self._before_forward)

    def _count_passed(self, feed: Feed, skipped: bool) -> int:
        """Returns how many of the held batches of a feed the script has left out."""
        last = feed.held[-1]
        name = feed.trained_at = last.site.name
        if name not in feed.ahead:
            feed.ahead[name] = 0 if skipped or len(feed.held) == 1 else _find_ahead(feed.held, Here().site)

        ahead = feed.ahead[name]
        if ahead == CHUNKED:
            return 0
        passed = max(len(feed.held) - 1 - (max(ahead - 1, 0) if last.cursor.stopped else ahead), 0)
        if passed and not skipped and not last.site.wrappers and not _may_skip(Here().site):
            other = "" if self.own_set else ", or a separate sampler for each of them"
            self.refuse(f"a step takes several batches from the same sampler: use one larger batch{other}")
        return passed

    def _before_forward(self, *_: object) -> None:
        if not is_compiling() and torch.is_grad_enabled() and not self._in_backward:
            self._check_turn()

    def _check_turn(self) -> None:
        """Begins the next step if the script has gone round its loop since the first backward pass of this one."""
        here = Here()
        if self.holding and here.site.order <= self.step.order:
            self._next_step(here, None)

    def before_update(self) -> None:
        """Is called before the step of an optimizer. A script that sets p.grad itself has not called backward."""
        if self.holding and not self.step.batches:
            self.backward(self.claim_gradients(), None)

    # What subclasses do in another way.

    def refuse(self, text: str) -> None:
        """Stops a script that peers cannot follow. Alone it trains right."""

    def shuffle(self, count: int, seed: int, walk: int, first: int, end: int) -> list[int]:
        """Returns the samples between two positions of a shuffled walk."""
        return shuffled(count, seed, walk, first, end)

    def draw_ahead(self, cursor: Cursor) -> None:
        """Runs a sampler of the script until it is some batches ahead of a loop."""
        if isinstance(cursor.order, CustomOrder):
            cursor.order.draw_ahead(cursor.walk, cursor.position, 1)

    def inspect_data(self, sampler: Sampler, loader: Any = None) -> None:
        """Is called with a new sampler, and with each DataLoader for it."""

    def sample_seed(self) -> int | None:
        """Returns a seed for the random augmentation of batches, or None to leave the generators alone."""
        return None

    def batch_scale(self) -> int:
        """Returns how many batches of one process make one of the run."""
        return 1

    def shown_steps(self) -> int:
        """Returns the value of Ring.steps."""
        return self.steps + self.step.passed

    def keeps_batch(self, feed: Feed, here: Here) -> bool:
        """Is called at a fetch without a backward pass. Returns whether the body of the loop has stored its batch."""
        return False

    def begin_step(self, here: Here, cursor: Cursor | None) -> None:
        """Is called when the script turns to a new batch: with the cursor that it fetches from, or at a forward pass."""

    def divide(self, batch: Batch) -> list[int]:
        """Sets the part of a batch that counts for this peer, and returns the samples that the script gets."""
        batch.high = batch.span.size
        batch.whole = True
        return batch.cursor.samples(batch.span, 0, batch.high)

    def upcoming(self, cursor: Cursor, count: int) -> list[list[int]]:
        """Predicts the samples of the next batches of a loop, for the workers of a DataLoader."""
        ahead = dataclasses.replace(cursor)
        found: list[list[int]] = []
        while len(found) < count and not ahead.at_end():
            if ahead.sampler.order.spec.custom and ahead.position >= ahead.sampler.order.length(ahead.walk):
                break
            span = ahead.advance(1 if cursor.reads else self.batch_scale())
            found += [ahead.samples(span, 0, span.size)] if cursor.reads else self.predict(cursor, span)
        return found

    def predict(self, cursor: Cursor, span: Span) -> list[list[int]]:
        """Returns what divide will probably return for a batch, in each of its passes."""
        return [cursor.samples(span, 0, span.size)]

    def protect_and_train(self, run: Backward, loss: torch.Tensor | None) -> None:
        """Calls train, with clipped gradients if the samples are private."""
        self.train(run, loss)

    def train(self, run: Backward, loss: torch.Tensor | None) -> None:
        """Runs a backward pass of the current step."""
        run()
        if not self.step.backwards:
            self.loss = number(loss)

    def sharers(self) -> Peers | None:
        """Returns the peers that have the rest of the batch which the model is computing, if there are any."""
        return None

    def claim_gradients(self) -> Backward:
        """Returns a backward pass that yields what is in p.grad now."""
        return lambda: None

    def update(self, optimizer: torch.optim.Optimizer, step: Callable[[], object]) -> None:
        """Stands for the step of an optimizer."""
        self.before_update()
        step()

    def check_stranger(self, optimizer: torch.optim.Optimizer) -> None:
        """Is called before the step of an optimizer that has no parameter of the joined models."""

    def skip(self, here: Here) -> None:
        """Is called when the script fetches again without a backward pass, as after continue."""

    def leave_loop(self) -> None:
        """Is called when the script has left a loop without fetching its end, as by break."""
        self.end_step()

    def end_reading(self, cursor: Cursor, here: Here) -> None:
        """Is called at the end of a loop that could have trained, and has not."""

    def epochs(self, epochs: Iterable[Any]) -> Iterator[Any]:
        """Stands for Ring.epochs."""
        return iter(epochs)

    def gather(self, tensors: list[torch.Tensor], dim: int) -> list[torch.Tensor]:
        """Stands for Ring.gather."""
        return tensors

    def sum(self, task: sums.Task) -> sums.Result:
        """Stands for Ring.sum."""
        return task.compute_all()

    def save(self, write: Callable[[], object]) -> None:
        """Stands for Ring.save."""
        write()


def number(loss: torch.Tensor | None) -> float:
    """Returns the value of a loss, or 0 if backward was called on something else."""
    return 0.0 if loss is None else float(loss.item())


def _consume(batch: Batch) -> None:
    cursor = batch.cursor
    cursor.trains = True
    cursor.unread.clear()

    track = cursor.sampler.feed.track
    track.used = True
    if batch.span.owed:
        track.owed = track.owed[len(batch.span.owed) :]
    if cursor.sampler.order.spec.steps:
        track.walk, track.position = batch.span.walk, batch.span.end
    else:
        track.walk = max(track.walk, batch.span.walk + 1)


def _may_skip(site: Site) -> bool:
    return not site.loops or source.may_skip(site.loops[-1].node, site.loops[-1].level.line)


def _find_ahead(held: list[Batch], backward: Site) -> int:
    """Returns how far a script fetches ahead that holds several batches at its first backward pass."""
    fetch = held[-1].site
    if len(backward.loops) > len(fetch.loops) and not (fetch.header and len(held) == 2 and held[0].site is not fetch):
        return CHUNKED
    if fetch.direct or not _may_skip(backward):
        return len(held) - 1

    # It may also have left batches out. A queue is filled by a statement of its own, or by a generator that holds back.
    priming = sum(batch.site.order < fetch.order for batch in held)
    return max(priming, int(any(level.scope.withholds for level in fetch.wrappers)))
