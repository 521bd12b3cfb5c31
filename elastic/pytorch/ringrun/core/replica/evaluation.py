"""A call of Replica.sum or Replica.gather: a function over the batches of a loader, which peers compute in any order."""

from __future__ import annotations

from typing import Any, Callable

import torch
from torch.utils.data import DataLoader

from ..order import Order
from ..seeds import mix
from ..serial import bytes_of
from ..sums import Result, Task
from .reader import Reader, Request, reseed


class Evaluation:
    """Such a call.

    Attributes:
        task: Computes single batches, by their number.
        digest: Is equal on peers with the same batches.
        after_batch: Is called after the function.
    """

    def __init__(self, function: Callable[[Any], Any], loader: DataLoader, seed: int, may_be_empty: bool = False) -> None:
        self._function = function
        self._seed = mix(seed, "sum")
        self._order = Order(loader, seed, sets_epoch=False)
        self._reader = Reader(loader, self._seed)
        self._requests: list[Request] = []  # none for a stream, which is read again
        self._stride = 1  # between the batches that this peer computes
        self.after_batch: Callable[[], None] = lambda: None

        self.digest = 0
        if may_be_empty and not self._order.is_stream and not len(loader):
            self._requests.append(Request(0, range(1), [0]))  # it shows the shape of the results
            self.task = Task(lambda indices: self.compute(*indices), 0, 1)
            return

        batch = None
        while batch is None or not batch.ends_epoch:
            batch = self._order.seek(0, batch.index + 1 if batch else 0)
            self.digest = mix(self.digest, batch.digest())
            if not self._order.is_stream:
                self._requests.append(Request.of(batch, range(batch.size)))
        self.task = Task(lambda indices: self.compute(*indices), batch.index + 1, 1)

    def compute_all(self) -> Any:
        """Returns the total without other peers."""
        return (self.compute_part(0, 1) if self.task.count else self.task.compute_all()).value()

    def compute_part(self, part: int, parts: int) -> Result:
        """Returns the total of every parts-th batch. There must be at least one."""
        total = sum(self.task.compute(index, index + 1).vector() for index in self.part(part, parts))
        return Result(self.task.shape, bytes(bytes_of(total)))

    def part(self, part: int, parts: int) -> range:
        """Returns the numbers of every parts-th batch, and lets the loader's workers prefetch these."""
        self._stride = parts
        return range(part, self.task.count, parts)

    def close(self) -> None:
        """Ends the loader's workers."""
        self._reader.close()
        self._order.close()

    def compute(self, index: int) -> Any:
        """Returns what the function returns for one batch."""
        if self._requests:
            upcoming = (self._requests[i] for i in range(index + self._stride, len(self._requests), self._stride))
            loaded = self._reader.read(self._requests[index], upcoming)
        else:
            batch = self._order.seek(0, index)
            loaded = self._reader.read(Request.of(batch, range(batch.size)), ())

        reseed(self._seed, index)
        with torch.no_grad():
            result = self._function(loaded)
        self.after_batch()
        return result
