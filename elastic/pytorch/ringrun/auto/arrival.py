"""How a script gets the state of the run, and takes it when its loop has come to the same place.

A newcomer first follows the notices of another peer from outside of the group, so that nobody waits for it. It asks to be
admitted when it has caught up, and then has only a short way left.
"""

from __future__ import annotations

import dataclasses
import os
import time
import warnings
from typing import Any, Protocol

import torch

from ..core import serial
from ..core.answers import Answer, Options
from ..core.errors import Error, note, refusal
from ..core.link import Link
from . import stored, values
from .catchup import CatchUp, Distance, Place, Visits
from .facts import Board
from .loop import Step
from .output import Output
from .place import Here
from .samplers import Batch, Cursor, Sampler, Span, Track
from .snapshots import ModelSnapshot, Moment, Snapshot, restore_variables
from .state import Mark, State, Unfinished
from .variables import Frame

LAPS = 4  # how often a newcomer follows the run to a later place before it lets the others wait
POLL = 0.1  # seconds between two looks at a run that has not come as far as the script


class Entrant(Protocol):
    """The parts of an arrival that depend on the kind of training. member.Member describes the methods."""

    def enter(self, main: Sampler) -> Answer: ...

    def entered(self, answer: Answer) -> None: ...

    def compares_data_in_step(self) -> bool: ...

    def reload(self, common: bytes, healed: bool) -> None: ...

    def take_notes(self, notes: dict[str, Any]) -> None: ...

    def arrive(self, place: Place, cursor: Cursor | None, unfinished: Unfinished | None) -> None: ...


class Arrival:
    """The way of a script into the run.

    Attributes:
        way: Is set while the script is not at the place of the run.
        is_outside: Whether this peer is a newcomer that has not been admitted.
        has_summed: Whether it has taken part in a sum.
        progress: How far the peer has counted the samples; see progress in message.go.
    """

    def __init__(self, entrant: Entrant, state: State, link: Link, board: Board, visits: Visits, output: Output) -> None:
        self.way: CatchUp | None = None
        self.is_outside = False
        self.has_summed = False
        self.progress: dict[str, Any] = {}

        self._entrant = entrant
        self._state = state
        self._loop = state.loop
        self._link = link
        self._board = board
        self._visits = visits
        self._output = output

        self._options: Options = {}
        self._main: Sampler | None = None
        self._annex: stored.Annex | None = None  # of the state that waits
        self._laps = 0
        self._has_told = False
        self._first_dry: Moment | None = None
        self._own_weights: Snapshot | None = None  # what the script has loaded itself, in a run that resumes
        self._given_weights: list[Any] = []  # the fingerprints of those that it has last got from the run

    @property
    def is_behind(self) -> bool:
        return self.way is not None

    @property
    def target(self) -> Place | None:
        return self.way.target if self.way else None

    @property
    def has_only_read(self) -> bool:
        """Whether a resumed script has not begun to catch up. If it has resumed by itself, it may have no epoch left."""
        return self.way is not None and not (self._options["newcomer"] or self._loop.has_trained or self.way.skipped_epochs)

    # Joining.

    def before_join(self) -> None:
        """Is called while the script has its own weights."""
        if os.environ.get("RINGRUN_CHECKPOINT_DIR"):
            self._own_weights = ModelSnapshot(self._state.model)

    def after_join(self, answer: Answer) -> None:
        """Is called when it has those of the run."""
        self._options = answer["run"]
        if not self._options["resumes"]:
            self._own_weights = None
        self._given_weights = self._fingerprint_weights()

        if self._options["newcomer"] or self._options["resumes"]:
            self._output.hold_training()
        if self._options["newcomer"]:
            self.is_outside = True
            self.way = CatchUp(None)
            self._read_notice(answer)

    def weights_have_changed(self) -> bool:
        """Returns whether the script has changed the weights since it got those of the run."""
        return self._given_weights != self._fingerprint_weights()

    def _fingerprint_weights(self) -> list[Any]:
        return list(map(values.fingerprint, self._state.model.trained))

    def _note_own_weights(self) -> None:
        if self._own_weights is not None and self.weights_have_changed():
            self._own_weights = ModelSnapshot(self._state.model)

    def refresh(self) -> bool:
        """Looks where the run is now, from outside. Returns whether a peer has answered."""
        return self.is_outside and self._read_notice(self._link.ask("peek"))

    def _read_notice(self, answer: Answer) -> bool:
        notice = answer.get("notice", {})
        if "facts" in notice:
            self._board.learn(notice["facts"])
        if "place" in notice and self.way is not None:
            self.way.target = Place(**notice["place"])
        return bool(notice)

    def begin(self, here: Here, main: Sampler) -> None:
        """Is called before the first batch, with its sampler."""
        self._main = main
        self._state.note_first_values(here)
        self._note_own_weights()
        if self.is_outside:
            self.refresh()
        else:
            self._enter(here)

    def _enter(self, here: Here) -> None:
        state = self._state
        assert self._main is not None
        state.buffers.share()
        state.mark = Mark(state.capture(here, Place()), fresh=True)

        answer = self._entrant.enter(self._main)
        self.is_outside = False
        self.progress = {**answer["progress"], "steps": answer.get("steps", 0)}

        if self.progress["steps"]:
            self.receive()
        else:
            self._take_first_state(here)
        self._entrant.entered(answer)

    def _take_received(self) -> tuple[bytes | None, bytes | None]:
        link = self._link
        parts = link.common, link.annex
        link.common = link.annex = None
        return parts

    def _take_first_state(self, here: Here) -> None:
        """Makes the peers equal before the first step. Each keeps its own variables, but not copies of the weights."""
        state = self._state
        common, packed = self._take_received()
        self._end_way()
        if common is not None:
            stored.load_common(state, common)
            state.buffers.take_shared()
        if packed:
            annex = stored.Annex(packed)
            if not self._entrant.compares_data_in_step():
                self._board.learn(annex.head["notes"]["facts"])
            annex.load_variables(state, here, only_tensors=True)
            annex.load_seeds(state)

        state.buffers.agree()
        state.mark = Mark(state.capture(here, Place()))

    # Receiving a state.

    def receive(self) -> None:
        """Deals with a state that the peer has loaded. The weights are in place already."""
        state = self._state
        common, packed = self._take_received()
        if common is None:  # this peer had the same state
            return
        annex = stored.Annex(packed) if packed else None
        if packed is None or self._is_at(annex):
            self._entrant.reload(common, healed=packed is not None)
            return

        state.buffers.take_shared()
        state.mark = Mark(None, ModelSnapshot(state.model), stored=(common, packed))
        self._state.counted = False
        self._loop.step.muted = True

        self._annex = annex
        self._given_weights = self._fingerprint_weights()
        self.way = self.way or CatchUp(None, dry_steps=self._loop.steps)
        if annex is None:
            self._aim_without_annex(serial.read_head(common))
        else:
            self.way.target = Place(**annex.head["place"])
            self.way.needs_every_batch |= annex.head.get("every_batch", False)
            self._board.learn(annex.head["notes"]["facts"])

    def _is_at(self, annex: stored.Annex | None) -> bool:
        """Returns whether a state is of the same place as this peer's own, which it replaces because they differed."""
        mark = self._state.mark
        if annex is None or self.is_behind or mark.moment is None:
            return False
        is_unfinished = bool(annex.rest["unfinished"])
        return bool(annex.head["place"]["steps"] == mark.moment.place.steps and is_unfinished == bool(mark.unfinished))

    def _aim_without_annex(self, head: dict[str, Any]) -> None:
        """Sets the target for a checkpoint of the first release, which has counted loops and samples."""
        assert self.way is not None and self._main is not None
        spec = self._main.order.spec
        progress = self.progress
        passes = head["epoch"]

        if spec.steps:
            index = progress["steps"] - passes * spec.steps
        elif progress["epoch"] > passes:
            index = -(-spec.count // spec.batch)
        else:
            index = -(-progress["cursor"] // spec.batch)
        self.way.target = Place(index=index, passes=passes, steps=progress["steps"], walk=min(progress["epoch"], passes))
        self.way.cycle = head["phase"]["since"], head["phase"]["longest"]

    # Catching up.

    def skips_epoch(self) -> bool:
        """Returns whether Ring.epochs can leave out its present turn."""
        target = self.target
        visits = self._visits
        if target is None or self.way is None:
            return False
        if not target.key:
            skips = visits.passes < target.passes
            visits.passes += skips
            self.way.skipped_epochs |= skips
            return skips

        (call, turn), (their_call, their_turn) = visits.epochs, target.epochs
        is_earlier = call < their_call or (call == their_call and (their_turn is None or turn < their_turn))
        skips = is_earlier and visits.epochs not in self._board.facts.epochs
        self.way.skipped_epochs |= skips
        return bool(skips)

    def align(self, cursor: Cursor, place: Place) -> None:
        """Gives a new loop the walk that it has in the run, so that what the script fetches ahead is right."""
        if self.way is None or self.way.target is None or cursor.index or cursor.sampler.order.spec.steps:
            return
        if self.way.is_same_loop(place):
            cursor.walk = self.way.target.walk

    def is_due(self, batch: Batch) -> bool:
        """Returns whether the script fetches a batch ahead that it will train on, in a run that resumes."""
        if self._annex is None or self._options["newcomer"] or self._state.has_stepped:
            return False
        _, held = self._annex.rest["feeds"].get(batch.cursor.sampler.feed.name, (None, []))
        return batch.span in held

    def count_step(self, step: Step) -> None:
        """Counts a step of the script."""
        if self.way is not None:
            self.way.dry_steps += 1
            self.way.since_update = 0 if step.updates else self.way.since_update + 1

    def approach(self, here: Here, cursor: Cursor | None, place: Place) -> Place | None:
        """Is called when the script turns to a new batch. If it has arrived, gives it the state and returns its place."""
        while self.way is not None:
            self.way.least_steps = self._board.facts.last_stage
            self.way.needs_every_batch |= self._board.facts.every_batch
            distance = self.way.distance(here, cursor, place)
            if distance in (Distance.BEHIND, Distance.LOOP_BEHIND):
                self._go_dry(here, cursor, place, ends_loop=distance == Distance.LOOP_BEHIND)
                return None
            if not self.is_outside:
                place = self._arrive(here, cursor, place) if distance == Distance.THERE else self._overtake(here, place)
            elif not self._follows_on(waits=distance == Distance.BEYOND):
                self._enter(here)

        self._loop.step.muted = False
        self._output.mute(False)
        return place

    def _follows_on(self, waits: bool) -> bool:
        """Looks where the run is now, and returns whether this newcomer should stay outside."""
        before = self.target
        if waits:
            time.sleep(POLL)
        else:
            self._laps += 1
        return self._laps <= LAPS and self.refresh() and (waits or self.target != before)

    def _go_dry(self, here: Here, cursor: Cursor | None, place: Place, ends_loop: bool) -> None:
        target = self.target
        assert target is not None
        if not self._has_told and target.passes > place.passes and not self._state.has_stepped:
            note(
                f"the run has done {target.passes} epochs; this script fast-forwards through them without training, "
                "printing or changing files"
            )
        self._has_told = True
        self._output.mute(bool(here.site.loops) or not self.has_only_read)
        if self._loop.has_trained:
            self._output.hold_all()
        warnings.filterwarnings("ignore", r"Detected call of `lr_scheduler\.step\(\)` before")
        if cursor is not None and ends_loop:
            cursor.stopped = True

        # The model does not improve on the way. Without its best loss so far the script has no reason to stop early.
        if self._first_dry is None:
            self._state.look(here, thorough=True)
            self._first_dry = self._state.capture(here, place)
        elif cursor is not None and (cursor.index == 0 or not here.site.header):
            self._first_dry.objects.restore_mappings(_is_fraction, removes=False)
            restore_variables(self._first_dry.roots, self._state.roots(here), here, _is_fraction)

    def _arrive(self, here: Here, cursor: Cursor | None, place: Place) -> Place:
        state = self._state
        way = self.way
        annex = self._annex
        assert way is not None and way.target is not None and state.mark.stored and state.mark.tensors
        target = way.target

        way.move_counters(here, cursor, place)
        if annex is not None:
            self._load_feeds(annex)
        if cursor is not None and (annex is None or annex.head["notes"].get("local")):
            self._load_progress(cursor, target, is_old=annex is None)
        if cursor is not None and annex is not None and cursor.sampler.order.digest(target.walk) != target.order:
            raise refusal(
                "this script's sampler yields different batches than the run has used: "
                "seed the sampler's own generator, and create the sampler before the loop"
            )

        state.mark.tensors.restore()
        state.gradients.adopt(stored.load_common(state, state.mark.stored[0]))
        if annex is not None:
            self._entrant.take_notes(annex.head["notes"])
            annex.load(state, here)
        else:
            self._loop.loss = serial.read_head(state.mark.stored[0])["loss"]
            note(
                "this checkpoint was written by an older ringrun that did not save the script's variables, so the "
                "script's own counters start over"
            )
        state.first_values.stored = annex.first_values if annex is not None else ""
        state.first_values.resume(is_reporter=self._loop.rank == 0 and not (self._options["newcomer"] or state.has_stepped))
        state.buffers.agree()
        state.look(here, thorough=True)

        self._visits.passes = target.passes
        reached = target if target.key else dataclasses.replace(place, steps=target.steps, index=target.index)
        unfinished = annex.rest["unfinished"] if annex is not None else None
        self._end_way()
        self._entrant.arrive(reached, cursor, Unfinished(**unfinished) if unfinished else None)
        return reached

    def _end_way(self) -> None:
        self._output.release()
        self.way = None
        self._annex = None
        self._first_dry = None
        self._own_weights = None

    def _load_feeds(self, annex: stored.Annex) -> None:
        for kind, track in annex.rest["tracks"].items():
            vars(self._loop.tracks.setdefault(kind, Track())).update(vars(Track(**track)))

        for name, feed in self._loop.feeds.items():
            position, held = annex.rest["feeds"].get(name, (None, []))
            cursor = feed.cursor
            if cursor is None or cursor.stopped or cursor.closed:
                feed.resume = position if cursor is None else None
            elif position is not None:
                cursor.walk, cursor.position, cursor.index = position
                self._loop.draw_ahead(cursor)  # runs a sampler of the script before its variables are set

            for batch, span in zip(feed.held, held):
                if batch.span != span:  # it is a dry batch, and stands for one that other peers compute
                    batch.span = Span(*span)
                    batch.low = batch.high = 0

    def _load_progress(self, cursor: Cursor, target: Place, is_old: bool) -> None:
        """Continues from the samples that the peer has counted."""
        progress = self.progress
        spec = cursor.sampler.order.spec
        track = cursor.sampler.feed.track
        cursor.walk, cursor.position, cursor.index = progress["epoch"], progress["cursor"], target.index
        if not spec.steps and progress["epoch"] > target.passes:
            cursor.walk, cursor.position = (
                progress["epoch"] - 1,
                cursor.order.length(progress["epoch"] - 1) if spec.set else spec.count,
            )

        track.used = True
        track.walk, track.position = (cursor.walk, cursor.position) if spec.steps else (cursor.walk + 1, 0)
        track.owed = tuple((cursor.walk, position) for position in progress.get("left", ()) if not spec.set)
        if is_old and cursor.position:
            track.shuffled_walk = cursor.walk

    def _overtake(self, here: Here, place: Place) -> Place:
        """Continues from the script's own snapshot, which is later than the checkpoint."""
        state = self._state
        way = self.way
        assert way is not None and way.target is not None and state.mark.stored and state.mark.tensors
        target = way.target
        self._note_own_weights()
        if self._own_weights is None or way.dry_steps or self._options["local"]:
            raise Error(
                f"{here.site.where()}: the script is in a later epoch than the run, which is at {target.describe()}: "
                "if the batch size or another option of its loader has changed since then, change it back. Otherwise "
                "delete the snapshot file that the script loads itself, or use -checkpoint-anew to continue from that file"
            )

        epochs = way.epochs_beyond(here.site, place)
        if epochs == 1 and target.ends:
            state.mark.tensors.restore()
            stored.load_common(state, state.mark.stored[0], settings=False)
        else:
            self._own_weights.restore()
            note(
                f"the script has resumed by itself, from a later point than ringrun's checkpoint of {target.describe()}: "
                "training continues from the script's own state"
            )

        assert self._main is not None
        missed = epochs * len(self._main) - target.index if here.site.header else epochs
        self._loop.steps = place.steps = target.steps + max(missed, 0)
        if self._annex is not None:
            self._annex.load_seeds(state)
            state.first_values.stored = self._annex.first_values
        state.buffers.agree()
        self._end_way()
        return place


def _is_fraction(frame: Frame | None, key: Any, value: Any) -> bool:
    is_tensor = values.is_tensor(value) and not value.dim() and not isinstance(value, torch.nn.Parameter)
    return (
        isinstance(value, float) or (serial.is_numpy(value) and not value.shape) or (is_tensor and value.is_floating_point())
    )
