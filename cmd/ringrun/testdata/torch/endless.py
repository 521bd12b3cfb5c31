"""Trains with Replica until it is stopped, and leaves the processors mostly idle."""

import time

import ringrun
import torch
from torch.utils.data import DataLoader, TensorDataset

torch.manual_seed(0)
inputs = torch.randn(1000, 256)
loader = DataLoader(TensorDataset(inputs, inputs.flip(1)), batch_size=100, shuffle=True)
model = torch.nn.Linear(256, 256)
optimizer = torch.optim.Adam(model.parameters())

replica = ringrun.Replica(model, optimizer)
for x, y in replica.batches(loader, epochs=1_000_000):
    time.sleep(0.1)
    if replica.backward(torch.nn.functional.mse_loss(model(x), y)):
        replica.step()
        if replica.steps == 1:
            print("step 1", flush=True)
