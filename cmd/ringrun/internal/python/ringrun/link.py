"""Requests to the peer, and the orders that it gives meanwhile to read or replace the script's state."""

from __future__ import annotations

import contextlib
from typing import Any, Callable, Sequence

from . import frozen, pages, stored, sums
from .errors import Error, refusal
from .peer import Answer, Peer
from .regions import Region
from .serial import Pieces
from .sets import Sets
from .state import State


class Link:
    """The peer, as the training loop uses it.

    Attributes:
        trained, frozen: The memory of the parameters.
        common, annex: The parts of a state that the peer has loaded, until the loop takes them.
        task: The call of Ring.sum that is in progress.
        extra: Fields that go along with the next request.
        drained: Whether the peer has left the run early.
    """

    def __init__(self, program: str, state: State, notes: Callable[[], dict[str, Any]]) -> None:
        model = state.model
        self.peer = Peer(program, model.memory_needed(), model.weights_needed(), self._obey)
        self.trained = Region(self, 0, model.trained_bytes)
        self.frozen = Region(self, model.trained_bytes, model.frozen_bytes)
        self.common: bytes | None = None
        self.annex: bytes | None = None
        self.task: sums.Task | None = None
        self.extra: dict[str, Any] = {}
        self.drained = False
        self.sets = Sets()

        self._state = state
        self._notes = notes
        self._has_new_frozen = True
        self._has_garbage = True  # copies of the weights, from joining or from a load
        self._in_place: contextlib.ExitStack | None = None
        self._failure: BaseException | None = None  # of the script's function, in a sum

    def ask(self, op: str, payload: Sequence[bytes] = (), **fields: Any) -> Answer:
        """Sends a request, and returns its answer.

        Raises:
            Error: If the run has failed on this peer.
            SystemExit: If this peer was drained, or the run has ended without it.
        """
        if self.drained:
            raise SystemExit(0)
        if self.task is not None and op != "sum":
            raise Error(
                "the function passed to ring.sum or ring.save tries to communicate with other peers: "
                "it runs on one peer only, so it must not train"
            )

        request = {"op": op, **self.extra, **fields}
        self.extra = {}
        answer = self.peer.ask(request, payload)
        self._release(answer)
        if "sets" in answer:
            self.sets.update(answer["sets"])

        if self._failure is not None:
            raise self._failure
        if "error" in answer:
            raise refusal(answer["error"]) if "refused" in answer else Error(answer["error"])
        if "over" in answer and op != "leave":
            self.drained = True
            raise SystemExit(0)
        return answer

    def share_frozen(self) -> None:
        """Shares the frozen parameters with the other scripts of the host, once after each load."""
        model = self._state.model
        if self._has_new_frozen and not model.staging and all(p.is_cpu for p in model.frozen):
            frozen.share_region(self.frozen)
        self._has_new_frozen = False

        if self._has_garbage and self._state.mark.stored is None:  # a stored Mark has such a copy
            pages.trim_heap()
            self._has_garbage = False

    def _release(self, message: Answer) -> None:
        """Gives the script its objects back."""
        state = self._state
        if "unstage" in message:
            state.model.unstage()
            if self._is_before_training():
                state.buffers.take_shared()
        self._take_mark_away()
        state.mark.fresh = False

    def _is_before_training(self) -> bool:
        return self._state.mark.moment is None and self._state.mark.stored is None

    def _put_mark_in_place(self) -> None:
        if self._in_place is None and self.common is None:
            self._in_place = contextlib.ExitStack()
            self._in_place.enter_context(self._state.mark_in_place())

    def _take_mark_away(self) -> None:
        if self._in_place is not None:
            self._in_place.close()
            self._in_place = None

    def _obey(self, order: Answer) -> None:
        state = self._state
        done: dict[str, Any] = {"op": "done"}
        pieces: Pieces = []

        if order["order"] == "stage":
            self._put_mark_in_place()
            state.model.stage()
            self.trained.stage()
            self.frozen.stage()
            if self._is_before_training():
                state.buffers.share()
        elif order["order"] == "uncover":
            self.frozen.uncover()
            self._has_new_frozen = self._has_garbage = True
        elif order["order"] == "get":
            pieces = self._dump_common()
        elif order["order"] == "get-annex":
            pieces = self._dump_annex()
        elif order["order"] == "set":
            self._take_mark_away()
            self.trained.uncover()
            stored.check_common(state, order["payload"][0])
            self.common = order["payload"][0]
        elif order["order"] == "set-annex":
            self.annex = order["payload"][0]
        else:
            self._release(order)
            pieces = self._compute(order["range"], done)
        self.peer.send(done, pieces)

    def _dump_common(self) -> Pieces:
        if self.common is not None:
            return [self.common]
        if self._state.mark.stored is not None:
            return [self._state.mark.stored[0]]
        self._put_mark_in_place()
        return stored.dump_common(self._state)

    def _dump_annex(self) -> Pieces:
        mark = self._state.mark
        if self.annex is not None:
            return [self.annex]
        if mark.stored is not None:
            return [mark.stored[1]]
        assert mark.moment is not None
        self._put_mark_in_place()
        return stored.dump_annex(self._state, mark.moment, self._notes())

    def _compute(self, samples: list[int], done: dict[str, Any]) -> Pieces:
        assert self.task is not None
        try:
            result = self.task.compute(*samples)
        except BaseException as error:  # this peer fails, and the others take its batches
            self._failure = error
            done.update(error=f"{type(error).__name__}: {error}", final=isinstance(error, Error) and error.final)
            return []
        done["shape"] = result.shape
        return [result.numbers]
