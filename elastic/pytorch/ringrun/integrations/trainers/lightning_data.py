"""Leads the training batches of Lightning through a Run."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from .feed import Update, draw_as_iterator
from .run import Run


class Unread:
    """A loader with its length, but without batches."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __len__(self) -> int:
        return len(self._loader)

    def __iter__(self) -> Iterator[Any]:
        return iter(())


class Fetcher:
    """Stands for Lightning's fetcher of training batches, and has its attributes fetched and done."""

    def __init__(self, joined: Run, trainer: Any) -> None:
        self._run = joined
        self._trainer = trainer
        self.update: Update | None = None
        self.reset()

    def reset(self) -> None:
        """Is called when an epoch begins."""
        self.fetched = 0
        self.done = False
        self._waiting: list[Any] = []

    def __iter__(self) -> Fetcher:
        loader = self._trainer.train_dataloader
        if not loader.persistent_workers:
            draw_as_iterator(loader)
        return self

    def __next__(self) -> tuple[Any, int, int]:
        if self.done or self.fetched >= self._trainer.num_training_batches:
            raise StopIteration
        if self.update is None or not self._waiting:
            accumulation = self._trainer.accumulate_grad_batches
            self.update = self._run.fetch(
                self._trainer.current_epoch, self.fetched, accumulation - self.fetched % accumulation
            )
            self._waiting = list(self.update.data)

        self.fetched += 1
        self.done = self.update.whole.ends_epoch and len(self._waiting) == 1
        return self._waiting.pop(0), self.fetched - 1, 0
