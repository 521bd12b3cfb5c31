"""Notices a script that acts on torchrun's number of ranks, although its batches are divided among the peers already."""

from __future__ import annotations

import torch
import torch.distributed as dist

from . import world_size
from .errors import SHARDING, refusal

REMEDY = "remove the code that depends on RANK and WORLD_SIZE"

# Importing these classes is slow, and their modules have moved between the versions of torch.
SHARDED_CLASSES = {"DTensor", "ShardedTensor", "FlatParameter", "FSDPModule", "FullyShardedDataParallel"}


def has_group() -> bool:
    """Returns whether the script has a process group of torch with several ranks."""
    return bool(dist.is_available() and dist.is_initialized() and dist.get_world_size() > 1)


def refuse_other_ranks() -> None:
    """Refuses a Replica whose script has a process group, or has read the number of ranks."""
    if has_group():
        raise refusal(
            "the script has called torch.distributed.init_process_group, but ringrun.Replica divides the batches itself, "
            f"among peers that come and go: {REMEDY}, and DistributedDataParallel. {SHARDING}"
        )
    world_size.refuse_readers()


def refuse_sharded(model: torch.nn.Module) -> None:
    """Refuses a model of which this process has only a part."""
    for name, each in (*model.named_modules(), *model.named_parameters()):
        if kinds := SHARDED_CLASSES.intersection(base.__name__ for base in type(each).__mro__):
            raise refusal(
                f"{name or 'the model'} is sharded ({min(kinds)}), but a Replica needs the whole model. {SHARDING}"
            )
