"""Prints what a step of ResNet-18 with Adam costs on the simulated device: resnet.py replica|join"""

import statistics
import sys

import chosen
import torch
import torchvision
from torch.utils.data import DataLoader, TensorDataset

import ringrun

torch.manual_seed(0)
device = ringrun.device()
loader = DataLoader(TensorDataset(torch.randn(64, 3, 32, 32), torch.randint(1000, (64,))), batch_size=8)
model = torchvision.models.resnet18().to(device)
optimizer = torch.optim.Adam(model.parameters(), fused=True)
counts = {"stalls": [], "copies": []}


def loss_of(images, labels):
    for name, seen in counts.items():
        seen.append(torch.simulated.variable(name).value)
    return torch.nn.functional.cross_entropy(model(images.to(device)), labels.to(device))


if sys.argv[1] == "replica":
    replica = ringrun.Replica(model, optimizer)
    for batch in replica.batches(loader, epochs=1):
        if replica.backward(loss_of(*batch)):
            replica.step()
else:
    loader = ringrun.join(model, optimizer).loader(loader)
    for batch in loader:
        optimizer.zero_grad()
        loss_of(*batch).backward()
        optimizer.step()

for name, seen in counts.items():
    steps = [after - before for before, after in zip(seen, seen[1:])]
    print(name, statistics.median(steps[-3:]), steps)
print("peak", chosen.peak_bytes() / sum(p.nbytes for p in model.parameters()))
