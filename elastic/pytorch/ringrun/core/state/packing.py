"""Plain values and tensors as bytes, for the state of a loop and for what its peers exchange."""

from __future__ import annotations

from typing import Any

import torch

from .. import devices, serial, transfers
from ..errors import Error, refusal
from .storable import Decoder, Encoder


class _DataEncoder(Encoder):
    """Also refuses functions and types, since the reader has nothing to put in their place."""

    def encode(self, value: Any, name: str) -> Any:
        try:
            encoded = super().encode(value, name)
        except RecursionError:
            raise refusal(f"{name} contains itself, and cannot be stored") from None
        if isinstance(encoded, dict) and "own" in encoded:
            raise refusal(f"{name} is a function or a type, which cannot be stored: keep it out of the state")
        return encoded


def dumps(value: Any, name: str = "state") -> bytes:
    """Returns a value as bytes, or raises an Error that names the part that cannot be stored."""
    encoder = _DataEncoder([])
    head = {"value": encoder.encode(value, name)}
    head["on_device"] = serial.numbers_on_device(encoder.tensors)
    return b"".join(serial.pack(head, encoder.tensors))


def loads(packed: bytes) -> Any:
    """Is the reverse of dumps. The tensors that were not on the CPU go to this worker's device."""
    head = serial.read_head(packed)
    tensors = serial.read_tensors(packed, head)

    pairs = []
    for i in head["on_device"] if devices.in_use else ():
        loaded = tensors[i]
        tensors[i] = torch.empty_like(loaded, device=devices.in_use[0])
        pairs.append((tensors[i], loaded))
    transfers.write(pairs)
    return Decoder(tensors, [], in_place=False, on_device=head["on_device"]).decode(head["value"])


def stored_size(value: Any) -> int | None:
    """Returns the bytes of a value's tensors, or None if it cannot be stored."""
    encoder = _DataEncoder([])
    try:
        encoder.encode(value, "")
    except Error:
        return None
    return sum(tensor.numel() * tensor.element_size() for tensor in encoder.tensors)
