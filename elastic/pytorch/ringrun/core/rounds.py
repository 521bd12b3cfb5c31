"""Local steps whose samples the peer deals out, and what all loops with -local share. rounds.go is the peer's side.

Such peers take different numbers of steps, as their speeds and their own data sets require. A loop whose peers must all
be at the same step chooses its batches itself; see local_session.py.
"""

from __future__ import annotations

import collections
import os
from typing import Any, Callable

import torch

from . import answers
from .buffers import Buffers
from .gradients import Gradients, Pass
from .stepper import Stepper


def are_wanted() -> bool:
    """Returns whether the launcher has the option -local."""
    return os.environ.get("RINGRUN_LOCAL", "").strip() not in ("", "1")


def thawed_name(gradients: Gradients) -> str:
    """Returns the name of a parameter that is trained, but that the rounds do not average, since it was frozen at first."""
    return next((gradients.model.names[gradients.parameters[i]] for i in gradients.thawed()), "")


class DealtRounds:
    """The passes that the peer has dealt out, a series at a time.

    Attributes:
        plans: The passes that are left of the series. The first is the present one.
        has_ended: Whether the peer is between two epochs, together with the others.
    """

    def __init__(self, stepper: Stepper, gradients: Gradients, buffers: Buffers) -> None:
        self.plans: collections.deque[answers.Pass] = collections.deque()
        self.has_ended = False

        self._stepper = stepper
        self._gradients = gradients
        self._buffers = buffers
        self._side = 0
        self._ends_round = False  # the last plan was the last of its round
        self._loss_sum = 0.0  # of the steps that the peer has not heard of, weighted

    def fetch(self, epoch: int) -> answers.Answer:
        """Asks for the next series. After the last one of a round, the peers average their weights first."""
        heap = self._stepper.host.heap
        if self._ends_round:  # the peer may need as much memory as a step, to give all scripts one optimizer state
            heap.trim()

        answer = self._stepper.ask("passes", epoch=epoch, **self.report())
        self.plans.extend(answer.get("passes", ()))
        self.has_ended = not self.plans and "failed" not in answer
        self._side = answer.get("side", 0)

        if self._ends_round:
            self._buffers.take_shared()
            heap.trim()
            self._ends_round = False
        return answer

    def report(self) -> dict[str, Any]:
        """Returns what the peer must learn of the last series."""
        loss, self._loss_sum = self._loss_sum, 0.0
        return {} if self.plans else {"took": True, "loss": repr(loss)}

    def count(self, loss: float) -> None:
        """Notes the loss of a pass that is a whole step, and whose gradients have stayed with torch."""
        self._loss_sum += loss * self.plans[0]["weight"]

    def add_pass(self, run: Callable[[], None], loss: float, before: dict[int, torch.Tensor]) -> float | None:
        """Runs a backward pass whose gradients the peer adds up. before is as for Gradients.collect.

        Returns:
            The loss of the step, if this was its last pass, so that p.grad is its gradient.
        """
        plan = self.plans[0]
        gradients = self._gradients
        target = Pass(self._side, plan["weight"], adds="first" not in plan)
        unused = gradients.collect(run, target, before, [])
        self._buffers.give()

        weighted = loss * plan["weight"] if plan["weight"] else 0.0
        answer = self._stepper.ask("step", unused=unused, rows=target.rows, whole=target.whole, loss=repr(weighted))
        if "means" not in answer:
            return None

        gradients.find_means(answer.get("side", 0))
        gradients.add_means(gradients.shown, answer["means"], 1)
        return float(answer["means"]["loss"])

    def end_pass(self) -> None:
        """Moves on to the next plan."""
        self._stepper.host.heap.step()
        self._ends_round = "last" in self.plans.popleft()
        if self._ends_round:
            self._buffers.give()
