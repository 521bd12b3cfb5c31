"""The settings and the state of optimizers."""

from __future__ import annotations

import collections
import contextlib
from collections.abc import Iterator
from typing import Any

import torch
from torch.optim import Optimizer

from . import layouts, transfers
from .model import parameters_of
from .serial import is_tensor

NO_LBFGS = "LBFGS cannot be distributed: its line search would use the loss of only one peer. Use another optimizer"


def inner_optimizers(optimizer: Optimizer) -> list[Optimizer]:
    """Returns the optimizers that an optimizer wraps."""
    return [each for each in vars(optimizer).values() if isinstance(each, Optimizer)]


def settings_of(optimizer: Optimizer) -> list[dict[str, Any]]:
    """Returns the options of each parameter group."""
    return [{key: value for key, value in sorted(group.items()) if key != "params"} for group in optimizer.param_groups]


def state_tensors(optimizer: Optimizer) -> dict[tuple[Any, Any], torch.Tensor]:
    """Returns the dense tensors of an optimizer's state, by their parameter and name."""
    found = {}
    for key, state in vars(optimizer).get("state", {}).items():
        if isinstance(state, dict):
            found.update({(key, name): value for name, value in state.items() if is_tensor(value)})
    return found


@contextlib.contextmanager
def keeping_tensors(optimizer: Optimizer) -> Iterator[None]:
    """Moves a state that is loaded meanwhile into the optimizer's present tensors, to which the script may refer."""
    before = writable_tensors(optimizer)
    yield

    for (key, name), new in state_tensors(optimizer).items():
        old = before.get((key, name))
        if old is not None and (old.shape, old.dtype, old.device) == (new.shape, new.dtype, new.device):
            old.data.copy_(new)
            optimizer.state[key][name] = old
    _order_like_parameters(optimizer)


def _order_like_parameters(optimizer: Optimizer) -> None:
    """Gives loaded moments the strides with which torch creates them. Its fused kernels rely on these without a check."""
    is_of_torch = type(optimizer).__module__.startswith("torch.optim.")
    if not is_of_torch and not any(group.get("fused") for group in optimizer.param_groups):
        return

    for (p, _), tensor in state_tensors(optimizer).items():
        if is_tensor(p) and p.shape == tensor.shape:
            layouts.reorder(tensor, layouts.dense_strides(p))


def writable_tensors(optimizer: Optimizer) -> dict[tuple[Any, Any], torch.Tensor]:
    """Returns the state_tensors into which a loaded state can be copied."""
    # An optimizer that replaces its tensors in each step may begin with one tensor in several places.
    found = state_tensors(optimizer)
    uses = collections.Counter(tensor.data_ptr() for tensor in [*found.values(), *parameters_of(optimizer)])
    return {key: tensor for key, tensor in found.items() if uses[tensor.data_ptr()] == 1 and 0 not in tensor.stride()}


def _reuse_devices(optimizer: Optimizer, states: dict[Any, Any]) -> None:
    """Moves loaded states into the optimizer's tensors on accelerators, which would otherwise hold the state twice."""
    numbers = {id(p): i for i, p in enumerate(parameters_of(optimizer))}
    pairs = []
    for (p, name), old in writable_tensors(optimizer).items():
        state = states.get(numbers.get(id(p)), {})
        new = state.get(name)
        if not old.is_cpu and is_tensor(new) and new.is_cpu and (old.shape, old.dtype) == (new.shape, new.dtype):
            pairs.append((old.data, new))
            state[name] = old
    transfers.write(pairs)


def load_in_place(optimizer: Optimizer, state_dict: dict[str, Any]) -> None:
    """Calls load_state_dict, but keeps the tensors and the groups, to which scripts and schedulers hold on."""
    groups = optimizer.param_groups
    sharers = [each for each in inner_optimizers(optimizer) if each.param_groups is groups]
    _reuse_devices(optimizer, state_dict["state"])
    with keeping_tensors(optimizer):
        optimizer.load_state_dict(state_dict)
    for each in (optimizer, *sharers):
        each.param_groups = groups
