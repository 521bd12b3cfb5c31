"""Plain SGD on ordered rows, so that a test can replay the audit. The tests add statements at the comments in capitals."""

import os
import signal
import time

import torch
import torch.nn.functional as F
from torch import nn
from torch.utils.data import DataLoader, IterableDataset, TensorDataset

import ringrun

WORKER = int(os.environ.get("RANK", 0))


class Stream(IterableDataset):
    def __iter__(self):
        return iter(data)


def strike(workers, steps, number=signal.SIGKILL):
    if WORKER in workers and replica.steps == steps:
        os.kill(os.getpid(), number)
        time.sleep(0.1)


def score(batch):
    return F.mse_loss(model(batch[0]), batch[1]).item()


torch.manual_seed(0)
inputs = torch.randn(121, 8)
data = TensorDataset(inputs, inputs.roll(1, 1).sin())
model = nn.Sequential(nn.Linear(8, 16), nn.Tanh(), nn.Linear(16, 8))
optimizer = torch.optim.SGD(model.parameters(), lr=0.2)
loader = DataLoader(data, 12)
limits = {"epochs": 3}
state = {}
# SETUP

scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.98)
totals = {"updates": 0, "losses": 0.0}
replica = ringrun.Replica(model, optimizer, scheduler=scheduler, totals=totals, **state)
for x, y in replica.batches(loader, **limits):
    if replica.backward(F.mse_loss(model(x), y)):
        # BEFORE
        replica.step()
        scheduler.step()
        totals["updates"] += 1
        totals["losses"] += replica.loss
        # AFTER

torch.save({**model.state_dict(), **totals}, f"worker-{WORKER}.pt")
replica.save(lambda: torch.save({**model.state_dict(), **totals}, "result.pt"))
