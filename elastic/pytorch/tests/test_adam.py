"""The update of large parameters by blocks has the bits of torch's own step."""

import sys

import pytest
import torch

from ringrun.core.hosting import adam, blocks

pytestmark = pytest.mark.versions

OPTIONS = {"lr": 1e-3, "beta1": 0.9, "beta2": 0.999, "eps": 1e-8, "weight_decay": 0.01, "amsgrad": False, "maximize": False}
HAS_FORMULA = torch.__version__ >= "2.1"


def function(name):
    return getattr(sys.modules[f"torch.optim.{name}"], name)


@pytest.mark.parametrize(
    "name, changes, dtype, is_direct",
    [
        ("adamw", {}, torch.float32, True),
        ("adamw", {"beta1": 0.3, "beta2": 0.95, "eps": 1e-3, "lr": 0.7}, torch.float32, True),
        ("adamw", {"lr": 0}, torch.float32, True),
        ("adam", {"weight_decay": 0}, torch.float32, True),
        ("adam", {"weight_decay": 1e-12}, torch.float32, False),
        ("adamw", {"maximize": True}, torch.float32, False),
        ("adamw", {}, torch.bfloat16, False),
    ],
)
def test_the_bits_of_torch(monkeypatch, name, changes, dtype, is_direct):
    options = {**OPTIONS, **changes}
    lengths = []
    plain_apply = adam.Formula.apply

    def apply(self, weights, *rest):
        lengths.append(len(weights))
        plain_apply(self, weights, *rest)

    def state():
        torch.manual_seed(0)
        arrays = [[torch.rand(size).to(dtype) for size in (600_001, 700_000, 5)] for _ in range(3)]
        return *arrays, [torch.tensor(age) for age in (0.0, 41.0, 3.0)]

    monkeypatch.setattr(adam.Formula, "apply", apply)
    ours, theirs = state(), state()
    factor = torch.tensor(0.3)
    for _ in range(3):
        gradients = [torch.randn_like(p) for p in ours[0]]
        assert blocks.Call(function(name), [ours[0], gradients, *ours[1:3], [], ours[3]], options, factor).apply_alone()
        function(name)(theirs[0], [each * factor for each in gradients], *theirs[1:3], [], theirs[3], **options)

    for computed, expected in zip(ours, theirs):
        assert all(map(torch.equal, computed, expected))
    assert (max(lengths, default=0) > 100_000) == (is_direct and HAS_FORMULA)


def test_a_function_that_rounds_differently_is_not_replaced():
    def adamw(*lists, lr, **options):
        function("adamw")(*lists, lr=lr * (1 + 2e-7), **options)

    assert adam.verified_formula(adamw, OPTIONS, torch.tensor(5.0)) is None
