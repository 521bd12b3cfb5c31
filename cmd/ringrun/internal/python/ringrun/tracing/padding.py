"""Checks that a model ignores padding.

If a batch is padded to its longest sample, that sample decides how much padding the others get. So the model computes the
shortest sample twice more, with and without its padding, and the results must be equal.
"""

from __future__ import annotations

import functools
from typing import Any, Iterable, Mapping

import torch
from torch import nn

from ..errors import note_once
from .collation import Padding, fields_of
from .labels import Mixed, Rows
from .trace import Trace

REMEDY = "pad all samples to one fixed length, or mask the padding"
PADDED = f"the loss of a sample depends on its padding, whose length the other samples decide: {REMEDY}"
UNCHECKED = f"ε holds only if the loss ignores the padding of the batch, which ringrun cannot check in this script: {REMEDY}"


class PaddingCheck:
    """Checks the forward passes of some models during one batch, and sets the fault of a trace."""

    def __init__(self, trace: Trace, models: Iterable[nn.Module], paddings: set[Padding]) -> None:
        self._trace = trace
        self._paddings = paddings
        self._unchecked = set(paddings)
        self._widths: set[int] = set()  # of the padded dimensions in the models' outputs

        # A forward hook gets no keyword arguments in torch 1.13.
        self._own_forwards = {model: vars(model).get("forward") for model in models}
        for model in self._own_forwards:
            model.forward = functools.update_wrapper(functools.partial(self._forward, model, model.forward), model.forward)

    def stop(self) -> None:
        """Leaves the models as they were."""
        for model, forward in self._own_forwards.items():
            del model.forward
            if forward is not None:
                model.forward = forward
        self._own_forwards = {}

    def check_loss(self, widths: Iterable[int]) -> None:
        """Checks the number of terms for each sample in the means of a loss."""
        for width in widths:
            if any(width % padded == 0 for padded in self._widths):
                self._trace.fault = Mixed(PADDED)
        if self._unchecked:
            note_once(UNCHECKED)

    def _forward(self, model: nn.Module, forward: Any, /, *args: Any, **kwargs: Any) -> Any:
        output = forward(*args, **kwargs)
        if self._trace.is_paused:
            return output

        modes = {module: module.training for module in model.modules()}
        try:
            for module in modes:
                module.training = False
            with self._trace.paused():
                for padding in self._paddings:
                    self._compare(forward, (args, kwargs), output, padding)
        finally:
            for module, mode in modes.items():
                module.training = mode
        return output

    def _compare(self, forward: Any, inputs: Any, output: Any, padding: Padding) -> None:
        variants = [self._one_sample(inputs, padding, crops) for crops in (False, True)]
        if _shapes(variants[0]) == _shapes(variants[1]):
            return

        results = []
        for args, kwargs in variants:
            try:
                with torch.random.fork_rng(devices=[]):
                    results.append(dict(fields_of(forward(*args, **kwargs))))
            except (RuntimeError, ValueError, IndexError, AssertionError):  # the model needs inputs of other shapes
                return
        self._unchecked.discard(padding)

        for path, tensor in fields_of(output):
            rows = self._trace.labels.of(tensor) if isinstance(tensor, torch.Tensor) and tensor.requires_grad else None
            if isinstance(rows, Rows) and path in results[0]:
                self._compare_output(tensor, rows, results[0][path], results[1][path], padding)

    def _compare_output(
        self, output: torch.Tensor, rows: Rows, padded: torch.Tensor, plain: torch.Tensor, padding: Padding
    ) -> None:
        """Refuses the step if the loss turns out to use an element of an output that the padding adds or changes."""
        changed = torch.ones_like(padded, dtype=torch.bool)
        if padded.dim() == plain.dim():
            window = tuple(slice(-size, None) if padding.start else slice(size) for size in plain.shape)
            tolerance = max(1e-4, 4 * torch.finfo(plain.dtype).eps) * plain.abs().max()
            changed[window] = (padded[window] - plain).abs() > tolerance
        if padded.shape != plain.shape:
            self._widths.add(padding.width)
        fault = Mixed(PADDED)

        def check(gradient: torch.Tensor | None) -> None:
            if gradient is not None and bool((_twice(gradient, rows, padding.row)[changed].abs() > 0).any()):
                self._trace.fault = fault

        output.register_hook(check)

    def _one_sample(self, value: Any, padding: Padding, crops: bool) -> Any:
        """Returns the arguments of a model for the sample with this padding, which crops removes."""
        if isinstance(value, Mapping):
            return {key: self._one_sample(item, padding, crops) for key, item in value.items()}
        if type(value) in (list, tuple):
            return type(value)(self._one_sample(item, padding, crops) for item in value)
        if not isinstance(value, torch.Tensor) or not isinstance(rows := self._trace.labels.of(value), Rows):
            return value

        value = _twice(value.detach(), rows, padding.row)
        dims = [dim for dim, size in enumerate(value.shape) if size == padding.width and dim != rows.dim]
        return value.narrow(dims[0], padding.start, padding.length).contiguous() if crops and dims else value


def _twice(tensor: torch.Tensor, rows: Rows, sample: int) -> torch.Tensor:
    """Returns a batch of two copies of a sample. With only one, a model that calls squeeze would lose a dimension."""
    own = [i for i, owner in enumerate(rows.listed(tensor.shape[rows.dim])) if owner == sample]
    indices = torch.tensor(own, dtype=torch.long, device=tensor.device).view(-1, rows.run).repeat(1, 2)
    return tensor.index_select(rows.dim, indices.flatten())


def _shapes(value: Any) -> list[torch.Size]:
    return [each.shape for _, each in fields_of(value) if isinstance(each, torch.Tensor)]
