"""Brings the loader of a Replica to the run's batch, also in a process that has not seen the earlier ones.

The script's state may steer its sampler or its stream. So a process draws an epoch only once it has the run's state, or
checks afterwards that the state has made no difference.

Progress.order has these keys, which older checkpoints lack:

    trail   Batch.trail of the batch that was last attempted
    epoch   the last epoch that has begun, if the samplers hold declared state
    state   that state as it was then, since a sampler draws ahead and training may have changed it since
"""

from __future__ import annotations

from typing import Any

import torch
from torch.utils.data import DataLoader

from ..errors import refusal
from ..order import CHUNK, SAME_BATCHES, Batch, Order, are_alike
from . import steering
from .session import Progress, Session

# A trail covers one row of each batch. With fewer batches than these it proves little, and reading them is quick.
SHORT_TRAIL = 64

MOST_TRIALS = 8  # changes within an epoch that a sampler must ignore, before it is taken to ignore all


class TrainingOrder(Order):
    """The Order of Replica.batches. state has the objects that the script has declared, by name."""

    def __init__(self, loader: DataLoader, seed: int, state: dict[str, Any]) -> None:
        super().__init__(loader, seed)
        self._state = state
        self._steering: steering.Steering | None = None  # of the present epoch
        self._trials = 0
        self._unchecked_epoch: int | None = None  # one in which the stream was read without the run's state
        self._keeps_state = self.is_stream and not loader.num_workers  # workers read a new copy in each epoch

    def approach(self, epoch: int, index: int) -> None:
        # Only the first epoch begins with the state that every process starts with.
        if not self.is_stream and epoch == 0:
            self._read_to(epoch, index)
        elif not self.is_stream:
            self._pass_epochs(before=epoch)
        elif epoch == 0 or index >= SHORT_TRAIL:
            self._unchecked_epoch = epoch
            self._read_to(epoch, index)
        elif index == 0 and self._keeps_state:
            self._last_batch(epoch - 1)

    def begin_epoch(self, session: Session) -> None:
        """Begins the run's epoch if the samplers hold declared state. In a new epoch they may change that state."""
        progress = session.progress
        if progress.epoch == self._epoch:
            return
        self._steering = None
        if not self._held_state():
            return

        present = self._dump(session)
        self._pass_epochs(before=progress.epoch)
        if progress.order.get("epoch") == progress.epoch:
            self._load(session, progress.order["state"])
            self._read_to(progress.epoch, progress.index)
            self._load(session, present)
        else:
            self._load(session, present)
            self._start(progress.epoch)
            progress.order.update(epoch=progress.epoch, state=present)

    def next_batch(self, session: Session) -> Batch:
        """Returns the batch at the run's position, or refuses a loader that has led there by other batches."""
        progress = session.progress
        self.begin_epoch(session)
        if self.is_stream and progress.epoch > max(self._epoch, 0):
            self._check_next_epoch(progress)

        batch = self._read_to(progress.epoch, progress.index)
        is_right = batch.index == progress.index and batch.follows(progress.signature)
        if self._unchecked_epoch == progress.epoch:
            is_right = is_right and progress.order.get("trail") in (batch.trail, batch.previous_trail)
            self._unchecked_epoch = None

        if not is_right:  # the batches may depend on the state, which this process now has
            self._start(progress.epoch)
            batch = self.seek(progress.epoch, progress.index)
            if not batch.follows(progress.signature):
                raise refusal(f"the loader yields other batches than the run has trained on: {SAME_BATCHES}")

        if batch.ends_epoch or batch.index & (batch.index - 1) == 0:
            self._check_steering()
        is_watched = not self._is_stateless and not self.is_stream and self._trials < MOST_TRIALS
        if is_watched and self._steering is None and self._held_state():
            self._steering = steering.Steering(self._samplers, self._state, session.model)
        progress.order["trail"] = batch.trail
        return batch

    # Streams.

    def _check_next_epoch(self, progress: Progress) -> None:
        """Refuses a stream that would begin an epoch without what it has kept from the earlier ones."""
        # Within an epoch, the batch before the run's shows whether the stream is in the right place.
        previous = progress.epoch - 1
        if progress.index or not self._keeps_state or are_alike(self._last_batch(previous).signature, progress.signature):
            return

        # The script may have changed the stream since that epoch, which is its right. Two readings then still agree.
        trails = set()
        for _ in range(2):
            self._start(previous)
            trails.add(self._last_batch(previous).trail)
        if len(trails) > 1:
            raise refusal(
                f"{type(self._loader.dataset).__name__} yields other rows each time that it is read, so this process cannot "
                f"continue it at epoch {progress.epoch}: give it a method set_epoch, and compute its position and its seed "
                "from that epoch"
            )

    # Samplers.

    def _draw(self) -> None:
        """Keeps the changes that a sampler makes to its own state apart from those of training."""
        if self._steering is None:
            super()._draw()
            return

        self._check_steering()
        super()._draw()
        if self._steering is not None:
            self._steering.accept()

    def _check_steering(self) -> None:
        """Refuses a sampler that would have followed a change within its epoch, after ringrun has drawn its indices."""
        if self._steering is None or (earlier := self._steering.take_change()) is None:
            return
        if self._steering.is_followed(earlier, self._loader):
            raise refusal(
                f"{', '.join(self._held_state())} changes within an epoch, and the sampler may follow that at once, but "
                f"ringrun draws {CHUNK} indices ahead: change it only when replica.ends_epoch is true, or let the sampler "
                "draw all indices of an epoch when that begins"
            )

        self._trials += 1
        if self._trials == MOST_TRIALS:
            self._steering = None

    def _held_state(self) -> dict[str, Any]:
        return steering.held_by(self._samplers, self._state)

    def _dump(self, session: Session) -> torch.Tensor:
        return steering.dump(self._held_state(), session.model.weights())

    def _load(self, session: Session, packed: torch.Tensor) -> None:
        steering.load(self._held_state(), session.model.weights(), packed)
