"""Notices a script that acts on torchrun's number of ranks, although its batches are divided among the peers already."""

from __future__ import annotations

import os
import sys
import types
from typing import Any

import torch
import torch.distributed as dist

from .errors import SHARDING, is_ours, is_script_file, note_once, refusal

REMEDY = "remove the code that depends on RANK and WORLD_SIZE"

# Importing these classes is slow, and their modules have moved between the versions of torch.
SHARDED_CLASSES = {"DTensor", "ShardedTensor", "FlatParameter", "FSDPModule", "FullyShardedDataParallel"}

_Environ: Any = type(os.environ)
_readers: list[tuple[str, int]] = []


class _WatchedEnviron(_Environ):
    def __getitem__(self, name: str) -> Any:
        value = super().__getitem__(name)
        if name == "WORLD_SIZE" and value != "1":
            _note_reader(sys._getframe(1))
        return value


def watch_world_size() -> None:
    """Notes which lines of the script read WORLD_SIZE, from now until training begins."""
    if os.environ.get("WORLD_SIZE", "1") != "1":
        os.environ.__class__ = _WatchedEnviron


def take_readers() -> list[tuple[str, int]]:
    """Ends the watch, and returns the files and the numbers of those lines."""
    if type(os.environ) is _WatchedEnviron:
        os.environ.__class__ = _Environ
    return _readers


def has_group() -> bool:
    """Returns whether the script has a process group of torch with several ranks."""
    return bool(dist.is_available() and dist.is_initialized() and dist.get_world_size() > 1)


def note_other_ranks() -> None:
    """Writes a note if the script knows the number of ranks."""
    consequence = f"If it divides its batches or its data among the ranks, they are divided twice: {REMEDY}"
    readers = take_readers()
    if has_group():
        note_once(f"the script has a process group of torch, which cannot survive the loss of a peer. {consequence}")
    elif readers:
        file, line = readers[0]
        note_once(f"the script reads WORLD_SIZE, which the launcher sets. {consequence}", f"{os.path.basename(file)}:{line}")


def refuse_other_ranks() -> None:
    """Refuses a process group beside a Replica, and otherwise is note_other_ranks."""
    if has_group():
        raise refusal(
            "the script has called torch.distributed.init_process_group, but ringrun.Replica divides the batches itself, "
            f"among peers that come and go: {REMEDY}, and DistributedDataParallel. {SHARDING}"
        )
    note_other_ranks()


def refuse_sharded(model: torch.nn.Module) -> None:
    """Refuses a model of which this process has only a part."""
    for name, each in (*model.named_modules(), *model.named_parameters()):
        if kinds := SHARDED_CLASSES.intersection(base.__name__ for base in type(each).__mro__):
            raise refusal(
                f"{name or 'the model'} is sharded ({min(kinds)}), but a Replica needs the whole model. {SHARDING}"
            )


def _note_reader(frame: types.FrameType) -> None:
    while frame.f_back is not None and frame.f_code.co_name in ("get", "getenv"):
        frame = frame.f_back

    # A copy of the whole environment reads the variable too.
    code = frame.f_code
    if is_script_file(code.co_filename) and not is_ours(frame) and "WORLD_SIZE" in code.co_consts:
        _readers.append((code.co_filename, frame.f_lineno))
