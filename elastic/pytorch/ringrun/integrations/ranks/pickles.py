"""Objects in collectives. What a guest may have written is unpickled without running code of its choice.

A pickle can call any function that it names, and set the attributes of any object. Here it can name only the functions
that rebuild plain data. Those of torch and numpy trust their arguments, so they are replaced by ones that do not.

Plain data is tensors, numpy arrays, numbers, strings, paths, dates, namespaces, and containers of these.
"""

from __future__ import annotations

import argparse
import collections
import importlib
import io
import pickle
import re
import struct
import sys
import types
from typing import Any

import torch

from ...core.errors import Error, refusal

HARMLESS = {
    "argparse": "Namespace",
    "builtins": "bool bytearray bytes complex dict float frozenset int list range set slice str tuple",
    "collections": "Counter OrderedDict defaultdict deque",
    "datetime": "date datetime time timedelta timezone",
    "pathlib": "Path PosixPath PurePosixPath",
    "pathlib._local": "Path PosixPath PurePosixPath",
    "torch": "Size device",
    "types": "SimpleNamespace",
}

WITH_ATTRIBUTES = (argparse.Namespace, collections.OrderedDict, types.SimpleNamespace)

STORAGES = {
    "BFloat16Storage": torch.bfloat16,
    "BoolStorage": torch.bool,
    "ByteStorage": torch.uint8,
    "CharStorage": torch.int8,
    "ComplexDoubleStorage": torch.complex128,
    "ComplexFloatStorage": torch.complex64,
    "DoubleStorage": torch.float64,
    "FloatStorage": torch.float32,
    "HalfStorage": torch.float16,
    "IntStorage": torch.int32,
    "LongStorage": torch.int64,
    "ShortStorage": torch.int16,
}


def repeatable(pickler: Any) -> Any:
    """Returns a subclass of a Pickler that gives equal bytes for equal tensors, as the check of a spare needs.

    Torch names each storage after its address. Tried with torch 1.13 and 2.13.
    """

    def reducer_override(self: Any, value: Any) -> Any:
        if not isinstance(value, (torch.TypedStorage, torch.UntypedStorage)):
            return pickler.reducer_override(self, value) if hasattr(pickler, "reducer_override") else NotImplemented

        load, (saved,) = value.__reduce__()
        address = str(value._cdata).encode()
        return load, (saved.replace(address, b"0" * len(address), 2),)

    return type(pickler.__name__, (pickler,), {"reducer_override": reducer_override})


def refused(what: str) -> Error:
    """Returns the error for an object that may run code."""
    return refusal(
        f"{what} is refused: this run has a guest, and unpickling it could run the guest's code on this host. Send "
        "tensors, arrays, numbers, strings, lists and dicts; or, if you trust the guest, invite it with ringrun ticket "
        "-owner"
    )


class GuestUnpickler(pickle._Unpickler):
    """Is the Unpickler that is written in Python, since only that lets a subclass check the setting of attributes."""

    dispatch = dict(pickle._Unpickler.dispatch)
    stack: list[Any]

    def find_class(self, module: str, name: str) -> Any:
        if name in HARMLESS.get(module, "").split():
            return getattr(importlib.import_module(module), name)
        if module == "torch" and isinstance(vars(torch).get(name), torch.dtype):
            return vars(torch)[name]

        replacement = REPLACEMENTS.get(f"{module.replace('numpy._core', 'numpy.core')}.{name}")
        if replacement is None:
            raise refused(f"an object with {f'{module}.{name}'!r}")
        return replacement

    def get_extension(self, code: int) -> None:
        raise refused("an object from the registry of copyreg")

    def load_build(self) -> None:
        state = self.stack.pop()
        target = self.stack[-1]
        numpy = sys.modules.get("numpy")

        if type(target) in WITH_ATTRIBUTES and not any(name.startswith("__") for name in state):
            vars(target).update(state)
        elif numpy and isinstance(target, numpy.dtype) and state[1] == target.str[0]:
            pass  # its name has said all
        elif numpy and type(target) is numpy.ndarray and target.size == 0:
            _, shape, dtype, is_fortran, data = state
            array = _array(data, dtype, shape, "F" if is_fortran else "C")
            target.__setstate__(array.__reduce__()[2])
        else:
            raise refused(f"this {type(target).__name__}")

    dispatch[pickle.BUILD[0]] = load_build  # type: ignore[assignment]


class _StorageUnpickler(GuestUnpickler):
    def find_class(self, module: str, name: str) -> Any:
        if module != "torch" or name not in STORAGES:
            raise refused(f"a tensor with {f'{module}.{name}'!r}")
        return STORAGES[name]

    def persistent_load(self, identity: Any) -> Any:
        return identity[1]


def _storage(saved: bytes) -> torch.Tensor:
    """Reads the old format of torch.save: five pickles, of which the fourth has the type, a count, and the elements."""
    file = io.BytesIO(saved)
    dtype = [_StorageUnpickler(file).load() for _ in range(5)][3]
    (count,) = struct.unpack("<q", file.read(8))
    if count == 0:
        return torch.empty(0, dtype=dtype)
    return torch.frombuffer(bytearray(file.read()), dtype=dtype, count=count).clone()


def _tensor(storage: Any, offset: int, shape: Any, strides: Any, requires_grad: bool, _: Any, flags: Any = None) -> Any:
    numbers = [offset, *shape, *strides]
    if type(storage) is not torch.Tensor or flags or any(type(n) is not int or n < 0 for n in numbers):
        raise refused("this tensor")

    last = offset + sum((size - 1) * stride for size, stride in zip(shape, strides))
    if all(shape) and (last >= storage.numel() or not storage.is_contiguous()):
        raise refused("a tensor that reaches beyond its memory")
    return storage.as_strided(shape, strides, offset).requires_grad_(bool(requires_grad))


def _dtype(name: Any, *_: Any) -> Any:
    if not isinstance(name, str) or not re.fullmatch("[biufcSU][0-9]{1,6}", name):
        raise refused(f"an array of the type {name!r}")
    return importlib.import_module("numpy").dtype(name)


def _array(data: Any, dtype: Any, shape: Any, order: str = "C", axes: Any = None) -> Any:
    numpy = importlib.import_module("numpy")
    if not isinstance(dtype, numpy.dtype):
        raise refused("this array")

    flat = numpy.frombuffer(bytearray(data), dtype)
    return flat.reshape(shape, order=order) if axes is None else flat.reshape(shape).transpose(axes)


REPLACEMENTS: dict[str, Any] = {
    "torch.storage._load_from_bytes": _storage,
    "torch._utils._rebuild_tensor_v2": _tensor,
    "torch._utils._rebuild_parameter": lambda data, requires_grad, _: torch.nn.Parameter(data, requires_grad),
    "numpy.dtype": _dtype,
    "numpy.ndarray": "the class of an array",  # only _reconstruct gets it
    "numpy.core.multiarray._reconstruct": lambda *_: importlib.import_module("numpy").empty(0),
    "numpy.core.multiarray.scalar": lambda dtype, data: _array(data, dtype, ())[()],
    "numpy.core.numeric._frombuffer": _array,
}
