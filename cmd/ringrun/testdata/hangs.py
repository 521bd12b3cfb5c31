"""Worker 1 hangs in its fifth step. The arguments are the kind of loop, the kind of hang, and a file that prevents it."""

import ctypes
import os
import sys
import time
from pathlib import Path

import torch

loop, hang, mark = sys.argv[1:]
is_culprit = os.environ["RINGRUN_ID"].startswith("p1-")

# With batch norm the other peer waits within its pass.
norm = torch.nn.BatchNorm1d(2) if loop == "batch-norm" else torch.nn.Identity()
model = torch.nn.Sequential(torch.nn.Linear(2, 2), norm)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
loader = torch.utils.data.DataLoader(torch.arange(160.0).view(80, 2), batch_size=8)


def read_sample(step: int) -> None:
    if step != 4 or not is_culprit or Path(mark).exists():
        return
    print("stuck", flush=True)
    if hang == "native":
        ctypes.PyDLL(None).sleep(3600)  # holds the GIL, and returns after any signal
    else:
        time.sleep(3600)
    sys.exit("the sleep was interrupted")


if loop == "ddp":
    torch.distributed.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(model)
    for step, x in enumerate(loader):
        read_sample(step)
        optimizer.zero_grad()
        model(x).mean().backward()
        optimizer.step()
else:
    import ringrun

    replica = ringrun.Replica(model, optimizer)
    for x in replica.batches(loader, epochs=1):
        if loop == "batch-norm":
            read_sample(replica.steps)
        if replica.backward(model(x).mean()):
            if loop == "replica":
                read_sample(replica.steps)
            replica.step()
print("trained")
