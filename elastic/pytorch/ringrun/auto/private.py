"""Differential privacy for records: the script's side. It clips; the peer draws, adds the noise and keeps the budget."""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from typing import Any

import torch

from ..core.errors import note_once, refusal
from ..core.link import Link
from ..core.model import Model
from .clipping import Clipping
from .loop import Backward
from .samplers import Privacy, Span
from .state import State
from .tracing.collation import Layout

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
    """The private steps of a peer whose data set has count samples.

    Attributes:
        loops: Over how many loops over the sampler the budget is spread; 0 while that is not known.
    """

    def __init__(self, state: State, link: Link, privacy: Privacy, count: int) -> None:
        self.loops = privacy.epochs
        self._state = state
        self._link = link
        self._privacy = privacy
        self._clipping = Clipping(state.model, privacy.clip, count, privacy.verify)
        self._awaits_batch = False  # the step has begun, and its samples are being read
        self._has_clipped = False
        self._has_reported_doubt = False
        self._rows = 0  # the samples that were drawn for this step
        self._drawn: dict[Any, list[int]] = {}  # for later steps, which a DataLoader reads ahead

        if state.model.has_batch_norm or any(getattr(each, "track_running_stats", 0) for each in state.model.modules()):
            raise refusal("epsilon= does not work with batch norm, which mixes the samples: use GroupNorm or LayerNorm")

    def plan(self, steps: int) -> dict[str, Any]:
        """Returns the fields of elastic.Privacy, for a sampler whose loops have so many steps, or 0 for an epoch."""
        if not self.loops and not steps:
            raise refusal(
                "the privacy budget epsilon= is spread over all steps, so ringrun needs their number: "
                "loop over ring.epochs(n), or also pass epochs=n"
            )
        length = {"epochs": 0, "steps": steps * max(self.loops, 1)} if steps else {"epochs": self.loops}
        return {"epsilon": self._privacy.epsilon, "delta": self._privacy.delta, "clip": self._privacy.clip, **length}

    def predict(self, span: Span, division: Any) -> list[int]:
        """Returns the samples that draw will return for a batch, if the peers of the set stay the same."""
        if (span, division) not in self._drawn:
            self._drawn[span, division] = memoryview(self._link.ask("draw")["payload"][0]).cast("q").tolist()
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
        self._state.seeds.seed_torch(secrets.randbits(63))  # other sites know the seeds of the run
        self._awaits_batch = True
        return samples or [0]

    def follow(self, samples: list[int], batch: Any, layout: Layout | None = None) -> None:
        """Is called with each batch that the script gets from the sampler. The arguments are those of Trace.begin."""
        if self._awaits_batch:
            self._awaits_batch = False
            self._clipping.start(samples, batch, layout)

    def stop_following(self) -> None:
        """Stops watching the script."""
        self._awaits_batch = False
        self._clipping.stop()

    def end_step(self) -> None:
        """Stops watching the script, and checks what it has done to the model since its backward pass."""
        self.stop_following()
        if self._has_clipped:
            self._has_clipped = False
            self._clipping.check_parameters()

    def clip(self, loss: torch.Tensor | None) -> Backward:
        """Returns a backward pass that yields the sum of the samples' clipped gradients."""
        try:
            with self._clipping.trace.paused():
                self._check_step()
            if loss is None:
                raise refusal("with epsilon= the gradients must come from loss.backward(), with a scalar loss")
            sums = self._clipping.clipped_sum(loss) if self._rows else {}
        finally:
            self._clipping.end_pass()
        self._has_clipped = True
        self._report_doubt()

        # Which parameters a batch has used is secret too.
        gradients = self._state.gradients
        before = gradients.current()
        gradients.show({})
        for p in self._state.model.trained:
            if p.requires_grad:
                p.grad = sums[p] if p in sums else torch.zeros_like(p)
        run = gradients.claim()
        gradients.show(before)
        return run

    def _report_doubt(self) -> None:
        """Has the budget marked before the first step is sent that could not be verified."""
        doubt = self._clipping.doubt
        if doubt is None or self._has_reported_doubt:
            return

        self._has_reported_doubt = True
        self._link.ask("unverified")
        note_once(
            f"warning: ε is not verified, because {doubt.cause}. Training continues, but ε holds only if no sample affects "
            "another. To refuse such a step, pass verify=True beside epsilon=",
            doubt.line,
        )

    def _check_step(self) -> None:
        loop = self._state.loop
        if loop.scaled_losses:
            raise refusal(
                "epsilon= does not work with a GradScaler, whose scale would be clipped away: "
                "remove the scaler, and use autocast with bfloat16"
            )
        if loop.step.backwards:
            raise refusal("with epsilon= a batch can have only one backward pass: add the losses up")
        if loop.holding or loop.step.passed or len(loop.step.batches) > 1:
            raise refusal(
                "with epsilon= the loop must train on each batch before it fetches the next: use num_workers to prefetch"
            )
        if self._state.gradients.thawed():
            raise refusal(
                "with epsilon= all trained parameters must require a gradient at ringrun.join: freeze them after that call"
            )
        self._state.check_buffers(self._state.buffers.changed())
