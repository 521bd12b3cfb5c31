"""A training loop without failures, as it is written for each library."""

from __future__ import annotations

import contextlib
import itertools
import time

import torch
from torch.utils.data import DataLoader, DistributedSampler, TensorDataset

import nets
from job import HOST, read_job, record

job = read_job()
model, inputs, labels = nets.build(job)
data = TensorDataset(inputs, labels)
parameters = nets.trained(model)
optimizer = nets.adamw(job, parameters)
scheduler = torch.optim.lr_scheduler.LinearLR(optimizer, 1.0, 0.1, job.updates)
ready: list[dict[str, float]] = []  # the gradients of the last backward pass, for overlap.go


def with_replica() -> None:
    import ringrun

    replica = ringrun.Replica(model, optimizer, scheduler=scheduler)
    for x, y in replica.batches(DataLoader(data, job.batch), epochs=1, micro_batch_size=job.rows):
        if replica.backward(nets.loss(job, model, x, y)):
            replica.step(max_grad_norm=nets.MAX_GRAD_NORM)
            scheduler.step()
            record("update", step=replica.steps)


def with_join() -> None:
    import ringrun

    ring = ringrun.join(model, optimizer)
    plain_loop(model, ring.loader(DataLoader(data, job.rows * job.workers)))


def with_ddp() -> None:
    torch.distributed.init_process_group("gloo")
    wrapped = torch.nn.parallel.DistributedDataParallel(model, gradient_as_bucket_view=True)
    if job.codec == "half" and job.under_torchrun:  # ringrun has -codec
        from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import fp16_compress_hook

        wrapped.register_comm_hook(None, fp16_compress_hook)

    plain_loop(wrapped, DataLoader(data, job.rows, sampler=DistributedSampler(data, shuffle=False)))
    torch.distributed.barrier()
    torch.distributed.destroy_process_group()


def with_hivemind() -> None:
    from swarm import Swarm

    swarm = Swarm(job, parameters)
    batches = iter(DataLoader(data, job.rows, sampler=DistributedSampler(data, job.workers, HOST, shuffle=False)))
    for step in range(1, job.updates + 1):
        control = swarm.schedule()
        for x, y in itertools.islice(batches, job.accumulate):
            loss = nets.loss(job, model, x, y) / job.accumulate
            loss.backward()

        with swarm.averaged_gradients(control):
            torch.nn.utils.clip_grad_norm_(parameters, nets.MAX_GRAD_NORM)
            optimizer.step()
        scheduler.step()
        record("update", step=step)
    swarm.leave()


def alone() -> None:
    def note_ready(gradient: torch.Tensor) -> None:
        ready.append({"time": time.time(), "weights": gradient.numel()})

    for parameter in parameters:
        parameter.register_hook(note_ready)
    plain_loop(model, DataLoader(data, job.rows))


def plain_loop(module: torch.nn.Module, loader: DataLoader) -> None:
    for i, (x, y) in enumerate(loader):
        ready.clear()
        is_update = (i + 1) % job.accumulate == 0
        with module.no_sync() if job.backend == "ddp" and not is_update else contextlib.nullcontext():
            loss = nets.loss(job, module, x, y) / job.accumulate
            loss.backward()

        if is_update:
            torch.nn.utils.clip_grad_norm_(parameters, nets.MAX_GRAD_NORM)
            optimizer.step()
            optimizer.zero_grad()
            scheduler.step()
            record("update", step=(i + 1) // job.accumulate, ready=ready)


first_weights = nets.some_weights(model)
train = {"replica": with_replica, "join": with_join, "ddp": with_ddp, "hivemind": with_hivemind, "none": alone}[job.backend]
train()
nets.record_end(model, first_weights)
