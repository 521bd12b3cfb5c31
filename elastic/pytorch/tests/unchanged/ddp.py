"""A script for torchrun with all that a rank keeps to itself: dropout, augmentation, batch norm, a moving average, logs."""

import argparse
import copy
import json
import multiprocessing
import os
import random
import shutil

import torch
import torch.distributed as dist
from torch import nn
from torch.utils.data import DataLoader, Dataset, DistributedSampler

multiprocessing.set_start_method("fork", force=True)  # any other would run this script again in each worker

parser = argparse.ArgumentParser()
parser.add_argument("--epochs", type=int, default=4)
parser.add_argument("--workers", type=int, default=0)
parser.add_argument("--ddp", type=json.loads, default={})
options = parser.parse_args()

dist.init_process_group("gloo")
rank = dist.get_rank()
print(f"rank {rank} is process {os.getpid()}")

torch.manual_seed(0)
inputs = torch.randn(960, 32)
labels = inputs[:, :5].argmax(1)


class Noisy(Dataset):
    def __init__(self):
        self.own = random.Random(rank)

    def __len__(self):
        return len(inputs)

    def __getitem__(self, index):
        return inputs[index] + 0.1 * (torch.randn(32) + random.random() + self.own.random()), labels[index]


torch.manual_seed(1 + rank)
random.seed(rank)
net = nn.Sequential(
    nn.Linear(32, 600), nn.BatchNorm1d(600), nn.Tanh(), nn.Dropout(0.1), nn.Linear(600, 600), nn.Linear(600, 5)
)
model = nn.parallel.DistributedDataParallel(net, **options.ddp)
average = copy.deepcopy(net)
optimizer = torch.optim.SGD(model.parameters(), 0.01, momentum=0.9)
schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, options.epochs)
sampler = DistributedSampler(Noisy())
loader = DataLoader(sampler.dataset, 16, sampler=sampler, num_workers=options.workers)
losses = open(f"losses-{rank}.txt", "w")

for epoch in range(options.epochs):
    sampler.set_epoch(epoch)
    right = torch.tensor(0)
    for x, y in loader:
        optimizer.zero_grad()
        output = model(x)
        loss = nn.functional.cross_entropy(output, y)
        loss.backward()
        optimizer.step()

        right += (output.argmax(1) == y).sum()
        for mean, p in zip(average.parameters(), net.parameters()):
            mean.data.lerp_(p.data, 0.01)
        print(loss.item(), file=losses, flush=True)
        with open(f"appended-{rank}.txt", "a") as log:
            print(loss.item(), file=log)
    schedule.step()

    dist.all_reduce(right)
    print(f"rank {rank} has done epoch {epoch} with accuracy {right / len(inputs):.3f}")
    if rank == 0:
        os.mkdir("new")
        torch.save({"model": net.state_dict(), "optimizer": optimizer.state_dict()}, "new/state.pt")
        os.rename("new", f"epoch-{epoch}")
        if epoch >= 2:
            shutil.rmtree(f"epoch-{epoch - 2}")
    dist.barrier()

losses.close()
dist.destroy_process_group()
torch.save(net.state_dict(), f"model-{rank}.pt")
torch.save(average.state_dict(), f"average-{rank}.pt")
