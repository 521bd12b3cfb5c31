"""Tests whether rows affect each other: the loss and the gradient of a few rows must add up from those of their parts."""

from __future__ import annotations

import dataclasses
import math
from typing import NamedTuple

import torch

from ..hooks import Hooks
from ..model import Model
from ..transfers import on_host
from .terms import Terms
from .weights import MEAN, ROWS, SUM, weights_of, without_doubt

LONGEST_GAP = 512  # updates between two probes
MOST_PATTERNS = 16
SAMPLED = 4096  # elements of each gradient

# To fail a loss that has passed ends the run, so that takes an error which is this many times larger.
LATE_MARGIN = 5

UNLIKE_TERMS = "the terms of the loss are not all sums, or all means over the same items"
ROWS_INTERACT = "the rows of a batch affect each other's loss"


class Tolerance(NamedTuple):
    """The relative errors that rounding explains. A gradient jumps where rounding tips a ReLU or a maximum."""

    loss: float
    gradient: float


IN_64_BITS = Tolerance(1e-6, 1e-5)
IN_32_BITS = Tolerance(2e-5, 1e-2)
IN_16_BITS = Tolerance(2e-2, 1e-1)


@dataclasses.dataclass
class Trial:
    """The loss of some rows, and a sample of each parameter's gradient."""

    loss: Terms
    gradients: list[torch.Tensor]


@dataclasses.dataclass
class Verdict:
    """What the probes have found.

    Attributes:
        kinds: How each loss that has passed adds up, by its pattern.
        objection: Why batches must stay whole.
        is_late: Whether the objection is to a loss that had passed, so that updates may have been wrong.
        due: The step of the next probe.
        first_loss, first_gradient: Their sizes in the first probe. When both have shrunk, the errors of rounding have not.
    """

    kinds: dict[str, str] = dataclasses.field(default_factory=dict)
    objection: str = ""
    is_late: bool = False
    probes: int = 0
    due: int = 0
    first_loss: float = 0.0
    first_gradient: float = 0.0

    def begin_probe(self, steps: int) -> None:
        """Plans the next probe."""
        self.probes += 1
        self.due = steps + min(8**self.probes, LONGEST_GAP)

    def hasten(self, steps: int) -> None:
        """Asks for a probe soon. Each probe doubles the delay, since the next may not help either."""
        self.due = min(self.due, steps + 2**self.probes)

    def judge(self, whole: Trial, parts: list[Trial], tolerance: Tolerance) -> list[float] | None:
        """Records the result of a probe, and returns the weights of the parts if it has passed.

        Rows without items, or with a gradient that is not finite, show nothing and change nothing.
        """
        size = float(torch.cat(whole.gradients).norm())
        if whole.loss.is_empty or not 0 < size + abs(whole.loss.value) < math.inf:
            return None

        # A sum with at most one item looks alike whether it is divided by its count or by the constant 1.
        if _is_doubtful(whole) and not all(part.loss.value for part in parts):
            return None

        pattern = whole.loss.pattern
        has_passed = pattern in self.kinds
        if self.kinds.get(pattern) == MEAN and any(map(_is_doubtful, parts)):
            return None
        if has_passed:
            tolerance = Tolerance(LATE_MARGIN * tolerance.loss, LATE_MARGIN * tolerance.gradient)

        losses = [part.loss for part in parts]
        has_weights = False
        for kind in [self.kinds[pattern]] if has_passed else [SUM, _kind_of_mean([whole.loss, *losses])]:
            weights = weights_of(list(map(without_doubt, losses)) if kind == MEAN else losses, kind)
            if weights is None:
                continue

            if sum(map(bool, weights)) < 2:  # a single part with items has no rows to be compared with
                return None

            has_weights = True
            if _has_same_items(whole.loss, losses, weights, tolerance) and self._adds_up(whole, parts, weights, tolerance):
                self._accept(pattern, kind, abs(whole.loss.value), size)
                return weights

        # Every update looks for parts without fitting weights, so those have not been used.
        if has_weights or not has_passed:
            self.objection = ROWS_INTERACT if has_weights else UNLIKE_TERMS
            self.is_late = has_passed
        return None

    def _accept(self, pattern: str, kind: str, loss: float, gradient: float) -> None:
        self.kinds[pattern] = kind
        self.first_loss = self.first_loss or loss
        self.first_gradient = self.first_gradient or gradient
        if len(self.kinds) > MOST_PATTERNS:
            self.objection = "the terms of the loss change from batch to batch"

    def _adds_up(self, whole: Trial, parts: list[Trial], weights: list[float], tolerance: Tolerance) -> bool:
        weighted = [(weight, part) for weight, part in zip(weights, parts) if weight]

        values = [weight * part.loss.value for weight, part in weighted]
        size = sum(map(abs, values)) + self.first_loss + 0.01
        if not abs(sum(values) - whole.loss.value) <= tolerance.loss * size:
            return False

        # Each tensor is compared by itself, since a small term may reach only few. Some have nothing but rounding errors.
        floor = 0.01 * max(float(torch.cat(whole.gradients).norm()), self.first_gradient)
        for i, wanted in enumerate(whole.gradients):
            addends = torch.stack([weight * part.gradients[i] for weight, part in weighted])
            if not (addends.sum(0) - wanted).norm() <= tolerance.gradient * (addends.norm() + floor):
                return False
        return True


def tolerance_for(model: Model, is_coarse: bool) -> Tolerance:
    """Returns the tolerance of trials. is_coarse is as in WatchingPrecision."""
    if is_coarse:
        return IN_16_BITS
    return IN_64_BITS if all(p.dtype == torch.float64 for p in model.trained) else IN_32_BITS


def sample_gradients(loss: torch.Tensor | None, model: Model) -> list[torch.Tensor]:
    """Runs a backward pass that no hook on a parameter sees, and returns some elements of each gradient."""
    parameters = [p for p in model.trained + model.frozen if p.requires_grad]
    before = [p.grad for p in parameters]
    hooks = Hooks(model)
    hooks.look()

    try:
        for p in parameters:
            p.grad = None
        if loss is not None and loss.requires_grad:
            with hooks.suspended():
                loss.backward()  # torch.autograd.grad would fail with reentrant checkpointing
        return [each.double() for each in on_host(map(_sample, parameters))] or [torch.zeros(1)]
    finally:
        for p, gradient in zip(parameters, before):
            p.grad = gradient


def _sample(p: torch.Tensor) -> torch.Tensor:
    stride = p.numel() // SAMPLED | 1
    if p.grad is None:
        return p.new_zeros(len(range(0, p.numel(), stride)))
    return p.grad.to_dense().reshape(-1)[::stride].clone()


def _is_doubtful(trial: Trial) -> bool:
    return any(term.may_be_empty for term in trial.loss.terms)


def _kind_of_mean(losses: list[Terms]) -> str:
    """Returns ROWS if every sum that the script divides itself is divided by its number of rows."""
    for loss in losses:
        if any(not term.is_mean and term.divisor != loss.rows for term in loss.terms):
            return MEAN
    return ROWS


def _has_same_items(whole: Terms, parts: list[Terms], weights: list[float], tolerance: Tolerance) -> bool:
    """Returns whether each item has the same factor in its weighted part as in the whole."""
    for weight, part in zip(weights, parts):
        if weight and part.pattern != whole.pattern:
            return False
        for own, wanted in zip(part.terms, whole.terms) if weight else ():
            if own.classes != wanted.classes or not math.isclose(own.factor * weight, wanted.factor, rel_tol=tolerance.loss):
                return False

    # A term that does not grow with the rows has reduced them earlier, out of sight, as in x.mean(0).square().sum().
    counting = [part for weight, part in zip(weights, parts) if weight]
    for i, wanted in enumerate(whole.terms):
        if all(part.terms[i].elements == wanted.elements for part in counting):
            return False
    return True
