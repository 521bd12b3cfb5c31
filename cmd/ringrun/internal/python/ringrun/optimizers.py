"""Sees the step of every optimizer of the script, also of one that another wraps or that is created later.

Torch's own hooks cannot hold a step back, so the methods are wrapped. Tried with torch 1.13 and 2.13.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import gc
import inspect
import types
from typing import TYPE_CHECKING, Any, Callable, Iterable, Iterator

import torch
from torch.optim import Optimizer

from .imports import when_imported
from .model import parameters_of
from .values import is_tensor

if TYPE_CHECKING:
    from .loop import Loop


def uncompiled(function: Any) -> Any:
    """Keeps torch.compile from tracing a function of this package, once a script uses the compiler."""
    hidden: Any = None

    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return (hidden or function)(*args, **kwargs)

    def hide(dynamo: Any) -> None:
        nonlocal hidden
        hidden = dynamo.disable(function)

    when_imported("torch._dynamo", hide)
    return wrapper


class Watcher:
    """Sends the steps of optimizers through Loop.update."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._stepping = False
        self._joined = set(map(id, loop.model.names))
        self._uncompiled_step = uncompiled(self._step)

        plain_init = Optimizer.__init__

        @functools.wraps(plain_init)
        def init(optimizer: Optimizer, *args: Any, **kwargs: Any) -> None:
            plain_init(optimizer, *args, **kwargs)
            self._wrap(optimizer)

        Optimizer.__init__ = init

        everything = gc.get_objects()
        kinds = {kind for kind in set(map(type, everything)) if issubclass(kind, Optimizer)}
        for each in everything:
            if type(each) in kinds and "param_groups" in vars(each):
                self._wrap(each)

    def _wrap(self, optimizer: Optimizer) -> None:
        plain = optimizer.step

        def step(_: Optimizer, *args: Any, **kwargs: Any) -> Any:
            return self._uncompiled_step(optimizer, plain, args, kwargs)

        wrapped = functools.wraps(type(optimizer).step)(step)
        marks = {key: value for key, value in vars(plain).items() if key != "__wrapped__"}  # of schedulers
        vars(wrapped).update(marks)
        optimizer.step = types.MethodType(wrapped, optimizer)

    def _step(self, optimizer: Optimizer, plain: Callable[..., Any], args: Any, kwargs: dict[str, Any]) -> Any:
        if self._stepping or self._joined.isdisjoint(map(id, parameters_of(optimizer))):
            if not self._stepping:
                self._loop.check_stranger(optimizer)
            return plain(*args, **kwargs)

        # One that wraps another, as SAM does, calls its closure in the middle of its step. The inner step is the update.
        closure = args[0] if args and callable(args[0]) else kwargs.get("closure")
        if closure and inner_optimizers(optimizer):
            return plain(*args, **kwargs)
        if isinstance(optimizer, torch.optim.LBFGS):
            self._loop.refuse(NO_LBFGS)
            return plain(*args, **kwargs)

        result = None
        if closure:
            with torch.enable_grad():
                result = closure()
            args = args[1:]
            kwargs.pop("closure", None)

        def run() -> None:
            self._stepping = True
            try:
                plain(*args, **kwargs)
            finally:
                self._stepping = False

        self._loop.update(optimizer, run)
        return result


NO_LBFGS = "LBFGS cannot be distributed: its line search would use the loss of only one peer. Use another optimizer"


def inner_optimizers(optimizer: Optimizer) -> list[Optimizer]:
    """Returns the optimizers that an optimizer wraps."""
    return [each for each in vars(optimizer).values() if isinstance(each, Optimizer)]


def watch_zero_grad(before: Callable[[Iterable[torch.Tensor]], None]) -> None:
    """Calls a function with the parameters whose gradients zero_grad is about to fill with zeros, as in torch 1.13."""

    def wrap(kind: Any, parameters: Callable[[Any], Iterable[torch.Tensor]]) -> None:
        plain = kind.zero_grad
        default = inspect.signature(plain).parameters["set_to_none"].default

        @functools.wraps(plain)
        def zero_grad(owner: Any, set_to_none: bool = default) -> None:
            if not set_to_none:
                before(parameters(owner))
            plain(owner, set_to_none)

        kind.zero_grad = zero_grad

    wrap(Optimizer, parameters_of)
    wrap(torch.nn.Module, torch.nn.Module.parameters)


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
