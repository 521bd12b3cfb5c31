"""Broadcasts of models, optimizers and objects."""

from __future__ import annotations

import importlib
import io
import pickle
from collections.abc import Mapping
from typing import Any

import torch

from ...core.serial import bytes_of
from ..ranks.pickles import GuestUnpickler, repeatable
from .basics import ProcessSet, global_process_set, place, rank
from .blocking import allgather, grouped_allgather
from .optimizer import step_alone
from .starting import broadcast_async_, synchronize

try:
    _Pickler = repeatable(
        importlib.import_module("cloudpickle").CloudPickler
    )  # Horovod has it, for lambdas and local classes
except ImportError:
    _Pickler = repeatable(pickle.Pickler)


def _pack(value: Any) -> torch.Tensor:
    file = io.BytesIO()
    _Pickler(file).dump(value)
    return torch.frombuffer(bytearray(file.getbuffer()), dtype=torch.uint8)


def _unpack(packed: torch.Tensor) -> Any:
    unpickler = GuestUnpickler if place().has_guests else pickle.Unpickler
    return unpickler(io.BytesIO(bytes_of(packed))).load()


def broadcast_object(
    obj: Any, root_rank: int = 0, name: str | None = None, process_set: ProcessSet = global_process_set
) -> Any:
    """Returns the object of root_rank."""
    is_root = rank() == root_rank
    if root_rank not in process_set.ranks:
        raise ValueError(f"invalid root rank {root_rank} for {process_set}")

    own = _pack(obj) if is_root else torch.empty(0, dtype=torch.uint8)
    packed = allgather(own, f"{name or 'object'} of rank {root_rank}", process_set)
    return obj if is_root else _unpack(packed)


def allgather_object(obj: Any, name: str | None = None) -> list[Any]:
    """Returns the objects of all ranks."""
    own = _pack(obj)
    packed, lengths = grouped_allgather([own, torch.tensor([len(own)])], name or "objects")
    return list(map(_unpack, packed.split(lengths.tolist())))


def broadcast_parameters(params: Any, root_rank: int) -> None:
    """Overwrites tensors with their values on root_rank. It accepts a state_dict, named_parameters(), or a list."""
    entries = params.items() if isinstance(params, Mapping) else params
    named = [entry if isinstance(entry, tuple) else (None, entry) for entry in entries]
    for handle in [broadcast_async_(tensor, root_rank, name) for name, tensor in named]:
        synchronize(handle)


def broadcast_optimizer_state(optimizer: torch.optim.Optimizer, root_rank: int, model: Any = None) -> None:
    """Copies an optimizer's state and options from root_rank to all ranks.

    If the optimizer has no state on root_rank, all ranks first take a step with zero gradients, as Horovod does. This
    advances Adam's step counter, and applies the weight decay once. model determines which of these gradients are sparse.
    """
    if isinstance(optimizer, torch.optim.LBFGS):
        raise ValueError("the state of LBFGS cannot be broadcast: use another optimizer")
    parameters = [p for group in optimizer.param_groups for p in group["params"]]
    if broadcast_object(not optimizer.state, root_rank, "optimizer is new"):
        _step_with_zeros(optimizer, parameters, model)

    state = broadcast_object(optimizer.state_dict(), root_rank, "optimizer")
    if rank() == root_rank:
        return

    # Loading makes new groups, and a scheduler may know the old ones.
    groups = optimizer.param_groups
    optimizer.load_state_dict(state)
    for group, loaded in zip(groups, optimizer.param_groups):
        group.update(loaded)
    optimizer.param_groups = groups


def _step_with_zeros(optimizer: torch.optim.Optimizer, parameters: list[torch.Tensor], model: Any) -> None:
    sparse = set(parameters) if isinstance(optimizer, torch.optim.SparseAdam) else set()
    if model is not None and isinstance(optimizer, torch.optim.SGD):
        sparse = {layer.weight for layer in model.modules() if isinstance(layer, torch.nn.Embedding) and layer.sparse}

    for p in parameters:
        if p.requires_grad:
            p.grad = torch.zeros_like(p).to_sparse(1) if p in sparse else torch.zeros_like(p)
    step_alone(optimizer)
