"""A script for torchrun that trains until the file in its argument exists."""

import os
import sys

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
torch.manual_seed(dist.get_rank())
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(32, 32))
optimizer = torch.optim.SGD(model.parameters(), 4)

ends = torch.tensor(0)
step = 0
while step < 30 or not ends:
    x = torch.randn(64, 32)
    optimizer.zero_grad()
    loss = (model(x) - x).square().mean()
    loss.backward()
    optimizer.step()

    step += 1
    if step == 5:
        print(f"rank {dist.get_rank()} is process {os.getpid()}")
    ends = torch.tensor(int(os.path.exists(sys.argv[1])))
    dist.all_reduce(ends)

weights = [None] * dist.get_world_size()
dist.all_gather_object(weights, model.module.weight)
assert loss < 1e-3 and all(each.equal(weights[0]) for each in weights)
print(f"{len(weights)} ranks have learned the same")
