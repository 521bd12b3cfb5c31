"""Learns y = 3x."""

import torch
from torch.utils.data import DataLoader, TensorDataset

import ringrun

inputs = torch.linspace(-1, 1, 64)[:, None]
model = torch.nn.Linear(1, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.3)

ring = ringrun.join(model, optimizer)
peers = ring.size
loader = ring.loader(DataLoader(TensorDataset(inputs, 3 * inputs), 16, shuffle=True))
for _ in range(15):
    for x, y in loader:
        optimizer.zero_grad()
        torch.nn.functional.mse_loss(model(x), y).backward()
        optimizer.step()

print(f"ringrun {ringrun.__version__}: slope {model.weight.item():.2f} with {peers} peers")
