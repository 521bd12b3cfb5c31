"""Trains a Replica, and saves once inside its loop and once after it."""

import ringrun
import torch

torch.manual_seed(0)
model = torch.nn.Linear(4, 1)
replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), lr=0.05))

for x in replica.batches(torch.utils.data.DataLoader(torch.randn(32, 4), batch_size=8), epochs=2):
    if replica.backward(model(x).square().mean()):
        replica.step()
        if replica.steps == 4:
            replica.save(lambda: torch.save(model.state_dict(), "best.pt"))

replica.save(lambda: torch.save(model.state_dict(), "m.pt"))
