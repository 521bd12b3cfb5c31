"""Divides the batches of an update among the peers, and computes this peer's part."""

from __future__ import annotations

import dataclasses
import functools
import itertools
import math
from collections.abc import Iterable, Iterator
from typing import Any, Callable

import torch

from ...core import ballots
from ...core.division.probe import Verdict
from ...core.division.terms import Terms, Unknown
from ...core.division.weights import weights_of
from ...core.replica.jobs import meeting
from ...core.replica.peer_session import PeerSession
from ...core.replica.reader import reseed_part
from ...core.replica.session import Loss, Piece
from ...core.stepper import Division
from ...core.trials import seed_for_part
from . import merging, rows, values
from .feed import Update
from .merging import Part
from .records import Recorder
from .rows import Findings

LEAST_GAIN = 1.15  # by which rows must shorten the work of the busiest peer


@dataclasses.dataclass
class Work:
    """An update, and how the framework computes it.

    Attributes:
        step: Gets the number of a batch and some of its rows. It returns their loss or None, and the framework's result.
        factor: By what the framework multiplies each loss.
        scaler: Its GradScaler, or None.
        is_last: Whether the training reaches its limit of steps or epochs with this update.
    """

    update: Update
    step: Callable[[int, Any], tuple[Any, Any]]
    factor: float
    scaler: Any
    is_last: bool

    def run(self, seed: int, batch: int, taken: range, is_probe: bool = False) -> tuple[Any, Any]:
        """Calls step for some rows of a batch, with the random numbers of their place in the run."""
        span, whole = self.update.spans[batch], self.update.whole
        data = values.take_rows(self.update.data[batch], len(span), taken)
        first = whole.first + span.start
        reseed_part(seed_for_part(seed), whole.epoch, first, first if is_probe else first + taken.start)
        with torch.enable_grad():
            return self.step(batch, data)


class Attempt:
    """One attempt at an update. Its report has this peer's Parts, and the new Findings if this peer has any."""

    def __init__(self, session: PeerSession, recorder: Recorder, work: Work, seed: int, report: dict[str, Any]) -> None:
        self._session = session
        self._recorder = recorder
        self._work = work
        self._seed = seed
        self._spans = work.update.spans
        self._report = {**report, "parts": []}

    def run(self, division: Division, findings: Findings) -> bool:
        """Returns whether p.grad is the gradient of the whole update."""
        verdict = findings.verdict
        if not division.shares:
            return self._send(range(0), [])

        edges = [0, *(span.stop for span in self._spans)]
        by_batches = _between([edges[i] for i in ballots.cut(len(self._spans), division.shares)])
        by_rows = _between(ballots.cut(edges[-1], division.shares))
        needs_rows = _longest(by_batches, division) > LEAST_GAIN * _longest(by_rows, division)

        if needs_rows and not verdict.objection:
            # Without a last probe, a run whose rows have come to affect each other could end as if it were right.
            if self._session.progress.steps >= verdict.due or self._work.is_last:
                idlest = min(reversed(range(len(by_batches))), key=lambda rank: len(by_batches[rank]))
                if division.rank == idlest:
                    self._probe(findings)
            elif verdict.kinds and (outcome := self._run_rows(by_rows[division.rank], verdict)) is not None:
                return outcome

        mine = by_batches[division.rank]
        return self._send(mine, itertools.starmap(self._forward, self._pieces(mine)))

    def _probe(self, findings: Findings) -> None:
        session = self._session
        batch = max(range(len(self._spans)), key=lambda i: len(self._spans[i]))
        compute = functools.partial(self._forward, batch, is_probe=True)
        found = rows.probe(findings, session.model, compute, len(self._spans[batch]), session.progress.steps)
        self._report["findings"] = dataclasses.asdict(found)

    def _run_rows(self, mine: range, verdict: Verdict) -> bool | None:
        """Is like run, but returns None on all peers if the losses turn out not to add up."""
        pieces = list(self._pieces(mine))
        cut = [(batch, taken) for batch, taken in pieces if len(taken) < len(self._spans[batch])]
        whole = [piece for piece in pieces if piece not in cut]

        # The weight of a mean depends on the counts of the other parts, which only their forward passes show.
        try:
            computed = list(itertools.starmap(self._forward, cut))
            found = [
                (part.batch, part.rows.start, dataclasses.asdict(rows.read_terms(loss, part))) for loss, part in computed
            ]
        except (values.NoRows, Unknown) as objection:
            self._report["findings"] = dataclasses.asdict(Findings(Verdict(objection=str(objection))))
            found = None
        everybody = self._session.jobs.exchange(meeting("terms"), found)
        if everybody is None:
            return self._send(range(0), [])

        weights = None if None in everybody else _weigh(itertools.chain(*everybody), verdict)
        if weights is None:
            self._report["wants_probe"] = True
            return None
        for _, part in computed:
            part.weight = weights[part.batch, part.rows.start]
        return self._send(mine, itertools.chain(computed, itertools.starmap(self._forward, whole)))

    def _pieces(self, mine: range) -> Iterator[tuple[int, range]]:
        """Yields the batches that have some of these rows of the update, each with its own numbers for them."""
        for batch, span in enumerate(self._spans):
            if taken := range(max(mine.start, span.start) - span.start, min(mine.stop, span.stop) - span.start):
                yield batch, taken

    def _forward(self, batch: int, taken: range, is_probe: bool = False) -> tuple[Any, Part]:
        loss, record = self._recorder.record(lambda: self._work.run(self._seed, batch, taken, is_probe))
        if record is None:
            self._report["obstacle"] = self._recorder.obstacle

        counts = merging.counts_of(self._work.update.data[batch], taken)
        return loss, Part(batch, taken, value_of(loss), record, counts)

    def _send(self, mine: range, computed: Iterable[tuple[Any, Part]]) -> bool:
        """Runs the backward passes. The session needs to know only how many of this peer's rows each has."""
        whole = self._work.update.whole
        nothing = torch.zeros((), requires_grad=True)
        scaler = self._work.scaler
        scale = 1.0 if scaler is None else scaler.get_scale()

        if not mine:
            return self._session.backward(Piece(whole, mine, mine), Loss(nothing, 0.0, 0, scale, report=self._dump_report()))

        start = mine.start
        for loss, part in computed:
            self._report["parts"].append(vars(part))
            piece = Piece(whole, range(start, start + len(part.rows)), mine)
            start = piece.rows.stop

            weight = part.weight * self._work.factor
            tensor = nothing if loss is None else loss * (weight * scale)
            value = part.loss * weight
            factor = whole.size / len(part.rows)  # undoes the session's own mean over rows
            report = self._dump_report() if piece.is_last else None
            if self._session.backward(piece, Loss(tensor, value, len(part.rows), scale, factor, report)):
                return True
        return False

    def _dump_report(self) -> bytes:
        return values.dumps(self._report)


def value_of(loss: torch.Tensor | None) -> float:
    """Returns what a step adds to the loss of its update."""
    return 0.0 if loss is None else float(loss.item())


def _between(edges: list[int]) -> list[range]:
    return list(map(range, edges, edges[1:]))


def _longest(parts: list[range], division: Division) -> float:
    return max(len(part) / (share or math.inf) for part, share in zip(parts, division.shares))


def _weigh(entries: Iterable[Any], verdict: Verdict) -> dict[tuple[int, int], float] | None:
    """Returns the weight of each part by its batch and first row, or None if a loss is unlike those that were probed."""
    found: dict[tuple[int, int], float] = {}
    for batch, group in itertools.groupby(entries, key=lambda entry: entry[0]):
        parts = {(batch, start): Terms.from_dict(fields) for _, start, fields in group}
        losses = list(parts.values())
        kind = verdict.kinds.get(losses[0].pattern)
        weights = None if kind is None else weights_of(losses, kind)
        if weights is None or not all(weights):  # a part without items would log NaN
            return None
        found.update(zip(parts, weights))
    return found
