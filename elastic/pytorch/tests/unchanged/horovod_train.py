"""A script for horovodrun, with accumulation, clipping, and a rank that has fewer batches."""

import argparse
import os

import horovod.torch as hvd
import torch
from torch import nn

parser = argparse.ArgumentParser()
parser.add_argument("--epochs", type=int, default=4)
parser.add_argument("--compression", default="none")
options = parser.parse_args()

hvd.init()
print(f"rank {hvd.rank()} is process {os.getpid()}")
torch.manual_seed(hvd.rank())
model = nn.Sequential(nn.Linear(32, 256), nn.Tanh(), nn.Dropout(0.1), nn.Linear(256, 5))
optimizer = torch.optim.AdamW(model.parameters(), 1e-3 * hvd.size())
compression = getattr(hvd.Compression, options.compression)
optimizer = hvd.DistributedOptimizer(optimizer, model.named_parameters(), compression, backward_passes_per_step=2)
schedule = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9)

for epoch in range(options.epochs):
    hvd.broadcast_parameters(model.state_dict(), root_rank=0)
    hvd.broadcast_optimizer_state(optimizer, root_rank=0)
    for _ in range(50 - hvd.rank()):
        optimizer.zero_grad()
        for x in torch.randn(2, 16, 32):
            loss = nn.functional.cross_entropy(model(x), x[:, :5].argmax(1))
            loss.backward()
        optimizer.synchronize()
        nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        with optimizer.skip_synchronize():
            optimizer.step()
    hvd.join()

    schedule.step()
    print(f"rank {hvd.rank()} has done epoch {epoch} with loss {hvd.allreduce(loss, name='loss'):.3f}")

torch.save(model.state_dict(), f"model-{hvd.rank()}.pt")
