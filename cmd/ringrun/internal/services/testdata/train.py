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


def peers() -> int:
    """Returns how many peers have made the last update."""
    return replica._session._peers


@atexit.register
def upload() -> None:
    """Stands for what a program does after its peer has left the run."""
    while is_held(host):
        time.sleep(0.1)
    print(f"{host} exits")


host = socket.gethostname()
print(f"{host} runs {os.path.abspath(__file__)} with {sys.executable}, and reads {sorted(glob.glob('data/*'))}")

torch.manual_seed(0)
loader = torch.utils.data.DataLoader(torch.randn(320, 4), batch_size=32, shuffle=True)
model = torch.nn.Linear(4, 1)
replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), lr=0.05))

for x in replica.batches(loader, epochs=int(sys.argv[1])):
    if replica.backward(torch.nn.functional.mse_loss(model(x), x.sum(1, keepdim=True))):
        replica.step()
        if replica.epoch > 0 and is_held("training"):
            time.sleep(0.5)
        if replica.ends_epoch:
            print(f"{host} has finished epoch {replica.epoch} among {peers()}")

replica.save(lambda: torch.save(model.state_dict(), "m.pt"))
print(f"{host} is done, among {peers()}")
