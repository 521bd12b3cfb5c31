"""A newcomer maps the model of its host instead of receiving a copy. loan.go is the peer's side.

The lender writes its state into a memory file, in which each tensor that lies in the Store is only an offset. The name of
that file has a random token, by which the newcomer finds it among the open files of the user's processes.

When a worker dies, the other scripts of its host keep the model where it is. It is copied only in these cases:

- The lost worker, or a worker of its DataLoader, still exists after store.EXIT_TIME. A suspended process could wake up and
  write to the model.
- A death has interrupted the update, and several scripts of the host survive. Each has finished it in its own pages.
- The newcomer comes to a host that has shared no model yet, or cannot see the others in /proc.
- Frozen weights or constant buffers, which are not in the Store, have changed while the newcomer was starting.
"""

from __future__ import annotations

import contextlib
import os
from typing import IO, Any

import torch

from .. import pages, serial
from ..aliases import extent
from .store import Store

TOKEN_BYTES = 16


def write(state: serial.Unpacked, store: Store) -> tuple[bytes, IO[bytes]]:
    """Returns the token of a loan, and its file, which the caller passes to end before its next update."""
    places = [_place_of(tensor, store) for tensor in state.tensors]
    others = [tensor for tensor, place in zip(state.tensors, places) if place is None]
    head = {"state": state.head, "places": places, "descriptor": store.file.fileno(), "arrays": store.arrays_at}

    token = os.urandom(TOKEN_BYTES)
    file = pages.memory_file(_name_of(token))
    file.writelines(serial.pack(head, others))
    file.flush()
    return token, file


def read(token: bytes) -> tuple[serial.Unpacked, Store] | None:
    """Returns the state and the Store of a loan, or None if the lender is out of reach, as in another container."""
    for path in pages.find_memory_files(_name_of(token)):
        with contextlib.suppress(OSError, EOFError, ValueError):  # the lender has died, or has ended the loan
            return _read(path)
    return None


def end(file: IO[bytes]) -> None:
    """Ends a loan. A newcomer that holds no lock on the Store by now will not use it."""
    file.truncate(0)
    file.close()


def _read(path: str) -> tuple[serial.Unpacked, Store] | None:
    with open(path, "rb") as file:
        before = os.fstat(file.fileno())
        loan = serial.receive(file, before.st_size)
    store = Store(os.path.join(os.path.dirname(path), str(loan.head["descriptor"])), loan.head["arrays"])

    # If this process was suspended before it held its lock, the others may be writing to the Store again.
    after = os.stat(path)
    if not os.path.samestat(before, after) or not after.st_size:
        return None

    others = iter(loan.tensors)
    tensors = [next(others) if place is None else _tensor_at(place, store) for place in loan.head["places"]]
    return serial.Unpacked(loan.head["state"], tensors), store


def _name_of(token: bytes) -> str:
    return f"ringrun-loan-{token.hex()}"


def _place_of(tensor: torch.Tensor, store: Store) -> dict[str, Any] | None:
    offset = tensor.data_ptr() - pages.address_of(store.private)
    if not tensor.is_cpu or not tensor.numel() or not 0 <= offset < len(store.private):
        return None
    return {
        "offset": offset,
        "count": len(extent(tensor)) // tensor.element_size(),
        "dtype": str(tensor.dtype)[len("torch.") :],
        "shape": list(tensor.shape),
        "strides": tensor.stride(),
    }


def _tensor_at(place: dict[str, Any], store: Store) -> torch.Tensor:
    dtype = getattr(torch, place["dtype"])
    flat = torch.frombuffer(store.private, dtype=dtype, count=place["count"], offset=place["offset"])
    return flat.as_strided(place["shape"], place["strides"]).data  # the only user of its storage
