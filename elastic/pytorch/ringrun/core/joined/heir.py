"""Loads a checkpoint of ringrun.join into a Replica, and tells the user what could not be carried."""

from __future__ import annotations

import json
import math
import os
import warnings
from typing import Any

import torch

from .. import serial
from ..buffers import Buffers, BufferValues
from ..errors import note, refusal
from ..model import BLANK
from ..replica.loop_variables import find_variables
from ..replica.seeding import SeededOrder
from ..replica.session import Progress
from ..state.attributes import Roots
from ..state.declared import Declared
from ..state.first_values import MOST_NAMED, FirstValues
from ..state.schedules import SCHEDULERS, steps_of
from .course import Course
from .owners import Owners
from .position import Position, position_of
from .stored import Checkpoint


class Heir:
    """Every peer converts the checkpoint itself, and all reach the same state. is_reporter is set on the one that prints."""

    def __init__(
        self, declared: Declared, buffers: Buffers, progress: Progress, order: SeededOrder, is_reporter: bool
    ) -> None:
        self.course = Course(order, progress)
        self._declared = declared
        self._buffers = buffers
        self._progress = progress
        self._order = order
        self._is_reporter = is_reporter
        self._waiting: tuple[Checkpoint, Owners] | None = None  # until the loop begins
        self._notes: list[str] = []

    def inherit(self, common: serial.Unpacked, annex: bytes, settings: FirstValues) -> None:
        """Takes the rest of a checkpoint whose weights the peer has loaded."""
        checkpoint = Checkpoint(common, annex)
        position = position_of(checkpoint)
        self._order.take_seed(checkpoint.head.get("origins", {}).get("torch", 0))
        self._load_model(checkpoint)

        owners = Owners(checkpoint, self._declared)
        owners.give_declared(find_variables())
        self._waiting = checkpoint, owners

        self._notes = self.course.begin(position, checkpoint.has_gradients)
        self._progress.loss = checkpoint.rest.get("loss", common.head.get("loss", math.nan))
        self._complete_step(position)
        settings.stored = self._first_values(checkpoint, owners, json.loads(settings.stored))

    def begin_loop(self, roots: Roots) -> None:
        """Sets the script's plain variables, once it has made them all, and writes the notes."""
        if self._waiting is None:
            return
        (checkpoint, owners), self._waiting = self._waiting, None
        owners.give_plain(roots)

        path = os.path.join(os.environ.get("RINGRUN_CHECKPOINT_DIR", ""), checkpoint.legacy["folder"])
        notes = [f"the run continues from a checkpoint of ringrun.join, which is kept in {path}", *self._notes]
        if unowned := owners.unowned():
            notes.append(
                f"this script has no place for {_listed(unowned)}. If training needs one of these, declare it under that "
                f"name, and resume with -checkpoint {path}. To read them: ringrun model -variables {path}"
            )
        if not checkpoint.head:
            notes.append("that release of ringrun did not save the script's variables, so they have their first values")
        if lacking := checkpoint.unsaved() + owners.unfilled():
            notes.append(f"the checkpoint has nothing for {_listed(lacking)}, which keep their first values")

        for text in notes if self._is_reporter else ():
            note(text)

    def _load_model(self, checkpoint: Checkpoint) -> None:
        model = self._declared.model
        vectors, changed = checkpoint.rest.get("buffers", (None, {}))

        # After a round of local steps the state has the means, and the annex the vectors of one peer.
        self._buffers.take_shared()
        self._buffers.adopt(BufferValues(None if checkpoint.is_local else vectors, changed))
        if checkpoint.has_sets:
            self._refuse_blanks(vectors, {self._buffers.watched[i].entry.name for i in changed})

        parameters = model.trained + model.frozen
        for i, is_trained in checkpoint.rest.get("trained", {}).items():
            parameters[i].requires_grad_(is_trained)

    def _refuse_blanks(self, vectors: torch.Tensor | None, changed: set[str]) -> None:
        """Refuses a script that expects the run's value of a constant which join has left at its site."""
        model = self._declared.model
        parts = () if vectors is None else vectors.split([entry.tensor.numel() for entry in model.vectors])
        blanks = [entry for entry, part in zip(model.vectors, parts) if part.isnan().all()]
        for entry in model.matrices + model.frozen_entries:
            if (entry.tensor.detach().reshape(-1).view(torch.uint8) == BLANK).all():
                blanks.append(entry)

        if names := [entry.name for entry in blanks if entry not in model.withheld and entry.name not in changed]:
            raise refusal(
                "the checkpoint of ringrun.join lacks the constants of which each site had its own: "
                f"pass per_site={json.dumps(names)} to replica.batches"
            )

    def _complete_step(self, position: Position) -> None:
        """Names the code after the last update that has not run, and makes up for it in the schedulers."""
        progress = self._progress
        missing = []
        counts = set()  # that a scheduler has if its next step is missing
        if position.lacks_end_of_step:
            missing.append("the rest of that step")
            counts.add(progress.steps - 1)
        if position.ends_pass or (position.lacks_end_of_step and progress.epoch > position.epoch):
            missing.append("the script's code for the end of that epoch")
            counts.add(position.passes)
        if not missing:
            return

        text = f"join has saved the state after update {progress.steps}, but before {' and '.join(missing)}. "
        text += "That code does not run again"
        if stepped := self._step_schedulers(counts):
            text += f", so ringrun has stepped {_listed(stepped)}"
        self._notes.append(text)

    def _step_schedulers(self, counts: set[int]) -> list[str]:
        schedulers = self._declared.schedulers()
        stepped = []
        for name, each in schedulers.items():
            if not isinstance(each, SCHEDULERS) or isinstance(each, torch.optim.lr_scheduler.ReduceLROnPlateau):
                continue

            # One that has never been stepped may be waiting until another has ended.
            has_rival = any(other is not each and other.optimizer is each.optimizer for other in schedulers.values())
            if steps_of(each) in counts and (steps_of(each) or not has_rival):
                with warnings.catch_warnings():
                    warnings.simplefilter("ignore")  # about a step before this process has stepped its optimizer
                    each.step()
                stepped.append(name)
        return stepped

    def _first_values(self, checkpoint: Checkpoint, owners: Owners, own: dict[str, Any]) -> str:
        """Returns the record of the run's start, with the options that join has noted, under this script's names."""
        if not checkpoint.head.get("first_values"):
            return ""
        parts = json.loads(checkpoint.head["first_values"])["parts"]

        theirs = {f"optimizers[{i}]" if i else "optimizer": each for i, each in enumerate(owners.given_optimizers)}
        for i, optimizer in enumerate(self._declared.optimizers):
            for name in (name for name, each in theirs.items() if each is optimizer and name in parts):
                own["parts"][f"optimizers[{i}]" if i else "optimizer"] = parts[name]

        for name, scheduler in self._declared.schedulers().items():
            kind = type(scheduler).__name__
            if name in owners.kept_numbers and kind in parts:
                own["parts"][name] = parts.get(f"{kind} {owners.kept_numbers[name] + 1}", parts[kind])
        return json.dumps(own)


def _listed(names: list[str]) -> str:
    rest = f" and {len(names) - MOST_NAMED} more" if len(names) > MOST_NAMED else ""
    return ", ".join(names[:MOST_NAMED]) + rest
