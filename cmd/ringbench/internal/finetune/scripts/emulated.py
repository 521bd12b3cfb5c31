"""A model whose layers sleep, as a host does while its accelerator computes. Only its gradients are real."""

from __future__ import annotations

import time
from typing import Any

import torch
from torch import Tensor, nn

LAYERS = 24
WEIGHTS = 128 * 1024  # of a layer
BACKWARD_SECONDS = 0.88  # of all layers; the forward pass takes half as long


class _Device:
    """Works through the layers of a pass without a gap, even if the host is late for one, as with queued kernels."""

    def __init__(self) -> None:
        self.free_at = 0.0

    def compute(self, seconds: float, begins_pass: bool) -> None:
        if begins_pass:
            self.free_at = time.monotonic()
        self.free_at += seconds
        time.sleep(max(0.0, self.free_at - time.monotonic()))


_device = _Device()


class _Layer(torch.autograd.Function):
    """Passes its input on. The gradient of the weights is noise, scaled by the input, so it differs between workers."""

    @staticmethod
    def forward(ctx: Any, x: Tensor, weights: Tensor, noise: Tensor, index: int) -> Tensor:
        _device.compute(BACKWARD_SECONDS / 2 / LAYERS, begins_pass=index == 0)
        ctx.index = index
        ctx.noise = noise
        ctx.scale = x.mean().item()
        return x.clone()

    @staticmethod
    def backward(ctx: Any, gradient: Tensor) -> tuple[Tensor, Tensor, None, None]:
        _device.compute(BACKWARD_SECONDS / LAYERS, begins_pass=ctx.index == LAYERS - 1)
        return gradient, ctx.noise * ctx.scale, None, None


class Net(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.weights = nn.ParameterList(nn.Parameter(torch.zeros(WEIGHTS)) for _ in range(LAYERS))
        self.noises = [torch.randn(WEIGHTS) for _ in range(LAYERS)]  # as buffers, DDP would broadcast them in every step

    def forward(self, x: Tensor) -> Tensor:
        for index, weights in enumerate(self.weights):
            x = _Layer.apply(x, weights, self.noises[index], index)
        return x
