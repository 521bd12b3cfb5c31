"""Fine-tuning in two stages: first the head, then all layers with another optimizer and smaller batches."""

import copy

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import ringrun

LAST_EPOCHS = (1, 5)  # of each stage


def score(batch):
    inputs, labels = batch
    return nn.functional.cross_entropy(model(inputs), labels, reduction="sum").item()


torch.manual_seed(0)
points = torch.randn(130, 10)
classes = (points[:, :3] + points[:, 3:6].square()).argmax(1)
sets = {"train": TensorDataset(points[:100], classes[:100]), "validate": TensorDataset(points[100:], classes[100:])}
backbone = nn.Sequential(nn.Linear(10, 24), nn.GELU(), nn.Linear(24, 12), nn.LayerNorm(12)).requires_grad_(False)
head = nn.Linear(12, 3)
model = nn.Sequential(backbone, head)

optimizers = [
    torch.optim.SGD(head.parameters(), lr=0.3, momentum=0.9),
    torch.optim.AdamW([{"params": backbone.parameters(), "lr": 0.003}, {"params": head.parameters()}], lr=0.01),
]
schedulers = [
    torch.optim.lr_scheduler.StepLR(optimizers[0], 1, 0.5),
    torch.optim.lr_scheduler.CosineAnnealingLR(optimizers[1], 4),
]
loaders = {0: DataLoader(sets["train"], 25, shuffle=True), 2: DataLoader(sets["train"], 11, shuffle=True)}

stage = 0
best_loss, best_weights = float("inf"), None
replica = ringrun.Replica(model, optimizers, first=schedulers[0], second=schedulers[1])
for inputs, labels in replica.batches(loaders, epochs=6):
    if replica.backward(nn.functional.cross_entropy(model(inputs), labels)):
        optimizers[stage].step()
        model.zero_grad()

        if replica.ends_epoch:
            schedulers[stage].step()
            total = replica.sum(score, DataLoader(sets["validate"], 8))
            if total < best_loss:
                best_loss, best_weights = total, copy.deepcopy(model.state_dict())

            if replica.epoch == LAST_EPOCHS[stage]:
                model.load_state_dict(best_weights)
                backbone.requires_grad_(True)
                stage, best_loss = stage + 1, float("inf")

replica.save(lambda: torch.save(model.state_dict(), "result.pt"))
