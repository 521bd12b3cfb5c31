"""A perceptron reads digits: ringrun -n 4 python3 mlp.py"""
import torch
from torch import nn
from torch.utils.data import DataLoader

import ringrun
from digits import Digits, accuracy

train, test = Digits(4000, seed=1), Digits(500, seed=2)
model = nn.Sequential(nn.Flatten(), nn.Linear(256, 128), nn.ReLU(), nn.Linear(128, 10))
optimizer = torch.optim.Adam(model.parameters(), lr=0.005)

ring = ringrun.join(model, optimizer)
batches = ring.sampler(len(train), batch=64)
for epoch in range(3):
    for x, y in DataLoader(train, batch_sampler=batches):
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()
    print(f"epoch {epoch}: loss {ring.loss:.3f}, accuracy {accuracy(ring, model, test):.3f}")
ring.save(lambda: torch.save(model.state_dict(), "mlp.pt"))
