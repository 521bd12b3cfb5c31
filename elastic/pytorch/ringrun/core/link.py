"""Requests to the peer, and the orders that it gives meanwhile to read or replace the script's state."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Any, Callable, Protocol

from . import frozen, kept_files, pages, sums, writers
from .answers import Answer, SetNews
from .errors import Error, refusal
from .model import Model
from .peer import Peer
from .regions import Region
from .serial import Pieces, Unpacked, pieces_of


class Holder(Protocol):
    """Holds the state that the peer reads and replaces. The peer must always see that of the last whole step."""

    def show(self) -> bool:
        """Puts the weights of that state into the shared memory. Returns False if they are there to stay."""

    def dump_common(self) -> Pieces:
        """Returns the part of the state that is equal on all peers, without the weights."""

    def dump_annex(self) -> Pieces:
        """Returns the part that travels with it, and that the peers do not compare."""

    def before_load(self, common: Any) -> None:
        """Is called before the peer replaces the weights."""

    def resume(self, message: Answer) -> None:
        """Is called with a message of the peer after which the script computes again."""


class Link:
    """The peer, as the training loop uses it.

    Attributes:
        trained, frozen: The memory of the parameters.
        common, annex: The parts of a state that the peer has loaded, until the loop takes them.
        task: The sum that is in progress.
        extra: Fields that go along with the next request.
        drained: Whether the peer has left the run early.
        has_missed_end: Whether the run has ended without the peer.
        sets: What the peer has last said about the named sets of the run.
        lend, borrow: Carry out the orders of these names, or return None; see loans.py.
    """

    def __init__(self, program: str, model: Model, holder: Holder) -> None:
        self.peer = Peer(program, model.memory_needed(), model.weights_needed(), self._obey)
        self.trained = Region(self.peer, self.ask, 0, model.trained_bytes)
        self.frozen = Region(self.peer, self.ask, model.trained_bytes, model.frozen_bytes)
        self.common: Any = None  # bytes, or the result of Peer.read_state
        self.annex: bytes | None = None
        self.task: sums.Task | None = None
        self.extra: dict[str, Any] = {}
        self.drained = False
        self.has_missed_end = False
        self.sets: SetNews = {}
        self.lend: Callable[[], bytes | None] = lambda: None
        self.borrow: Callable[[bytes], Unpacked | None] = lambda _: None

        self._model = model
        self._holder = holder
        self._has_new_frozen = True
        self._has_garbage = True  # copies of the weights, from joining or from a load
        self._failure: BaseException | None = None  # of the script's function, in a sum

    def ask(self, op: str, payload: Sequence[bytes] = (), **fields: Any) -> Answer:
        """Sends a request, and returns its answer.

        Raises:
            Error: If the run has failed on this peer.
            SystemExit: If this peer was drained, or the run has ended without it.
        """
        if self.drained:
            raise SystemExit(0)
        if self.task is not None and op not in ("sum", "total"):
            raise Error(
                "the function passed to sum or save tries to communicate with other peers: "
                "it runs on one peer only, so it must not train"
            )

        request = {"op": op, **self.extra, **fields}
        self.extra = {}
        answer = self.peer.ask(request, payload)
        self._holder.resume(answer)
        self.has_missed_end = "missed" in answer
        self.sets = answer.get("sets", self.sets)

        if self._failure is not None:
            raise self._failure
        if "error" in answer:
            error = refusal(answer["error"]) if "refused" in answer else Error(answer["error"])
            error.is_from_joining = op in ("join", "enter") and not error.final
            raise error
        if "over" in answer and op != "leave":
            self.drained = True
            raise SystemExit(0)
        return answer

    def saving(self, write: Callable[[], object]) -> Callable[[], None]:
        """Returns a function that calls write, and lets the peer copy the new files to another host."""

        def write_and_report() -> None:
            kept_files.recover()
            began = time.time_ns()
            with writers.saving():
                write()
            self.extra.setdefault("saves", []).append([began, time.time_ns()])

        return write_and_report

    def share_frozen(self, trims: bool = True) -> None:
        """Shares the frozen parameters with the other scripts of the host, once after each load.

        With trims, the memory that the load has needed is returned to the system.
        """
        model = self._model
        if self._has_new_frozen and not model.staging and all(p.is_cpu for p in model.frozen):
            frozen.share_region(self.frozen)
        self._has_new_frozen = False

        if self._has_garbage and trims:
            pages.trim_heap()
            self._has_garbage = False

    def _obey(self, order: Answer) -> None:
        done: dict[str, Any] = {"op": "done"}
        pieces: Pieces = []

        if order["order"] == "stage":
            if self._holder.show():
                self.trained.stage()
                self.frozen.stage()
        elif order["order"] == "uncover":
            self.frozen.uncover()
            self._has_new_frozen = self._has_garbage = True
        elif order["order"] == "get":
            pieces = self._holder.dump_common() if self.common is None else pieces_of(self.common)
        elif order["order"] == "get-annex":
            pieces = self._holder.dump_annex() if self.annex is None else [self.annex]
        elif order["order"] == "set":
            self._holder.before_load(order["payload"][0])
            self.trained.uncover()
            self.common = order["payload"][0]
        elif order["order"] == "set-annex":
            self.annex = order["payload"][0]
        elif order["order"] == "lend":
            token = self.lend() if self.common is None else None
            done["declined"] = token is None
            pieces = [] if token is None else [token]
        elif order["order"] == "borrow":
            state = self.borrow(order["payload"][0])
            done["declined"] = state is None
            if state is not None:
                self._holder.before_load(state)
                self.common = state
        else:
            self._holder.resume(order)
            pieces = self._compute(order["range"], done)
        self.peer.send(done, pieces)

    def _compute(self, samples: list[int], done: dict[str, Any]) -> Pieces:
        assert self.task is not None
        try:
            result = self.task.compute(*samples)
        except BaseException as error:  # this peer fails, and the others take its batches
            self._failure = error
            done.update(error=f"{type(error).__name__}: {error}", final=isinstance(error, Error) and error.final)
            return []
        done["saves"] = self.extra.pop("saves", [])
        done["shape"] = result.shape
        return [result.numbers]
