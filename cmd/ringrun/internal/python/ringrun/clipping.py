"""The sum of the samples' gradients, each clipped to a norm, from the graph of a whole batch.

For common layers the norm of a sample's gradient follows from that sample's rows in the layer's input and in the gradient of
its output. Any other model takes a backward pass for each sample. Either way the gradients before clipping must add up to
the gradient of the loss; that is checked in every step.
"""

from __future__ import annotations

import dataclasses
from typing import Any, Dict, Iterable

import torch
from torch import nn

from .errors import note_once, refusal
from .model import Model

Sums = Dict[torch.Tensor, torch.Tensor]  # by parameter

# These treat the rows of their only input independently, and draw no random numbers.
ROW_WISE = (nn.Linear, nn.Conv1d, nn.Conv2d, nn.Conv3d, nn.ConvTranspose2d, nn.Embedding, nn.LayerNorm, nn.GroupNorm)

TOLERANCE = 1e-3  # of that check, relative to the sum of the samples' norms


@dataclasses.dataclass(eq=False)
class Call:
    """One call of a layer in the forward pass, and the gradient of its output."""

    layer: nn.Module
    input: torch.Tensor
    gradient: torch.Tensor | None = None

    def take_gradient(self, gradient: torch.Tensor) -> None:
        self.gradient = gradient

    def parameters(self) -> list[torch.Tensor]:
        return [p for p in self.layer.parameters() if p.requires_grad]

    def squared_norms(self) -> torch.Tensor:
        """Returns the squared norm of each sample's gradient for the parameters of the layer."""
        assert self.gradient is not None
        if type(self.layer) is nn.Linear and self.input.dim() == 2:  # a sample's gradient is an outer product
            of_input = self.input.double().square().sum(1) * self.layer.weight.requires_grad
            has_bias = self.layer.bias is not None and self.layer.bias.requires_grad
            return self.gradient.double().square().sum(1) * (of_input + has_bias)

        rows = zip(self.input.split(1), self.gradient.split(1))
        return torch.stack([_squared_norm(self._backward(*row).values()) for row in rows])

    def weighted_sum(self, weights: torch.Tensor) -> Sums:
        """Returns the sum of the samples' gradients, times their weights. A weight of 0 also removes a NaN."""
        assert self.gradient is not None
        used = weights != 0
        factors = weights[used].view(-1, *[1] * (self.gradient.dim() - 1))
        return self._backward(self.input[used], self.gradient[used] * factors) if used.any() else {}

    def _backward(self, rows: torch.Tensor, gradient: torch.Tensor) -> Sums:
        if rows.is_floating_point():  # under autocast
            rows = rows.to(self.parameters()[0].dtype)
        with torch.enable_grad(), torch.autocast(rows.device.type, enabled=False):
            output = self.layer.forward(rows)
        return _gradients([output], self.parameters(), [gradient.to(output.dtype)])


class Clipping:
    """Records the forward passes of a model, and clips."""

    def __init__(self, model: Model, norm: float) -> None:
        self._model = model
        self._norm = norm
        self._calls: list[Call] = []
        self._outputs: list[torch.Tensor] = []
        self._hook: Any = None

        modules = set(model.modules())
        self._layers = {each for each in modules if _is_row_wise(each)}
        self._roots = modules.difference(*(each.children() for each in modules))

    def start(self) -> None:
        """Records the forward passes from now on. A global hook leaves the model as it is, for torch.save and deepcopy."""
        self.stop()
        self._hook = nn.modules.module.register_module_forward_hook(self._after_forward)

    def stop(self) -> None:
        """Forgets them."""
        if self._hook is not None:
            self._hook.remove()
        self._hook = None
        self._calls = []
        self._outputs = []

    def _after_forward(self, module: nn.Module, inputs: tuple[Any, ...], output: Any) -> None:
        if module in self._roots:
            self._outputs += _differentiable(output)
        if module in self._layers and inputs and output.requires_grad:
            call = Call(module, inputs[0].detach())
            output.register_hook(call.take_gradient)
            self._calls.append(call)

    def clipped_sum(self, loss: torch.Tensor, rows: int) -> Sums:
        """Returns the sum of the clipped gradients, for a loss that is the mean over so many samples."""
        parameters = [p for p in self._model.trained if p.requires_grad]
        outputs = [each for each in self._outputs if each.shape[:1] == (rows,)]
        found = _gradients([loss], parameters + outputs, [torch.full_like(loss, rows)])
        whole = {p: found[p] for p in parameters if p in found}

        sums = self._by_layers(whole, rows)
        if sums is None:
            sums = self._by_samples(whole, {each: found[each] for each in outputs if each in found}, rows)
        if sums is None:
            raise refusal(
                "with epsilon= the loss must depend on the weights only through the model's output, which must have a row "
                "for each sample: call the model itself, and replace any weight penalty with the optimizer's weight_decay"
            )
        return sums

    def _by_layers(self, whole: Sums, rows: int) -> Sums | None:
        calls = [call for call in self._calls if call.gradient is not None and call.parameters()]
        covered = sorted(id(p) for call in calls for p in call.parameters())
        has_rows = all(call.input.shape[:1] == (rows,) for call in calls)
        if not calls or not has_rows or covered != sorted(map(id, whole)):
            return None

        norms = torch.stack([call.squared_norms() for call in calls]).sum(0).sqrt()
        factors = self._factors(norms)
        unclipped: Sums = {}
        clipped: Sums = {}
        for call in calls:
            unclipped.update(call.weighted_sum(torch.ones_like(norms)))
            clipped.update(call.weighted_sum(factors))
        return clipped if _adds_up(unclipped, whole, norms.sum()) else None

    def _by_samples(self, whole: Sums, at_outputs: Sums, rows: int) -> Sums | None:
        if not at_outputs:
            return None
        if not _squared_norm(whole.values()).isfinite():  # a NaN in one row would spread to the gradients of all samples
            raise refusal(
                "the gradient is not finite, and with this model ringrun cannot exclude the sample that causes it: "
                "check the data"
            )

        unclipped = {p: torch.zeros_like(p) for p in whole}
        clipped = {p: torch.zeros_like(p) for p in whole}
        norms = []
        for row in range(rows):
            gradients = _gradients(list(at_outputs), list(whole), [_only_row(each, row) for each in at_outputs.values()])
            norms.append(_squared_norm(gradients.values()).sqrt())
            factor = float(self._factors(norms[-1]))
            for p, gradient in gradients.items():
                unclipped[p].add_(gradient)
                clipped[p].add_(gradient, alpha=factor)

        if not _adds_up(unclipped, whole, torch.stack(norms).sum()):
            return None
        note_once(
            "with epsilon= this model needs a backward pass for each sample. Training is faster if all weights are in "
            "Linear, Conv, Embedding, LayerNorm and GroupNorm layers, each called once with the samples along the first "
            "dimension"
        )
        return clipped

    def _factors(self, norms: torch.Tensor) -> torch.Tensor:
        if not norms.isfinite().all():
            note_once("the gradient of a sample is not finite, so it is treated as zero")
        return (self._norm / norms).clamp(max=1).nan_to_num(0)


def _is_row_wise(module: nn.Module) -> bool:
    is_plain = all(name in ("weight", "bias") for name, _ in module.named_parameters())  # unlike with weight_norm
    return type(module) in ROW_WISE and is_plain and not getattr(module, "scale_grad_by_freq", False)


def _differentiable(output: Any) -> list[torch.Tensor]:
    if isinstance(output, torch.Tensor):
        return [output] if output.requires_grad else []

    found = []
    for item in output.values() if isinstance(output, dict) else output if isinstance(output, (tuple, list)) else ():
        found += _differentiable(item)
    return found


def _gradients(outputs: list[torch.Tensor], inputs: list[torch.Tensor], at_outputs: list[torch.Tensor]) -> Sums:
    found = torch.autograd.grad(outputs, inputs, at_outputs, retain_graph=True, allow_unused=True)
    return {each: gradient.to_dense() for each, gradient in zip(inputs, found) if gradient is not None}


def _only_row(tensor: torch.Tensor, row: int) -> torch.Tensor:
    result = torch.zeros_like(tensor)
    result[row] = tensor[row]
    return result


def _squared_norm(tensors: Iterable[torch.Tensor]) -> torch.Tensor:
    return torch.stack([each.double().square().sum() for each in tensors]).sum()


def _adds_up(unclipped: Sums, whole: Sums, scale: torch.Tensor) -> bool:
    """Returns False if two gradients are known to differ. With a NaN that is not known."""
    return not _squared_norm(unclipped[p] - gradient for p, gradient in whole.items()).sqrt() > TOLERANCE * scale
