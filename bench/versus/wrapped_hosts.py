"""Trains the models of wrapped.py with DDP or Horovod, as one rank of several hosts, and prints the speed of each."""

import argparse
import contextlib
from collections.abc import Callable

import torch
import torch.distributed as dist
from torch import nn
from wrapped import build, optimizer_for, steps_per_second, update

Step = Callable[[torch.Tensor, torch.Tensor], None]

# DDP tries these sizes of its buckets, in MB. Small ones overlap more, and large ones cost less. 25 is its default.
BUCKETS = (0.25, 25)


def ddp_step(name: str, bucket: float) -> Step:
    model = build(name)
    optimizer = optimizer_for(name, model)
    parallel = nn.parallel.DistributedDataParallel(model, bucket_cap_mb=bucket, gradient_as_bucket_view=True)

    def step(inputs: torch.Tensor, labels: torch.Tensor) -> None:
        parallel(inputs, labels).backward()
        update(optimizer)

    return step


def horovod_step(name: str) -> Step:
    import horovod.torch as hvd

    model = build(name)
    hvd.broadcast_parameters(model.state_dict(), root_rank=0)
    optimizer = hvd.DistributedOptimizer(optimizer_for(name, model), named_parameters=model.named_parameters())

    def step(inputs: torch.Tensor, labels: torch.Tensor) -> None:
        model(inputs, labels).backward()
        optimizer.synchronize()
        with optimizer.skip_synchronize():
            update(optimizer)

    return step


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rival", choices=["ddp", "horovod"])
    parser.add_argument("works", nargs="+", metavar="MODEL,ROWS,BATCH,EPOCHS", help="ROWS and BATCH count the rows of all ranks")
    args = parser.parse_args()

    torch.set_num_threads(1)
    torch.set_flush_denormal(True)
    with contextlib.ExitStack() as cleanup:
        if args.rival == "ddp":
            dist.init_process_group("gloo")
            cleanup.callback(dist.destroy_process_group)
            rank, ranks = dist.get_rank(), dist.get_world_size()
        else:
            import horovod.torch as hvd

            hvd.init()
            rank, ranks = hvd.rank(), hvd.size()

        for work in args.works:
            name, *numbers = work.split(",")
            rows, batch, epochs = map(int, numbers)
            steps = [ddp_step(name, bucket) for bucket in BUCKETS] if args.rival == "ddp" else [horovod_step(name)]
            best = max(steps_per_second(step, name, rows // ranks, batch // ranks, epochs) for step in steps)
            if rank == 0:
                print(f"{work}: {batch * best:.1f}")


if __name__ == "__main__":
    main()
