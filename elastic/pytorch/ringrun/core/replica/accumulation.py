"""The gradient of this process's rows of a batch, for an update that needs no other peer."""

from __future__ import annotations

import math

import torch

from ..hooks import Hooks
from ..model import Model


class Accumulation:
    """Adds up micro-batches. The gradients stay where torch keeps them."""

    def __init__(self, model: Model) -> None:
        self._parameters = model.trained + model.frozen
        self._hooks = Hooks(model)
        self._sums: dict[int, torch.Tensor] = {}  # kept apart from p.grad, which the script may zero for each piece
        self._expected = 0.0  # the amount of all pieces, judging by the first
        self._amount = 0.0
        self._loss = 0.0

    def add(self, loss: torch.Tensor, value: float, amount: float, factor: float, rows: range, part: range) -> float | None:
        """Runs the backward pass for some rows of a part. After the last, it sets p.grad and returns the mean loss.

        value, amount and factor are as in Loss.
        """
        if amount and rows == part and factor == 1:
            loss.backward()
            return value

        if rows.start == part.start:
            self._expected = 0.0
            self._amount = 0.0
            self._loss = 0.0
        if amount:
            self._expected = self._expected or amount / len(rows) * len(part)
            self._backward(loss * (factor * amount / self._expected))
            self._amount += amount
            self._loss += factor * value * amount
        if rows.stop != part.stop:
            return None
        if not self._amount:
            return math.nan

        sums, self._sums = self._sums, {}
        for i, gradient in sums.items():
            gradient.mul_(self._expected / self._amount)
            if i not in self._hooks.hooked:
                self._parameters[i].grad = gradient
        if hooked := sorted(self._hooks.hooked & sums.keys(), reverse=True):
            self._hooks.feed({i: sums[i] for i in hooked})
        return self._loss / self._amount

    def _backward(self, loss: torch.Tensor) -> None:
        for i, gradient in self._sums.items():
            self._parameters[i].grad = gradient
        with self._hooks.suspended():  # as with peers, they get the gradient of all pieces
            loss.backward()

        self._sums = {i: p.grad for i, p in enumerate(self._parameters) if p.grad is not None}
        for p in self._parameters:
            p.grad = None
