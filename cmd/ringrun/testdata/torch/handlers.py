"""Trains without end, and prints the signals that its arguments name when they arrive."""

import signal
import sys
import time

import ringrun
import torch

model = torch.nn.Linear(2, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
ring = ringrun.join(model, optimizer)
for name in sys.argv[1:]:
    signal.signal(getattr(signal, name), lambda number, _: print("got", signal.Signals(number).name))

data = torch.zeros(1_000_000, 2)
for step, batch in enumerate(ring.sampler(len(data), batch=4)):
    optimizer.zero_grad()
    model(data[batch]).mean().backward()
    optimizer.step()
    if step == 3:
        print("training")
    time.sleep(0.01)
