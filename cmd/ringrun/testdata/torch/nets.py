"""Data and nets for train.py. It is a file of its own, so other hosts need the folder."""
import torch
from torch import nn


class Points(torch.utils.data.Dataset):
    def __init__(self, count):
        random = torch.Generator().manual_seed(7)
        self.x = torch.randn(count, 12, generator=random)
        self.y = (self.x[:, :3] * self.x[:, 3:6]).argmax(1)

    def __len__(self):
        return len(self.x)

    def __getitem__(self, i):
        return self.x[i], self.y[i]


class Net(nn.Module):
    """It has a frozen layer, one that no sample uses, and one that few use."""

    def __init__(self, width, norm):
        super().__init__()
        self.frozen = nn.Linear(12, 12).requires_grad_(False)
        self.hidden = nn.Sequential(nn.Linear(12, width), nn.BatchNorm1d(width) if norm else nn.Identity(), nn.Tanh(),
                                    nn.Linear(width, width), nn.Tanh())
        self.out, self.rare, self.unused = nn.Linear(width, 3), nn.Linear(12, 3), nn.Linear(2, 2)
        self.scale = nn.Parameter(torch.tensor(1.0))
        self.register_buffer("mask", torch.ones(12, 12).tril())
        self.register_buffer("floor", torch.tensor([-float("inf")]))

    def forward(self, x):
        out = self.out(self.hidden(x + self.frozen(x @ self.mask))) * self.scale
        rare = x[:, :1] > 2
        return out + rare * self.rare(x) if rare.any() else out


class Tables(nn.Module):
    """It looks up the inputs, rounded, in four embeddings."""

    def __init__(self):
        super().__init__()
        self.words, self.bags = nn.Embedding(12000, 3, sparse=True), nn.EmbeddingBag(12000, 3, sparse=True)
        self.tied, self.dense = nn.Embedding(12, 3, sparse=True), nn.Embedding(12000, 3)

    def forward(self, x):
        ids = (x * 1000).long() % 12000
        out = self.words(ids[:, 0]) - self.words(ids[:, 1]) + self.bags(ids[:, 2:6]) + self.dense(ids[:, 6])
        return out + self.tied(ids[:, 7] % 12) + x @ self.tied.weight
