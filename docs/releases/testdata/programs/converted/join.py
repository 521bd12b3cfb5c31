"""../join/join.py, converted to a Replica."""

import sys

import ringrun
import torch

inputs = torch.arange(96.0).square().sin().view(32, 3)
model = torch.nn.Linear(3, 2)
model.weight.data = torch.arange(6.0).view(2, 3)
model.bias.requires_grad_(False).fill_(7)
optimizer = torch.optim.Adam([model.weight], 0.1)
first_weights = 0.0

replica = ringrun.Replica(model, optimizer)
for x in replica.batches(torch.utils.data.DataLoader(inputs, 8, shuffle=True), epochs=3):
    if replica.backward(model(x).square().mean()):
        replica.step()
        if replica.ends_epoch and len(sys.argv) > 1:
            first_weights += model.weight[0, 0].item()

print("result:", " ".join(f"{value:.6f}" for value in [*model.weight.flatten().tolist(), first_weights]))
