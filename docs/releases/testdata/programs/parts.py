"""What join/loops.py and converted/loops.py have in common. An epoch has four batches."""

import os

import torch
from torch import nn
from torch.utils.data import DataLoader, IterableDataset, WeightedRandomSampler

INPUTS = torch.arange(96.0).square().sin().view(32, 3)


def filled(model):
    for p in model.parameters():
        p.data = torch.arange(1.0, p.numel() + 1).cos().view_as(p)
    return model


def linear(inputs=3):
    return filled(nn.Linear(inputs, 2))


def normalized():
    return filled(nn.Sequential(nn.Linear(3, 2, bias=False), nn.BatchNorm1d(2)))


def sgd(model, rate=0.1):
    return torch.optim.SGD(model.parameters(), rate, momentum=0.9)


def loss_of(outputs):
    return (outputs - 0.5).square().mean()


def shuffled(batch=8):
    return DataLoader(INPUTS, batch, shuffle=True)


def weighted():
    return DataLoader(INPUTS, 8, sampler=WeightedRandomSampler(torch.arange(1.0, 33), 24))


class Stream(IterableDataset):
    def __init__(self, rows):
        self.rows = rows

    def __iter__(self):
        return iter(self.rows[torch.randperm(len(self.rows))])


def site():
    """Returns the name and the rows of this worker's site."""
    return ("north", INPUTS[:20]) if os.environ["RANK"] == "0" else ("south", INPUTS[20:])


class Shadow:
    """A moving average without a state_dict."""

    def __init__(self, weight):
        self.value = weight.detach().clone()
        self.updates = 0

    def update(self, weight):
        self.value.lerp_(weight.detach(), 0.1)
        self.updates += 1


def show(label, *values):
    """Prints the numbers of modules, tensors and lists."""
    tensors = []
    for value in values:
        tensors += value.state_dict().values() if isinstance(value, nn.Module) else [torch.as_tensor(value)]
    print(f"{label}:", " ".join(f"{number:.6f}" for each in tensors for number in each.flatten().tolist()))
