"""Trains until the file "enough" exists, or for so many steps. One worker carries out the order in "strike-PHASE"."""

import contextlib
import os
import sys
import threading
import time

import torch
import torch.nn.functional as F
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import ringrun


def strike(number, phase):
    processes = [replica._session._link.peer.process.pid, os.getpid()]
    print(f"strike {number} in {phase}:", *processes, flush=True)
    for process in processes:
        os.kill(process, number)


def reach(phase):
    with contextlib.suppress(FileNotFoundError):
        os.rename(f"strike-{phase}", "taken")
        with open("taken") as order:
            number, delay = order.read().split()
        if phase == "step":
            threading.Timer(float(delay), strike, [int(number), phase]).start()
        else:
            strike(int(number), phase)


def score(batch):
    reach("sum")
    return F.mse_loss(average(batch[0]), batch[1]).item(), int(os.path.exists("enough"))


def write():
    reach("save")
    with open("saves", "a") as saves:
        print(replica.steps, file=saves)


torch.manual_seed(0)
inputs = torch.randn(100, 8)
data = TensorDataset(inputs, inputs.roll(1, 1).sin())
model = nn.Sequential(nn.Linear(8, 16), nn.Tanh(), nn.Linear(16, 8))
optimizer = torch.optim.SGD(model.parameters(), lr=0.02, momentum=0.5)
scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9999)
average = torch.optim.swa_utils.AveragedModel(model)

totals = {"losses": 0.0, "scores": 0.0}
steps = int(sys.argv[1])
replica = ringrun.Replica(model, optimizer, scheduler=scheduler, average=average, totals=totals)
for x, y in replica.batches(DataLoader(data, 18, shuffle=True), steps=steps, micro_batch_size=4):
    reach("step")
    if replica.backward(F.mse_loss(model(x), y)):
        replica.step()
        scheduler.step()
        average.update_parameters(model)
        totals["losses"] += replica.loss

        if replica.steps % 4 == 0:
            loss, enough = replica.sum(score, DataLoader(data, 25))
            totals["scores"] += loss
            replica.save(write)
            if enough:
                break

            if "RINGRUN_JOINED" in os.environ:
                print("update by", replica._session._peers, "peers in step", replica.steps, flush=True)
                time.sleep(0.2 * (replica._session._peers < 3))  # leaves the processors to the replacement

replica.save(
    lambda: torch.save({**model.state_dict(), **average.state_dict(), **totals, "steps": replica.steps}, "result.pt")
)
