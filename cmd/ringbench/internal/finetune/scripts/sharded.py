"""A transformer that torch divides among the workers, with FSDP2 or as a pipeline. It needs torch 2.6."""

from __future__ import annotations

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.fsdp import fully_shard
from torch.distributed.pipelining import PipelineStage, Schedule1F1B
from torch.distributed.tensor import DTensor

import nets
from job import read_job, record

WIDTH = 512
LAYERS = 4  # under FSDP2; a pipeline has one for each worker

job = read_job()
dist.init_process_group("gloo")
rank = dist.get_rank()
torch.manual_seed(rank)


def new_layer() -> nn.Module:
    return nn.TransformerEncoderLayer(WIDTH, 8, 4 * WIDTH, dropout=0, batch_first=True, norm_first=True)


def random_rows(count: int) -> Tensor:
    return torch.randn(count, nets.TOKENS, WIDTH)


class FullySharded:
    """Each worker has a part of every layer, and its own samples."""

    def __init__(self) -> None:
        self.model = nn.Sequential(*(fully_shard(new_layer()) for _ in range(LAYERS)))
        fully_shard(self.model)

    def compute_gradients(self) -> None:
        nn.functional.mse_loss(self.model(random_rows(job.rows)), random_rows(job.rows)).backward()

    def needed_bytes(self) -> int:
        """The shard goes to each other worker for both passes, and as many bytes of gradients follow."""
        return 3 * (job.workers - 1) * sum(weights.nbytes for weights in own_weights(self.model))


class Pipeline:
    """Each worker has one layer, through which all samples pass."""

    def __init__(self) -> None:
        self.model = new_layer()
        stage = PipelineStage(self.model, rank, job.workers, torch.device("cpu"))
        self._schedule = Schedule1F1B(stage, job.batch // job.rows, nn.MSELoss())

    def compute_gradients(self) -> None:
        inputs = [random_rows(job.batch)] if rank == 0 else []
        self._schedule.step(*inputs, target=random_rows(job.batch) if rank == job.workers - 1 else None)

    def needed_bytes(self) -> int:
        """The activations go to the next stage, and their gradients to the previous one."""
        neighbours = (rank > 0) + (rank < job.workers - 1)
        return neighbours * random_rows(job.batch).nbytes


def own_weights(model: nn.Module) -> list[Tensor]:
    return [(each.to_local() if isinstance(each, DTensor) else each).detach() for each in model.parameters()]


def some_weights(model: nn.Module) -> Tensor:
    return torch.cat([weights.flatten()[:64] for weights in own_weights(model)])


part = FullySharded() if job.net == "fsdp" else Pipeline()
optimizer = nets.optimizer(job, nets.trained(part.model))
first_weights = some_weights(part.model)
for step in range(1, job.updates + 1):
    part.compute_gradients()
    optimizer.step()
    optimizer.zero_grad()
    dist.barrier()  # so that the host's count of bytes has all of this update
    record("update", step=step)

distance = some_weights(part.model).dist(first_weights)
dist.all_reduce(distance)
record("end", distance=distance.item(), needed=part.needed_bytes())
dist.barrier()
dist.destroy_process_group()
