"""Function modes of torch that last for a step of the script, and so cannot be entered by a with statement."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any

import torch

from .imports import when_imported

is_compiling = getattr(getattr(torch, "compiler", None), "is_compiling", lambda: False)


class Mode(torch.overrides.TorchFunctionMode):
    """Stands for each operation of torch, from start to stop. The stack of modes has private names in 1.13 to 2.13."""

    is_started = False

    def start(self) -> None:
        """Enters the mode."""
        if not self.is_started:
            torch.overrides._push_mode(self)
            self.is_started = True

    def stop(self) -> None:
        """Leaves it, and keeps the modes that the script has entered since."""
        if not self.is_started:
            return
        self.is_started = False

        # Within an operation this mode is not on the stack. Torch puts it back, and it then passes everything on.
        modes = [torch.overrides._pop_mode() for _ in torch.overrides._get_current_function_mode_stack()]
        for mode in reversed(modes):
            if mode is not self:
                torch.overrides._push_mode(mode)

    def __torch_function__(self, func: Any, classes: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if is_compiling() or not self.is_started or not args:
            return func(*args, **kwargs)
        return self.call(func, getattr(func, "__name__", ""), args, kwargs)

    def call(self, func: Any, name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        """Returns the result of an operation that has at least one positional argument."""
        raise NotImplementedError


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
