"""The sum of the rows' gradients, each clipped to a norm. A gradient that is not finite counts as zero."""

from __future__ import annotations

import dataclasses
import math
from typing import Protocol

import torch
from torch import Tensor

# A norm from dot products may lose all its digits to cancellation. This share of the squares of its terms covers that.
ROUNDING = 1e-5

REPEATABLE = 1e-4  # the relative difference between two computations of one gradient


class RowGradients(Protocol):
    """The gradients of one parameter for some rows."""

    def squared_norms(self) -> Tensor:
        """Returns an upper bound for each row."""

    def select(self, rows: Tensor) -> RowGradients:
        """Returns the gradients of the rows in a mask."""

    def add_to(self, total: Tensor, factors: Tensor) -> None:
        """Adds the gradient of each row, times its factor."""


@dataclasses.dataclass
class Dense:
    """Gradients as they are, with the rows in the first dimension."""

    values: Tensor

    def squared_norms(self) -> Tensor:
        return torch.linalg.vector_norm(self.values.reshape(len(self.values), -1), dim=1).square()

    def select(self, rows: Tensor) -> Dense:
        return Dense(self.values[rows])

    def add_to(self, total: Tensor, factors: Tensor) -> None:
        total.add_(torch.tensordot(factors, self.values, 1))


@dataclasses.dataclass
class Products:
    """The gradients of a matrix, as sums of outer products that need not be formed (Goodfellow, 2015; Li et al., 2022).

    left and right have the dimensions row, position and feature.
    """

    left: Tensor
    right: Tensor

    def squared_norms(self) -> Tensor:
        return _bounded_sum(_gram(self.left) * _gram(self.right))

    def select(self, rows: Tensor) -> Products:
        return Products(self.left[rows], self.right[rows])

    def add_to(self, total: Tensor, factors: Tensor) -> None:
        total.addmm_((self.left * factors[:, None, None]).flatten(0, 1).T, self.right.flatten(0, 1))


@dataclasses.dataclass
class Lookups:
    """The gradients of an embedding: for each row and position, an index and what is added there."""

    indices: Tensor
    values: Tensor

    def squared_norms(self) -> Tensor:
        return _bounded_sum(_gram(self.values) * (self.indices[:, :, None] == self.indices[:, None, :]))

    def select(self, rows: Tensor) -> Lookups:
        return Lookups(self.indices[rows], self.values[rows])

    def add_to(self, total: Tensor, factors: Tensor) -> None:
        total.index_add_(0, self.indices.flatten(), (self.values * factors[:, None, None]).flatten(0, 1))


class ClippedSum:
    """The sum for one step.

    Attributes:
        totals: By parameter, in at least 32 bits. Each has one, since it is secret which of them the rows have used.
    """

    def __init__(self, parameters: list[Tensor], norm: float) -> None:
        self.totals = {p: torch.zeros_like(p, dtype=wide_type(p)) for p in parameters}
        self._norm = norm

    def add_row(self, gradients: dict[Tensor, Tensor]) -> None:
        """Adds the gradient of a single row."""
        values = [each.to_dense().to(wide_type(p)) for p, each in gradients.items()]
        norm = math.hypot(*torch.stack([torch.linalg.vector_norm(each).cpu() for each in values]).tolist()) if values else 0
        if 0 < norm < math.inf:
            for p, each in zip(gradients, values):
                self.totals[p].add_(each, alpha=min(1, self._norm / norm))

    def add_rows(self, gradients: dict[Tensor, RowGradients]) -> None:
        """Adds the gradients of several rows."""
        norms = torch.stack([each.squared_norms().cpu().double() for each in gradients.values()]).sum(0).sqrt()
        is_finite = norms.isfinite()
        factors = (self._norm / norms[is_finite]).clamp(max=1)

        for p, each in gradients.items():
            total = self.totals[p]
            kept = each if len(factors) == len(norms) else each.select(is_finite.to(total.device))
            kept.add_to(total, factors.to(total))


def are_alike(first: dict[Tensor, Tensor], second: dict[Tensor, Tensor]) -> bool:
    """Returns whether two gradients of one row differ only as two runs on an accelerator do."""
    if first.keys() != second.keys():
        return False

    for p, each in first.items():
        a, b = (gradient.to_dense().to(wide_type(p)).nan_to_num(0, 0, 0) for gradient in (each, second[p]))
        if torch.linalg.vector_norm(a - b) > max(REPEATABLE, 4 * torch.finfo(p.dtype).eps) * torch.linalg.vector_norm(a):
            return False
    return True


def wide_type(tensor: Tensor) -> torch.dtype:
    """Returns the type of a tensor, or float32 if that has more bits."""
    return torch.promote_types(tensor.dtype, torch.float32)


def _gram(vectors: Tensor) -> Tensor:
    return vectors @ vectors.transpose(1, 2)


def _bounded_sum(terms: Tensor) -> Tensor:
    return terms.sum((1, 2)).clamp(min=0) + ROUNDING * terms.diagonal(dim1=1, dim2=2).sum(1)
