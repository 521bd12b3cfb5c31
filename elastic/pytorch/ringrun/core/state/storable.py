"""The values that declared state may hold, as JSON and tensors.

Unlike serial.py, this module leaves nothing out and changes no type: a value comes back as it was, or is refused.
"""

from __future__ import annotations

import collections
import functools
import importlib
import inspect
import json
from typing import Any

import torch

from .. import devices, serial
from ..errors import refusal

SCALARS = (type(None), bool, int, float, str)

# Checkpoints contain these names.
MAPPINGS = {"dict": dict, "OrderedDict": collections.OrderedDict, "Counter": collections.Counter}
SEQUENCES = {"list": list, "tuple": tuple, "set": set, "frozenset": frozenset, "Size": torch.Size}
DEFAULTS = {"list": list, "dict": dict, "set": set, "int": int, "float": float, "None": None}
_NAMES = {kind: name for table in (MAPPINGS, SEQUENCES, DEFAULTS) for name, kind in table.items()}


class Encoder:
    """Encodes values. One of the model's weights is stored as a reference, since the peer has those.

    Attributes:
        tensors: Those that the results refer to.
        originals: The script's own objects for these, by name.
    """

    def __init__(self, weights: list[torch.Tensor]) -> None:
        self.tensors: list[torch.Tensor] = []
        self.originals: dict[str, torch.Tensor] = {}
        self._weights = {_place_of(weight): number for number, weight in enumerate(weights) if weight.numel()}

    def encode(self, value: Any, name: str) -> Any:
        """Returns a value for JSON, or raises an Error that names the part of it that cannot be stored."""
        kind = type(value)
        if kind in SCALARS:
            return value
        if kind in (torch.Tensor, torch.nn.Parameter):
            return self._tensor(value, name)
        if serial.is_numpy(value):
            return {"numpy": [value.dtype.name, list(value.shape), serial.encode(value, self.tensors)]}

        if kind in MAPPINGS.values():
            return {_NAMES[kind]: self._pairs(value, name)}
        if kind is collections.defaultdict and value.default_factory in DEFAULTS.values():
            return {"defaultdict": [_NAMES[value.default_factory], self._pairs(value, name)]}
        if kind in (set, frozenset):  # their order differs between processes
            return {_NAMES[kind]: sorted(self._items(value, name), key=json.dumps)}
        if kind in SEQUENCES.values():
            return {_NAMES[kind]: self._items(value, name)}
        if kind is collections.deque:
            return {"deque": [value.maxlen, self._items(value, name)]}
        if kind is range:
            return {"range": [value.start, value.stop, value.step]}
        if kind is bytes:
            return {"bytes": value.hex()}
        if _is_code(value):
            return {"own": name}

        raise refusal(
            f"{name} has the type {kind.__name__}, which cannot be stored: use numbers, strings, tensors, arrays, and "
            "lists, tuples, sets or dicts of them. Pass an object with state_dict to Replica under a name of its own"
        )

    def _tensor(self, tensor: torch.Tensor, name: str) -> Any:
        if tensor.is_sparse:  # as the momentum of a sparse embedding is
            parts = [tensor._indices(), tensor._values(), tensor.shape]
            return {"sparse": self._items(parts, name)}
        if not serial.is_tensor(tensor):
            raise refusal(
                f"{name} is a quantized, nested, compressed or meta tensor, which cannot be stored: use a dense one"
            )
        if _place_of(tensor) in self._weights:
            return {"weight": self._weights[_place_of(tensor)]}

        self.tensors.append(tensor.detach())
        self.originals[name] = tensor
        return {"tensor": len(self.tensors) - 1}

    def _pairs(self, mapping: Any, name: str) -> list[Any]:
        return [
            [self.encode(key, f"a key of {name}"), self.encode(item, f"{name}[{key!r}]")] for key, item in mapping.items()
        ]

    def _items(self, items: Any, name: str) -> list[Any]:
        return [item if type(item) in SCALARS else self.encode(item, f"{name}[{i}]") for i, item in enumerate(items)]


class Decoder:
    """Is the reverse of Encoder.

    With in_place, this process's containers and tensors get the values, since the script may have other names for them.
    on_device has the numbers of the tensors that were on an accelerator, if the writer had one.

    Attributes:
        reuses_devices: Whether tensors on an accelerator get the values in any case, so that it never has them twice.
        skips_foreign_code: Whether a function is left out if this process lacks its key, as another torch may.
    """

    def __init__(
        self, tensors: list[torch.Tensor], weights: list[torch.Tensor], in_place: bool, on_device: list[int] | None = None
    ) -> None:
        self.reuses_devices = False
        self.skips_foreign_code = False
        self._on_device = None if on_device is None else set(on_device)
        self._tensors = tensors
        self._weights = weights
        self._in_place = in_place
        self._taken = {weight.data_ptr() for weight in weights}  # addresses that must not get another value

    def decode(self, encoded: Any, own: Any = None) -> Any:
        """Returns a value. own is what this process has in its place."""
        if not isinstance(encoded, dict):
            return encoded

        ((kind, content),) = encoded.items()
        if kind == "tensor":
            return self._tensor(content, own)
        if kind == "weight":
            return own if own is self._weights[content] else self._weights[content].detach()
        if kind == "sparse":
            return torch.sparse_coo_tensor(*self._items(content, None))
        if kind == "numpy":
            return self._array(content, own)
        if kind == "range":
            return range(*content)
        if kind == "bytes":
            return bytes.fromhex(content)
        if kind == "own":
            if not _is_code(own):
                raise refusal(f"{content} is a function or a type, which cannot be stored: set it before the loop")
            return own
        return self._refill(own, self._container(kind, content, own))

    def _container(self, kind: str, content: Any, own: Any) -> Any:
        if kind == "defaultdict":
            return collections.defaultdict(DEFAULTS[content[0]], self._pairs(content[1], own))
        if kind == "deque":
            return collections.deque(self._items(content[1], own), maxlen=content[0])
        if kind in SEQUENCES:
            return SEQUENCES[kind](self._items(content, own))

        mapping = MAPPINGS[kind](self._pairs(content, own))
        if type(own) is type(mapping) is collections.OrderedDict:  # the state_dict of a module has the layers' versions
            vars(mapping).update(vars(own))
        return mapping

    def _pairs(self, pairs: list[Any], own: Any) -> dict[Any, Any]:
        mapping = {}
        for encoded_key, item in pairs:
            key = self.decode(encoded_key)
            is_code = isinstance(item, dict) and "own" in item
            if is_code and self.skips_foreign_code and isinstance(own, dict) and key not in own:
                continue
            mapping[key] = self.decode(item, own.get(key) if isinstance(own, dict) else None)
        return mapping

    def _items(self, items: list[Any], own: Any) -> list[Any]:
        places = dict(enumerate(own)) if isinstance(own, (list, tuple, collections.deque)) else {}
        return [self.decode(item, places.get(i)) for i, item in enumerate(items)]

    def _tensor(self, number: int, own: Any) -> torch.Tensor:
        new = self._tensors[number]
        was_on_device = None if self._on_device is None else number in self._on_device
        device = devices.destination(own, was_on_device)

        is_alike = serial.is_tensor(own) and (own.shape, own.dtype, own.device) == (new.shape, new.dtype, device)
        if not is_alike or 0 in own.stride() or not self._take(own.data_ptr(), self.reuses_devices and not own.is_cpu):
            return new.to(device)
        own.data.copy_(new)
        return own

    def _array(self, content: list[Any], own: Any) -> Any:
        dtype, shape, numbers = content
        new = importlib.import_module("numpy").asarray(serial.decode(numbers, self._tensors), dtype=dtype)
        if not shape:
            return new[()]

        is_alike = serial.is_numpy(own) and (own.shape, own.dtype) == (new.shape, new.dtype)
        if not (is_alike and own.flags.writeable and self._take(own.ctypes.data)):
            return new
        own[...] = new
        return own

    def _refill(self, own: Any, new: Any) -> Any:
        is_alike = type(own) is type(new) and getattr(own, "maxlen", None) == getattr(new, "maxlen", None)
        if not is_alike or isinstance(new, (tuple, frozenset)) or not self._take(id(own)):
            return new

        own.clear()
        if isinstance(new, (dict, set)):
            own.update(new)
        else:
            own.extend(new)
        return own

    def _take(self, address: int, is_reused: bool = False) -> bool:
        """Returns whether an object may get a new value. One that stands in two places at first gets only one."""
        is_free = (self._in_place or is_reused) and address not in self._taken
        self._taken.add(address)
        return is_free


def _is_code(value: Any) -> bool:
    """Returns whether a value is part of the script's setup, which every process has. Schedulers list their functions."""
    return inspect.isroutine(value) or isinstance(value, (type, functools.partial, torch.dtype, torch.device))


def _place_of(tensor: torch.Tensor) -> tuple[Any, ...]:
    return tensor.data_ptr(), tensor.dtype, tensor.shape, tensor.stride()
