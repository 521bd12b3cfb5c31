"""The gradient of each row for a Tape, by torch.func. Torch's vmap keeps the rows apart.

The gradient of a large matrix would take much memory for each row. If a single call uses the matrix, as a linear layer or an
embedding, its gradient follows from the input of that call and the gradient of its result. So vmap returns only these.
"""

from __future__ import annotations

import collections
import dataclasses
import warnings
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from ..trees import leaves_of, map_leaves
from .clipping import ClippedSum, Dense, Lookups, Products, RowGradients, wide_type
from .tape import Call, Tape

MOST_ELEMENTS = 1 << 25  # of the dense gradients that exist at one time, unless a single row has more


def is_available() -> bool:
    """Returns whether this torch can record and replay a pass, which it can since 2.4."""
    return hasattr(torch, "func") and hasattr(torch, "get_autocast_dtype")


@dataclasses.dataclass
class _Layer:
    """The only call that uses a matrix.

    Attributes:
        input_at: The place of its input among the positional arguments.
        offset: Zeros that are added to its result, whose gradient is then that of the result.
    """

    weight: Tensor
    input_at: int
    offset: Tensor


class Replay:
    """Computes the rows of one step."""

    def __init__(self, tape: Tape, parameters: list[Tensor]) -> None:
        self._tape = tape
        trained = {id(p): p for p in parameters}
        uses = collections.Counter(id(each) for call in tape.calls for each in leaves_of(call.arguments))

        self._layers: dict[int, _Layer] = {}  # by the id of their Call
        for call in tape.calls:
            layer = _layer_of(call)
            if layer is not None and id(layer.weight) in trained and uses[id(layer.weight)] == 1:
                self._layers[id(call)] = layer

        compact = {id(each.weight) for each in self._layers.values()}
        self._dense = [p for key, p in trained.items() if uses[key] and key not in compact]

    def add(self, rows: list[Tensor], total: ClippedSum, most_rows: int | None) -> list[Any]:
        """Adds the clipped gradients of some rows, and returns the outputs of the Tape with the rows as first dimension.

        rows has the tensors of the rows, each stacked.

        Raises:
            Exception: If torch cannot do that for some call.
        """
        at_once = max(MOST_ELEMENTS // max(sum(p.numel() for p in self._dense), 1), 1)
        outputs = []
        for chunk in zip(*(each.split(min(at_once, most_rows or at_once)) for each in rows)):
            gradients, results = self._gradients(list(chunk))
            with torch.no_grad():
                total.add_rows(gradients)
            outputs.append(results)
        return [torch.cat(column) for column in zip(*outputs)]

    def _gradients(self, rows: list[Tensor]) -> tuple[dict[Tensor, RowGradients], list[Tensor]]:
        weights = [p.detach() for p in self._dense]
        offsets = [layer.offset for layer in self._layers.values()]
        of_row = torch.func.grad(self._loss, argnums=(0, 1), has_aux=True)

        # Torch's fused attention has no rule for vmap. For other calls without one it warns, and takes one row at a time.
        with warnings.catch_warnings(), torch.nn.attention.sdpa_kernel(torch.nn.attention.SDPBackend.MATH), torch.no_grad():
            warnings.filterwarnings("ignore", "There is a performance drop")
            mapped = torch.func.vmap(of_row, in_dims=(None, None, 0), randomness="different")
            (by_weights, by_offsets), (inputs, outputs) = mapped(weights, offsets, rows)

        gradients: dict[Tensor, RowGradients] = {p: Dense(each.to(wide_type(p))) for p, each in zip(self._dense, by_weights)}
        calls = [call for call in self._tape.calls if id(call) in self._layers]
        for call, given, by_result in zip(calls, inputs, by_offsets):
            weight = self._layers[id(call)].weight
            gradients[weight] = _compact(call, given, by_result.to(wide_type(weight)))
        return gradients, outputs

    def _loss(self, weights: list[Tensor], offsets: list[Tensor], row: list[Tensor]) -> tuple[Tensor, Any]:
        """Returns the loss of one row, and the inputs of the layers and the outputs of the Tape."""
        stand_ins = {id(p): each for p, each in zip(self._dense, weights)}
        stand_ins.update((id(layer.weight), layer.weight.detach()) for layer in self._layers.values())
        offset_of = dict(zip(self._layers, offsets))
        inputs = []

        def make(call: Call, args: Any, kwargs: Any) -> Any:
            args, kwargs = map_leaves(lambda each: stand_ins.get(id(each), each), (args, kwargs))
            result = call.function(*args, **kwargs)
            if id(call) not in offset_of:
                return result
            inputs.append(args[self._layers[id(call)].input_at].detach().clone())  # a later call may change it in place
            return result + offset_of[id(call)]

        outputs = self._tape.run([each.clone() for each in row], make)
        loss = outputs[0].reshape(())
        return loss, (inputs, [each.detach() for each in outputs])


def _layer_of(call: Call) -> _Layer | None:
    """Returns the layer of a call, if its gradients are smaller in their compact form."""
    args, kwargs = call.arguments
    if not call.has_grad or len(args) < 2:
        return None

    if call.function is functional.linear:
        weight, input_at = args[1], 0
    elif call.function is torch.addmm and len(args) == 3 and not kwargs:  # the linear layer of GPT-2
        weight, input_at = args[2], 1
    elif call.function is functional.embedding and not kwargs.get("scale_grad_by_freq") and len(args) == 2:
        weight, input_at = args[1], 0
    else:
        return None
    if not isinstance(weight, Tensor) or weight.dim() != 2:
        return None

    ((shape, dtype),) = call.forms
    positions = shape[:-1].numel()
    if positions * (positions + sum(weight.shape)) >= weight.numel() and call.function is not functional.embedding:
        return None
    return _Layer(weight, input_at, torch.zeros((), dtype=dtype, device=weight.device).expand(shape))


def _compact(call: Call, inputs: Tensor, by_result: Tensor) -> RowGradients:
    rows = len(by_result)
    by_result = by_result.reshape(rows, -1, by_result.shape[-1])
    if call.function is not functional.embedding:
        inputs = inputs.to(by_result.dtype).reshape(rows, -1, inputs.shape[-1])
        return Products(by_result, inputs) if call.function is functional.linear else Products(inputs, by_result)

    args, kwargs = call.arguments
    indices = inputs.reshape(rows, -1)
    if kwargs.get("padding_idx") is not None:
        by_result = by_result * (indices != kwargs["padding_idx"] % len(args[1]))[:, :, None]
    return Lookups(indices, by_result)
