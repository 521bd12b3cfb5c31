"""The objects that the search through the script's variables enters, each as a dict or a list of its parts."""

from __future__ import annotations

import argparse
import functools
import sys
import types
from typing import Any, Iterator, MutableMapping

import torch
from torch import nn

from ..core.errors import is_our_module, is_script_file
from . import values
from .schedules import SCHEDULERS

TRAINING_OBJECTS = (nn.Module, torch.optim.Optimizer, torch.Tensor)


class Closure(MutableMapping[str, Any]):
    """The variables that a function has captured, as a dict."""

    def __init__(self, function: types.FunctionType) -> None:
        cells = zip(function.__code__.co_freevars, function.__closure__ or ())
        self._cells = {name: cell for name, cell in cells if not _is_empty(cell)}

    def __getitem__(self, name: str) -> Any:
        return self._cells[name].cell_contents

    def __setitem__(self, name: str, value: Any) -> None:
        self._cells[name].cell_contents = value

    def __delitem__(self, name: str) -> None:
        del self._cells[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._cells)

    def __len__(self) -> int:
        return len(self._cells)


class ClassAttributes(MutableMapping[str, Any]):
    """The plain data of a class, as a dict."""

    def __init__(self, kind: type) -> None:
        self._kind = kind

    def __getitem__(self, name: str) -> Any:
        return vars(self._kind)[name]

    def __setitem__(self, name: str, value: Any) -> None:
        setattr(self._kind, name, value)

    def __delitem__(self, name: str) -> None:
        delattr(self._kind, name)

    def __iter__(self) -> Iterator[str]:
        return (name for name, value in vars(self._kind).items() if not name.endswith("_") and values.is_data(value))

    def __len__(self) -> int:
        return sum(1 for _ in self)


def _is_empty(cell: Any) -> bool:
    try:
        return cell.cell_contents is cell
    except ValueError:
        return True


def holder_of(value: Any) -> Any:
    """Returns the mapping or sequence with the parts of a value, or None if the search does not enter it."""
    kind = type(value)
    if issubclass(kind, (dict, list, tuple)):
        return value
    if kind is types.FunctionType:
        return (Closure(value) or vars(value) or None) if is_script_file(value.__code__.co_filename) else None
    if issubclass(kind, type):
        return (ClassAttributes(value) or None) if _is_script_module(value.__module__) else None
    if kind is types.ModuleType:
        return vars(value) if _is_script_module(value.__name__) else None
    if not kind.__dictoffset__ or issubclass(kind, torch.Tensor) or hasattr(kind, "__next__"):
        return None

    attributes = object.__getattribute__(value, "__dict__")
    known = (nn.Module, torch.optim.Optimizer, *SCHEDULERS, argparse.Namespace, types.SimpleNamespace)
    if issubclass(kind, known) or _is_script_module(kind.__module__):
        return attributes

    # Of other libraries' objects only those that take part in training, not loggers or progress bars.
    if is_our_module(str(kind.__module__)) or str(kind.__module__).partition(".")[0] in ("torch", "tqdm"):
        return None
    firsts = [item[0] if type(item) is list and item else item for item in list(attributes.values())]
    return attributes if any(issubclass(type(item), TRAINING_OBJECTS) for item in firsts) else None


@functools.lru_cache(maxsize=None)
def _is_script_module(name: str) -> bool:
    file = getattr(sys.modules.get(name), "__dict__", {}).get("__file__")
    return name == "__main__" or (bool(file) and not is_our_module(name) and is_script_file(file))
