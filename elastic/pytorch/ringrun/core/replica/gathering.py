"""One call of Replica.gather: the result of each batch of an evaluation, in the order of its loader."""

from __future__ import annotations

from typing import Any

import torch

from .. import serial
from ..state import storable
from .evaluation import Evaluation
from .jobs import Jobs


def alone(evaluation: Evaluation) -> list[Any]:
    """Returns the results without other peers."""
    return _complete(evaluation, {})


def together(evaluation: Evaluation, jobs: Jobs, name: str) -> list[Any]:
    """Divides the batches among the peers that pass the same name. If the ring breaks, each computes what it lacks."""
    present = jobs.exchange(f"{name} of {evaluation.digest}", None)
    if present is None:
        return alone(evaluation)

    packed = {index: pack(evaluation.compute(index)) for index in evaluation.part(jobs.rank, len(present))}
    for theirs in jobs.exchange(f"results of {name}", packed) or ():
        packed.update(theirs)
    return _complete(evaluation, packed)


def _complete(evaluation: Evaluation, packed: dict[int, torch.Tensor]) -> list[Any]:
    # A peer's own results are packed too, so that their types and devices do not depend on who has computed them.
    results = []
    for index in evaluation.part(0, 1):
        result = packed.pop(index) if index in packed else pack(evaluation.compute(index))
        results.append(unpack(result))
    return results


def pack(value: Any) -> torch.Tensor:
    """Returns a value as a tensor of bytes, which Jobs.exchange can carry."""
    encoder = storable.Encoder([])
    head = {"value": encoder.encode(value, "the result for replica.gather")}
    return torch.frombuffer(bytearray().join(serial.pack(head, encoder.tensors)), dtype=torch.uint8)


def unpack(tensor: torch.Tensor) -> Any:
    """Is the reverse of pack. The tensors are on the CPU."""
    packed = bytes(serial.bytes_of(tensor))
    head = serial.read_head(packed)
    return storable.Decoder(serial.read_tensors(packed, head), [], in_place=False, on_device=[]).decode(head["value"])
