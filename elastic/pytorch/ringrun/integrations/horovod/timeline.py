"""Horovod's timeline: a file for chrome://tracing or Perfetto, with a row for each name."""

from __future__ import annotations

import json
import time
from typing import Any


class Timeline:
    """A file that is valid JSON after each event."""

    def __init__(self, path: str, marks_rounds: bool) -> None:
        self._file = open(path, "wb")
        self._began = time.time()
        self._marks_rounds = marks_rounds
        self._rows: dict[str, int] = {}

        start = {"start_time_since_epoch_in_micros": int(self._began * 1e6)}
        self._write("[", name="process_name", ph="M", pid=0, args=start)

    def span(self, row: str, activity: str, began: float) -> None:
        """Records something that ends now."""
        if row not in self._rows:
            self._rows[row] = len(self._rows) + 1
            self._write(name="process_name", ph="M", pid=self._rows[row], args={"name": row})
        self._write(
            name=activity, ph="X", pid=self._rows[row], ts=(began - self._began) * 1e6, dur=(time.time() - began) * 1e6
        )

    def mark_round(self) -> None:
        """Records the start of a round of negotiation."""
        if self._marks_rounds:
            self._write(name="CYCLE_START", ph="i", s="g", ts=(time.time() - self._began) * 1e6)

    def close(self) -> None:
        """Closes the file."""
        self._file.close()

    def _write(self, separator: str = ",", **event: Any) -> None:
        self._file.write(f"{separator}\n{json.dumps(event)}]".encode())
        self._file.flush()
        self._file.seek(-1, 1)
