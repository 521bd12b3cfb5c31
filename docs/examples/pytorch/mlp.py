"""A perceptron reads digits: ringrun -n 4 python3 mlp.py"""
import torch
from torch import nn
from torch.utils.data import DataLoader

import ringrun
from digits import Digits, accuracy

train, test = Digits(4000, seed=1), Digits(500, seed=2)
model = nn.Sequential(nn.Flatten(), nn.Linear(256, 128), nn.ReLU(), nn.Linear(128, 10))
optimizer = torch.optim.Adam(model.parameters(), lr=0.005)

replica = ringrun.Replica(model, optimizer)
for x, y in replica.batches(DataLoader(train, batch_size=64, shuffle=True), epochs=3):
    if replica.backward(nn.functional.cross_entropy(model(x), y)):
        replica.step()
        if replica.ends_epoch:
            print(f"epoch {replica.epoch}: loss {replica.loss:.3f}, accuracy {accuracy(replica, model, test):.3f}")
replica.save(lambda: torch.save(model.state_dict(), "mlp.pt"))
