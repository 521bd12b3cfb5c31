"""Trains models that are divided among four ranks, and saves each rank's part of them.

With DIES_IN=name, rank 2 is killed in the third update of that model.
"""

import os

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.distributed.nn.functional import all_to_all_single
from torch.distributed.pipelining import PipelineStage, Schedule1F1B, ScheduleInterleaved1F1B
from torch.distributed.tensor import DTensor, Shard
from torch.distributed.tensor.parallel import ColwiseParallel, RowwiseParallel, SequenceParallel, parallelize_module

RANKS = 4
WIDTH = 64
ROWS = 2048  # so many that messages and blocks take direct links, also in shared memory
CPU = torch.device("cpu")

first_process = os.getpid()
dist.init_process_group("gloo")
rank = dist.get_rank()


def new_block(seed):
    torch.manual_seed(seed)
    return nn.Sequential(nn.LayerNorm(WIDTH), nn.Linear(WIDTH, 2 * WIDTH), nn.Tanh(), nn.Linear(2 * WIDTH, WIDTH))


def tensor_parallel():
    """With sequence parallelism and FSDP2. Each sum has two terms, so its bits do not depend on their order."""
    mesh = init_device_mesh("cpu", (2, 2), mesh_dim_names=("data", "tensor"))
    plan = {
        "0": SequenceParallel(sequence_dim=0),
        "1": ColwiseParallel(input_layouts=Shard(0)),
        "3": RowwiseParallel(output_layouts=Shard(0)),
    }
    model = fully_shard(parallelize_module(new_block(0), mesh["tensor"], plan), mesh=mesh["data"])
    return model, lambda x, y: nn.functional.mse_loss(model(x), y).backward()


def passes_of(schedule):
    return lambda x, y: schedule.step(*([x] if rank == 0 else []), target=y if rank == RANKS - 1 else None)


def pipeline():
    block = new_block(rank)
    return block, passes_of(Schedule1F1B(PipelineStage(block, rank, RANKS, CPU), RANKS, nn.MSELoss()))


def interleaved_pipeline():
    stages = [PipelineStage(new_block(i), i, 2 * RANKS, CPU) for i in (rank, rank + RANKS)]
    return nn.ModuleList(stage.submod for stage in stages), passes_of(ScheduleInterleaved1F1B(stages, RANKS, nn.MSELoss()))


def experts():
    """Each rank sends most of its rows to one expert, a few to another, and none to a third."""
    expert = new_block(rank)

    def compute_gradients(x, y):
        shares = torch.tensor([0.6, 0.39, 0.01, 0])[torch.randperm(RANKS)]
        sent = torch.multinomial(shares, ROWS, replacement=True).bincount(minlength=RANKS)
        received = torch.empty_like(sent)
        dist.all_to_all_single(received, sent)

        rows = all_to_all_single(torch.empty(int(received.sum()), WIDTH), x, received.tolist(), sent.tolist())
        outputs = all_to_all_single(torch.empty_like(x), expert(rows), sent.tolist(), received.tolist())
        nn.functional.mse_loss(outputs, y).backward()

    return expert, compute_gradients


def own_weights(model):
    parts = [each.to_local() if isinstance(each, DTensor) else each for each in model.parameters()]
    return torch.cat([part.detach().flatten() for part in parts])


def train(build):
    """Returns how the weights have changed."""
    model, compute_gradients = build()
    optimizer = torch.optim.SGD(model.parameters(), 0.1, momentum=0.9)
    first_weights = own_weights(model)

    torch.manual_seed(rank)
    for step in range(4):
        compute_gradients(torch.randn(ROWS, WIDTH), torch.randn(ROWS, WIDTH))
        if (build.__name__, step, rank, os.getpid()) == (os.environ.get("DIES_IN"), 2, 2, first_process):
            os.kill(os.getpid(), 9)
        optimizer.step()
        optimizer.zero_grad()
    return own_weights(model) - first_weights


changes = {build.__name__: train(build) for build in (tensor_parallel, pipeline, interleaved_pipeline, experts)}
torch.save(changes, f"model-{rank}.pt")
dist.barrier()
dist.destroy_process_group()
