"""Fine-tuning in two stages: first the head, then all layers with a new optimizer and smaller batches."""

import copy

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import ringrun  # changed


def fit(optimizer, scheduler, batch_size, epochs):
    loaders = {phase: DataLoader(data, batch_size, shuffle=phase == "train") for phase, data in sets.items()}
    loaders["train"] = ring.loader(loaders["train"])  # changed
    best_loss = float("inf")
    best_weights = copy.deepcopy(model.state_dict())

    for _ in range(epochs):
        for phase in ("train", "validate"):
            model.train(phase == "train")
            total = 0.0
            for inputs, labels in loaders[phase]:
                optimizer.zero_grad()
                with torch.set_grad_enabled(phase == "train"):
                    loss = nn.functional.cross_entropy(model(inputs), labels)
                    if phase == "train":
                        loss.backward()
                        optimizer.step()
                total += loss.item()

            if phase == "train":
                scheduler.step()
            elif total < best_loss:
                best_loss = total
                best_weights = copy.deepcopy(model.state_dict())
    model.load_state_dict(best_weights)


torch.manual_seed(0)
points = torch.randn(130, 10)
classes = (points[:, :3] + points[:, 3:6].square()).argmax(1)
sets = {"train": TensorDataset(points[:100], classes[:100]), "validate": TensorDataset(points[100:], classes[100:])}
backbone = nn.Sequential(nn.Linear(10, 24), nn.GELU(), nn.Linear(24, 12), nn.LayerNorm(12)).requires_grad_(False)
head = nn.Linear(12, 3)
model = nn.Sequential(backbone, head)

optimizer = torch.optim.SGD(head.parameters(), lr=0.3, momentum=0.9)
ring = ringrun.join(model, optimizer)  # changed
fit(optimizer, torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5), batch_size=25, epochs=2)

backbone.requires_grad_(True)
optimizer = torch.optim.AdamW([{"params": backbone.parameters(), "lr": 0.003}, {"params": head.parameters()}], lr=0.01)
fit(optimizer, torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 4), batch_size=11, epochs=4)
ring.save(lambda: torch.save(model.state_dict(), "result.pt"))  # changed
