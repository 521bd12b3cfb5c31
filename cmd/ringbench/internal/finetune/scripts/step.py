"""A training loop without failures, as it is written for each library."""

from __future__ import annotations

import contextlib
import itertools
import os
import time

import torch
from torch.utils.data import DataLoader, DistributedSampler, TensorDataset

import nets
from job import HOST, read_job, record

job = read_job()
if job.backend == "ddp":
    torch.distributed.init_process_group("gloo")  # ZeroRedundancyOptimizer needs it

model, inputs, labels = nets.build(job)
data = TensorDataset(inputs, labels)
parameters = nets.trained(model)
optimizer = nets.optimizer(job, parameters)
scheduler = torch.optim.lr_scheduler.LinearLR(optimizer, 1.0, 0.1, job.updates)
ready: list[dict[str, float]] = []  # the gradients of the last backward pass, for overlap.go

# Clipping does not sleep, so in the emulated work it would make the hosts compete for the cores.
max_grad_norm = None if job.net == "emulated" else nets.MAX_GRAD_NORM


def clip_gradients() -> None:
    if max_grad_norm is not None:
        torch.nn.utils.clip_grad_norm_(parameters, max_grad_norm)


def with_replica() -> None:
    import ringrun

    replica = ringrun.Replica(model, optimizer, scheduler=scheduler)

    # With micro_batch_size, batch norm would not have the statistics of the whole batch, as it has by default.
    micro_batch_size = None if job.net == "resnet" else job.rows
    for x, y in replica.batches(DataLoader(data, job.batch), epochs=1, micro_batch_size=micro_batch_size):
        if replica.backward(nets.loss(job, model, x, y)):
            replica.step(max_grad_norm=max_grad_norm)
            scheduler.step()
            record("update", step=replica.steps)


def with_ddp() -> None:
    # The default bucket would hold all of the emulated model, which stands for a larger one on a faster link.
    # A bucket for each of its layers is the fastest.
    bucket_mb = 0.5 if job.net == "emulated" else job.bucket_mb
    options = {"bucket_cap_mb": bucket_mb} if bucket_mb else {}
    wrapped = torch.nn.parallel.DistributedDataParallel(model, gradient_as_bucket_view=True, **options)
    if job.codec == "half" and job.under_torchrun:  # ringrun has -codec
        from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import fp16_compress_hook

        wrapped.register_comm_hook(None, fp16_compress_hook)

    plain_loop(wrapped, DataLoader(data, job.rows, sampler=DistributedSampler(data, shuffle=False)))
    torch.distributed.barrier()
    torch.distributed.destroy_process_group()


def with_horovod() -> None:
    import horovod.torch as hvd

    hvd.init()
    compression = hvd.Compression.fp16 if job.codec == "half" else hvd.Compression.none
    wrapped = hvd.DistributedOptimizer(optimizer, model.named_parameters(), compression, job.accumulate)
    batches = iter(DataLoader(data, job.rows, sampler=DistributedSampler(data, hvd.size(), hvd.rank(), shuffle=False)))
    for step in range(1, job.updates + 1):
        for x, y in itertools.islice(batches, job.accumulate):
            loss = nets.loss(job, model, x, y) / job.accumulate
            loss.backward()

        wrapped.synchronize()
        clip_gradients()
        with wrapped.skip_synchronize():
            wrapped.step()
        wrapped.zero_grad()
        scheduler.step()
        record("update", step=step)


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
            clip_gradients()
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
            clip_gradients()
            optimizer.step()
            optimizer.zero_grad()
            scheduler.step()
            record("update", step=(i + 1) // job.accumulate, ready=ready)


first_weights = nets.some_weights(model)
loops = {
    "replica": with_replica,
    "ddp": with_ddp,
    "horovod": with_horovod,
    "hivemind": with_hivemind,
    "none": alone,
}
loops[job.backend]()
nets.record_end(model, first_weights)

if job.under_torchrun:
    os._exit(0)  # gloo's threads can abort the interpreter's shutdown, if an optimizer still refers to the group
