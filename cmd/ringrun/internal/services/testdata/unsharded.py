"""Trains the model of the example sharded.py in one plain process, and compares it with the example's last checkpoint."""

import sys

import torch
import torch.distributed.checkpoint as dcp
from sharded import Block, global_batch

folder = sys.argv[1]
width, layers, steps = map(int, sys.argv[2:])

torch.manual_seed(0)
model = torch.nn.Sequential(*(Block(width) for _ in range(layers)))
optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4, eps=1e-6)
for step in range(1, steps + 1):
    x = global_batch(step, width)
    torch.nn.functional.mse_loss(model(x), x.sin()).backward()
    optimizer.step()
    optimizer.zero_grad()

weights = model.state_dict()
saved = {name: torch.zeros_like(tensor) for name, tensor in weights.items()}
dcp.load({"model": saved}, checkpoint_id=f"{folder}/{steps}")

# A single step that is lost or repeated moves weights by about the learning rate.
difference = torch.stack([(saved[name] - weights[name]).abs().max() for name in weights]).max()
print(f"the weights differ by at most {difference:.1e}")
assert difference < 1e-6
