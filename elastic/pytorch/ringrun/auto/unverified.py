"""The clipped sum for a step whose samples cannot be followed. It trusts that the first dimension holds separate samples.

For common layers the norm of a sample's gradient follows from that sample's rows in the layer's input and in the gradient of
its output. Any other model takes a backward pass for each row of its output. Either way the gradients before clipping must
add up to the gradient of the loss.
"""

from __future__ import annotations

import contextlib
import dataclasses
import math
from collections.abc import Iterable
from typing import Any, Callable

import torch
from torch import nn

from ..core.devices import for_float64
from ..core.errors import note_once, refusal, script_line
from ..core.model import Model
from .mixing import MixingWatch
from .sample_gradients import Sums, clipping_factors, widened
from .terms import MEAN, SUM, Term, terms_of
from .tracing.collation import fields_of
from .tracing.rules import PLAIN_MEAN

# These treat the rows of their only input independently, and draw no random numbers.
ROW_WISE = (nn.Linear, nn.Conv1d, nn.Conv2d, nn.Conv3d, nn.ConvTranspose2d, nn.Embedding, nn.LayerNorm, nn.GroupNorm)

MIXES = (
    "with epsilon= no sample may depend on the other samples of its batch, as it does through this line: "
    "compute each sample by itself, and replace batch statistics with constants"
)

TOLERANCE = 1e-3  # of a sum of gradients, relative to the sum of the samples' norms


@dataclasses.dataclass(eq=False)
class LayerCall:
    """One call of a layer in the forward pass, with the node and the gradient of its output."""

    layer: nn.Module
    input: torch.Tensor
    node: Any
    gradient: Any = None

    def take_gradient(self, gradients: tuple[Any, ...]) -> None:
        self.gradient = gradients[0]

    def parameters(self) -> list[torch.Tensor]:
        return [p for p in self.layer.parameters() if p.requires_grad]

    def squared_norms(self) -> torch.Tensor:
        """Returns the squared norm of each sample's gradient for the parameters of the layer."""
        if type(self.layer) is nn.Linear and self.input.dim() == 2:  # a sample's gradient is an outer product
            of_input = _squares(self.input).sum(1) * self.layer.weight.requires_grad
            has_bias = self.layer.bias is not None and self.layer.bias.requires_grad
            return (_squares(self.gradient).sum(1) * (of_input + has_bias)).cpu()

        rows = zip(self.input.split(1), self.gradient.split(1))
        return torch.stack([_norm(self._backward(*row).values()).square() for row in rows])

    def weighted_sum(self, weights: torch.Tensor) -> Sums:
        """Returns the sum of the samples' gradients, times their weights. A weight of 0 also removes a NaN."""
        used = weights != 0
        return self._backward(self.input[used], _scale_rows(self.gradient[used], weights[used])) if used.any() else {}

    def _backward(self, rows: torch.Tensor, gradient: torch.Tensor) -> Sums:
        if rows.is_floating_point():  # autocast may have narrowed it
            rows = rows.to(self.parameters()[0].dtype)
        with torch.enable_grad():
            output = self.layer.forward(rows)
        return _gradients({output: gradient}, self.parameters())


class UnverifiedClipping:
    """Records the calls of a model in every step, since only the loss shows whether they are needed.

    paused hides operations from the trace, and yields whether they were hidden already.
    """

    def __init__(self, model: Model, norm: float, paused: Callable[[], contextlib.AbstractContextManager[bool]]) -> None:
        self._model = model
        self._norm = norm
        self._paused = paused
        self._rows = 0
        self._calls: list[LayerCall] = []
        self._outputs: list[torch.Tensor] = []
        self._hook: Any = None
        self._mixing = MixingWatch(lambda: self._rows, follows_pairs=True)
        self._has_watched = False
        self._shapes: dict[Any, list[Any]] = {}  # of the terms of the first loss, by its line and their number

        modules = set(model.modules())
        self._layers = set(filter(_is_row_wise, modules))
        self._roots = modules.difference(*(each.children() for each in modules))

    def start(self, rows: int) -> None:
        """Begins a batch of so many samples. A global hook leaves the model as it is, for torch.save and deepcopy."""
        self._rows = rows
        self._hook = nn.modules.module.register_module_forward_hook(self._after_forward)
        if not self._has_watched and rows > 1:
            self._mixing.start()
            self._has_watched = True

    def stop(self) -> None:
        """Stops watching the script."""
        self.forget_calls()
        self._mixing.stop()

    def forget_calls(self) -> None:
        """Releases the tensors of the forward pass."""
        if self._hook is not None:
            self._hook.remove()
        self._hook = None
        self._calls = []
        self._outputs = []

    def check_loss(self, loss: torch.Tensor) -> None:
        """Refuses a loss that is not a plain mean or, in the first step, mixes along the first dimension."""
        if culprit := self._mixing.culprit(loss):
            raise refusal(MIXES, culprit)
        if self._rows == 1:
            return

        terms = list(terms_of(loss).values())
        shapes = [(term.divisor / self._rows if term.kind == MEAN else 0, term.classes) for term in terms]
        usual = self._shapes.setdefault((script_line(), len(terms)), shapes)
        if shapes != usual or not terms or not all(map(self._is_plain_mean, terms)):
            raise refusal(f"with epsilon= {PLAIN_MEAN}")

    def clipped_sum(self, loss: torch.Tensor) -> Sums | None:
        """Returns the sum of the clipped gradients for a mean loss, or None if its gradient cannot be divided into rows."""
        parameters = [p for p in self._model.trained if p.requires_grad]
        outputs = [each for each in self._outputs if each.shape[:1] == (self._rows,)]

        handles = [call.node.register_prehook(call.take_gradient) for call in self._calls]
        found = _gradients({loss: torch.full_like(loss, self._rows)}, parameters + outputs)
        for handle in handles:
            handle.remove()
        whole = {p: found[p] for p in parameters if p in found}
        at_outputs = {each: found[each] for each in outputs if each in found}

        if self._rows == 1:
            factor = float(clipping_factors(_norm(whole.values()), self._norm))
            return {p: gradient * factor for p, gradient in whole.items() if factor}
        sums = self._by_layers(whole, at_outputs)
        return self._by_samples(whole, at_outputs) if sums is None else sums

    def _after_forward(self, module: nn.Module, inputs: tuple[Any, ...], output: Any) -> None:
        with self._paused() as was_paused:
            if was_paused:
                return
            if module in self._roots:
                self._outputs += [each for _, each in fields_of(output) if torch.is_tensor(each) and each.requires_grad]
            if module in self._layers and inputs and output.requires_grad:
                self._calls.append(LayerCall(module, inputs[0].detach(), output.grad_fn))

    def _is_plain_mean(self, term: Term) -> bool:
        if term.kind == MEAN:
            counts_all = not term.classes or term.divisor * term.classes == term.elements  # unlike with weights or padding
            return counts_all and term.divisor % self._rows == 0
        return term.kind == SUM and math.isclose(abs(term.factor) * self._rows, 1, rel_tol=1e-5)

    def _by_layers(self, whole: Sums, at_outputs: Sums) -> Sums | None:
        calls = [call for call in self._calls if call.gradient is not None and call.parameters()]
        covered: list[int] = []
        for call in calls:
            covered += map(id, call.parameters())
        has_rows = all(call.input.shape[:1] == (self._rows,) for call in calls)
        if not calls or not has_rows or sorted(covered) != sorted(map(id, whole)):
            return None

        norms = torch.stack([call.squared_norms() for call in calls]).sum(0).sqrt()
        if _differ(_weighted_sum(calls, torch.ones_like(norms)), whole, norms):
            return None

        # A first dimension may have the size of the batch by chance. Its rows then are not those of the output.
        if at_outputs:
            signs = 1 - 2 * (torch.arange(self._rows, device=norms.device) % 2)
            signed = _gradients({each: _scale_rows(gradient, signs) for each, gradient in at_outputs.items()}, list(whole))
            has_other_rows = _differ(_weighted_sum(calls, signs), signed, norms)
            if has_other_rows and not _differ(_gradients(at_outputs, list(whole)), whole, norms):
                return None
        return _weighted_sum(calls, clipping_factors(norms, self._norm))

    def _by_samples(self, whole: Sums, at_outputs: Sums) -> Sums | None:
        if not at_outputs:
            return None
        if not _norm(whole.values()).isfinite():  # a NaN in one row would spread to the gradients of all samples
            raise refusal(
                "the gradient is not finite, and with this model ringrun cannot exclude the sample that causes it: "
                "check the data"
            )

        unclipped = {p: widened(torch.zeros_like(p)) for p in whole}
        clipped = {p: widened(torch.zeros_like(p)) for p in whole}
        norms = []
        for row in range(self._rows):
            gradients = _gradients({each: _only_row(gradient, row) for each, gradient in at_outputs.items()}, list(whole))
            norms.append(_norm(gradients.values()))
            factor = float(clipping_factors(norms[-1], self._norm))
            for p, gradient in gradients.items():
                unclipped[p].add_(gradient)
                clipped[p].add_(gradient, alpha=factor)

        if _differ(unclipped, whole, torch.stack(norms)):
            return None
        note_once("since its samples cannot be followed, this step needs a backward pass for each sample, which is slow")
        return clipped


def _is_row_wise(module: nn.Module) -> bool:
    is_plain = all(name in ("weight", "bias") for name, _ in module.named_parameters())  # unlike with weight_norm
    return type(module) in ROW_WISE and is_plain and not getattr(module, "scale_grad_by_freq", False)


def _weighted_sum(calls: list[LayerCall], weights: torch.Tensor) -> Sums:
    sums: Sums = {}
    for call in calls:
        sums.update(call.weighted_sum(weights))
    return sums


def _gradients(at_outputs: Sums, inputs: list[torch.Tensor]) -> Sums:
    """Returns the gradients of those inputs that have one, given the gradients of some outputs."""
    seeds = [gradient.to(output.dtype) for output, gradient in at_outputs.items()]
    found = torch.autograd.grad(list(at_outputs), inputs, seeds, retain_graph=True, allow_unused=True)
    return {each: gradient.to_dense() for each, gradient in zip(inputs, found) if gradient is not None}


def _scale_rows(tensor: torch.Tensor, factors: torch.Tensor) -> torch.Tensor:
    wide = widened(tensor)
    return wide * factors.to(wide).view(-1, *[1] * (tensor.dim() - 1))


def _only_row(tensor: torch.Tensor, row: int) -> torch.Tensor:
    result = torch.zeros_like(tensor)
    result[row] = tensor[row]
    return result


def _squares(tensor: torch.Tensor) -> torch.Tensor:
    return for_float64(tensor).abs().double().square()


def _norm(tensors: Iterable[torch.Tensor]) -> torch.Tensor:
    squares = sum(float(_squares(each).sum()) for each in tensors)
    return torch.tensor(squares, dtype=torch.float64, device="cpu").sqrt()


def _differ(got: Sums, want: Sums, norms: torch.Tensor) -> bool:
    """Returns whether two sums of gradients with these norms are known to differ. With a NaN that is not known."""
    return bool(_norm(got.get(p, 0) - gradient for p, gradient in want.items()) > TOLERANCE * norms.sum())
