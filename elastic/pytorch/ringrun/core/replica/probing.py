"""The probe of a Replica. Its loop yields a few rows, and then their parts, and replica.backward returns False for each."""

from __future__ import annotations

import contextlib
import dataclasses
import zlib
from collections.abc import Iterator, Mapping
from typing import Any, Callable

import torch

from ..buffers import assign
from ..division.probe import ROWS_INTERACT, Trial, Verdict, sample_gradients, tolerance_for
from ..division.steady import paused, steady
from ..division.terms import Terms, Unknown, terms_of
from ..errors import note
from ..model import Model, is_same
from .session import Piece
from .statistics import FixedStatistics, Layers

MOST_ROWS = 8


@dataclasses.dataclass
class _Outcome:
    """What replica.backward has got in a trial. read is None if the terms are unknown, and stated without weight=."""

    read: Terms | None
    stated: Terms | None
    gradients: list[torch.Tensor]
    why_unknown: str = ""


class SavedBuffers:
    """A copy of the buffers. Caches, which have persistent=False, belong to other attributes, and so stay as they come."""

    def __init__(self, model: Model) -> None:
        self._saved = [
            (each, each.tensor, each.tensor.detach().clone()) for each in model.vectors + model.matrices + model.empty
        ]

    def restore(self) -> None:
        """Undoes what forward passes have changed since."""
        for entry, tensor, value in self._saved:
            entry.owner[entry.key] = tensor
            assign(tensor, value)


class _SavedCaches:
    """The buffers with persistent=False. The first trial fills a true cache, so one that later trials write to is state."""

    def __init__(self, model: Model) -> None:
        persistent = {id(each.tensor) for each in model.vectors + model.matrices + model.empty}
        buffers = [each for module in model.modules() for each in module.buffers(recurse=False)]
        self._first = [(each, each.detach().clone()) for each in buffers if id(each) not in persistent]
        self._filled: list[torch.Tensor] = []

    def note_filled(self) -> None:
        """Is called after the first trial."""
        self._filled = [tensor.detach().clone() for tensor, _ in self._first]

    def restore(self) -> None:
        """Gives those that are state their values from before the trials."""
        for (tensor, first), filled in zip(self._first, self._filled):
            if tensor.shape == first.shape and not is_same(tensor, filled):
                assign(tensor, first)


class Prober:
    """Runs the probes of one process. No other peer takes part.

    Attributes:
        is_in_trial: Whether the script has the rows of a trial.
        ignores_padding: Whether a probe has passed although its parts had another padding than their whole.
    """

    def __init__(self, model: Model, layers: Layers, shares_statistics: bool) -> None:
        self.verdict = Verdict(probes=1)  # a probe can cost four updates, so the second comes only after 64
        self.is_in_trial = False
        self.ignores_padding = False
        self._model = model
        self._layers = layers
        self._shares_statistics = shares_statistics
        self._outcomes: list[_Outcome] = []

    def run(self, piece: Piece, batches: list[Any], reseed: Callable[[], None]) -> Iterator[tuple[Piece, Any]]:
        """Yields the trials for a piece, and updates the verdict. batches has the data for the result of cut."""
        buffers = SavedBuffers(self._model)
        caches = _SavedCaches(self._model)
        statistics = FixedStatistics()
        counts: list[int] = []
        is_coarse = False
        self._outcomes = []

        paddings = [padding_of(data, len(rows)) for rows, data in zip(cut(piece), batches)]
        for rows, data in zip(cut(piece), batches):
            reseed()
            statistics.counts = 0
            with self._trial(len(rows)), self._layers.replaced(statistics.normalise), steady() as mode:
                yield Piece(piece.batch, rows, rows), data
            buffers.restore()
            if not counts:
                caches.note_filled()
            counts.append(statistics.counts)
            is_coarse = is_coarse or mode.is_coarse

        caches.restore()
        weights = self._judge(is_coarse) or []
        if any(weight and padding != paddings[0] for weight, padding in zip(weights, paddings[1:])):
            self.ignores_padding = True

        # Batch norm then sees padding, or other values that are not of a row.
        if self._shares_statistics and counts[0] != sum(counts[1:]) and not self.verdict.objection:
            self.verdict.objection = f"{ROWS_INTERACT} through the padding in batch norm"

    def record(self, piece: Piece, loss: torch.Tensor, weight: float | None) -> None:
        """Is called in place of the backward pass of a trial."""
        value = loss.item()
        outcome = _Outcome(None, None if weight is None else Terms.stated(value, len(piece.rows), weight), [])
        try:
            with paused():
                outcome.read = terms_of(loss, value, len(piece.rows))
        except Unknown as unknown:
            outcome.why_unknown = str(unknown)

        outcome.gradients = sample_gradients(loss, self._model)
        self._outcomes.append(outcome)

    @contextlib.contextmanager
    def _trial(self, rows: int) -> Iterator[None]:
        self.is_in_trial = True
        try:
            yield
        except GeneratorExit:  # the script's exception does not come here, and its traceback does not show the trial
            note(
                f"the loop has ended while it had {rows} rows, with which ringrun tests whether the loss adds up. If the "
                "script needs batches of one size, pass that size as micro_batch_size= to replica.batches, and if it has "
                "that already, pass weight= to replica.backward"
            )
            raise
        finally:
            self.is_in_trial = False

    def _judge(self, is_coarse: bool) -> list[float] | None:
        """Is Verdict.judge for the terms that were read, and for the stated ones, which count if the loss is compiled."""
        outcomes, self._outcomes = self._outcomes, []
        tolerance = tolerance_for(self._model, is_coarse)
        read = [Trial(each.read, each.gradients) for each in outcomes if each.read is not None]
        stated = [Trial(each.stated, each.gradients) for each in outcomes if each.stated is not None]

        if len(read) < len(outcomes) and len(stated) < len(outcomes):
            self.verdict.objection = max(each.why_unknown for each in outcomes)
            return None
        if len(read) < len(outcomes):
            return self.verdict.judge(stated[0], stated[1:], tolerance)

        weights = self.verdict.judge(read[0], read[1:], tolerance)
        if weights and len(stated) == len(outcomes):
            other = Verdict()
            other.judge(stated[0], stated[1:], tolerance)
            self.verdict.kinds.update(other.kinds)
        return weights


def padding_of(data: Any, rows: int) -> int:
    """Returns a hash of the shapes in a collated batch, without the axis of its rows."""
    shapes = []
    waiting = [data]
    while waiting:
        value = waiting.pop()
        if isinstance(value, torch.Tensor) and not value.is_nested:
            shape = list(value.shape)
            if rows in shape:
                shape.remove(rows)
            shapes.append(shape)
        elif isinstance(value, (Mapping, list, tuple)):
            waiting += value.values() if isinstance(value, Mapping) else value
    return zlib.crc32(repr(shapes).encode())


def cut(piece: Piece) -> list[range]:
    """Returns some rows of the batch near a piece, and then their parts.

    A script may lack the memory for more rows than the piece has, and may fail with a single row unless it gets those
    anyway. Small parts differ most from the whole.
    """
    least = min(len(piece.rows), 2)
    count = min(max(len(piece.rows), 2 * least), MOST_ROWS, piece.batch.size)
    start = min(piece.rows.start, piece.batch.size - count)

    edges = [0, 1, count] if count < 4 else [0, 2, count] if count < 6 else [0, 2, 4, count]
    rows = range(start, start + count)
    return [rows, *(rows[low:high] for low, high in zip(edges, edges[1:]))]
