"""The sum of the samples' gradients, each clipped to a norm, from one forward and one backward pass over a whole batch.

Opacus computes the same sum for the layers that it knows. It cannot serve here: it takes the user's word for the dimension
of the samples and for the form of the loss, and it needs its own attention and recurrent layers in the model.
"""

from __future__ import annotations

import collections
import weakref
from collections.abc import Iterator
from typing import Any

import torch

from ..core.errors import refusal, script_line
from ..core.model import Model
from .sample_gradients import Dense, Gradients, InputChanged, Path, Sums, add_up, clipping_factors, widened
from .tracing.backward import run_backward
from .tracing.collation import Layout
from .tracing.escapes import script_frames
from .tracing.labels import REGROUPED, Label, Mixed, Single, Total, gravest, is_secret, is_unfollowed, unfollowed
from .tracing.rules import PLAIN_MEAN
from .tracing.trace import Trace
from .unverified import UnverifiedClipping

MOST_ELEMENTS = 1 << 25  # of the dense gradients that exist at one time, unless a single sample has more

UNTRACED = (
    "ringrun must follow each sample to the loss, and this loss does not come from the tensors of the batch: "
    "prepare the samples in the data set, and take them from ring.loader"
)
NO_ROWS = (
    "Otherwise the loss must depend on the weights only through the model's output, which must have a row for each sample: "
    "call the model itself, and replace any weight penalty with the optimizer's weight_decay"
)


class Clipping:
    """Follows the forward passes of a model on the batches of a set, and clips.

    With verify, a step whose samples cannot be followed is refused.

    Attributes:
        doubt: Why the first such step could not be followed, once there has been one.
    """

    def __init__(self, model: Model, norm: float, set_size: int, verify: bool = True) -> None:
        self.trace = Trace(set_size, self._modules)
        self.doubt: Mixed | None = None
        self._unverified = None if verify else UnverifiedClipping(model, norm, self.trace.paused)
        self._model = model
        self._norm = norm
        self._is_recurrent = any(isinstance(each, torch.nn.RNNBase) for each in model.modules())  # it may pad by itself
        self._others: weakref.WeakSet[torch.nn.Module] | None = None
        self._widths: dict[Any, tuple[int, ...]] = {}  # those of the first loss, by its line and their number

    def start(self, samples: list[int], batch: Any, layout: Layout | None = None) -> None:
        """Follows a batch from now on. The arguments are those of Trace.begin."""
        self.stop()
        if self._unverified is not None:  # it starts first, so that the trace does not see what it computes
            self._unverified.start(len(samples))
        self.trace.begin(samples, batch, layout)
        if self._is_recurrent:
            self.trace.padding.watch()

    def _modules(self) -> list[torch.nn.Module]:
        """Returns the modules of the model, and the script's other modules that have weights, such as a frozen encoder."""
        if self._others is None:
            self._others = weakref.WeakSet(_modules_of_script())
        return [*self._model.modules(), *self._others]

    def end_pass(self) -> None:
        """Forgets the forward pass. Until stop, the tensors that the script computes from the batch are still marked."""
        self.trace.forget_graph()
        self.trace.padding.stop()
        if self._unverified is not None:
            self._unverified.forget_calls()

    def stop(self) -> None:
        """Stops following the script."""
        self.end_pass()
        self.trace.stop()
        if self._unverified is not None:
            self._unverified.stop()

    def check_parameters(self) -> None:
        """Refuses parameters into which the script has written anything that depends on samples."""
        for p, name in self._model.names.items():
            if is_secret(label := self.trace.labels.of_memory(p)):
                cause = f"the samples must not change {name} without noise, as max_norm does: leave that to the optimizer"
                line = label.line if isinstance(label, (Mixed, Total)) else ""
                self._judge([Mixed(cause, line, is_shown=not is_unfollowed(label))])

    def clipped_sum(self, loss: torch.Tensor) -> Sums:
        """Returns the sum of the clipped gradients, or refuses a loss that is not a mean of separate samples' losses."""
        trace = self.trace
        parameters = [p for p in self._model.trained if p.requires_grad]
        with trace.paused(), torch.no_grad(), torch.autocast(loss.device.type, enabled=False):
            trace.end_forward(loss)
            self.check_parameters()

            label = trace.labels.of(loss)
            if not is_secret(label):
                label = unfollowed(UNTRACED)

            sums: Sums = {}
            if not isinstance(label, Mixed):
                self._check_loss(label)
                sums = self._followed_sum(loss, parameters)

            if doubt := self._judge([label, *trace.faults, trace.padding.fault]):
                sums = self._unverified_sum(loss, doubt, is_known_mean=not isinstance(label, Mixed))
            return {p: each.to(p) for p, each in sums.items()}

    def _followed_sum(self, loss: torch.Tensor, parameters: list[torch.Tensor]) -> Sums:
        """Returns the clipped sum, which counts only if the trace has no faults afterwards."""
        trace = self.trace
        if trace.labels.count == 1:
            found = torch.autograd.grad(loss, parameters, retain_graph=True, allow_unused=True)
            pairs = [(p, each) for p, each in zip(parameters, found) if each is not None]
            return self._clip({p: Dense(widened(each.to_dense())[None]) for p, each in pairs})

        run_backward(trace, loss, parameters)
        try:
            return {} if trace.faults else self._clip_paths(self._paths(set(parameters)))
        except InputChanged as error:
            trace.faults.append(unfollowed(str(error)))
            return {}

    def _unverified_sum(self, loss: torch.Tensor, doubt: Mixed, is_known_mean: bool) -> Sums:
        assert self._unverified is not None
        self.trace.stop_dispatch()
        if not is_known_mean:
            self._unverified.check_loss(loss)

        sums = self._unverified.clipped_sum(loss)
        self._judge([self.trace.padding.fault])  # a backward pass finds it
        if sums is None:
            raise refusal(f"with epsilon= {doubt.cause}. {NO_ROWS}", doubt.line)
        return sums

    def _judge(self, labels: list[Label]) -> Mixed | None:
        """Refuses the step if some labels demand that. Otherwise returns the reason to doubt it, if they have one."""
        mixed = gravest(labels)
        if mixed is None:
            return None
        if mixed.is_shown:
            raise refusal(f"with epsilon= {mixed.cause}", mixed.line)
        if self._unverified is None:
            raise refusal(f"verify=True is given, but ε cannot be verified, because {mixed.cause}", mixed.line)

        self.doubt = self.doubt or mixed
        return mixed

    def _check_loss(self, label: Label) -> None:
        if isinstance(label, Single) and self.trace.labels.count == 1:
            return
        if isinstance(label, Total) and label.part:
            raise refusal(f"with epsilon= {REGROUPED}", label.line)
        if not isinstance(label, Total) or 1 not in label.divisions:
            raise refusal(f"with epsilon= {PLAIN_MEAN}")

        self.trace.padding.check_loss(label.widths)
        if self._widths.setdefault((script_line(), len(label.widths)), label.widths) != label.widths:
            raise refusal(f"with epsilon= {PLAIN_MEAN}")

    def _paths(self, trained: set[torch.Tensor]) -> list[Path]:
        paths = []
        for use in self.trace.uses:
            if use.gradient is not None:
                paths += [Path(use, weight, trained) for weight in use.weights]
        return [path for path in paths if path.parameters]

    def _clip_paths(self, paths: list[Path]) -> Sums:
        """Returns the clipped sum. To bound the memory, it takes some samples at a time."""
        compact = collections.Counter(path.parameters[0] for path in paths if path.is_compact)
        elements = sum(p.numel() for p, uses in compact.items() if uses > 1)
        for path in paths:
            elements += 0 if path.is_compact else sum(p.numel() for p in path.parameters)
        count = self.trace.labels.count
        at_once = max(MOST_ELEMENTS // max(elements, 1), 1)

        sums: Sums = {}
        for first in range(0, count, at_once):
            parts = collections.defaultdict(list)
            for path in paths:
                for p, gradients in path.gradients(range(first, min(first + at_once, count))):
                    parts[p].append(gradients)
            for p, clipped in self._clip({p: add_up(each) for p, each in parts.items()}).items():
                sums[p] = sums[p].add_(clipped) if p in sums else clipped
        return sums

    def _clip(self, gradients: dict[torch.Tensor, Gradients]) -> Sums:
        if not gradients:
            return {}
        norms = torch.linalg.vector_norm(torch.stack([each.norms().cpu() for each in gradients.values()]), dim=0)

        kept: Any = slice(None) if norms.isfinite().all() else norms.isfinite()
        factors = clipping_factors(norms, self._norm)[kept]
        return {p: each.weighted_sum(factors, kept) for p, each in gradients.items()}


def _modules_of_script() -> Iterator[torch.nn.Module]:
    """Yields the modules with weights in the variables of the running script, and in the attributes of self."""
    values: list[Any] = []
    for frame in script_frames():
        attributes = getattr(frame.f_locals.get("self"), "__dict__", {})
        values += [*frame.f_globals.values(), *frame.f_locals.values(), *attributes.values()]

    for root in {each for each in values if issubclass(type(each), torch.nn.Module)}:
        yield from (each for each in root.modules() if next(each.parameters(), None) is not None)
