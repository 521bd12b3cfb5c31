"""A peer's part in the run of a framework.

    enter ─▶ fetch ─▶ the framework's hooks ─▶ compute ─▶ replay for each batch ─▶ its update, logs, evaluation ─┬─▶ finish
               ▲                                  │                                                              │
               ├─────────── Replaced ─────────────┘                                                              │
               └─────────────────────────────────────────────────────────────────────────────────────────────────┘

An update is committed when compute begins the next, so the state includes all that the framework has concluded from it. A
peer that gets such a state leads its framework to that update, and loads the state again there, since hooks have run twice.
"""

from __future__ import annotations

import copy
import dataclasses
import functools
import math
import os
import secrets
from typing import Any, Callable

import torch

from ...core import compatibility
from ...core.division.probe import Verdict
from ...core.environment import find_ringrun
from ...core.errors import Error, note, refusal
from ...core.model import Model
from ...core.optimizers import NO_LBFGS, settings_of
from ...core.replica.jobs import meeting
from ...core.replica.peer_session import PeerSession
from ...core.seeds import seeded
from ...core.state.attributes import Snapshot
from ...core.state.carried import Carried
from ...core.state.declared import PARAMETERS, Declared
from ...core.state.watch import is_stateful
from . import merging, settings, values
from .division import Attempt, Work, value_of
from .driver import Driver, Setup, known_objects, roots_of
from .ending import Ending, joining, skip_rest, skip_rest_after
from .feed import Feed, Update
from .files import Folders
from .launch import accumulation_factor, is_founder, is_newcomer
from .merging import Part
from .records import Recorder
from .rows import LATE, Findings

VERSION = 1
FEW_ROWS = 4  # with fewer for each peer, more peers hardly help


class Replaced(Exception):
    """Leaves the framework's epoch, because this peer has got the state of another update."""


class Run:
    """One training of a framework, as this peer takes part in it.

    Attributes:
        rank, peers: Those of the present update.
        target: The epoch and the batch of a state that has been loaded, until the framework has reached them.
        has_ended: Whether that state is of a training that had ended.
    """

    def __init__(self, driver: Driver, setup: Setup, feed: Feed) -> None:
        if isinstance(setup.optimizer, torch.optim.LBFGS):
            raise refusal(NO_LBFGS)
        model = Model([setup.model], [setup.optimizer], staging=False)
        if not model.trained:
            raise refusal("no parameter of the model requires a gradient")
        if is_founder():
            compatibility.note_untested_versions()

        self.feed = feed
        self.rank, self.peers = 0, 1
        self.is_reporter = is_founder()
        self.seed = torch.initial_seed()
        self.target: tuple[int, int] | None = None
        self.has_ended = False

        self._driver = driver
        self._setup = setup
        self._findings = Findings(Verdict(objection=setup.objection))
        self._is_compared = False  # whether this peer's settings have passed
        self._own_token = self._token = secrets.randbits(62)  # the latter is the same on all peers
        self._has_files = False
        self._told: list[str] = []

        self._work: Work | None = None
        self._reports: list[dict[str, Any]] = []  # by rank
        self._parts: list[list[Part]] = []  # by batch
        self._at_compute: Snapshot | None = None
        self._random_states: list[Any] = []  # at the last commit
        self._loaded: bytes | None = None  # a state that the framework has not reached
        self._is_fresh = False  # nor has it been told of it
        self._settings: Any = None  # of the optimizer, when that state was loaded

        changed_by_steps, everything = roots_of(setup)
        self.recorder = Recorder(setup.model, {**changed_by_steps, "trainer": setup.stopping}, setup.loggers)
        self._carried = Carried(everything, known_objects(setup), model.weights, feed.data_sets())
        values.dumps(driver.state_dict())  # refuses now what could not be stored later

        # The name makes the session refuse the checkpoint of another kind of script.
        declared = Declared(model, [setup.optimizer], {**setup.declared, setup.name: {}})
        with joining():
            program = str(find_ringrun())
            self.session = PeerSession(declared, program, averages_buffers=False, length=setup.settings.binding, loop=self)
        self.session.where_to_update = "in a hook after the optimizer's step"
        self.session.how_to_add_losses = "return the sum of the losses from the step, and leave backward to the Trainer"
        self.session.why_unshared = (
            "a hook reads the gradients, the optimizer has parameters outside the model, or a GradScaler is in use"
        )
        self.session.how_to_agree = settings.SAME_VALUES
        self.session.accepts_reports = self._accepts_reports
        self.session.settings.note_seed(self.seed)
        self.folders = Folders(self.session.jobs)

    def enter(self) -> None:
        """Joins the run. If that has begun, target is set."""
        with joining():
            self.session.enter(self.feed)
        if self._is_fresh:
            self._take_state()

    # Updates.

    def fetch(self, epoch: int, index: int, count: int) -> Update:
        """Loads the batches of the next update."""
        if self.target is not None and self._loaded is not None:
            origin = values.loads(self._loaded)["origin"]
            if origin[0] == epoch:
                self.feed.shuffle(*origin)

        # The script may be unseeded, and a peer may have drawn numbers that the others have not.
        if self.feed.origin[0] != epoch:
            seed, states = self.agree(meeting(f"epoch {epoch}"), (self.seed, self.feed.random_states()))
            self.seed = seed
            self.feed.shuffle(epoch, states)
        with self._carried.loading.watching(begins_epoch=not index):
            return self.feed.load(epoch, index, count, self.seed)

    def compute(self, work: Work) -> None:
        """Commits the last update, and leaves the gradient of this one in p.grad.

        Raises:
            Replaced: If target has been set.
        """
        session = self.session
        self._work = work
        if self.target is not None:
            self._arrive(work.update)
        self._random_states = self.feed.random_states()
        session.progress.epoch, session.progress.index = work.update.whole.epoch, work.update.index

        is_complete = False
        while not is_complete:
            division = session.begin()
            if self._is_fresh:
                self._take_state()
                raise Replaced
            report = {"token": self._own_token, "has_files": self._has_files, "is_compared": self._is_compared}
            is_complete = Attempt(session, self.recorder, work, self.seed, report).run(division, self._findings)

        self.feed.set_random_states(self._random_states)
        self._read_reports(work.update, self._reports)
        self._at_compute = Snapshot(self.recorder.inputs) if len(work.update.data) > 1 else None

    def replay(self, batch: int, changed: Any = None) -> Any:
        """Has the effects of a batch's step, and returns its result. changed is that batch, if a hook has changed it."""
        work = self._work
        assert work is not None
        parts = self._parts[batch]
        if batch:
            self._check_independent(work, batch, changed)

        record = merging.merge(parts, self._findings.rules, self._findings.tolerance)
        if record is not None:
            return self.recorder.replay(record)

        if all(part.record is not None for part in parts):
            self._findings.verdict.hasten(self.session.progress.steps)
            name = merging.name_unmerged(parts, self._findings.rules, self._findings.tolerance)
            self.tell(f"where {name} does not follow from a batch's parts, each peer repeats the forward pass")
        with seeded(0):
            return work.run(self.seed, batch, range(parts[-1].rows.stop))[1]

    def _accepts_reports(self) -> bool:
        """Compares the settings if a peer is new, before its gradient counts."""
        self._reports = [values.loads(each) for each in self.session.reports]
        if any("findings" in report and report["findings"]["verdict"]["is_late"] for report in self._reports):
            raise refusal(LATE)
        if all(report["is_compared"] for report in self._reports):
            return True

        self._is_compared = settings.compare(self.session, self._setup.settings, self._sample, self.tell)
        return self._is_compared

    def _sample(self) -> settings.Sample | None:
        work = self._work
        assert work is not None
        step = functools.partial(work.run, self.seed, 0, range(len(work.update.spans[0])))
        return settings.take_sample(work.update.data[0], lambda: value_of(self.recorder.record(step)[0]))

    def _read_reports(self, update: Update, reports: list[dict[str, Any]]) -> None:
        self.rank, self.peers = self.session.jobs.rank, len(reports)
        self._token = reports[0]["token"]
        self._set_reporter(self.rank == 0)

        self._parts = [[] for _ in update.data]
        for report in reports:
            for fields in report["parts"]:
                self._parts[fields["batch"]].append(Part(**fields))
            if "findings" in report:
                self._findings = Findings.from_dict(report["findings"])
            if "wants_probe" in report:
                self._findings.verdict.hasten(self.session.progress.steps)
            if "obstacle" in report:
                self.tell(f"each peer repeats the forward pass of a step that {report['obstacle']}", "obstacle")

        self._advise(update)
        if not all(report["has_files"] for report in reports):
            self._copy_files()

    def _advise(self, update: Update) -> None:
        size, count = update.whole.size, len(update.data)
        self.tell(f"each update has {size} rows ({count} × {len(update.spans[0])}), however many peers there are", "batch")
        if update.whole.ends_epoch:  # it may be smaller than the others
            return

        remedy = (
            f"More peers can work if you raise {self._setup.accumulation} or pass -accumulate N, but that changes the "
            "training: it makes fewer and larger updates"
        )
        objection = self._findings.verdict.objection
        if objection and count < self.peers:
            self.tell(f"only {count} of {self.peers} peers can work, because {objection}. {remedy}", "rows")
        elif self.peers > 1 and size < FEW_ROWS * self.peers:
            self.tell(f"with fewer than {FEW_ROWS} rows for each peer, further peers help little. {remedy}")

    def _check_independent(self, work: Work, batch: int, changed: Any) -> None:
        """Refuses a loss that depends on what has happened since it was computed, at the beginning of the update."""
        assert self._at_compute is not None
        may_read_lists = any(part.record is None for part in self._parts[batch])
        causes = [place.name for place in self._at_compute.changes() if may_read_lists or place.appended() is None]
        if changed is not None:
            work.update.data[batch] = changed
            causes.insert(0, "the batch")
        if not causes:
            return

        part = self._parts[batch][0]
        with seeded(0):
            loss, _ = self.recorder.record(lambda: work.run(self.seed, batch, part.rows))
        if math.isfinite(part.loss) and not math.isclose(value_of(loss), part.loss, rel_tol=self._findings.tolerance):
            raise refusal(
                f"the loss depends on {' or '.join(causes[:3])}, which changes between the batches of one update, but peers "
                f"compute these at the same time: change it once for each update, or set {self._setup.accumulation}=1"
            )

    # What the peers do together within an update.

    def exchange(self, topic: str, value: Any) -> list[Any] | None:
        """Returns the values of all peers, or None if they cannot be reached."""
        if self.target is not None or self.session.has_ended or self.recorder.is_recording:
            return None
        entries = self.session.jobs.gather(topic, values.dumps(value, topic))
        return None if entries is None else [values.loads(each) for each in entries]

    def agree(self, topic: str, value: Any) -> Any:
        """Returns the value of the oldest peer."""
        return (self.exchange(topic, value) or [value])[0]

    def save(self, folder: str, write: Callable[[], object]) -> None:
        """Returns when one of the peers that share this one's folder has called write."""
        if self.target is None:  # otherwise the run has been here already
            self.session.save_by(self.folders.is_first(folder), write)

    def tell(self, text: str, topic: str = "") -> None:
        """Writes a note once in the run."""
        if (topic or text) not in self._told:
            self._told.append(topic or text)
            if self.is_reporter:
                note(text)

    def _set_reporter(self, reports: bool) -> None:
        if reports != self.is_reporter:
            self.is_reporter = reports
            with seeded(self._own_token):
                self._driver.set_reporter(reports)

    def _copy_files(self) -> None:
        if all(self.folders.copy(path, self._has_files) for path in self._driver.kept_files()):
            self._has_files = True

    # The end.

    def finish(self, folder: str) -> None:
        """Commits the last update. It returns only on a worker that is to run the rest of the script."""
        if is_newcomer() and not self._parts and not all(map(os.path.exists, self._driver.kept_files())):
            note("this worker has joined after the last update, so the results are on the other hosts")
            self.session.end()
            self.session.leave()
            skip_rest(0)

        ending = Ending(self.session, [".", folder], self._token)
        if self.is_reporter:
            ending.reserve()
        folders: list[str] = []
        if self.session.is_updating:
            self._copy_files()
            folders = self.exchange(meeting("end"), os.path.relpath(folder or os.curdir)) or []
            if self.session.jobs.is_out_of_step:
                raise refusal(
                    f"this peer has stopped training after step {self.session.progress.steps} while others go on: decide on "
                    "stopping in a hook for the end of a step or an epoch, where all peers follow the one that reports"
                )

        self._work = None
        self._random_states = self.feed.random_states()
        self.session.end()
        self.feed.close()
        if self._is_fresh:
            self._take_state()
            if not self.has_ended:
                cause = self._changed_settings()
                raise Error(f"this peer has stopped training while the others go on{cause}, so it has no result to save")

        # A second training must not change the state that goes into the last checkpoint.
        self._setup.optimizer.register_step_pre_hook(lambda *_: self.session.before_step())
        ending.await_turn()
        if len(set(folders)) > 1:
            note(f"the workers have named different output folders; the script goes on with {folder}")

    def abort(self, error: BaseException) -> None:
        """Is called when an exception ends the training. A script that catches it must not look finished."""
        if not self.session.has_ended:
            failure = error if isinstance(error, Error) else Error(f"training was ended by {error!r}")
            self.session.failure = failure
            self.session.interrupt()
        self.feed.close()
        if self.session.has_missed_end():  # the other workers have saved a later model
            skip_rest_after(error)

    # The state.

    def dump(self) -> bytes:
        """Returns the state of the framework and the script, for the session's annex."""
        if self._loaded is not None:
            return self._loaded
        if not self._random_states:
            return values.dumps(None)

        state = {
            "version": VERSION,
            "framework": self._driver.state_dict(),
            "attributes": self._carried.state_dict(),
            "batch": self._work.update.whole.digest() if self._work else None,
            "factor": accumulation_factor(),
            "seed": self.seed,
            "origin": self.feed.origin,
            "random": self._random_states,
            "findings": dataclasses.asdict(self._findings),
            "token": self._token,
            "settings": self._setup.settings.binding,
        }
        return values.dumps(state)

    def load(self, packed: bytes) -> None:
        """Keeps a result of dump until the framework has reached its place."""
        if values.loads(packed) is not None:
            self._loaded = packed
            self._is_fresh = True

    def options(self) -> dict[str, Any]:
        """Returns the objects in that state whose state_dict may have settings."""
        helpers = {name: each for name, each in self._setup.helpers.items() if is_stateful(each)}
        return {**self._carried.objects(), **helpers, **self._setup.early_stoppers}

    def _settled_objects(self) -> dict[str, Any]:
        """Returns the objects whose state may differ from the loaded one, because a resumed script has other settings."""
        changed = {name: each for name, each in self.options().items() if name in self.session.settings.applied}
        return {**changed, **self._setup.declared}

    def first_step(self) -> int:
        """Returns the step of the framework's own checkpoint, or 0."""
        return self._setup.first_step

    def _take_state(self) -> None:
        progress = self.session.progress
        self.target = progress.epoch, progress.index
        self._is_fresh = False
        self._has_files = False
        self.session.is_torn = True  # a refusal must leave the checkpoint as it is
        saved = self._restore()
        self.has_ended = saved["batch"] is None
        self.session.finish_resuming()
        self.session.settings.compare_variables(self._carried.starts)
        self.session.is_torn = False

        states = {name: each.state_dict() for name, each in self._settled_objects().items()}
        self._settings = copy.deepcopy((settings_of(self._setup.optimizer), states, self._digest_of_weights()))

    def _restore(self) -> dict[str, Any]:
        assert self._loaded is not None
        saved: dict[str, Any] = values.loads(self._loaded)
        if saved["version"] != VERSION:
            raise refusal(
                f"the run's state has format version {saved['version']}, but this ringrun reads {VERSION}: upgrade"
            )
        if saved["factor"] != accumulation_factor():
            raise refusal(f"the run trains with -accumulate {saved['factor']}: pass that value, or use -checkpoint-anew")

        self.seed, self._token = saved["seed"], saved["token"]
        if "findings" in saved:  # without them, the loss is probed anew
            self._findings = Findings.from_dict(saved["findings"])
        self._carried.load_state_dict(saved["attributes"])
        self._driver.load_state_dict(saved["framework"])
        self.feed.set_random_states(saved["random"])
        return saved

    def _arrive(self, update: Update) -> None:
        """Undoes what the hooks have done on the way to the target, since the state includes that."""
        if not self.has_ended:
            groups, states, weights = self._settings
            if weights != self._digest_of_weights():
                self.session.is_torn = True
                raise refusal(
                    "a hook changes the weights when an epoch or a batch begins: move that to the hook for its end"
                )
            if self._restore()["batch"] != update.whole.digest():
                raise refusal(
                    f"this script loads other batches than the run{self._changed_settings()}: use the same data, batch "
                    "size, accumulation and seed. A data set or a collator may draw only from the global random generators"
                )

            for name, state in states.items():
                self._settled_objects()[name].load_state_dict(state)
            for group, saved in zip(self._setup.optimizer.param_groups, groups):
                group.update(saved)

        self.target = self._loaded = None
        self.has_ended = False

    def _changed_settings(self) -> str:
        """Returns a clause on how this worker's settings differ from those in the loaded state, or nothing."""
        saved = values.loads(self._loaded).get("settings", {}) if self._loaded else {}
        text = settings.describe(self._setup.settings.binding, saved)
        return text and f" ({text})"

    def _digest_of_weights(self) -> int:
        return self.session.declared.digests(with_optimizers=False)[PARAMETERS]
