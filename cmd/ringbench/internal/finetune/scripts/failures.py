"""A training loop that survives the death of a worker, as it is written for each library."""

from __future__ import annotations

import itertools
import os
import time
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import torch
from torch.utils.data import DataLoader, DistributedSampler

import nets
from counted import Training
from job import Job, read_job


def with_replica(job: Job, training: Training) -> None:
    import ringrun

    replica = ringrun.Replica(training.model, training.optimizer, scheduler=training.scheduler)
    for samples in replica.batches(DataLoader(range(job.samples), job.batch, shuffle=True), epochs=1):
        if replica.backward(training.forward(training.model, samples)):
            replica.step(max_grad_norm=nets.MAX_GRAD_NORM)
            training.finish_update()


def with_checkpoints(job: Job, training: Training) -> None:
    if os.path.exists("checkpoint.pt"):
        training.load_state_dict(torch.load("checkpoint.pt", mmap=True))

    # torchrun's store outlives a restart. Without a prefix, gloo may read the address of a dead rank from it.
    store, rank, size = next(torch.distributed.rendezvous("env://"))
    store = torch.distributed.PrefixStore(os.environ["TORCHELASTIC_RESTART_COUNT"], store)
    torch.distributed.init_process_group("gloo", store=store, rank=rank, world_size=size)
    module = torch.nn.parallel.DistributedDataParallel(training.model, gradient_as_bucket_view=True)

    # Checkpoints are shifted against the kills, so that a kill undoes as many updates as one at a random time would.
    shift = (job.save_every - 1) // 2

    batches = endless_batches(job, DistributedSampler(range(job.samples)))
    for samples in itertools.islice(batches, training.steps, job.updates):
        training.optimizer.zero_grad()
        training.forward(module, samples).backward()
        training.clip_and_step()
        training.finish_update()

        if rank == 0 and (training.steps + shift) % job.save_every == 0:
            torch.save(training.state_dict(), "checkpoint.new")
            os.replace("checkpoint.new", "checkpoint.pt")

    torch.distributed.barrier()
    torch.distributed.destroy_process_group()


def with_torchft(job: Job, training: Training) -> None:
    import torchft
    from torchft.checkpointing.pg_transport import PGTransport

    slot = int(os.environ["REPLICA_GROUP_ID"])
    store = torch.distributed.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
    group = torchft.ProcessGroupGloo()
    manager = torchft.Manager(
        pg=group,
        state_dict=training.state_dict,
        load_state_dict=training.load_state_dict,
        checkpoint_transport=PGTransport(group, timedelta(minutes=1), torch.device("cpu")),
        init_sync=False,  # all workers start with the same weights
        min_replica_size=1,
        replica_id=f"worker_{slot}",
        rank=0,
        world_size=1,
        hostname="127.0.0.1",
        store_addr="127.0.0.1",
        store_port=store.port,
    )

    # The length of this file is the loader's position, which torchft advises to save often.
    position = Path(f"{slot}.position")
    position.touch()

    # The first workers start together, as under the other launchers. A late one would have to fetch the state.
    while len(list(Path().glob("*.position"))) < job.workers:
        time.sleep(0.01)

    sampler = torchft.DistributedSampler(range(job.samples), slot, job.workers, group_rank=0, num_replicas=1)
    for samples in itertools.islice(endless_batches(job, sampler), position.stat().st_size, None):
        manager.start_quorum()
        training.optimizer.zero_grad()
        training.forward(training.model, samples).backward()

        # The DDP wrapper of torchft 0.2.0 fails an assertion in the survivor when an all-reduce of gloo breaks.
        sums = [manager.allreduce(parameter.grad) for parameter in nets.trained(training.model)]
        for each in sums:
            each.wait()
        if manager.should_commit():
            training.clip_and_step()
            training.finish_update()

        with position.open("a") as file:
            file.write(".")
        if training.trained >= job.samples:
            break

    manager.shutdown()


def endless_batches(job: Job, sampler: DistributedSampler) -> Iterator[torch.Tensor]:
    for epoch in itertools.count():
        sampler.set_epoch(epoch)
        yield from DataLoader(range(job.samples), job.rows, sampler=sampler)


def main() -> None:
    job = read_job()
    train = {"replica": with_replica, "ddp": with_checkpoints, "torchft": with_torchft}[job.backend]
    train(job, Training(job))


main()
