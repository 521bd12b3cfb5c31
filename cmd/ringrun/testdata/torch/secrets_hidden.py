"""Only the peer gets the secrets. With "spawn" it is a child of the script that joins."""
import multiprocessing
import os
import subprocess
import sys

import torch
from torch.utils.data import DataLoader

import ringrun


def check():
    inherited = subprocess.check_output(["env"], text=True)
    for name in "RINGRUN_SECRET", "RINGRUN_TURN":
        assert name not in os.environ and name + "=" not in inherited, name


class Data:
    def __len__(self):
        return 4

    def __getitem__(self, i):
        check()
        assert not ringrun._take_secrets()
        return torch.ones(1)


def train():
    net = torch.nn.Linear(1, 1)
    replica = ringrun.Replica(net, torch.optim.SGD(net.parameters(), lr=0.01))
    for x in replica.batches(DataLoader(Data(), batch_size=2, num_workers=1), epochs=1):
        with open(f"/proc/{replica._session._link.peer.process.pid}/environ") as peer:
            assert "RINGRUN_TURN=alice:hunter2@" in peer.read()
        if replica.backward(net(x).sum()):
            replica.step()
    print("trained")


check()
if __name__ == "__main__":
    if sys.argv[1] == "spawn":
        child = multiprocessing.get_context("spawn").Process(target=train)
        child.start()
        child.join()
        sys.exit(child.exitcode)
    train()
