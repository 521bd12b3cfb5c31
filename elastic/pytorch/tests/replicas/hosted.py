"""Clipping and accumulation with two optimizers. The arguments are the types of the two halves of the model."""

import os
import sys

import torch
import torch.nn.functional as F
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import ringrun

if "RANK" in os.environ:
    import hosting  # noqa: F401

first, second = (getattr(torch, name) for name in sys.argv[1:])
torch.manual_seed(0)
inputs = torch.randn(84, 6).to(first)
data = TensorDataset(inputs, inputs[:, :3].float().argmax(1))

body = nn.Sequential(nn.Linear(6, 64), nn.Tanh(), nn.Linear(64, 67)).to(first)
head = nn.Sequential(nn.Linear(67, 64), nn.Tanh(), nn.Linear(64, 3)).to(second)
model = nn.ModuleList([body, head])
optimizers = [torch.optim.AdamW(body.parameters(), lr=0.003), torch.optim.SGD(head.parameters(), lr=0.05, momentum=0.9)]
schedule = torch.optim.lr_scheduler.ExponentialLR(optimizers[0], 0.99)

replica = ringrun.Replica(model, optimizers, schedule=schedule)
for x, y in replica.batches(DataLoader(data, 12), epochs=4, micro_batch_size=2):
    if replica.backward(F.cross_entropy(head(body(x).to(second)).double(), y)):
        replica.step(max_grad_norm=0.3 if replica.steps % 3 else 100)
        schedule.step()

replica.save(lambda: torch.save(model.state_dict(), "result.pt"))
with torch.no_grad():  # the last checkpoint must not see this
    head[0].weight.zero_()
