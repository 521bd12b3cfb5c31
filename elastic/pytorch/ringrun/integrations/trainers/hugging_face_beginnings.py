"""What the first hooks have set in a run that began at a checkpoint of Trainer, such as a weight that follows the epoch.

Carried has the changes since a worker's first on_epoch_begin. Usually the hooks have seen step 0 until then on every worker.
In such a run they see a later step on the first workers, whose changes alone would leave a newcomer at step 0.
"""

from __future__ import annotations

import contextlib
from typing import Any

from ...core.state import attributes
from ...core.state.attributes import Place, Roots, Snapshot
from . import values

# The types of the values that are carried from each event on. The texts and flags of on_train_begin usually describe
# the files and loggers of one process.
CARRIED_TYPES: dict[str, tuple[type, ...]] = {
    "on_train_begin": (int, float),
    "on_epoch_begin": (int, float, bool, str, type(None)),
}


class Beginning:
    """The changes since just before such an event. is_needed is whether this worker has loaded a checkpoint of Trainer."""

    def __init__(self, event: str, roots: Roots, is_needed: bool) -> None:
        self._types = CARRIED_TYPES[event]
        self._roots = roots
        self._start = Snapshot(roots)
        self._is_needed = is_needed

    def state_dict(self) -> dict[attributes.Path, Any] | None:
        """Returns the changed values, or None if Carried has all that a newcomer needs."""
        return {place.path: place.present() for place in self._changes()} if self._is_needed else None

    def load_state_dict(self, saved: dict[attributes.Path, Any] | None) -> None:
        """Replaces this worker's changes with those of another."""
        if saved is None:
            return

        for place in self._changes():
            place.undo()
        for path, value in saved.items():
            with contextlib.suppress(LookupError, TypeError):  # the script has been edited since the checkpoint
                attributes.assign(self._roots, path, value)

    def _changes(self) -> list[Place]:
        found = [place for place in self._start.changes() if self._is_carried(place.present())]
        return [place for place in found if values.stored_size([place.path, place.present()]) is not None]

    def _is_carried(self, value: Any) -> bool:
        return bool in self._types if isinstance(value, bool) else isinstance(value, self._types)
