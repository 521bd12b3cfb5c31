"""Tells scratch memory from state, for a buffer that the forward pass writes, and that differs between the peers.

It is scratch memory if its module replaces or overwrites it, and reads nothing of it that an earlier pass has left.
Torch 1.13 hides the assignment of a tensor to an index from modes, so a buffer that is written so counts as state there.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator, Sequence
from typing import Any

import torch
from torch import nn

from ..modes import Mode, uncompiled

# These operations do not read the elements of their first argument.
OVERWRITING = {"copy_", "zero_", "fill_", "normal_", "uniform_", "bernoulli_", "random_", "__setitem__"}
DESCRIBING = {"__get__", "__set__", "__len__", "size", "dim", "numel", "stride", "is_contiguous", "is_floating_point"}

Span = tuple[int, int]  # the addresses of the first byte of a tensor, and of the byte after its last


class Trial(Mode):
    """Watches the calls of a module, from now until finish, for what they do with its buffer of some key."""

    def __init__(self, module: nn.Module, key: str) -> None:
        super().__init__()
        self._module = module
        self._key = key
        self._buffer = module._buffers[key]
        self._span = _span_of(self._buffer)
        self._written: list[torch.Tensor] = []
        self._is_read = False
        self._is_replaced = False

        self._undo = contextlib.ExitStack()
        if not type(module).__module__.startswith("torch.jit"):  # a module of TorchScript takes no hooks
            self._undo.enter_context(module.register_forward_pre_hook(uncompiled(lambda *_: self.start())))
            self._undo.enter_context(module.register_forward_hook(uncompiled(lambda *_: self._after_call())))

        # Compiled code would hide its operations. Stances exist since torch 2.6.
        if "torch._dynamo" in sys.modules and hasattr(getattr(torch, "compiler", None), "set_stance"):
            self._undo.enter_context(torch.compiler.set_stance("force_eager"))

    def finish(self) -> bool:
        """Returns whether the buffer has been used as scratch memory."""
        self.stop()
        self._undo.close()
        return (self._is_replaced or bool(self._written)) and not self._is_read

    def _after_call(self) -> None:
        self.stop()
        present = self._module._buffers.get(self._key)
        self._is_replaced = self._is_replaced or present is None or not self._overlaps(present)

    def call(self, func: Any, name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        target = args[0] if name in OVERWRITING else kwargs.get("out")
        others = [args[1:] if name in OVERWRITING else args, [value for key, value in kwargs.items() if key != "out"]]
        is_stale = any(self._overlaps(each) and not self._is_written(each) for each in _tensors_in(others))
        result = func(*args, **kwargs)

        is_in_place = name.startswith("__i") or (name.endswith("_") and not name.endswith("__"))
        is_view = not is_in_place and target is None and any(map(self._overlaps, _tensors_in(result)))
        is_harmless = name in DESCRIBING or name.startswith("new_") or name.endswith("_like") or is_view
        self._is_read = self._is_read or (is_stale and not is_harmless)

        if isinstance(target, torch.Tensor) and self._overlaps(target):
            self._written.append(target[args[1]] if name == "__setitem__" else target)
        return result

    def _overlaps(self, tensor: torch.Tensor) -> bool:
        start, end = _span_of(tensor)
        return start < self._span[1] and self._span[0] < end

    def _is_written(self, tensor: torch.Tensor) -> bool:
        start, end = _span_of(tensor)
        for written in self._written:
            first, last = _span_of(written)
            is_same_view = (first, written.shape, written.stride()) == (start, tensor.shape, tensor.stride())
            if is_same_view or (written.is_contiguous() and first <= start and end <= last):
                return True
        return False


def _span_of(tensor: torch.Tensor) -> Span:
    try:
        elements = 1 + sum((length - 1) * stride for length, stride in zip(tensor.shape, tensor.stride()))
        return tensor.data_ptr(), tensor.data_ptr() + elements * tensor.element_size() * bool(tensor.numel())
    except RuntimeError:  # it has no memory of its own, like a sparse tensor
        return 0, 0


def _tensors_in(value: Any) -> Iterator[torch.Tensor]:
    if isinstance(value, torch.Tensor):
        yield value
    elif isinstance(value, (list, tuple)):
        for item in value:
            yield from _tensors_in(item)
