"""A Replica with a buffer and a schedule, with only the names of 61ee11f. The argument is the learning rate."""

import sys
import time

import ringrun
import torch

loader = torch.utils.data.DataLoader(torch.arange(96.0).square().sin().view(32, 3), 8)
model = torch.nn.Linear(3, 2, bias=False)
model.weight.data = torch.arange(6.0).view(2, 3)
model.register_buffer("average", torch.zeros(2, 3))
optimizer = torch.optim.Adam(model.parameters(), float(sys.argv[1]))
scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 12)

replica = ringrun.Replica(model, optimizer, scheduler=scheduler)
for x in replica.batches(loader, epochs=3):
    if replica.backward(model(x).square().mean()):
        replica.step()
        scheduler.step()
        model.average.lerp_(model.weight.detach(), 0.1)
    time.sleep(0.03)  # for the checkpoint of each step

print("result:", " ".join(f"{value:.6f}" for value in torch.cat([model.weight, model.average]).flatten().tolist()))
