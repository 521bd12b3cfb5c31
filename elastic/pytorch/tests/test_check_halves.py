"""How ringrun check tells a wrongly weighted loss from one that needs its micro-batch size."""

from pathlib import Path
from typing import Callable

import pytest
import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy
from torch.utils.checkpoint import checkpoint
from torch.utils.data import DataLoader, TensorDataset

import ringrun
from ringrun.core import trials
from ringrun.core.replica import halves, pieces, replica

LossOf = Callable[[nn.Module, Tensor, Tensor], Tensor]


def class_weights(model: nn.Module, x: Tensor, y: Tensor) -> Tensor:
    return cross_entropy(model(x).float(), y, weight=torch.tensor([1.0, 2.0, 8.0]))


def class_weights_in_16_bits(model: nn.Module, x: Tensor, y: Tensor) -> Tensor:
    with torch.autocast("cpu", dtype=torch.bfloat16):
        return class_weights(model, x, y)


def summed(model: nn.Module, x: Tensor, y: Tensor) -> Tensor:
    return cross_entropy(model(x), y, reduction="sum")


def contrastive(model: nn.Module, x: Tensor, _: Tensor) -> Tensor:
    return cross_entropy(model(x) @ model(x.sign()).T, torch.arange(len(x)))


def contrastive_with_checkpointing(model: nn.Module, x: Tensor, y: Tensor) -> Tensor:
    logits = checkpoint(model, x.requires_grad_(), use_reentrant=True)
    return cross_entropy(logits @ logits.T, torch.arange(len(x)))


def mixup(model: nn.Module, x: Tensor, y: Tensor) -> Tensor:
    logits = model(0.7 * x + 0.3 * x.flip(0))
    return 0.7 * cross_entropy(logits, y) + 0.3 * cross_entropy(logits, y.flip(0))


def noise(model: nn.Module, x: Tensor, y: Tensor) -> Tensor:
    return cross_entropy(model(x + 0.3 * torch.randn_like(x)), y)


@pytest.mark.parametrize("micro_batch_size", [2, 5, 16])
@pytest.mark.parametrize(
    "loss_of, weights_help",
    [
        (class_weights, True),
        (class_weights_in_16_bits, True),
        (summed, True),
        (contrastive, False),
        (contrastive_with_checkpointing, False),
        (mixup, False),
        (noise, False),
    ],
)
def test_sign(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, loss_of: LossOf, weights_help: bool, micro_batch_size: int
) -> None:
    monkeypatch.setattr(pieces, "COMPARES_HALVES", True)
    monkeypatch.setattr(replica, "COMPARES_HALVES", True)
    monkeypatch.setenv("RINGRUN_TRIAL", str(tmp_path))
    monkeypatch.setenv("RINGRUN_TRIAL_SEED", "0")
    trials.leave_sign.cache_clear()

    torch.manual_seed(0)
    points = torch.randn(83, 16)  # the last batch is too short for halves
    loader = DataLoader(TensorDataset(points, points[:, :3].argmax(1)), 20)
    model = nn.Sequential(nn.Linear(16, 32), nn.Tanh(), nn.Linear(32, 3))
    trainer = ringrun.Replica(model, torch.optim.SGD(model.parameters(), 0.05))
    for x, y in trainer.batches(loader, epochs=2, micro_batch_size=micro_batch_size):
        if trainer.backward(loss_of(model, x, y)):
            trainer.step()

    assert (tmp_path / halves.SIGN).exists() != weights_help
