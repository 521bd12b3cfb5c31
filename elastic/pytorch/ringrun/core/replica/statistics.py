"""Gives batch norm the statistics of the whole batch, by one exchange in its forward pass and one in its backward pass.

From a micro-batch to its replica.backward, torch.nn.functional.batch_norm is replaced. Subclasses with their own forward,
such as timm's, call that function too, and so does a recomputation for checkpointing. A layer that does not reach the
replacement, as in TorchScript, makes rows affect each other, and the probe then keeps batches whole.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterator
from typing import Any, Callable, NamedTuple

import torch
from torch import Tensor
from torch.nn import functional

from .. import serial
from ..ballots import Flag
from ..model import BatchNorm, Model
from ..modes import uncompiled

END = b"end"  # what a peer sends when its passes need no further exchange


class Call(NamedTuple):
    """The arguments of torch.nn.functional.batch_norm."""

    input: Tensor
    running_mean: Tensor | None
    running_var: Tensor | None
    weight: Tensor | None = None
    bias: Tensor | None = None
    training: bool = False
    momentum: float = 0.1
    eps: float = 1e-5


# The replacements of the layers, by the id of a layer's running mean or weight.
_replacements: dict[int, Callable[[Call], Tensor]] = {}


class Layers:
    """The batch norm layers of a model."""

    def __init__(self, model: Model) -> None:
        self._layers = [module for module in model.modules() if isinstance(module, BatchNorm)]

    def __bool__(self) -> bool:
        return bool(self._layers)

    def are_training(self) -> bool:
        """Returns whether any is."""
        return any(layer.training for layer in self._layers)

    @contextlib.contextmanager
    def replaced(self, normalise: Callable[[int, Call], Tensor]) -> Iterator[None]:
        """Lets a function compute the layers that are training. It gets the number of each."""
        own = {}
        for number, layer in enumerate(self._layers):
            for tensor in (layer.running_mean, layer.weight):
                if tensor is not None:
                    own[id(tensor)] = functools.partial(normalise, number)

        if own and not _replacements:
            functional.batch_norm = _batch_norm
        _replacements.update(own)
        try:
            yield
        finally:
            for key in own:
                del _replacements[key]
            if own and not _replacements:
                functional.batch_norm = _plain_batch_norm


_plain_batch_norm = functional.batch_norm


@uncompiled
def _batch_norm(*args: Any, **kwargs: Any) -> Tensor:
    call = Call(*args, **kwargs)
    replacement = _replacements.get(id(call.running_mean)) or _replacements.get(id(call.weight))
    if replacement is None or not call.training:
        return _plain_batch_norm(*call)
    return replacement(call)


class FixedStatistics:
    """For the trials of a probe, in which batch norm must not connect the rows. All use the statistics of the first.

    Attributes:
        counts: The number of values in each channel, added over the layers. The caller resets it for each trial.
    """

    def __init__(self) -> None:
        self.counts = 0
        self._moments: dict[int, tuple[Tensor, Tensor]] = {}

    def normalise(self, layer: int, call: Call) -> Tensor:
        """Is the forward pass of a layer."""
        x = call.input
        self.counts += x.numel() // x.shape[1]
        if layer not in self._moments:
            self._moments[layer] = _moments_of(x)
        return _apply(x, *self._moments[layer], call.weight, call.bias, call.eps)


class SharedStatistics:
    """The exchanges of one micro-batch.

    Attributes:
        flags: For the ballot. With any, the exchanges have ended early, and the passes are void.
        is_used: Whether the forward pass has had any.
    """

    def __init__(self, layers: Layers, gather: Callable[[bytes], list[bytes] | None], has_rows: bool) -> None:
        self.flags = Flag(0)
        self.is_used = False
        self._layers = layers
        self._gather = gather
        self._has_rows = has_rows
        self._weight: float | None = None  # of this peer's gradient among the others, in the backward pass
        self._is_open = True
        self._replacement = contextlib.ExitStack()

    def in_place(self) -> contextlib.ExitStack:
        """Replaces the layers until the backward pass has ended, or the result is closed."""
        self._replacement.enter_context(self._layers.replaced(self._normalise))
        return self._replacement

    def backward_pass(self, loss: Tensor, weight: float) -> Callable[[], None]:
        """Returns the backward pass of a loss with this weight. Unless is_used, it has no exchanges."""
        if (
            self.is_used and self._has_rows and not weight
        ):  # the other losses depend on its rows, and it could not scale that
            self.flags |= Flag.WHOLE
        if self.flags or not self.is_used:
            self._end()

        def run() -> None:
            self._weight = weight
            if loss.requires_grad and (not self.flags if self.is_used else weight):
                loss.backward()
            self._end()
            self._replacement.close()

        return run

    def _end(self) -> None:
        """A peer that still waits in a layer learns from this that its passes differ from those of the others."""
        if self.is_used or self._layers.are_training():
            self._exchange(END, torch.zeros(1, dtype=torch.float64))
        self._is_open = False

    def _normalise(self, layer: int, call: Call) -> Tensor:
        self.is_used = True
        x = call.input
        own_mean, own_variance = _moments_of(x)
        count, mean, variance = self._pool(layer, x.numel() // x.shape[1], own_mean, own_variance)

        if call.running_mean is not None and call.running_var is not None:
            unbiased = variance * (count / max(count - 1, 1))
            for running, value in ((call.running_mean, mean), (call.running_var, unbiased)):
                running.data.lerp_(value.to(running.dtype).to(running.device), call.momentum)

        mean, variance = (each.to(own_mean.dtype).to(x.device) for each in (mean, variance))
        average = functools.partial(self._average_gradients, layer, count)
        result: Tensor = _Normalise.apply(x, call.weight, call.bias, mean, variance, call.eps, average)
        return result

    def _pool(self, layer: int, own_count: int, own_mean: Tensor, own_variance: Tensor) -> tuple[float, Tensor, Tensor]:
        """Returns the count, the mean and the variance over all peers, in float64 and with the same bits on each."""
        own = torch.stack([own_mean, own_mean, own_variance]).cpu().double()
        own[0] = own_count
        is_counted = self._has_rows and own_count > 0
        everybody = self._exchange(b"forward %d" % layer, own if is_counted else torch.zeros_like(own))
        counts, means, variances = (own[None] if everybody is None else everybody).unbind(1)

        count = max(float(counts[:, 0].sum()), 1)
        shares = counts / count
        mean = (shares * means).sum(0)
        return count, mean, (shares * (variances + (means - mean).square())).sum(0)

    def _average_gradients(self, layer: int, count: float, sums: Tensor) -> Tensor:
        """Returns the mean over all rows of what this peer has added up over its own, on the scale of its gradient."""
        if self._weight is None:  # the script's own backward pass, as for a penalty on gradients
            self.flags |= Flag.WHOLE
            self._end()

        own = sums.cpu().double()
        everybody = self._exchange(b"backward %d" % layer, own * self._weight if self._weight else torch.zeros_like(own))
        if everybody is None or not self._weight:
            return torch.zeros_like(sums)
        return (everybody.sum(0) / (self._weight * count)).to(sums.dtype).to(sums.device)

    def _exchange(self, label: bytes, own: Tensor) -> Tensor | None:
        """Returns the stacked tensors of all peers. All see the same labels, so all stop at the same exchange."""
        if not self._is_open:
            return None

        label = label.ljust(16)
        mine = label + bytes(serial.bytes_of(own))
        entries = self._gather(mine)
        if entries is None or any(len(each) != len(mine) or each[: len(label)] != label for each in entries):
            self.flags |= Flag.SPOILED if entries is None else Flag.WHOLE
            self._is_open = False
            return None

        numbers = bytearray().join(each[len(label) :] for each in entries)
        return torch.frombuffer(numbers, dtype=torch.float64).view(-1, *own.shape)


class _Normalise(torch.autograd.Function):
    """Batch norm with given statistics, whose gradient allows for their dependence on the rows of all peers."""

    @staticmethod
    def forward(
        context: Any,
        x: Tensor,
        weight: Tensor | None,
        bias: Tensor | None,
        mean: Tensor,
        variance: Tensor,
        eps: float,
        average: Callable[[Tensor], Tensor],
    ) -> Tensor:
        context.save_for_backward(x, weight, mean, variance)
        context.eps = eps
        context.average = average
        return _apply(x, mean, variance, weight, bias, eps)

    @staticmethod
    @torch.autograd.function.once_differentiable
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor | None, ...]:
        x, weight, mean, variance = context.saved_tensors
        needs_x, needs_weight, needs_bias = context.needs_input_grad[:3]
        inverse = (variance + context.eps).rsqrt()
        gain = torch.ones_like(mean) if weight is None else weight.to(mean.dtype)

        # These are the sums over this peer's rows of the gradient times the normalised input, and of the gradient.
        _, by_weight, by_bias = torch.ops.aten.native_batch_norm_backward(
            gradient, x, gain, None, None, mean, inverse, True, context.eps, [False, True, True]
        )

        by_x = None
        if needs_x:  # scale * (gradient - the mean of the first sum * the normalised input - the mean of the second)
            scale = gain * inverse
            slope, offset = context.average(torch.stack([by_weight, by_bias])) * -scale
            by_x = _apply(x, mean, variance, slope, offset, context.eps)
            scale = scale.view(-1, *[1] * (x.dim() - 2))
            if scale.dtype == gradient.dtype:
                by_x.addcmul_(gradient, scale)
            else:  # under autocast, where addcmul_ of torch 1.13 fails
                by_x += gradient * scale
        return by_x, by_weight if needs_weight else None, by_bias if needs_bias else None, None, None, None, None


def _moments_of(x: Tensor) -> tuple[Tensor, Tensor]:
    """Returns the mean and the biased variance of each channel, in at least 32 bits."""
    precise = x.detach().to(torch.promote_types(x.dtype, torch.float32))
    if x.is_cpu and x.numel():  # there this is several times as fast
        mean, variance = torch.batch_norm_update_stats(precise, None, None, 0.0)
    else:
        variance, mean = torch.var_mean(precise, [0, *range(2, x.dim())], unbiased=False)
    return mean, variance


def _apply(x: Tensor, mean: Tensor, variance: Tensor, weight: Tensor | None, bias: Tensor | None, eps: float) -> Tensor:
    weight, bias = (None if each is None else each.to(mean.dtype) for each in (weight, bias))
    return _plain_batch_norm(x, mean, variance, weight, bias, False, 0.0, eps)
