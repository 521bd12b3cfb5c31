"""Notices that a script mixes the samples of a batch, as in x - x.mean(0). A peer would do that within its part.

Autograd's graph does not show what is done to the inputs, so the operations of torch are watched, in the first step of
each loop. A dimension may have as many entries as the peer has samples by chance; the probe of losses.py rules that out.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Iterable, Sequence
from typing import Any, Callable, NamedTuple

import torch

from ..core.errors import note_once, script_line
from ..core.modes import Mode
from .advice import advice

MEANS = {"mean", "nanmean", "sum", "nansum"}
SPREADS = {"std", "var", "std_mean", "var_mean", "median", "max", "min", "amax", "amin"}
ACROSS = {"softmax", "log_softmax", "logsumexp", "cumsum", "logcumsumexp"}  # these always name their dimension
CURVES = {"pow", "square", "sqrt", "log", "exp", "abs", "mse_loss", "l1_loss", "kl_div"}
COMBINES = {"sub", "rsub", "mul", "rmul", "div", "rdiv", "truediv", "gt", "ge", "lt", "le"}
BLENDS = {"add", "iadd", "sub", "lerp", "where"}

# The result of these does not depend on the values of their tensors, or of any but the first.
OF_NONE = {"grad", "zeros_like", "ones_like", "empty_like", "full_like", "rand_like", "randn_like", "new_zeros", "new_ones"}
OF_FIRST = {"to", "type_as", "expand_as", "view_as", "reshape_as", "embedding"}


class Trace(NamedTuple):
    """Says that a tensor depends on a statistic over the samples.

    Attributes:
        is_mixed: Whether that statistic is more than a term of a sum, or the divisor of one.
        line: Where it was computed.
        is_reordered: Whether it has the samples in another order instead.
    """

    is_mixed: bool
    line: str
    is_reordered: bool = False


class MixingWatch(Mode):
    """Follows statistics over the first dimension, from start to stop. rows returns the number of this peer's samples.

    With follows_pairs, mixup and the like count as mixing too.
    """

    def __init__(self, rows: Callable[[], int], follows_pairs: bool = False) -> None:
        super().__init__()
        self._rows = rows
        self._follows_pairs = follows_pairs
        self._traces: dict[int, tuple[weakref.ref[torch.Tensor], Trace]] = {}
        os.register_at_fork(after_in_child=self.stop)

    def stop(self) -> None:
        super().stop()
        self._traces.clear()

    def culprit(self, loss: torch.Tensor | None) -> str:
        """Returns the line whose statistic is mixed into a loss, or nothing."""
        trace = self._trace_of(loss) if self._traces else None
        return trace.line if trace and trace.is_mixed else ""

    def call(self, func: Any, name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        result = func(*args, **kwargs)
        if name == "embedding" and kwargs.get("max_norm") is not None:  # the table now depends on all rows of the part
            self._traces[id(args[1])] = weakref.ref(args[1]), Trace(True, script_line())

        results = _tensors([result])
        trace = self._follow(name.strip("_"), args, kwargs) if results and name not in OF_NONE else None
        if trace:
            self._traces.update((id(tensor), (weakref.ref(tensor), trace)) for tensor in results)
        return result

    def _follow(self, name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> Trace | None:
        """Returns the Trace for the results of an operation."""
        tensors = _tensors(args[:1] if name in OF_FIRST else [*args, *kwargs.values()])
        traced = [(tensor, trace) for tensor in tensors if (trace := self._trace_of(tensor))]
        if not traced:
            return self._origin(name, args, kwargs)

        vectors = sum(tensor.numel() > 1 and not self._has_samples(tensor) for tensor, _ in traced)
        is_curved = (name in CURVES and vectors > 0) or (name == "mul" and vectors > 1)
        has_others = any(self._has_samples(each) and not self._trace_of(each) for each in tensors)
        gravest = max(trace for _, trace in traced)
        mixes = (name in BLENDS and has_others) if gravest.is_reordered else (is_curved or (name in COMBINES and has_others))
        return gravest._replace(is_mixed=gravest.is_mixed or mixes)

    def _origin(self, name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> Trace | None:
        """Returns a Trace if an operation computes a statistic over the samples."""
        first = args[0]
        dims = kwargs.get("dim", kwargs.get("axis", args[1] if len(args) > 1 else None))
        if name in ("flip", "roll", "randperm"):
            return self._check_pairs(name, first, kwargs.get("dims", args[-1]))

        is_statistic = name in MEANS or name in SPREADS or (name in ACROSS and dims is not None)
        if not is_statistic or not self._has_samples(first) or not _includes_first(dims, first):
            return None
        if name in MEANS:
            return Trace(False, script_line())

        # A whole number, such as the greatest length, usually serves as a shape.
        return Trace(True, script_line()) if first.is_floating_point() else None

    def _check_pairs(self, name: str, first: Any, dims: Any) -> Trace | None:
        """Notes mixup and the like. Any other sample serves these as a partner, so whole batches would be a waste."""
        permutes = name == "randperm" and isinstance(first, int) and first == self._rows() > 1
        if not permutes and not (self._has_samples(first) and _includes_first(dims, first)):
            return None
        if self._follows_pairs:
            return Trace(False, script_line(), is_reordered=True)

        note_once(f"{name} pairs the samples only within each peer's part of a batch. {advice.for_pairs()}")
        return None

    def _has_samples(self, value: Any) -> bool:
        if not isinstance(value, torch.Tensor) or isinstance(value, torch.nn.Parameter) or value.is_nested:
            return False
        return bool(value.dim() and value.shape[0] == self._rows() > 1)

    def _trace_of(self, tensor: torch.Tensor | None) -> Trace | None:
        found = self._traces.get(id(tensor))
        return found[1] if found and found[0]() is tensor else None


def _includes_first(dims: Any, tensor: torch.Tensor) -> bool:
    """Returns whether the argument dim of a reduction covers the first dimension."""
    if dims is None or isinstance(dims, bool):
        return True
    listed = dims if isinstance(dims, (list, tuple)) else [dims]
    return any(isinstance(dim, int) and dim % tensor.dim() == 0 for dim in listed)


def _tensors(values: Iterable[Any]) -> list[torch.Tensor]:
    """Returns the tensors among some values, and in those that are lists or tuples of tensors."""
    found = []
    for value in values:
        if isinstance(value, torch.Tensor):
            found.append(value)
        elif isinstance(value, (list, tuple)) and value and isinstance(value[0], torch.Tensor):
            found += [item for item in value if isinstance(item, torch.Tensor)]
    return found
