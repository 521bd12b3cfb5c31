"""Learns y = 3x."""

import torch
from torch.utils.data import DataLoader, TensorDataset

import ringrun

inputs = torch.linspace(-1, 1, 64)[:, None]
model = torch.nn.Linear(1, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.3)

peers = 0
replica = ringrun.Replica(model, optimizer)
for x, y in replica.batches(DataLoader(TensorDataset(inputs, 3 * inputs), 16, shuffle=True), epochs=15):
    if replica.backward(torch.nn.functional.mse_loss(model(x), y), sums=1):  # each peer with rows counts itself
        replica.step()
        peers = max(peers, replica.sums)

print(f"ringrun {ringrun.__version__}: slope {model.weight.item():.2f} with {peers} peers")
