"""Lets torch.nn.SyncBatchNorm normalise over the whole batch, on any device.

Torch's own needs a process group and a GPU.
"""

from __future__ import annotations

from typing import Any, Protocol

import torch
from torch import nn

from . import devices
from .model import BatchNorm
from .trials import IS_SIMPLIFIED


class Peers(Protocol):
    """What the layer needs of the step in progress."""

    def row_weight(self) -> float:
        """Returns how much each row of this peer counts: 0 for samples that only fill its batch."""

    def gradient_weight(self) -> float:
        """Returns the weight of this peer's gradient among the others."""

    def add(self, tensor: torch.Tensor) -> torch.Tensor:
        """Returns the sum of a tensor over all peers."""


class _SumOverPeers(torch.autograd.Function):
    @staticmethod
    def forward(context: Any, tensor: torch.Tensor, peers: Peers) -> torch.Tensor:
        context.peers = peers
        return peers.add(tensor)

    @staticmethod
    def backward(context: Any, gradient: torch.Tensor) -> tuple[torch.Tensor, None]:
        return _gradient_of_term(gradient, context.peers), None


def _gradient_of_term(gradient: torch.Tensor, peers: Peers) -> torch.Tensor:
    # The loss of every peer depends on this peer's term. What flows on from here is multiplied by this peer's weight.
    weight = peers.gradient_weight()
    total = _SumOverPeers.apply(gradient * weight if weight else gradient.nan_to_num() * 0, peers)
    return total / weight if weight else total * 0


def _pool(own_mean: torch.Tensor, own_variance: torch.Tensor, own_count: float, peers: Peers) -> tuple[torch.Tensor, ...]:
    """Returns the count, the mean and the variance over all peers. It needs float64, since it subtracts squares."""
    moments = torch.stack([torch.ones_like(own_mean), own_mean, own_variance + own_mean.square()])
    count, total, squares = _SumOverPeers.apply(moments * own_count, peers)
    count = count.detach().clamp(min=1)
    mean = total / count
    return count, mean, (squares / count - mean.square()).clamp(min=0)


class _PoolOnHost(torch.autograd.Function):
    """Is _pool for a device without float64, with stacked tensors.

    Autograd must not see the host's part. It would run that in a second thread, and the sums of parallel layers would
    come in different orders on different peers.
    """

    @staticmethod
    def forward(context: Any, own: torch.Tensor, own_count: float, peers: Peers) -> torch.Tensor:
        own_mean, own_variance = own.cpu().double()
        count, mean, variance = _pool(own_mean, own_variance, own_count, peers)
        context.inputs = own_mean, own_count, count, mean, peers
        return devices.convert_like(torch.stack([count, mean, variance]), own)

    @staticmethod
    @torch.autograd.function.once_differentiable
    def backward(context: Any, gradient: torch.Tensor) -> tuple[torch.Tensor, None, None]:
        own_mean, own_count, count, mean, peers = context.inputs
        _, by_mean, by_variance = gradient.cpu().double()

        by_sums = torch.stack([torch.zeros_like(mean), by_mean - 2 * mean * by_variance, by_variance]) / count
        _, by_total, by_squares = _gradient_of_term(by_sums, peers) * own_count
        return devices.convert_like(torch.stack([by_total + 2 * own_mean * by_squares, by_squares]), gradient), None, None


def normalise(layer: nn.SyncBatchNorm, x: torch.Tensor, peers: Peers) -> torch.Tensor:
    """Is the forward pass of a layer in training, with the statistics of all peers."""
    if IS_SIMPLIFIED:  # the check has replaced the computation of a single peer, and two must do the same
        return BatchNorm.forward(layer, x)

    others = [0, *range(2, x.dim())]
    shape = [1, -1, *[1] * (x.dim() - 2)]
    precise = x if x.dtype == torch.float64 else x.float()

    own_variance, own_mean = torch.var_mean(precise, others, unbiased=False)
    own_count = peers.row_weight() * x.numel() / x.shape[1]
    if devices.has_float64(x.device):
        count, mean, variance = _pool(own_mean.double(), own_variance.double(), own_count, peers)
    else:
        count, mean, variance = _PoolOnHost.apply(torch.stack([own_mean, own_variance]), own_count, peers)

    if layer.training and layer.track_running_stats:
        with torch.no_grad():
            layer.num_batches_tracked += 1
            momentum = 1 / float(layer.num_batches_tracked) if layer.momentum is None else layer.momentum
            unbiased = variance * count / (count - 1).clamp(min=1)
            layer.running_mean.lerp_(mean.to(layer.running_mean), momentum)
            layer.running_var.lerp_(unbiased.to(layer.running_var), momentum)

    result = (precise - mean.to(precise).view(shape)) * (variance + layer.eps).rsqrt().to(precise).view(shape)
    if layer.weight is not None:
        result = result * layer.weight.view(shape)
    if layer.bias is not None:
        result = result + layer.bias.view(shape)
    return result.to(x.dtype)
