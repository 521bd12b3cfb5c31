"""Functions of torch that join replaces, besides those in loop.py, loaders.py, output.py and watcher.py.

Tried with torch 1.13 and 2.16.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Iterable
from typing import Any, Callable

import torch
from torch import nn
from torch.optim import Optimizer

from ..core.batchnorm import Peers, normalise
from ..core.hooks import Hooks
from ..core.hosting.host import Host
from ..core.model import BatchNorm, parameters_of
from ..core.modes import uncompiled


def watch_zero_grad(before: Callable[[Iterable[torch.Tensor]], None]) -> None:
    """Calls a function with the parameters whose gradients zero_grad is about to fill with zeros, as in torch 1.13."""

    def wrap(kind: Any, parameters: Callable[[Any], Iterable[torch.Tensor]]) -> None:
        plain = kind.zero_grad
        default = inspect.signature(plain).parameters["set_to_none"].default

        @functools.wraps(plain)
        def zero_grad(owner: Any, set_to_none: bool = default) -> None:
            if not set_to_none:
                before(parameters(owner))
            plain(owner, set_to_none)

        kind.zero_grad = zero_grad

    wrap(Optimizer, parameters_of)
    wrap(torch.nn.Module, torch.nn.Module.parameters)


def share_clipping(host: Host) -> None:
    """Lets clip_grad_norm_ scale the mean gradients of the host. Torch has a function for that half of it since 2.6."""
    module = nn.utils.clip_grad
    plain = getattr(module, "_clip_grads_with_norm_", None)
    if plain is None:
        return

    @functools.wraps(plain)
    def clip(parameters: Any, max_norm: float, total_norm: torch.Tensor, *args: Any, **kwargs: Any) -> None:
        if isinstance(parameters, list) and total_norm.is_cpu:
            if host.clip([p for p in parameters if p.grad is not None], max_norm, total_norm):
                return
        plain(parameters, max_norm, total_norm, *args, **kwargs)

    module._clip_grads_with_norm_ = uncompiled(clip)


def patch_sync_batch_norm(current: Callable[[], Peers | None]) -> None:
    """Replaces SyncBatchNorm.forward. current returns None whenever this process has the whole batch."""

    def forward(layer: nn.SyncBatchNorm, x: torch.Tensor) -> torch.Tensor:
        peers = current() if layer.training or layer.running_mean is None else None
        return BatchNorm.forward(layer, x) if peers is None else normalise(layer, x, peers)

    nn.SyncBatchNorm.forward = uncompiled(forward)


def watch_activations(hooks: Hooks) -> None:
    """Wraps Tensor.register_hook, since the graph of a loss does not show the hooks of its tensors."""
    plain = torch.Tensor.register_hook

    @functools.wraps(plain)
    def register_hook(tensor: torch.Tensor, hook: Callable[..., Any]) -> Any:
        if not isinstance(tensor, torch.nn.Parameter):
            hooks.on_activations = True
        return plain(tensor, hook)

    torch.Tensor.register_hook = register_hook
