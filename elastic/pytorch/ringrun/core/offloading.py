"""The way of gradients from an accelerator to the host, during the backward pass."""

from __future__ import annotations

import threading
from typing import Callable

import torch

from .model import travels_as
from .transfers import Download

# Gets the number of a parameter, its gradient on the host, and the factor that this still needs.
Store = Callable[[int, torch.Tensor, float], None]


class Offloader:
    """Takes the gradients of a model on an accelerator. Those of several passes add up there, and are copied once.

    Attributes:
        sums: The weighted gradients of the earlier passes, by the number of their parameter.
        lock: Must be held during add, since autograd has a thread for each device.
    """

    def __init__(self, total_bytes: int, store: Store) -> None:
        self.sums: dict[int, torch.Tensor] = {}
        self.lock = threading.Lock()
        self._total_bytes = total_bytes
        self._store = store
        self._download: Download | None = None  # during the last pass of a step

    def begin_pass(self, adds: bool, is_last: bool) -> None:
        """adds is whether the pass adds to the earlier ones."""
        if not adds:
            self.sums.clear()
        self._download = Download(self._total_bytes, overlaps=True) if is_last else None

    def add(self, i: int, gradient: torch.Tensor, weight: float) -> None:
        """Takes a dense gradient, on the stream that has computed it."""
        if i in self.sums:
            self.sums[i].add_(gradient, alpha=weight)
            if self._download is not None:
                self._send(i, self.sums.pop(i), 1.0)
        elif self._download is None:
            self.sums[i] = gradient.to(travels_as(gradient)) * weight
        else:
            self._send(i, gradient, weight)

    def end_pass(self) -> None:
        """After the last pass, it returns when all gradients are stored."""
        if self._download is None:
            return

        # These may be of other streams than the present one, so they must live until their copies have ended.
        for i, total in self.sums.items():
            self._send(i, total, 1.0)
        self._download.finish()
        self.sums.clear()

    def _send(self, i: int, gradient: torch.Tensor, weight: float) -> None:
        assert self._download is not None
        self._download.add(gradient, lambda values: self._store(i, values, weight))
