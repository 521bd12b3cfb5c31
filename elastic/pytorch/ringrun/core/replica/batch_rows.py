"""What a script passes as gather= to replica.backward, put together for the rows of the global batch."""

from __future__ import annotations

from typing import Any

import torch

from ..errors import refusal
from ..trees import leaves_of, with_leaves
from . import gathering

EXAMPLE = "as in gather=logits.argmax(1)"
UNLIKE = (
    "gather= has different shapes or types in the micro-batches of one update: pass it in each, with the rows in the "
    "first dimension, and pad the other dimensions to a fixed size"
)


class BatchRows:
    """The values of one update. It is false if the script gathers nothing."""

    def __init__(self) -> None:
        self._example: Any = None  # has the containers and the devices of the result
        self._parts: list[list[torch.Tensor]] = []  # the tensors of each micro-batch that counts, in their order

    def __bool__(self) -> bool:
        return self._example is not None

    def add(self, value: Any, counts: bool) -> None:
        """Takes the value of this peer's next micro-batch, which may be None in all."""
        if self._parts and (value is None) != (self._example is None):
            raise refusal(UNLIKE)

        tensors = [] if value is None else leaves_of(value)
        if not all(isinstance(each, torch.Tensor) and each.dim() for each in tensors):
            raise refusal(f"gather= needs a tensor with a row for each sample, or a tuple, list or dict of them, {EXAMPLE}")

        tensors = [each.detach().clone() for each in tensors]
        self._example = None if value is None else with_leaves(value, tensors)
        if counts:
            self._parts.append(tensors)

    def packed(self) -> torch.Tensor:
        """Returns this peer's values, for the others."""
        return gathering.pack(self._parts)

    def take(self, everybody: list[torch.Tensor]) -> None:
        """Replaces these by the results of packed of all peers, by rank."""
        self._parts = [part for packed in everybody for part in gathering.unpack(packed)]

    def value(self) -> Any:
        """Returns the value for all rows."""
        examples = leaves_of(self._example)
        if len({tuple((each.dtype, each.shape[1:]) for each in part) for part in self._parts}) > 1:
            raise refusal(UNLIKE)
        columns = [torch.cat(column).to(example.device) for column, example in zip(zip(*self._parts), examples)]
        return with_leaves(self._example, columns)
