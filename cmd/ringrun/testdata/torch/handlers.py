"""Trains without end, and prints the signals that its arguments name when they arrive."""

import signal
import sys
import time

import ringrun
import torch

model = torch.nn.Linear(2, 1)
replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), lr=0.1))
batches = replica.batches(torch.utils.data.DataLoader(torch.zeros(1_000_000, 2), batch_size=4), epochs=1)
for name in sys.argv[1:]:
    signal.signal(getattr(signal, name), lambda number, _: print("got", signal.Signals(number).name))

for x in batches:
    if replica.backward(model(x).mean()):
        replica.step()
        if replica.steps == 4:
            print("training")
        time.sleep(0.01)
