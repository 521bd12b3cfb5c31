"""Private steps in one process and without noise, and what they should yield."""

import os
import weakref
from typing import Callable
from unittest import mock

import torch
from torch import nn
from torch.utils.data import default_collate

from ringrun.auto.clipping import Clipping
from ringrun.auto.tracing.collation import CheckedCollate
from ringrun.core.model import Model


class Net(nn.Module):
    """A model of named layers and parameters, whose forward method is a function of the model and the inputs."""

    def __init__(self, function, **parts):
        super().__init__()
        self.function = function
        for name, part in parts.items():
            setattr(self, name, nn.Parameter(part) if isinstance(part, torch.Tensor) else part)

    def forward(self, *inputs):
        return self.function(self, *inputs)


def trained(model):
    return [p for p in model.parameters() if p.requires_grad]


def flat(model, gradients):
    return torch.cat(
        [(torch.zeros_like(p) if g is None else g.to_dense()).flatten() for p, g in zip(trained(model), gradients)]
    )


def clipped_sum(model, loss_of, samples, norm, collate=None, steps=1, after=None, verify=True):
    """Returns the clipped sum of the last step. loss_of, and after it the function after, get the model and the batch."""
    with mock.patch.object(os, "register_at_fork", register_weakly):
        clipping = Clipping(Model([model], [], False), norm, len(samples), verify)

    for _ in range(steps):
        batch, layout = CheckedCollate(collate)(list(samples)) if collate else (default_collate(samples), None)
        clipping.start(list(range(len(samples))), batch, layout)
        try:
            loss = loss_of(model, *batch)
            sums = clipping.clipped_sum(loss)
            clipping.end_pass()
            if after:
                after(model, *batch)
        finally:
            clipping.stop()
    return flat(model, map(sums.get, trained(model)))


def register_weakly(after_in_child: Callable[[], None], register: Callable[..., None] = os.register_at_fork) -> None:
    """Is os.register_at_fork, but lets the method's object end.

    A script has one trace. These tests make many, and each would keep the parsed source of its test file.
    """
    method = weakref.WeakMethod(after_in_child)

    def call() -> None:
        if alive := method():
            alive()

    register(after_in_child=call)


def single_gradients(model, loss_of, samples, collate=None):
    """Returns a row for each sample: the gradient that plain torch computes for a batch of only that sample."""
    losses = (loss_of(model, *(collate or default_collate)([sample])) for sample in samples)
    return torch.stack([flat(model, torch.autograd.grad(loss, trained(model), allow_unused=True)) for loss in losses])


def assert_clips_each_sample(model, loss_of, samples, collate=None, **options):
    """Checks a clipped sum against single_gradients, at a norm that some of them exceed."""
    singles = single_gradients(model, loss_of, samples, collate)
    singles = singles[singles.isfinite().all(1)]
    norms = singles.norm(dim=1)
    norm = float(norms[norms > 0].median())

    want = (norm / norms).clamp(max=1) @ singles
    assert (clipped_sum(model, loss_of, samples, norm, collate, **options) - want).norm() <= 1e-4 * norm + 1e-12
