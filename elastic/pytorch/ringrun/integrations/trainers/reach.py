"""Watches all objects that a step can reach, whoever has written their classes, except those of the listed kinds.

The search begins at the module, the Trainer and the callbacks. It follows attributes, slots, containers and closures, and
the class and global variables that their functions name. A step that changes in place a tensor of the script or of a meter
with more than attributes.MOST_ELEMENTS elements is refused.
"""

from __future__ import annotations

import enum
import functools
import types
from collections.abc import Container
from typing import Any

import torch
from torch.utils.data import Dataset

from ...core import serial
from ...core.state.attributes import CONTAINERS, OUTSIDE, Path, Place, Root, Roots, Snapshot, is_carried_object
from ...core.state.variables import is_opaque, is_unwatched, variables_of

# TensorBoard's writers, and the metrics of Hugging Face's evaluate. What is added to them cannot be undone.
SINKS = ("SummaryWriter", "EvaluationModule")

CONSTANTS = (int, float, complex, str, bytes, range, slice, frozenset, enum.Enum, type(None), type(...), types.ModuleType)

# The hooks and parameters of a module, and its mode.
OF_TORCH = vars(torch.nn.Module()).keys() - {"_buffers", "_modules"}


class Reach(Snapshot):
    """A Snapshot for undoing a step. outputs has the lists to which steps append, whose tensors would be slow to copy."""

    depth = 24

    def __init__(self, roots: Roots, outputs: Container[Path] = ()) -> None:
        self._outputs = outputs
        self._foreign: set[Path] = {(name,) for name, root in roots.items() if not root.is_input}
        super().__init__(roots)

    def may_repeat(self, place: Place) -> bool:
        """Returns whether a record may carry what a step appends to a list, which is wrong if the step also reads it.

        That is allowed only for the lists of the script and of meters, which a new peer gets too.
        """
        return not any(place.path[:length] in self._foreign for length in range(len(place.path)))

    def _enters(self, value: Any) -> bool:
        return is_watched(value)

    def _enter_object(self, place: Place) -> None:
        value = place.value
        kind: type = type(value)
        is_code = issubclass(kind, type) or (kind is types.FunctionType and not value.__closure__)
        if is_code and OUTSIDE in place.path[:-2]:  # a registry, which would lead through a whole library
            return

        has_attributes = kind.__dictoffset__ and not issubclass(kind, (type, *CONTAINERS))
        attributes = vars(value) if has_attributes else {}

        # Undoing only a part of an object would corrupt it. But what a new peer gets must be the same on all peers.
        opaque = [each for each in map(type, [value, *attributes.values()]) if _is_watched_class(each) and is_opaque(each)]
        if opaque:
            self.unseen.append(f"the {opaque[0].__name__} in {place.name}")
        if opaque and not is_carried_object(value):
            return

        self._foreign.add((*place.path, OUTSIDE) if is_carried_object(value) or not has_attributes else place.path)
        if has_attributes:
            self._enter(place.path, Root.without(value, OF_TORCH) if issubclass(kind, torch.nn.Module) else Root(attributes))
        self._enter((*place.path, OUTSIDE), Root(variables_of(value)))

    def _may_refuse(self, place: Place) -> bool:
        # The large tensors of libraries, and those in lists, are often scratch memory, which a step may overwrite.
        return self.may_repeat(place) and not any(isinstance(key, int) for key in place.path[-2:])

    def _has_place(self, item: Any, path: Path) -> bool:
        is_data = isinstance(item, CONTAINERS) or serial.is_tensor(item) or serial.is_numpy(item)
        return is_watched(item) or (is_data and path not in self._outputs) or super()._has_place(item, path)


def is_watched(value: Any) -> bool:
    """Returns whether a value is an object that may count rows, and not a tensor or a plain container."""
    kind: type = type(value)
    return _is_watched_class(kind) or is_carried_object(value)


@functools.cache
def _is_watched_class(kind: type) -> bool:
    if issubclass(kind, (*CONSTANTS, BaseException, Dataset, torch.optim.Optimizer, torch.Tensor)) or kind in CONTAINERS:
        return False

    # The Recorder has its own ways for these.
    if any(base.__name__ in SINKS or str(base.__module__).startswith("torchmetrics.") for base in kind.__mro__):
        return False
    is_collection = issubclass(kind, (torch.nn.ModuleDict, torch.nn.ModuleList, torch.nn.Sequential))
    return is_collection or not is_unwatched(kind.__module__)
