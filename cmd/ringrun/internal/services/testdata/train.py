"""Trains for some epochs of ten steps, and saves m.pt. Files in the home folder let a test hold it up."""

import atexit
import glob
import os
import socket
import sys
import time

import ringrun
import torch


def is_held(name: str) -> bool:
    return os.path.exists(os.path.expanduser(f"~/hold-{name}"))


@atexit.register
def upload() -> None:
    """Stands for what a program does after its peer has left the run."""
    while is_held(host):
        time.sleep(0.1)
    print(f"{host} exits")


host = socket.gethostname()
print(f"{host} runs {os.path.abspath(__file__)} with {sys.executable}, and reads {sorted(glob.glob('data/*'))}")

torch.manual_seed(0)
x = torch.randn(320, 4)
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.05)
ring = ringrun.join(model, optimizer)
batches = ring.sampler(len(x), batch=32)

for epoch in ring.epochs(int(sys.argv[1])):
    for samples in batches:
        optimizer.zero_grad()
        torch.nn.functional.mse_loss(model(x[samples]), x[samples].sum(1, keepdim=True)).backward()
        optimizer.step()
        if epoch > 0 and is_held("training"):
            time.sleep(0.5)
    print(f"{host} has finished epoch {epoch} among {ring.size}")

ring.save(lambda: torch.save(model.state_dict(), "m.pt"))
print(f"{host} is done, among {ring.size}")
