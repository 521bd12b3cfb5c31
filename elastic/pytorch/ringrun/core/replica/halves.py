"""A run of ringrun check that finds out why training depends on the size of the micro-batches.

In each step it computes some rows as one micro-batch, and then again in two halves. If the loss is a sum or a mean of
terms that each have one row, the gradient of the whole is a weighted sum of those of the halves. A difference is then
a fault of the script's weights. For a loss that compares rows or draws noise, no weights would help.
"""

from __future__ import annotations

from collections.abc import Iterable

import torch

from ..trials import leave_sign, remove_sign
from .session import Loss, Piece

SIGN = "no-weights-help"  # see run.go of the check
SAMPLE = 4096  # about this many elements of a larger gradient are compared

# If the best weights leave more than this part of the difference, it has another cause. Rounding leaves far less.
MOST_LEFT = 0.2


def _half(piece_size: int, batch_size: int) -> int:
    """Returns the rows of a half. As in the trial, small micro-batches are doubled, and others halved."""
    return min(piece_size if piece_size < 4 else piece_size // 2, batch_size // 4)


def cut(micro_batch_size: int, batch_size: int) -> list[range]:
    """Returns the rows for which the micro-batches of a batch count: the whole, its halves, and the rest as usual."""
    half = _half(micro_batch_size, batch_size)
    starts = [0, 2 * half, 3 * half] if half else []
    starts += range(4 * half, batch_size, micro_batch_size)
    return [range(start, stop) for start, stop in zip(starts, starts[1:] + [batch_size])]


def rows_to_read(piece: Piece, micro_batch_size: int) -> range:
    """Returns the rows that a piece of cut is given. The halves get those of the whole, in place of their own."""
    whole = 2 * _half(micro_batch_size, piece.batch.size)
    if whole <= piece.rows.start < 2 * whole:
        return range(piece.rows.start - whole, piece.rows.stop - whole)
    return piece.rows


class Comparison:
    """Compares the gradients of the whole and its halves, and keeps the sign up to date with all steps so far."""

    def __init__(self) -> None:
        self._gradients: list[torch.Tensor] = []  # of this step, times their weights
        self._difference = 0.0  # squared, with the script's weights
        self._left = 0.0  # squared, with the best weights

    def add(self, piece: Piece, loss: Loss, parameters: Iterable[torch.Tensor]) -> None:
        """Is called for each piece of cut, before its backward pass."""
        if piece.is_first:
            self._gradients = []
        if len(self._gradients) == 3 or piece.batch.size < 4 or not loss.tensor.requires_grad:
            return

        self._gradients.append(loss.amount / loss.scale * _sample_gradient(loss.tensor, list(parameters)))
        if len(self._gradients) == 3 and all(each.isfinite().all() for each in self._gradients):
            self._judge(self._gradients[0], torch.stack(self._gradients[1:], dim=1))

    def _judge(self, whole: torch.Tensor, halves: torch.Tensor) -> None:
        best_weights = torch.linalg.pinv(halves) @ whole
        self._left += float((whole - halves @ best_weights).square().sum())
        self._difference += float((whole - halves.sum(dim=1)).square().sum())

        if self._left > MOST_LEFT**2 * self._difference:
            leave_sign(SIGN)
        else:
            remove_sign(SIGN)


def _sample_gradient(loss: torch.Tensor, parameters: list[torch.Tensor]) -> torch.Tensor:
    """Returns some elements of each parameter's gradient, and keeps the graph for the real backward pass."""
    loss.backward(retain_graph=True)  # autograd.grad would fail with reentrant checkpointing

    samples = []
    for p in parameters:
        gradient = torch.zeros_like(p) if p.grad is None else p.grad.to_dense()
        samples.append(gradient.flatten()[:: 1 + p.numel() // SAMPLE].cpu().double())
        p.grad = None
    return torch.cat(samples)
