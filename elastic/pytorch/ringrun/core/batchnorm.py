"""Lets torch.nn.SyncBatchNorm normalise over the whole batch, on any device.

Torch's own needs a process group and a GPU.
"""

from __future__ import annotations

from typing import Any, Protocol

import torch
from torch import nn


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
        # The loss of every peer depends on this peer's term. What flows on from here is multiplied by this peer's weight.
        weight = context.peers.gradient_weight()
        total = _SumOverPeers.apply(gradient * weight if weight else gradient.nan_to_num() * 0, context.peers)
        return total / weight if weight else total * 0, None


def normalise(layer: nn.SyncBatchNorm, x: torch.Tensor, peers: Peers) -> torch.Tensor:
    """Is the forward pass of a layer in training, with the statistics of all peers."""
    others = [0, *range(2, x.dim())]
    shape = [1, -1, *[1] * (x.dim() - 2)]
    precise = x if x.dtype == torch.float64 else x.float()

    own_variance, own_mean = (each.double() for each in torch.var_mean(precise, others, unbiased=False))
    moments = torch.stack([torch.ones_like(own_mean), own_mean, own_variance + own_mean.square()])
    count, total, squares = _SumOverPeers.apply(moments * (peers.row_weight() * x.numel() / x.shape[1]), peers)
    count = count.detach().clamp(min=1)
    mean = total / count
    variance = (squares / count - mean.square()).clamp(min=0)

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
