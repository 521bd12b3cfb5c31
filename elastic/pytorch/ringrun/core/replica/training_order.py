"""Brings the loader of a Replica to the run's batch, also in a process that has not seen the earlier ones.

The script's state may steer its sampler or its stream. So a process draws an epoch only once it has the run's state, or
checks afterwards that the state has made no difference.

Progress.order has these keys, which older checkpoints lack:

    trail   Batch.trail of the batch that was last attempted
    epoch   the last epoch that has begun, if the samplers hold declared state
    state   that state as it was then, since a sampler draws ahead and training may have changed it since
"""

from __future__ import annotations

import io
import zlib
from typing import Any

import torch
from torch.utils.data import DataLoader

from .. import serial
from ..errors import note_once, refusal
from ..order import CHUNK, SAME_BATCHES, Batch, Order, are_alike
from ..state.storable import SCALARS, Decoder, Encoder
from .session import Progress, Session

# A trail covers one row of each batch. With fewer batches than these it proves little, and reading them is quick.
SHORT_TRAIL = 64


class TrainingOrder(Order):
    """The Order of Replica.batches. state has the objects that the script has declared, by name."""

    def __init__(self, loader: DataLoader, seed: int, state: dict[str, Any]) -> None:
        super().__init__(loader, seed)
        self._state = state
        self._first_digest = -1, 0  # an epoch, and a hash of the samplers' declared state when it was first seen
        self._unchecked_epoch: int | None = None  # one in which the stream was read without the run's state
        self._follows_others = False  # whether other peers had trained when this process came
        self._keeps_state = self.is_stream and not loader.num_workers  # workers read a new copy in each epoch

    def approach(self, epoch: int, index: int) -> None:
        self._follows_others = True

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
        if progress.epoch == self._epoch or not self._held_state():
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

        if not self._is_stateless and not self.is_stream and (batch.ends_epoch or batch.index & (batch.index - 1) == 0):
            self._note_late_changes(session)
        progress.order["trail"] = batch.trail
        return batch

    # Streams.

    def _check_next_epoch(self, progress: Progress) -> None:
        """Reports a stream that would begin an epoch without what it has kept from the earlier ones."""
        name = type(self._loader.dataset).__name__
        if self._loader.persistent_workers and not hasattr(self._loader.dataset, "set_epoch"):
            note_once(
                f"each epoch of a stream has new workers, even with persistent_workers, so {name} keeps nothing from the "
                "last one: if it counts its epochs or has its own random generator, give it a method set_epoch"
            )

        # Within an epoch, the batch before the run's shows whether the stream is in the right place.
        previous = progress.epoch - 1
        if progress.index or not self._keeps_state or are_alike(self._last_batch(previous).signature, progress.signature):
            return

        # The script may have changed the stream since that epoch, which is its right. Two readings then still agree.
        trails = set()
        for _ in range(2):
            self._start(previous)
            trails.add(self._last_batch(previous).trail)
        if len(trails) == 1:
            return

        # The peers of a resumed run have read their streams equally often. A newcomer has not, and would get other batches.
        cause = f"{name} yields other rows each time that it is read"
        remedy = "give it a method set_epoch, and compute its position and its seed from that epoch"
        if self._follows_others:
            raise refusal(f"{cause}, so this process cannot continue it at epoch {progress.epoch}: {remedy}")
        note_once(f"{cause}, so the resumed run gets other batches than an uninterrupted one: {remedy}")

    # Samplers.

    def _note_late_changes(self, session: Session) -> None:
        """Writes a note if training changes a sampler's state within an epoch. Under torch it might follow at once."""
        names = ", ".join(self._held_state())
        if not names:
            return

        digest = self._epoch, zlib.crc32(serial.bytes_of(self._dump(session)))
        if self._first_digest[0] != self._epoch:
            self._first_digest = digest
        if self._first_digest != digest:
            note_once(
                f"{names} changes within an epoch, but ringrun draws {CHUNK} indices ahead: "
                "if the sampler is to follow that at once, let it end its epoch where the state changes"
            )

    def _held_state(self) -> dict[str, Any]:
        """Returns the declared objects, and the items of declared dicts, that are samplers or attributes of one."""
        held = set()
        for sampler in self._samplers:
            for value in (sampler, *getattr(sampler, "__dict__", {}).values()):
                if not isinstance(value, (*SCALARS, torch.nn.Module)):
                    held.add(id(value))

        found = {}
        for name, declared in self._state.items():
            if id(declared) in held:
                found[name] = declared
            elif isinstance(declared, dict) and (items := {k: v for k, v in declared.items() if id(v) in held}):
                found[name] = items
        return found

    def _dump(self, session: Session) -> torch.Tensor:
        encoder = Encoder(session.model.weights())
        parts = {name: encoder.encode(_content(held), name) for name, held in self._held_state().items()}
        return torch.frombuffer(bytearray().join(serial.pack({"parts": parts}, encoder.tensors)), dtype=torch.uint8)

    def _load(self, session: Session, packed: torch.Tensor) -> None:
        if torch.equal(packed, self._dump(session)):
            return

        state = serial.receive(io.BytesIO(serial.bytes_of(packed)), len(packed))
        for name, held in self._held_state().items():
            if name not in state.head["parts"]:
                continue
            decoder = Decoder(state.tensors, session.model.weights(), in_place=isinstance(held, dict))
            content = decoder.decode(state.head["parts"][name], _content(held))
            if isinstance(held, dict):
                held.clear()
                held.update(content)
            else:
                held.load_state_dict(content)


def _content(held: Any) -> Any:
    return dict(held) if isinstance(held, dict) else held.state_dict()
