"""Sees the step of every optimizer of the script, also of one that another wraps or that is created later.

Torch's own hooks cannot hold a step back, so the methods are wrapped. Tried with torch 1.13 and 2.13.
"""

from __future__ import annotations

import functools
import gc
import types
from typing import Any, Callable

import torch
from torch.optim import Optimizer

from ..core.model import parameters_of
from ..core.modes import uncompiled
from ..core.optimizers import NO_LBFGS, inner_optimizers
from .loop import Loop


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
