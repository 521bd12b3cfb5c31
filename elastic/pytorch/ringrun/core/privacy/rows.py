"""The rows that a peer has drawn for a private step."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor

from ..trees import leaves_of

Form = list[Any]  # the shape and the type of each tensor in a row, and None for any other value


class Rows:
    """Each row is a batch of one. loaded is the answer of a Reader to a Request with a secret."""

    def __init__(self, loaded: list[Any] | dict[str, list[Tensor]]) -> None:
        self._columns = loaded["columns"] if isinstance(loaded, dict) else None
        self._batches = [] if isinstance(loaded, dict) else loaded

    def __len__(self) -> int:
        return len(self._batches if self._columns is None else self._columns[0])

    def __getitem__(self, number: int) -> Any:
        # A copy, since a view would let the script reach the other rows.
        return self._batches[number] if self._columns is None else [each[number].clone() for each in self._columns]

    def have_form(self, form: Form) -> bool:
        """Returns whether every row has a result of form_of."""
        if self._columns is None:
            return all(form_of(row) == form for row in self._batches)
        return [(each.shape[1:], each.dtype) for each in self._columns] == form

    def stacked(self) -> list[Tensor]:
        """Returns the tensors of rows with one form, with the rows in a further first dimension."""
        return self._columns or [torch.stack(column) for column in zip(*map(leaves_of, self._batches))]


def form_of(row: Any) -> Form:
    """Returns what a pass can learn of a row without its values."""
    return [(each.shape, each.dtype) if torch.is_tensor(each) else None for each in leaves_of(row)]
