"""Differential privacy for records: the script's side. It clips; the peer draws, adds the noise and keeps the budget."""

from __future__ import annotations

import math
import secrets
from typing import TYPE_CHECKING, Any, Iterable

import torch

from .clipping import Clipping
from .errors import refusal
from .loop import Backward
from .mixing import MixingWatch
from .model import Model
from .samplers import Privacy, Span
from .terms import MEAN, SUM, Term, terms_of

if TYPE_CHECKING:
    from .member import Member

PLAIN_MEAN = (
    "with epsilon= the loss must be the plain mean of the per-sample losses, so that no sample changes the weight of "
    'another: write loss_function(…, reduction="sum") / len(x), and replace any weight penalty with the optimizer\'s '
    "weight_decay"
)

SKIPS_PRIVATE = "with epsilon=, skipping a batch would reveal information about its samples: train on every batch"


def check_opacus(model: Model, optimizers: Iterable[Any]) -> None:
    """Refuses Opacus, which clips and adds noise in optimizer.step. By then backward has sent the gradient."""
    has_optimizer = any(hasattr(each, "noise_multiplier") and hasattr(each, "max_grad_norm") for each in optimizers)
    if has_optimizer or any(hasattr(p, "grad_sample") for p in model.trained):
        raise refusal(
            "Opacus adds its noise after backward has sent the gradient to other peers: "
            'remove Opacus, and write ring.loader(loader, set="name", epsilon=3, clip=1)'
        )


class Private:
    """The private steps of a Member.

    Attributes:
        loops: Over how many loops over the sampler the budget is spread; 0 while that is not known.
    """

    def __init__(self, member: Member, privacy: Privacy) -> None:
        self.loops = privacy.epochs
        self._member = member
        self._privacy = privacy
        self._clipping = Clipping(member.model, privacy.clip)
        self._mixing = MixingWatch(lambda: self._rows)
        self._is_watched = False
        self._rows = 0  # the samples that were drawn for this step
        self._drawn: dict[Any, list[int]] = {}  # for later steps, which a DataLoader reads ahead
        self._shapes: dict[Any, list[Any]] = {}  # of the terms of the loss, by the site and their number

        if member.model.has_batch_norm or any(getattr(each, "track_running_stats", 0) for each in member.model.modules()):
            raise refusal("epsilon= does not work with batch norm, which mixes the samples: use GroupNorm or LayerNorm")

    def plan(self, steps: int) -> dict[str, Any]:
        """Returns the fields of elastic.Privacy, for a sampler whose loops have so many steps, or 0 for an epoch."""
        if not self.loops and not steps:
            raise refusal(
                "the privacy budget epsilon= is spread over all steps, so ringrun needs their number: "
                "loop over ring.epochs(n), or also pass epochs=n"
            )
        length = {"epochs": 0, "steps": steps * max(self.loops, 1)} if steps else {"epochs": self.loops}
        return {**self._privacy._asdict(), **length}

    def predict(self, span: Span, division: Any) -> list[int]:
        """Returns the samples that draw will return for a batch, if the peers of the set stay the same."""
        if (span, division) not in self._drawn:
            self._drawn[span, division] = memoryview(self._member.link.ask("draw")["payload"][0]).cast("q").tolist()
        return self._drawn[span, division]

    def draw(self, span: Span, division: Any) -> list[int]:
        """Returns this peer's secret samples for a batch. No draw serves twice."""
        samples = self.predict(span, division)
        self._drawn = {key: later for key, later in self._drawn.items() if key[0] > span}
        return samples

    def begin_step(self, samples: list[int]) -> list[int]:
        """Is called with the samples of a step. Returns what the script computes, which is never nothing."""
        self.end_step()
        self._rows = len(samples)
        torch.default_generator.manual_seed(secrets.randbits(63))  # other sites know the seeds of the run
        self._clipping.start()
        if not self._is_watched:
            self._mixing.start()
        return samples or [0]

    def end_step(self) -> None:
        """Stops watching the script."""
        self._mixing.stop()
        self._clipping.stop()

    def clip(self, loss: torch.Tensor | None) -> Backward:
        """Returns a backward pass that yields the sum of the samples' clipped gradients."""
        self._check_step()
        if loss is None:
            raise refusal("with epsilon= the gradients must come from loss.backward(), with a scalar loss")

        sums = {}
        if self._rows:
            self._check_loss(loss)
            sums = self._clipping.clipped_sum(loss, self._rows)
        self.end_step()

        # Which parameters a batch has used is secret too.
        gradients = self._member.state.gradients
        before = gradients.current()
        gradients.show({})
        for p in self._member.model.trained:
            if p.requires_grad:
                p.grad = sums[p] if p in sums else torch.zeros_like(p)
        run = gradients.claim()
        gradients.show(before)
        return run

    def _check_step(self) -> None:
        member = self._member
        if member.step.backwards:
            raise refusal("with epsilon= a batch can have only one backward pass: add the losses up")
        if member.holding or member.step.passed or len(member.step.batches) > 1:
            raise refusal(
                "with epsilon= the loop must train on each batch before it fetches the next: use num_workers to prefetch"
            )
        if member.state.gradients.thawed():
            raise refusal(
                "with epsilon= all trained parameters must require a gradient at ringrun.join: freeze them after that call"
            )
        member.check_buffers(member.state.buffers.changed())

    def _check_loss(self, loss: torch.Tensor) -> None:
        culprit = self._mixing.culprit(loss)
        self._mixing.stop()
        if culprit and self._rows > 1:
            raise refusal(
                "with epsilon= no sample may depend on the other samples of its batch: "
                "replace the batch statistic on this line with constants",
                culprit,
            )
        self._is_watched = self._is_watched or self._rows > 1

        terms = list(terms_of(loss).values())
        shapes = [(term.divisor / self._rows if term.kind == MEAN else 0, term.classes) for term in terms]
        usual = self._shapes.setdefault((self._member.step.batches[0].site.name, len(terms)), shapes)
        if shapes != usual or not terms or not all(map(self._is_plain_mean, terms)):
            raise refusal(PLAIN_MEAN)

    def _is_plain_mean(self, term: Term) -> bool:
        if term.kind == MEAN:
            counts_all = not term.classes or term.divisor * term.classes == term.elements  # unlike with weights or padding
            return counts_all and term.divisor % self._rows == 0
        return term.kind == SUM and math.isclose(abs(term.factor) * self._rows, 1, rel_tol=1e-5)
