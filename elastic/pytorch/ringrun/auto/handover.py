"""Shows the peer the state of the Mark, whatever the script has done since."""

from __future__ import annotations

import contextlib
from typing import Any, Callable

from ..core.answers import Answer
from ..core.serial import Pieces
from . import stored
from .sets import Sets
from .state import State


class Handover:
    """The link.Holder of a script that has called join. notes returns what the annex has about the loop."""

    def __init__(self, state: State, sets: Sets, notes: Callable[[], dict[str, Any]]) -> None:
        self._state = state
        self._sets = sets
        self._notes = notes
        self._in_place: contextlib.ExitStack | None = None
        self._has_loaded = False  # the peer has replaced the state during this request

    def show(self) -> bool:
        self._put_mark_in_place()
        self._state.model.stage()
        if self._is_before_training():
            self._state.buffers.share()
        return True

    def dump_common(self) -> Pieces:
        if self._state.mark.stored is not None:
            return [self._state.mark.stored[0]]
        self._put_mark_in_place()
        return stored.dump_common(self._state)

    def dump_annex(self) -> Pieces:
        mark = self._state.mark
        if mark.stored is not None:
            return [mark.stored[1]]
        assert mark.moment is not None
        self._put_mark_in_place()
        return stored.dump_annex(self._state, mark.moment, self._notes())

    def before_load(self, common: bytes) -> None:
        self._take_mark_away()
        stored.check_common(self._state, common)
        self._has_loaded = True

    def resume(self, message: Answer) -> None:
        state = self._state
        if "unstage" in message:
            state.model.unstage()
            if self._is_before_training():
                state.buffers.take_shared()
        self._take_mark_away()
        state.mark.fresh = False

        if "order" not in message:
            self._has_loaded = False
        if "sets" in message:
            self._sets.update(message["sets"])

    def _is_before_training(self) -> bool:
        return self._state.mark.moment is None and self._state.mark.stored is None

    def _put_mark_in_place(self) -> None:
        if self._in_place is None and not self._has_loaded:
            self._in_place = contextlib.ExitStack()
            self._in_place.enter_context(self._state.mark_in_place())

    def _take_mark_away(self) -> None:
        if self._in_place is not None:
            self._in_place.close()
            self._in_place = None
