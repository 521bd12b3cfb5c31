"""A script for torchrun or for horovodrun that writes its own checkpoint after each epoch, and can resume from it."""

import argparse
import os

import torch
from torch import nn

parser = argparse.ArgumentParser()
parser.add_argument("interface", choices=["ddp", "horovod"])
parser.add_argument("--resume", action="store_true")
options = parser.parse_args()

torch.manual_seed(0)
net = nn.Sequential(nn.Linear(32, 64), nn.Tanh(), nn.Dropout(0.1), nn.Linear(64, 5))
optimizer = torch.optim.AdamW(net.parameters())

if options.interface == "ddp":
    torch.distributed.init_process_group("gloo")
    rank = torch.distributed.get_rank()
    model = nn.parallel.DistributedDataParallel(net)
else:
    import horovod.torch as hvd

    hvd.init()
    rank = hvd.rank()
    model = net
    optimizer = hvd.DistributedOptimizer(optimizer, net.named_parameters())

first_epoch = 0
if options.resume:
    saved = torch.load("checkpoint.pt")
    net.load_state_dict(saved["model"])
    optimizer.load_state_dict(saved["optimizer"])
    first_epoch = saved["epoch"] + 1

for epoch in range(first_epoch, 4):
    torch.manual_seed(100 * epoch + rank)
    for x in torch.randn(20, 16, 32):
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(x), x[:, :5].argmax(1)).backward()
        optimizer.step()

    if rank == 0:
        torch.save({"model": net.state_dict(), "optimizer": optimizer.state_dict(), "epoch": epoch}, "new.pt")
        os.replace("new.pt", "checkpoint.pt")

torch.save(net.state_dict(), f"model-{rank}.pt")
