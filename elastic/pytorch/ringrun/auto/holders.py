"""The objects that the search through the script's variables enters, each as a dict or a list of its parts.

No function here runs code of the object that it looks at.
"""

from __future__ import annotations

import argparse
import collections
import enum
import functools
import io
import numbers
import socket
import subprocess
import sys
import threading
import types
import weakref
from collections.abc import Iterator, MutableMapping
from typing import Any

import torch
from torch import nn
from torch.utils.data import DataLoader

from ..core.errors import STANDARD_LIBRARY, is_our_module, is_script_file
from ..core.state.schedules import SCHEDULERS
from ..core.views import View, attributes_of, cells_of, file_of, is_script_module, slots_of
from . import values

TRAINING_OBJECTS = (nn.Module, torch.optim.Optimizer, torch.Tensor)
KNOWN_OBJECTS = (nn.Module, torch.optim.Optimizer, *SCHEDULERS, argparse.Namespace, types.SimpleNamespace)
CONNECTIONS = (io.IOBase, socket.socket, threading.Thread, subprocess.Popen)

# Nothing in the objects of these packages is state of the training.
BYSTANDERS = tuple(
    f"{name}."
    for name in """IPython clearml comet_ml loguru matplotlib mlflow neptune psutil rich tensorboard tensorboardX tqdm wandb
    torch._dynamo torch._ops torch.distributed torch.fx torch.profiler torch.utils.tensorboard""".split()
)

HIDDEN = "*"  # the key in a path that leads to hidden_parts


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


class Entries(MutableMapping[Any, Any]):
    """The items that a subclass of dict or list stores, as a dict. Only changing one runs the code of that class."""

    def __init__(self, container: Any) -> None:
        self._container = container
        self._base: Any = next(base for base in (dict, *values.SEQUENCES) if issubclass(type(container), base))

    def __getitem__(self, key: Any) -> Any:
        if key not in self._keys():
            raise KeyError(key)
        return self._base.__getitem__(self._container, key)

    def __setitem__(self, key: Any, value: Any) -> None:
        if self._base is dict or (self._base is not tuple and key in self._keys()):
            self._container[key] = value

    def __delitem__(self, key: Any) -> None:
        if self._base is dict:
            del self._container[key]

    def __iter__(self) -> Iterator[Any]:
        return iter(self._keys())

    def __len__(self) -> int:
        return len(self._keys())

    def _keys(self) -> Any:
        return dict.keys(self._container) if self._base is dict else range(self._base.__len__(self._container))


def holder_of(value: Any) -> Any:
    """Returns the mapping or sequence with the parts of a value, or None if the search does not enter it."""
    kind: Any = type(value)
    if issubclass(kind, (dict, list, tuple)):
        return Entries(value) if values.overridden_base(kind) else value
    if kind is types.FunctionType:
        is_entered = is_script_file(value.__code__.co_filename) or _is_library(str(value.__globals__.get("__name__")))
        return (_closure_of(value) or vars(value) or None) if is_entered else None
    if issubclass(kind, type):
        return (ClassAttributes(value) or None) if is_script_module(value.__module__) else None
    if kind is types.ModuleType:
        return vars(value) if is_script_module(value.__name__) else None
    if not _has_parts(kind):
        return None
    return attributes_of(value) if kind.__dictoffset__ else View(slots_of(value)) or None


def hidden_parts(value: Any) -> dict[str, Any]:
    """Returns the containers and objects that a value refers to besides those of holder_of."""
    kind: Any = type(value)
    parts: dict[str, Any] = {}
    if kind is types.MethodType or (kind is types.BuiltinMethodType and type(value.__self__) is not types.ModuleType):
        return {"self": value.__self__}
    if kind is functools.partial:
        return {"func": value.func, "args": value.args, "keywords": value.keywords}
    if issubclass(kind, DataLoader):
        return {name: attributes_of(value).get(name) for name in ("dataset", "collate_fn", "generator")}

    if kind is types.FunctionType and is_script_file(value.__code__.co_filename):
        parts = {"defaults": value.__defaults__, "keywords": value.__kwdefaults__}
        parts["attributes"] = vars(value) if _closure_of(value) else None
    elif issubclass(kind, nn.Module):  # these names are in torch 1.13 to 2.16
        parts = {
            name: tuple(attributes_of(value).get(name, {}).values()) for name in ("_forward_hooks", "_forward_pre_hooks")
        }
    elif values.is_container(value) and kind.__dictoffset__ and attributes_of(value) is not value:
        parts["attributes"] = attributes_of(value)
    if kind is dict and not set(map(type, value)) <= {str, int} and not values.is_data(value):
        parts["values"] = tuple(value.values())
    parts = {name: part for name, part in parts.items() if part}

    # A module of the script may have variables, though only its functions or classes are imported.
    is_code = kind is types.FunctionType or issubclass(kind, type)
    module = str((value if is_code else kind).__module__)
    if module != "__main__" and is_script_module(module):
        parts["module"] = sys.modules.get(module)
    return parts


def is_central(value: Any) -> bool:
    """Returns whether a value belongs to the script, or plainly takes part in training."""
    kind = type(value)
    if kind is types.FunctionType:
        return is_script_file(value.__code__.co_filename)
    if issubclass(kind, (dict, list, tuple, type, types.ModuleType, *KNOWN_OBJECTS)) or is_script_module(
        str(kind.__module__)
    ):
        return True
    if str(kind.__module__).startswith("torch."):
        return False

    firsts = [item[0] if type(item) is list and item else item for item in list(attributes_of(value).values())]
    return any(issubclass(type(item), TRAINING_OBJECTS) for item in firsts)


def script_files() -> frozenset[str]:
    """Returns the source files of the script that have been imported."""
    return frozenset(file_of(name) for name in list(sys.modules) if is_script_module(name)) - {""}


def is_connected(value: object) -> bool:
    """Returns whether an object holds a file, a thread or the like, to which its numbers may refer."""
    return any(issubclass(type(item), CONNECTIONS) for item in list(attributes_of(value).values()))


def is_iterator(kind: type) -> bool:
    """Returns whether a class has the method __next__."""
    return kind not in weakref.ProxyTypes and any("__next__" in vars(base) for base in kind.__mro__)


@functools.cache
def is_bystander(kind: type) -> bool:
    """Returns whether the objects of a class only report, or belong to this package."""
    return is_our_module(str(kind.__module__)) or f"{kind.__module__}.".startswith(BYSTANDERS)


def _closure_of(function: types.FunctionType) -> View:
    """Returns the captured variables that have a value now. So restoring a snapshot empties no cell."""
    cells = cells_of(function)
    return View({name: cells[name] for name in View(cells)})


@functools.cache
def _has_parts(kind: type) -> bool:
    if is_iterator(kind) or issubclass(kind, (torch.Tensor, DataLoader, types.ModuleType, enum.Enum, numbers.Number)):
        return False
    if issubclass(kind, (*KNOWN_OBJECTS, collections.UserDict, collections.UserList, collections.ChainMap)):
        return True
    return is_script_module(str(kind.__module__)) or _is_library(str(kind.__module__))


@functools.cache
def _is_library(module: str) -> bool:
    """Returns whether a module is of an installed package whose objects may have state."""
    file = file_of(module)
    is_standard = not file or (file.startswith(STANDARD_LIBRARY) and "-packages" not in file)
    return not (is_standard or is_our_module(module) or f"{module}.".startswith(BYSTANDERS))
