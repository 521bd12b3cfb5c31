"""Decides whether a step may be replayed from a blank row. Privacy does not depend on that decision, but the result does.

A script may compute with a row where no Tape shows it, as in an extension, or may have its own backward pass. So the
Tape of a blank row must once give the gradient that the script itself has computed for a real one.
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from ..errors import refusal
from ..hooks import Hooks
from ..model import Model
from ..trees import leaves_of, map_leaves
from .clipping import ClippedSum, are_alike
from .replay import Replay, is_available
from .tape import Tape

WEIGHTED_MEAN = (
    "with epsilon= each row has a loss of its own, and a mean would divide that by the row's class weight again: "
    'pass reduction="sum" beside weight=, and divide by len(x)'
)


class Shortcut:
    """The trials and the replays of one loop. A replay takes at most most_rows rows at a time."""

    def __init__(self, model: Model, most_rows: int | None) -> None:
        self._model = model
        self._most_rows = most_rows
        self._hooks = Hooks(model)
        self._blank: Any = None  # of the rows for which a trial has passed
        self._form: list[Any] = []  # of its Tape
        self._due = 0  # the step of the next trial
        self._gap = 1

    def serves(self, rows: list[Any]) -> bool:
        """Returns whether some rows have the form of those that have passed a trial."""
        form = None if self._blank is None else _form_of(self._blank)
        return form is not None and all(_form_of(row) == form for row in rows)

    def blank(self) -> Any:
        """Returns such a row with zeros."""
        return map_leaves(torch.zeros_like, self._blank)

    def add(self, tape: Tape, rows: list[Any], total: ClippedSum) -> list[Tensor] | None:
        """Is Replay.add. It returns None if the rows must be computed one by one, and total is then of no use."""
        if tape.is_closed and tape.form() == self._form:
            stacked = [torch.stack(column) for column in zip(*map(leaves_of, rows))]
            try:
                outputs = Replay(tape, self._trained()).add(stacked, total, self._most_rows)
            except Exception:  # vmap lacks rules for some calls. An error of the script comes again in its own pass
                pass
            else:
                self._gap = 1
                return outputs

        self._blank = None
        return None

    # A trial.

    def wants_trial(self, steps: int, rows: int) -> bool:
        """Returns whether to record the first row of a step that is not replayed. Each failure doubles the wait."""
        if steps < self._due or rows < 2:
            return False
        self._due = steps + self._gap
        self._gap *= 2
        return True

    def check(self, tape: Tape | None) -> None:
        """Refuses a loss that would lose its class weights."""
        for call in tape.calls if tape else ():
            _, options = call.arguments
            if call.function in (functional.cross_entropy, functional.nll_loss):
                if options.get("weight") is not None and options.get("reduction") == "mean":
                    raise refusal(WEIGHTED_MEAN)

    def blank_for(self, tape: Tape, row: Any) -> Any:
        """Returns a blank row for a trial, or None if the Tape of a real one shows that the script could fail with it."""
        if not is_available() or not tape.is_closed or not all(map(torch.is_tensor, leaves_of(row))):
            return None

        blank = map_leaves(torch.zeros_like, row)
        try:
            tape.run([each.clone() for each in leaves_of(blank)])
        except Exception:
            return None
        return blank

    def try_out(self, tape: Tape, row: Any, gradients: dict[Tensor, Tensor]) -> None:
        """Ends a trial with the Tape of the blank row. The generators are as they were for the real row's gradients."""
        if not tape.is_closed or not gradients:
            return

        parameters = self._trained()
        try:
            loss = tape.run([each.clone() for each in leaves_of(row)])[0]
            with self._hooks.suspended():
                found = torch.autograd.grad(loss, parameters, allow_unused=True)
        except Exception:
            return

        if are_alike(gradients, {p: each for p, each in zip(parameters, found) if each is not None}):
            self._blank = map_leaves(torch.zeros_like, row)
            self._form = tape.form()

    def _trained(self) -> list[Tensor]:
        return [p for p in self._model.trained if p.requires_grad]


def _form_of(row: Any) -> list[Any]:
    return [(each.shape, each.dtype) if torch.is_tensor(each) else None for each in leaves_of(row)]
