"""Summarises all rows of a data set that keeps them in memory, without loading a sample.

A column is a tensor, an array or a list of numbers with one row for each sample. Among the attributes of a data set, one
counts only if the compared samples contain its rows: any other may be a cache, which rightly differs between the peers.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import torch
from torch.utils.data import Subset

from .fingerprints import WHOLE, Fields, summary
from .samples import fields_of
from .serial import is_numpy, is_tensor

BLOCKS = 32  # of rows, each with its own summary. In a single one, the allowance for rounding would hide a row
MOST_ELEMENTS = 1 << 25  # of a column
MOST_LISTED = 2048  # samples of a data set that is a list
MOST_LISTED_ELEMENTS = 1 << 22  # in all of these


class Columns:
    """The columns of a data set. It is created before the samples with these keys are read, since that may fill a cache."""

    def __init__(self, dataset: Any, keys: list[int]) -> None:
        self._rows: Sequence[int] = range(len(dataset))
        self._listed: Sequence[Any] = ()
        self._columns = []  # each with the summaries that a field has if it comes from that column
        with contextlib.suppress(Exception):  # the keys of a data set need not be positions
            while type(dataset) is Subset:
                indices = torch.as_tensor(dataset.indices, device="cpu").tolist()
                self._rows = [indices[row] for row in self._rows]
                dataset = dataset.dataset

            if type(dataset) in (list, tuple) and len(self._rows) <= MOST_LISTED:
                self._listed = dataset
            for column in _columns_of(dataset):
                rows = [column[self._rows[key]] for key in keys]
                forms = [rows, [row.item() for row in rows]] if column.ndim == 1 else [rows]
                self._columns.append((column, [list(map(summary, form)) for form in forms]))

    def summarise(self, compared: Fields) -> Fields:
        """Returns the summaries of the blocks of each field that has a column. compared has those of the samples."""
        found: Fields = {}
        if self._listed:
            with contextlib.suppress(OverflowError, RuntimeError, ValueError):  # torch lacks some types of numpy
                found = self._summarise_list(self._listed)

        for column, forms in self._columns:
            for name, summaries in compared.items():
                if any(_are_close(summaries, form) for form in forms):
                    found.setdefault(WHOLE + name, []).extend(summary(_take(column, rows)) for rows in self._blocks())
        return found

    def _summarise_list(self, samples: Sequence[Any]) -> Fields:
        found: Fields = {}
        blocks = self._blocks()
        elements = 0
        for number, rows in enumerate(blocks):
            for position, row in enumerate(rows, 1):
                for path, value in fields_of(samples[row]):
                    elements += math.prod(getattr(value, "shape", ()))
                    if elements > MOST_LISTED_ELEMENTS:
                        return {}

                    name = f"{WHOLE}sample{path}"
                    if name not in found:
                        found[name] = [[0.0, 0.0] for _ in blocks]
                    total, slack = found[name][number]
                    term, margin = summary(value)
                    found[name][number] = [total + position * term, math.hypot(slack, position * margin)]
        return found

    def _blocks(self) -> list[Sequence[int]]:
        size = len(self._rows) // BLOCKS + 1
        return [self._rows[start : start + size] for start in range(0, len(self._rows), size)]


def _columns_of(dataset: Any) -> Iterator[Any]:
    for holder in (dataset, *getattr(dataset, "__dict__", {}).values()):
        values = holder.values() if isinstance(holder, Mapping) else holder if type(holder) is tuple else [holder]
        for value in values if len(values) <= BLOCKS else ():
            if type(value) is list and len(value) == len(dataset) and all(type(each) in (int, float) for each in value):
                value = torch.tensor(value, device="cpu")
            is_array = is_tensor(value) or is_numpy(value)
            if is_array and value.shape[:1] == (len(dataset),) and math.prod(value.shape) <= MOST_ELEMENTS:
                yield value


def _take(column: Any, rows: Sequence[int]) -> torch.Tensor:
    block = column[rows.start : rows.stop] if isinstance(rows, range) else column[rows]
    if is_tensor(block):
        return block
    kind = "uint8" if block.dtype == "uint8" else "float64" if block.dtype.kind == "f" else "int64"
    return torch.from_numpy(block.astype(kind))


def _are_close(first: list[list[float]], second: list[list[float]]) -> bool:
    """Allows for a sample that has another type than its column."""
    return len(first) == len(second) and all(abs(a - b) <= max(x, y) for (a, x), (b, y) in zip(first, second))
