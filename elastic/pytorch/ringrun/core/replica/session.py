"""The updates of a script that has declared its state. A LoneSession trains alone, and a PeerSession in a run.

    enter ─▶ begin ─▶ backward for each piece ─┬─ True: the script updates ─▶ begin, or end
               ▲                               │
               └──────────── False ────────────┘

The state changes only between True and the next begin or end. The peer reads and replaces it only outside of that span, so
it always sees the state after a whole update, and a step is repeated without a copy of it.
"""

from __future__ import annotations

import dataclasses
import math
from typing import Any, Callable

import torch

from ..ballots import Flag
from ..errors import Error, refusal
from ..order import Batch, Order
from ..state.declared import Declared, differing
from ..state.inventory import listed
from ..stepper import Division
from ..sums import Result, add_up
from . import gathering
from .accumulation import Accumulation
from .batch_rows import BatchRows
from .evaluation import Evaluation
from .statistics import SharedStatistics
from .whole_batches import WholeBatches

WATCHED_STEPS = 3  # the first steps of a process, in which it looks for changes outside of the update
CHECK_EVERY = 100  # updates

INSIDE_IF = "inside `if replica.backward(loss):`"

UNLIKE_SUMS = (
    "sums= has different shapes or types in the micro-batches of one update: pass sums over the rows, "
    "with the same keys and sizes, as from bincount(…, minlength=classes)"
)


@dataclasses.dataclass
class Progress:
    """How far the run has come.

    Attributes:
        epoch, index: The position of the next global batch.
        order: What another process needs to draw the same batches.
        loss, signature: Those of the last one.
        unit: The items, such as tokens, that each of its rows had on average.
        has_stopped: Whether the script has left its loop by break.
        room_for_sums: The bytes of sums= that travel with the gradients, which is the most that any update has had.
    """

    steps: int = 0
    epoch: int = 0
    index: int = 0
    order: dict[str, Any] = dataclasses.field(default_factory=dict)
    loss: float = math.nan
    signature: list[list[float]] = dataclasses.field(default_factory=list)
    unit: float = 1.0
    has_stopped: bool = False
    room_for_sums: int = 0


@dataclasses.dataclass
class Piece:
    """A micro-batch.

    Attributes:
        rows: Those of the global batch that it has. It is empty if the micro-batch does not count.
        part: The rows of all micro-batches of this peer.
        is_cut: Whether the batch has several micro-batches that count, on all peers together.
    """

    batch: Batch
    rows: range
    part: range
    is_cut: bool = False

    @property
    def is_first(self) -> bool:
        return self.rows.start == self.part.start

    @property
    def is_last(self) -> bool:
        return self.rows.stop == self.part.stop


@dataclasses.dataclass
class Loss:
    """The loss of a micro-batch.

    Attributes:
        tensor: What the backward pass begins at, which is value times scale.
        amount: The number of items that value is the mean of.
        factor: Multiplies value and its gradient, without changing how the backward pass rounds.
        report: For a PeerSession. All peers get those of the last pieces before they update. All pass one, or none does.
        sums, rows: What the script adds up over the global batch, and what it gathers.
        flags, signature: For the ballot; see WholeBatches.
        statistics: The exchanges of batch norm, which the backward pass continues.
    """

    tensor: torch.Tensor
    value: float
    amount: float
    scale: float
    factor: float = 1.0
    report: bytes | None = None
    sums: Result = dataclasses.field(default_factory=Result)
    rows: Any = None
    flags: Flag = Flag(0)
    signature: int = 0
    statistics: SharedStatistics | None = None


class Session:
    """The order of these calls, and the checks that a script keeps to it.

    Attributes:
        is_updating: Whether backward has returned True, and the update is not committed.
        has_ended: Whether the script has left its loop.
        is_torn: Whether the state may be other than that of a whole update, so that it must not be saved.
        failure: What has ended the loop too early. A script that catches it must not look finished.
        where_to_update: Completes the advice "change it only".
        how_to_add_losses: The advice for a script with a backward pass of its own.
        sums: The total of Loss.sums over this peer's pieces so far. In an update, that over the global batch.
        rows: Loss.rows, likewise.
    """

    takes_local_steps = False
    may_lack_data = False

    def __init__(self, declared: Declared) -> None:
        self.declared = declared
        self.model = declared.model
        self.progress = Progress()
        self.is_updating = False
        self.has_ended = False
        self.is_torn = False
        self.failure: Error | None = None
        self.where_to_update = INSIDE_IF
        self.how_to_add_losses = (
            "add the losses up for replica.backward, or use torch.autograd.grad. For a GAN, pass turns=2 to replica.batches"
        )
        self.sums = Result()
        self.rows = BatchRows()
        self.whole_batches = WholeBatches()

        self._groups = len(declared.groups())
        self._attempts = 0
        self._stops_run = True  # a break belongs to the state, so that it ends the loops of later peers too
        self._unchanged: dict[str, int] | None = None  # the digests that the state must have until the next update
        self._amount = 0.0  # of this peer's pieces so far
        declared.digests()

    def enter(self, order: Order) -> None:
        """Takes the state of the run."""

    def begin(self) -> Division:
        """Commits the last update, and begins an attempt at the next. This may replace the state and the progress."""
        self.check_unchanged()
        self._end_update(is_last=False)
        division = self._synchronise(is_last=False)

        self._attempts += 1
        self._amount = 0.0
        is_watched = self._attempts <= WATCHED_STEPS or self.progress.steps % CHECK_EVERY == 0
        self._unchanged = self.declared.fixed_digests() if is_watched else None
        self.declared.has_entered = True
        self.declared.supplement.before_forward(is_watched)
        return division

    def check_unchanged(self) -> None:
        """Refuses a script that changes its state in code that may be repeated."""
        if self._unchanged is None:
            return
        if names := differing(self._unchanged, self.declared.fixed_digests()):
            self.is_torn = True
            raise refusal(
                f"{listed(names)} has changed outside of an update, in code that runs for every micro-batch and may be "
                f"repeated: change it only {self.where_to_update}"
            )

    def backward(self, piece: Piece, loss: Loss) -> bool:
        """Adds the gradient of a piece, and returns whether p.grad is that of the global batch."""
        self.drop_stray_gradients()
        if piece.is_last:
            self.declared.supplement.after_forward()
            self._check_restored()
            self.check_unchanged()

        self._amount += loss.amount
        if piece.is_first:
            self.sums = loss.sums if piece.rows else loss.sums.zeros()
            self.rows = BatchRows()
        else:
            self._add_sums(loss.sums)
        self.rows.add(loss.rows, counts=bool(piece.rows))

        mean = self._accumulate(piece, loss)
        if mean is None:
            if piece.is_last:  # a script that lacks the if is about to update
                self._unchanged = self.declared.fixed_digests()
            return False

        batch = piece.batch
        progress = self.progress
        progress.steps += 1
        progress.epoch, progress.index = (batch.epoch + 1, 0) if batch.ends_epoch else (batch.epoch, batch.index + 1)
        progress.loss = mean
        progress.signature = batch.signature

        self.is_updating = True
        self._unchanged = None
        return True

    def before_step(self) -> None:
        """Is called before the step of a declared optimizer."""
        if not self.is_updating and not self.has_ended:
            raise refusal(f"the optimizer's step belongs {self.where_to_update}")

    def clip(self, max_norm: float) -> float:
        """Clips the gradient of all parameters, and returns its 2-norm before that. max_norm may be infinite.

        p.grad need not show the result, so the optimizers must then be stepped through step.
        """
        return float(torch.nn.utils.clip_grad_norm_(list(self.model.names), max_norm))

    def step(self, optimizer: torch.optim.Optimizer) -> None:
        """Makes the step of an optimizer."""
        optimizer.step()

    def after_step(self) -> None:
        """Is called when all optimizers have stepped, if the loop can tell."""

    def after_attempt(self) -> None:
        """Is called when the script is done with a batch. This may return to an earlier state and progress."""

    def clear_gradients(self) -> None:
        """Sets every p.grad to None."""
        for p in self.model.names:
            p.grad = None

    def end(self) -> None:
        """Commits the last update, when the loop has reached its limit."""
        self._check_restored()
        if self.is_updating:
            self._end_update(is_last=True)
            self._synchronise(is_last=True)
        self.has_ended = True

    def interrupt(self) -> None:
        """Is called when the script drops its loop. That looks the same for a break and for an exception."""
        self.has_ended = True
        self.progress.has_stopped = self.is_updating and self._stops_run

    def sum(self, evaluation: Evaluation) -> Any:
        """Returns the total of an evaluation."""
        return evaluation.compute_all()

    def gather(self, evaluation: Evaluation) -> list[Any]:
        """Returns the result of each batch of an evaluation."""
        return gathering.alone(evaluation)

    def save(self, write: Callable[[], object]) -> None:
        """Returns when a peer has called write."""
        write()

    def gather_in_pass(self, mine: bytes) -> list[bytes] | None:
        """Returns the bytes of all peers before their gradients are averaged, or None if they cannot be reached."""
        return [mine]

    def _add_sums(self, sums: Result) -> None:
        if sums.shape != self.sums.shape:
            raise refusal(UNLIKE_SUMS)
        if sums.numbers:
            self.sums = add_up([self.sums, sums])

    def drop_stray_gradients(self) -> None:
        """Sets every p.grad to None, and refuses one that the script's own backward pass has computed."""
        for p, name in self.model.names.items():
            if p.grad is not None and p.grad.to_dense().any():
                raise refusal(
                    f"{name} has a gradient from the script's own backward pass, which would not be averaged: "
                    + self.how_to_add_losses
                )
            p.grad = None

    def _check_restored(self) -> None:
        try:
            self.declared.supplement.check_restored()
        except Error:
            self.is_torn = True
            raise

    def _end_update(self, is_last: bool) -> None:
        self.clear_gradients()
        if len(self.declared.groups()) != self._groups:
            raise refusal(
                "a parameter group was added during training, which a new peer would lack: "
                "create all groups before the loop, and freeze parameters with requires_grad_(False)"
            )

        supplement = self.declared.supplement
        supplement.inventory.check()
        if not is_last:
            supplement.inventory.check_resumable()

        if self.is_updating and self._is_checked(is_last):
            supplement.inventory.note_changes()
            supplement.compare(self._exchange, self.dismiss)
            self._compare(self.declared.digests())

    def _is_checked(self, is_last: bool) -> bool:
        """Returns whether the peers compare their states after the present update."""
        steps = self.progress.steps
        is_power_of_two = steps & (steps - 1) == 0
        return is_last or is_power_of_two or steps % CHECK_EVERY == 0 or self.progress.index == 0

    # What differs with peers.

    def dismiss(self, values: list[Any], difference: Callable[[Any, Any], str]) -> bool:
        """Refuses a value that differs from those of the other peers. Returns whether other peers leave."""
        return False

    def _compare(self, digests: dict[str, int]) -> None:
        """Refuses a state that differs between the peers."""

    def _exchange(self, topic: str, value: Any) -> list[Any] | None:
        """Returns the values of all peers, or None if they cannot be reached."""
        return [value]

    def _synchronise(self, is_last: bool) -> Division:
        """Commits or abandons the last attempt, and returns how the next batch is divided."""
        raise NotImplementedError

    def _accumulate(self, piece: Piece, loss: Loss) -> float | None:
        """Runs a backward pass. Returns the loss of the global batch if p.grad is its gradient."""
        raise NotImplementedError


class LoneSession(Session):
    """A Session without peers. Weights and gradients stay where torch keeps them."""

    def __init__(self, declared: Declared) -> None:
        super().__init__(declared)
        self._accumulation = Accumulation(self.model)

    def _synchronise(self, is_last: bool) -> Division:
        self.is_updating = False
        return Division(0, (1,))

    def _accumulate(self, piece: Piece, loss: Loss) -> float | None:
        return self._accumulation.add(loss.tensor, loss.value, loss.amount, loss.factor, piece.rows, piece.part)
