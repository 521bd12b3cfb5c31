"""How a script leaves the run: at its end, by an exception, or because it is stopped in a long evaluation.

In each case the peer gets the state of the last whole step, for a last checkpoint.
"""

from __future__ import annotations

import atexit
import contextlib
import sys
import time
import types
from typing import Any, Protocol

from ..core.errors import Error, is_ours, note, refusal
from ..core.link import Link
from ..core.peer import exit_now
from ..core.signals import Signals
from .arrival import POLL, Arrival
from .output import Output
from .state import State

# A script is not interrupted for so many seconds after a backward pass or an update. It may be in the middle of a moving
# average or the like.
SETTLING = 0.5


class LastStep(Protocol):
    """Ends the step in which the script leaves. member.Member describes the methods."""

    def undo_partial_step(self) -> bool | None: ...

    def settle(self) -> None: ...

    def check_end(self) -> None: ...


class Leaving:
    """The handlers through which a script leaves.

    Attributes:
        is_torn: Whether the script is within the step of an optimizer.
        changed_at: When the last backward pass or update has ended.
        refused: An error that was raised in a backward pass. A script that catches it must not go on.
        untrained_loop: A loop that has ended without its backward pass, before any step.
    """

    def __init__(self, last_step: LastStep, state: State, link: Link, arrival: Arrival, output: Output) -> None:
        self.signals = Signals(link.peer, self._on_interrupt)
        self.is_torn = False
        self.changed_at = 0.0
        self.refused: Error | None = None
        self.untrained_loop = ""

        self._last_step = last_step
        self._loop = state.loop
        self._link = link
        self._arrival = arrival
        self._output = output
        self._peer = link.peer
        self._excepthook = sys.excepthook

    def install(self) -> None:
        """Installs the handlers."""
        self.signals.catch_sigterm()
        sys.excepthook = self._on_exception
        atexit.register(self._on_exit)

    def check(self) -> None:
        """Raises the error that the script has caught, if there is one."""
        if self.refused is not None:
            raise self.refused

    def _hand_over(self, op: str, **fields: Any) -> None:
        """Sends the last request, with the Mark at the last whole step."""
        self._output.mute(False)
        self._output.release()
        undone = False if op == "leave" else self._last_step.undo_partial_step()
        intact = undone is not None and not self.is_torn
        if intact and not undone:
            self._last_step.settle()
        self._link.ask(op, undone=bool(undone), intact=intact, **fields)

    def _fail(self, error: BaseException) -> None:
        reason = f"{type(error).__name__}: {error}"
        if self._peer.waiting:
            self._peer.abandon(reason)
            return
        with contextlib.suppress(Error, SystemExit):  # the peer repeats the reason
            self._hand_over("fail", error=reason, final=isinstance(error, Error) and error.final)

    def _on_exception(self, kind: type[BaseException], error: BaseException, traceback: types.TracebackType | None) -> None:
        if isinstance(error, Error) and error.final:
            _hide_own_frames(traceback)
        self._excepthook(kind, error, traceback)
        if self._peer.is_open():
            self._fail(error)

    def _on_exit(self) -> None:
        if not self._peer.is_open():
            return
        try:
            if self._peer.waiting:
                raise Error("the script has ended while it was waiting for the other peers")
            self._check_end()
            self._hand_over("leave")
        except SystemExit:
            pass
        except Error as error:
            note(str(error))
            if self._peer.is_open():
                self._fail(error)
            exit_now(1)

    def _check_end(self) -> None:
        """Raises an error if the script has ended without the steps that one process would have made."""
        arrival = self._arrival
        self.check()
        self._last_step.check_end()

        # A replacement that finds the script's last snapshot has nothing to do. The run is then about to end too.
        target = None if arrival.has_only_read else arrival.target
        while target is not None and arrival.refresh() and arrival.target == target:
            time.sleep(POLL)
        if target is not None:
            raise refusal(
                "the script has ended before it caught up with the run, which is at "
                f"{(arrival.target or target).describe()}. Either it was started with fewer epochs, its loops were "
                "changed, or it stopped early while fast-forwarding through the finished epochs. "
                "`for epoch in ring.epochs(n)` skips those epochs"
            )

        if self._loop.has_trained or (arrival.has_summed and not self.untrained_loop):
            return
        if self.untrained_loop:
            raise refusal(
                "this loop has made no backward pass, so ringrun had no gradients to average. If the loop skips short "
                "batches by their length, use drop_last=True instead: each peer gets only a part of a batch",
                self.untrained_loop,
            )
        if self._loop.own_gradients and arrival.weights_have_changed():
            raise refusal(
                "the script has trained alone, because its batches did not come from ringrun: "
                "use ring.loader or ring.sampler"
            )
        note(
            "the script has ended without a backward pass on a batch from ring.loader or ring.sampler, so it has not "
            "trained with the other peers"
        )

    def _on_interrupt(self, frame: types.FrameType | None) -> None:
        """Leaves the run from the middle of the script's code. The peer signals again if this is a bad moment."""
        if not self._peer.is_open() or _is_busy(frame) or time.monotonic() - self.changed_at < SETTLING:
            return
        if self._last_step.undo_partial_step() is None:
            return
        try:
            self._hand_over("stop")
        except SystemExit:
            if not self.signals.script_has_handler():  # otherwise it ends at its next batch
                raise


def _hide_own_frames(traceback: types.TracebackType | None) -> None:
    """Ends the traceback of a refusal where the script has called this package."""
    while traceback is not None:
        if traceback.tb_next is not None and is_ours(traceback.tb_next.tb_frame):
            traceback.tb_next = None
        traceback = traceback.tb_next


def _is_busy(frame: types.FrameType | None) -> bool:
    """Returns whether the script is within this package, other than waiting for a DataLoader."""
    while frame is not None:
        if is_ours(frame) and not frame.f_globals["__name__"].endswith(".loaders"):
            return True
        frame = frame.f_back
    return False
