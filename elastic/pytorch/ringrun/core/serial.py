"""Values as a line of JSON and the bytes of the tensors that this line names.

Pickle would not do: equal states must give equal bytes, and neither a file nor another peer may run code here.
"""

from __future__ import annotations

import collections
import ctypes
import dataclasses
import io
import json
from collections.abc import Container
from typing import Any, Union

import torch

from . import devices, transfers

Pieces = list[Union[bytes, memoryview]]

ALIGNMENT = 16  # of each tensor


@dataclasses.dataclass
class Given:
    """Stands for a tensor that the reader has itself. It appends these to the tensors for decode, the first one last."""

    number: int


@dataclasses.dataclass
class Unpacked:
    """The arguments of pack."""

    head: dict[str, Any]
    tensors: list[torch.Tensor]


def bytes_of(tensor: torch.Tensor) -> memoryview:
    """Returns the memory of a contiguous tensor on the CPU, which lives as long as the result."""
    length = tensor.numel() * tensor.element_size()
    if not length:
        return memoryview(bytearray())

    array: Any = (ctypes.c_ubyte * length).from_address(tensor.data_ptr())
    array.tensor = tensor
    return memoryview(array).cast("B")


def is_tensor(value: object) -> bool:
    """Returns whether a value is an ordinary dense tensor."""
    tensor: Any = value
    if type(value) not in (torch.Tensor, torch.nn.Parameter):
        return False
    return tensor.layout == torch.strided and not (tensor.is_quantized or tensor.is_meta or tensor.is_nested)


def is_numpy(value: object) -> bool:
    """Returns whether a value is an array or a scalar of numpy that holds numbers. numpy need not be installed."""
    return type(value).__module__ == "numpy" and getattr(getattr(value, "dtype", None), "kind", "O") in ("b", "i", "u", "f")


def encode(value: Any, tensors: list[torch.Tensor]) -> Any:
    """Returns a value for JSON, and appends its tensors. Functions and other objects stay behind: each peer has its own."""
    if value is None or isinstance(value, (bool, int, float, str)):
        return value
    if isinstance(value, torch.Tensor):
        tensors.append(value.detach())
        return {"tensor": len(tensors) - 1}
    if isinstance(value, Given):
        return {"tensor": -1 - value.number}
    if isinstance(value, dict):
        return {"dict": [[encode(key, tensors), encode(item, tensors)] for key, item in value.items()]}
    if isinstance(value, (list, tuple)):
        return {"list" if isinstance(value, list) else "tuple": [encode(item, tensors) for item in value]}
    if is_numpy(value) and value.shape:
        wide = value.dtype.kind == "u" and value.itemsize > 1  # torch 1.13 lacks these types
        return {"numpy": encode(torch.from_numpy(value.astype("int64") if wide else value.copy()), tensors)}
    if is_numpy(value):
        return value.item()
    return {"own": None}


def numbers_on_device(tensors: list[torch.Tensor]) -> list[int]:
    """Returns the numbers of the tensors that lie on an accelerator."""
    return [i for i, tensor in enumerate(tensors) if not tensor.is_cpu]


def decode(encoded: Any, tensors: list[torch.Tensor], own: Any = None, on_device: Container[int] | None = None) -> Any:
    """Is the reverse of encode. own is what this peer has in the same place, and on_device is from numbers_on_device."""
    if not isinstance(encoded, dict):
        return encoded

    ((kind, items),) = encoded.items()
    if kind == "own":
        return own
    if kind == "tensor" and items < 0:  # see Given
        return tensors[items]
    if kind == "tensor":
        return tensors[items].to(devices.destination(own, None if on_device is None else items in on_device))
    if kind == "numpy":
        return decode(items, tensors).numpy()

    if kind == "dict":
        own = own if isinstance(own, dict) else {}
        mapping = type(own)() if type(own) in (collections.Counter, collections.OrderedDict) else {}
        for encoded_key, item in items:
            key = decode(encoded_key, tensors)
            mapping[key] = decode(item, tensors, own.get(key), on_device)
        return mapping

    if isinstance(own, dict):  # one with tensors as keys travels as a list
        own = list(own.values())
    own = own if isinstance(own, (list, tuple)) else ()
    sequence = [decode(item, tensors, own[i] if i < len(own) else None, on_device) for i, item in enumerate(items)]
    return sequence if kind == "list" else tuple(sequence)


def pack(head: dict[str, Any], tensors: list[torch.Tensor]) -> Pieces:
    """Returns the bytes of a line and its tensors. They are not copied, so they must not change until they are sent."""
    tensors = [tensor.to_dense().resolve_conj().resolve_neg().contiguous() for tensor in transfers.on_host(tensors)]
    shapes = [[str(tensor.dtype)[len("torch.") :], list(tensor.shape)] for tensor in tensors]
    parts: Pieces = [json.dumps({**head, "tensors": shapes}).encode() + b"\n", *map(bytes_of, tensors)]

    pieces: Pieces = []
    for part in parts:
        pieces += [part, bytes(-len(part) % ALIGNMENT)]
    return pieces


def read_head(packed: bytes) -> dict[str, Any]:
    """Returns the line of what pack has made."""
    head: dict[str, Any] = json.loads(packed[: packed.index(b"\n")])
    return head


def read_tensors(packed: bytes, head: dict[str, Any], homes: dict[int, torch.Tensor] | None = None) -> list[torch.Tensor]:
    """Returns copies of the tensors that follow that line. homes has tensors to overwrite if they fit, by their number."""
    tensors = []
    offset = packed.index(b"\n") + 1
    for i, (name, shape) in enumerate(head["tensors"]):
        offset += -offset % ALIGNMENT
        dtype = getattr(torch, name)
        home = homes.get(i) if homes else None
        if home is None or not (home.is_cpu and home.is_contiguous() and (home.dtype, list(home.shape)) == (dtype, shape)):
            home = torch.empty(shape, dtype=dtype, device="cpu")
        tensors.append(home)
        memory = bytes_of(tensors[-1])
        memory[:] = memoryview(packed)[offset : offset + len(memory)]
        offset += len(memory)
    return tensors


def receive(stream: io.BufferedIOBase, length: int) -> Unpacked:
    """Reads what pack has made directly into tensors, so that a large state is never in memory twice.

    Raises:
        EOFError: If the stream ends early.
        ValueError: If the bytes have another format.
    """
    line = stream.readline(length)
    if len(line) < length and not line.endswith(b"\n"):
        raise EOFError
    head = json.loads(line)
    tensors = [torch.empty(shape, dtype=getattr(torch, dtype), device="cpu") for dtype, shape in head["tensors"]]

    parts = [memoryview(bytearray(-len(line) % ALIGNMENT))]
    for memory in map(bytes_of, tensors):
        parts += [memory, memoryview(bytearray(-len(memory) % ALIGNMENT))]
    if len(line) + sum(map(len, parts)) != length:
        raise ValueError(f"a state of {length} bytes does not match its list of tensors")

    for part in parts:
        if stream.readinto(part) < len(part):
            raise EOFError
    return Unpacked(head, tensors)


def pieces_of(state: bytes | Unpacked) -> Pieces:
    """Returns the bytes that a state was received as."""
    return pack(state.head, state.tensors) if isinstance(state, Unpacked) else [state]


def dumps(value: Any) -> bytes:
    """Returns one value as bytes."""
    tensors: list[torch.Tensor] = []
    return b"".join(pack({"value": encode(value, tensors)}, tensors))


def loads(packed: bytes, own: Any = None) -> Any:
    """Is the reverse of dumps."""
    head = read_head(packed)
    return decode(head["value"], read_tensors(packed, head), own)
