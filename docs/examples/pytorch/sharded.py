"""Trains a model that is sharded over all ranks with FSDP2, and resumes with any number of ranks.

    ringrun -H a,b,c --nnodes 2:3 --max-restarts 3 -env MALLOC_MMAP_THRESHOLD_=131072 python3 sharded.py /shared/saved

This is an ordinary script for torchrun. All hosts must see the same folder of checkpoints.
"""

import argparse
import shutil
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch import nn
from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard

GLOBAL_BATCH_SIZE = 24


class Block(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.linear = nn.Linear(width, width)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return x + 0.1 * self.linear(x).tanh()


def build_model(width: int, layers: int) -> nn.Module:
    """Shards each block before it creates the next, so that no rank ever holds the whole model."""
    torch.manual_seed(0)
    mesh = init_device_mesh("cpu", (dist.get_world_size(),))
    model = nn.Sequential()
    for _ in range(layers):
        model.append(fully_shard(Block(width), mesh=mesh))
    return fully_shard(model, mesh=mesh)


def global_batch(step: int, width: int) -> torch.Tensor:
    """Returns a batch that depends only on the step, and not on the number of ranks."""
    return torch.randn(GLOBAL_BATCH_SIZE, width, generator=torch.Generator().manual_seed(step))


def state_of(model: nn.Module, optimizer: torch.optim.Optimizer) -> dict[str, Any]:
    weights, moments = get_state_dict(model, optimizer)
    return {"model": weights, "optimizer": moments}


def saved_steps(folder: Path) -> list[int]:
    """Lists the complete checkpoints. torch writes .metadata after all ranks have written their shards."""
    return sorted(int(path.parent.name) for path in folder.glob("*/.metadata"))


def resume(folder: Path, model: nn.Module, optimizer: torch.optim.Optimizer) -> int:
    """Loads the newest checkpoint, if there is one, and returns the number of steps that it has."""
    # Rank 0 chooses, because a file server may show a new file to some hosts later than to others.
    newest = torch.tensor(max(saved_steps(folder), default=0))
    dist.broadcast(newest, 0)
    step = int(newest)

    if step > 0:
        state = state_of(model, optimizer)
        dcp.load(state, checkpoint_id=folder / str(step))
        set_state_dict(model, optimizer, model_state_dict=state["model"], optim_state_dict=state["optimizer"])
    return step


def save(folder: Path, step: int, model: nn.Module, optimizer: torch.optim.Optimizer) -> None:
    """Writes a new checkpoint, and only then removes all but the last two."""
    dcp.save(state_of(model, optimizer), checkpoint_id=folder / str(step))
    if dist.get_rank() == 0:
        print(f"saved step {step}", flush=True)
        for old in saved_steps(folder)[:-2]:
            shutil.rmtree(folder / str(old))


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("folder", type=Path)
    parser.add_argument("--width", type=int, default=1024)
    parser.add_argument("--layers", type=int, default=128)
    parser.add_argument("--steps", type=int, default=100)
    parser.add_argument("--save-every", type=int, default=10)
    args = parser.parse_args()

    dist.init_process_group("gloo")
    rank = dist.get_rank()
    size = dist.get_world_size()
    model = build_model(args.width, args.layers)
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4, eps=1e-6)

    for step in range(resume(args.folder, model, optimizer) + 1, args.steps + 1):
        batch = global_batch(step, args.width)
        x = batch.tensor_split(size)[rank]

        # This is the rank's part of the mean loss, also if the parts differ. FSDP2 divides the gradients by size.
        loss = (model(x) - x.sin()).square().sum() / batch.numel()
        (loss * size).backward()
        optimizer.step()
        optimizer.zero_grad()

        total = loss.detach()
        dist.all_reduce(total)
        if rank == 0:
            print(f"step {step} with {size} ranks: loss {total:.4f}", flush=True)
        if step % args.save_every == 0 or step == args.steps:
            save(args.folder, step, model, optimizer)

    dist.destroy_process_group()


if __name__ == "__main__":
    main()
