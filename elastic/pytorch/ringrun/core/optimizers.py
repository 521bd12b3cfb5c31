"""The settings and the state of optimizers."""

from __future__ import annotations

import collections
import contextlib
from typing import Any, Iterator

import torch
from torch.optim import Optimizer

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
    before = state_tensors(optimizer)
    yield

    # An optimizer that replaces its tensors in each step may begin with one tensor in several places.
    uses = collections.Counter(tensor.data_ptr() for tensor in [*before.values(), *parameters_of(optimizer)])
    for (key, name), new in state_tensors(optimizer).items():
        old = before.get((key, name))
        if old is None or uses[old.data_ptr()] > 1:
            continue
        if (old.shape, old.dtype, old.device) == (new.shape, new.dtype, new.device) and 0 not in old.stride():
            old.data.copy_(new)
            optimizer.state[key][name] = old


def load_in_place(optimizer: Optimizer, state_dict: dict[str, Any]) -> None:
    """Calls load_state_dict, but keeps the tensors and the groups, to which scripts and schedulers hold on."""
    groups = optimizer.param_groups
    sharers = [each for each in inner_optimizers(optimizer) if each.param_groups is groups]
    with keeping_tensors(optimizer):
        optimizer.load_state_dict(state_dict)
    for each in (optimizer, *sharers):
        each.param_groups = groups


def export_state(optimizer: Optimizer) -> dict[Any, Any]:
    """Returns what an optimizer keeps for each parameter, by the number of the parameter."""
    numbers = {id(p): i for i, p in enumerate(parameters_of(optimizer))}
    return {numbers.get(id(key), key): state for key, state in optimizer.state.items()}


def import_state(optimizer: Optimizer, states: dict[Any, Any]) -> None:
    """Is the reverse of export_state."""
    parameters = list(parameters_of(optimizer))
    optimizer.state.clear()
    for key, state in states.items():
        if not isinstance(key, int):
            optimizer.state[key] = state
            continue

        p = parameters[key]
        on_device = optimizer.defaults.get("fused") or optimizer.defaults.get("capturable")
        for name, value in state.items():
            if isinstance(value, torch.Tensor) and (value.dim() or on_device):
                state[name] = value.to(p.device)
        optimizer.state[p] = state
