"""Observes which tensors a script computes from nothing but torch's random numbers, until it joins the run.

Such a tensor says nothing about a site's data. A script may also draw data, to simulate a site. So a result counts only if
it is as large as each draw that went into it, which a statistic or a selection of samples is not.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

import torch
from torch.multiprocessing.reductions import StorageWeakRef

from ..core.modes import Mode, is_compiling
from .tracing.labels import storage_of, tensors_in

FROM_DATA = {"tensor", "as_tensor", "asarray", "new_tensor"}
OVERWRITES = {"copy_", "fill_", "zero_", "constant_"}
OPTIONS = (int, float, str, slice, type(None), type(...), torch.dtype, torch.device, torch.layout, torch.memory_format)


class DrawWatch(Mode):
    """Keeps the size of the largest draw behind each storage. That is 0 for a constant; other data has no entry."""

    def __init__(self) -> None:
        super().__init__()
        self._sizes: dict[int, tuple[StorageWeakRef, int]] = {}  # the weak reference keeps torch from reusing the key
        self._prune_at = 0

    def is_drawn(self, tensor: torch.Tensor) -> bool:
        """Returns whether a tensor consists of random numbers."""
        return bool(0 < (self._size_of(tensor) or 0) <= tensor.numel())

    def __torch_function__(self, func: Any, classes: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if is_compiling() or not self.is_started:
            return func(*args, **kwargs)
        return self.call(func, getattr(func, "__name__", ""), args, kwargs)  # torch.nn.init passes only keywords

    def call(self, func: Any, name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        if name == "backward":  # a script that trains without joining must not be slowed down
            self.stop()
            self._sizes.clear()
            return func(*args, **kwargs)

        size = self._largest_draw(name, args, kwargs)
        generator = kwargs.get("generator") or torch.default_generator
        before = None if size is None else generator.get_state()
        result = func(*args, **kwargs)
        has_drawn = before is not None and not torch.equal(before, generator.get_state())

        # What one site loads in the place of a draw is meant for all.
        if name == "copy_" and sys._getframe(2).f_code.co_name == "_load_from_state_dict":
            size = self._size_of(args[0]) or None

        for tensor in tensors_in([args[0] if name == "__setitem__" else result]):
            self._set_size(tensor, max(size or 0, tensor.numel()) if has_drawn else size)
        return result

    def _largest_draw(self, name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> int | None:
        """Returns the size of the largest draw behind the arguments of a call, or None if they have other data."""
        values = [*args, *kwargs.values()]
        if name == "__deepcopy__":
            return self._size_of(args[0])
        if name == "from_file" or (name in FROM_DATA and any(isinstance(each, (list, tuple)) for each in values)):
            return None

        tensors = tensors_in(values)
        needs_only_shape = name.endswith("_like") or name.startswith("new_")
        if tensors and (needs_only_shape or (name in OVERWRITES and tensors[0]._base is None)):
            tensors = tensors[1:]

        sizes = list(map(self._size_of, tensors))
        if None in sizes or not _are_options_or_tensors(values):
            return None
        return max(filter(None, sizes), default=0)

    def _size_of(self, tensor: torch.Tensor) -> int | None:
        storage = _storage(tensor)
        return self._sizes[storage.cdata][1] if storage and storage.cdata in self._sizes else None

    def _set_size(self, tensor: torch.Tensor, size: int | None) -> None:
        storage = _storage(tensor)
        if storage is None:
            return
        if size is None:
            self._sizes.pop(storage.cdata, None)
            return

        self._sizes[storage.cdata] = storage, size
        if len(self._sizes) > self._prune_at:
            self._sizes = {key: each for key, each in self._sizes.items() if not each[0].expired()}
            self._prune_at = 2 * len(self._sizes)


watch = DrawWatch()


def _storage(tensor: torch.Tensor) -> StorageWeakRef | None:
    if type(tensor) not in (torch.Tensor, torch.nn.Parameter):
        return None
    try:
        return StorageWeakRef(storage_of(tensor))
    except RuntimeError:  # a sparse tensor has none
        return None


def _are_options_or_tensors(value: Any) -> bool:
    if isinstance(value, (list, tuple)):
        return all(map(_are_options_or_tensors, value))
    return isinstance(value, (torch.Tensor, torch.Generator, *OPTIONS))
