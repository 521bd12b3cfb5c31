"""Divides an evaluation. The peers read some batches ahead of the framework, compute one each, and exchange the records."""

from __future__ import annotations

import functools
from collections.abc import Iterator
from typing import Any, Callable

from ...core.replica.reader import reseed
from ...core.seeds import seeded
from .records import Record
from .run import Run


class Evaluation:
    """Stands for the loader of one evaluation, and has its attributes.

    Args:
        source: The iterator of that loader.
        flag: The attribute by which the loader shows that it has returned its last batch.
        step: Computes what source returns, without changing it.
    """

    def __init__(self, run: Run, loader: Any, source: Iterator[Any], flag: str, step: Callable[[Any], Any]) -> None:
        self._run = run
        self._source = source
        self._loader = loader
        self._flag = flag
        self._step = step
        self._is_divided = run.peers > 1
        self._window: list[tuple[Any, bool, Record]] = []  # each batch, whether it is the last, and its record
        self._record: Record = None
        self._index = -1
        self._has_written = False  # a step of the last window

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def __len__(self) -> int:
        return len(self._loader)

    def __iter__(self) -> Evaluation:
        return self

    def __next__(self) -> Any:
        self._index += 1
        if not self._window:
            self._read_ahead()
        if not self._window:
            raise StopIteration

        batch, is_last, self._record = self._window.pop(0)
        setattr(self._loader, self._flag, is_last)
        return batch

    def result(self, step: Callable[[], Any]) -> Any:
        """Returns the result for the present batch. step computes it, unless a peer has done so."""
        record, self._record = self._record, None
        return self._seeded(self._index, step) if record is None else self._run.recorder.replay(record)

    def _read_ahead(self) -> None:
        batches = []
        ends = []
        for batch in self._source:
            batches.append(batch)
            ends.append(getattr(self._loader, self._flag, False))
            if ends[-1] or len(batches) == self._run.peers or not self._is_divided:
                break

        records = self._divide(batches) if batches and self._is_divided else None
        self._is_divided = records is not None
        self._window = list(zip(batches, ends, records or [None] * len(batches)))

    def _divide(self, batches: list[Any]) -> list[Record] | None:
        """Returns the records of the batches, or None if each peer must do the rest itself."""
        run = self._run
        record = None
        if run.rank < len(batches):
            step = functools.partial(self._step, batches[run.rank])
            _, record = run.recorder.record(lambda: (None, self._seeded(self._index + run.rank, step)), is_optional=True)

        mine = record, run.recorder.obstacle, run.recorder.only_writes
        everybody = run.exchange(f"evaluation {self._index} {len(batches)}", mine)
        if everybody is None:
            return None

        # Many scripts log an example of one batch. All peers then run these few steps, and go on dividing the later ones.
        lacking = [(obstacle, only_writes) for record, obstacle, only_writes in everybody[: len(batches)] if record is None]
        for obstacle, only_writes in lacking:
            if self._has_written or not only_writes:
                run.tell(f"each peer evaluates everything, because the step of the evaluation {obstacle}", "evaluation")
                return None
        self._has_written = bool(lacking)
        return [None if lacking else record for record, _, _ in everybody]

    def _seeded(self, index: int, step: Callable[[], Any]) -> Any:
        with seeded(0):
            reseed(self._run.seed, self._run.session.progress.steps, "evaluation", index)
            return step()
