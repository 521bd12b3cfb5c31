"""A loop with ringrun.join, with only the names of 01b817e. With an argument it also has variables of its own."""

import sys
import time

import ringrun
import torch

inputs = torch.arange(96.0).square().sin().view(32, 3)
model = torch.nn.Linear(3, 2)
model.weight.data = torch.arange(6.0).view(2, 3)
model.bias.requires_grad_(False).fill_(7)
optimizer = torch.optim.Adam([model.weight], 0.1)
first_weights = 0.0

ring = ringrun.join(model, optimizer)
sampler = ring.sampler(32, batch=8)
for epoch in range(3):
    for samples in sampler:
        optimizer.zero_grad()
        model(inputs[samples]).square().mean().backward()
        optimizer.step()
        time.sleep(0.03)  # for the checkpoint of each step
    if len(sys.argv) > 1:
        first_weights += model.weight[0, 0].item()

print("result:", " ".join(f"{value:.6f}" for value in [*model.weight.flatten().tolist(), first_weights]))
