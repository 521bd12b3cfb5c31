"""What a script adds up over batches: numbers, tensors and containers of them, as one vector of float64 and back."""

from __future__ import annotations

import dataclasses
import json
import math
from typing import Any, Callable

import torch

from .errors import refusal
from .serial import bytes_of, is_numpy


@dataclasses.dataclass
class Result:
    """The result of a batch, or a sum of such results.

    Attributes:
        shape: The containers and the kinds of their items, as JSON.
        numbers: The items as bytes of float64. Each Python number is followed by 1 if it is a float.
    """

    shape: str = "null"
    numbers: bytes = b""

    @staticmethod
    def of(value: Any) -> Result:
        """Returns the Result for what the script's function has returned."""
        parts: list[torch.Tensor] = []
        shape = json.dumps(_flatten(value, parts))
        return Result(shape, bytes(bytes_of(torch.cat(parts))) if parts else b"")

    def vector(self) -> torch.Tensor:
        """Returns the numbers."""
        if not self.numbers:
            return torch.zeros(0, dtype=torch.float64, device="cpu")
        return torch.frombuffer(bytearray(self.numbers), dtype=torch.float64)

    def zeros(self) -> Result:
        """Returns zeros of the same shape."""
        return Result(self.shape, bytes(len(self.numbers)))

    def value(self) -> Any:
        """Is the reverse of of."""
        return _rebuild(json.loads(self.shape), [self.vector()])


@dataclasses.dataclass
class Task:
    """One such call."""

    function: Callable[[list[int]], Any]
    count: int
    batch: int
    set: str = ""
    shape: str = ""  # of the results so far

    def compute(self, first: int, end: int) -> Result:
        """Returns the result of one batch."""
        result = Result.of(self.function(list(range(first, end))))
        if self.shape not in ("", result.shape):
            raise refusal(
                f"sum: the result for the batch at index {first} has a different shape than earlier "
                "results: return a sum over the samples"
            )
        self.shape = result.shape
        return result

    def compute_all(self) -> Result:
        """Returns the total without other peers."""
        if not self.count:  # a peer without data has a made-up sample, which gives the shape
            return self.compute(0, 1).zeros()

        starts = range(0, self.count, self.batch)
        total = sum(self.compute(start, min(start + self.batch, self.count)).vector() for start in starts)
        return Result(self.shape, bytes(bytes_of(total)))


def add_up(results: list[Result]) -> Result:
    """Returns the total of the results of several peers."""
    if len({(each.shape, len(each.numbers)) for each in results}) > 1:
        raise refusal("sum: the results of the batches have different shapes: return a sum over the samples")
    return Result(results[0].shape, bytes(bytes_of(sum(each.vector() for each in results))))


def _flatten(value: Any, parts: list[torch.Tensor]) -> Any:
    if value is None:
        return None
    if isinstance(value, (tuple, list)):
        return {"tuple" if isinstance(value, tuple) else "list": [_flatten(item, parts) for item in value]}
    if isinstance(value, dict):
        return {"dict": [[key, _flatten(value[key], parts)] for key in sorted(value, key=repr)]}

    if is_numpy(value) and not value.shape:
        value = value.item()
    if isinstance(value, (int, float)):
        parts.append(torch.tensor([value, isinstance(value, float)], dtype=torch.float64, device="cpu"))
        return {"number": None}
    if not isinstance(value, torch.Tensor) and not is_numpy(value):
        raise refusal(f"sum cannot add up a {type(value).__name__}: return numbers or tensors, or a tuple or dict of them")

    tensor = value.detach() if isinstance(value, torch.Tensor) else torch.tensor(value.tolist(), dtype=torch.float64)
    integral = not tensor.is_floating_point() if isinstance(value, torch.Tensor) else value.dtype.kind != "f"
    parts.append(tensor.cpu().double().flatten())
    return {"tensor" if isinstance(value, torch.Tensor) else "array": [list(tensor.shape), integral]}


def _rebuild(shape: Any, rest: list[torch.Tensor]) -> Any:
    """Returns the value of a shape, and takes its numbers from the front of rest[0]."""
    if shape is None:
        return None
    ((kind, items),) = shape.items()
    if kind in ("tuple", "list"):
        values = [_rebuild(item, rest) for item in items]
        return tuple(values) if kind == "tuple" else values
    if kind == "dict":
        return {key: _rebuild(item, rest) for key, item in items}

    count = 2 if kind == "number" else math.prod(items[0])
    numbers, rest[0] = rest[0][:count], rest[0][count:]
    if kind == "number":
        return float(numbers[0]) if numbers[1] else int(numbers[0])

    sizes, integral = items
    integral = integral and not numbers.isnan().any()  # a secure sum that has failed
    tensor = numbers.reshape(sizes).to(torch.int64 if integral else torch.float64, copy=True)
    return tensor if kind == "tensor" else tensor.numpy()
