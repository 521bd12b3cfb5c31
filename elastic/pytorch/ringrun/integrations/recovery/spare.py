"""Forks the spares of a rank, and lets one take over."""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from typing import Callable, NoReturn

from torch.optim import Optimizer

from ...core import heap, pages
from ...core.errors import Error
from ..ranks import lifetime
from ..ranks.channel import Call, Channel, Kind
from ..ranks.updates import updates
from . import children, clocks, descriptors, files, forks, memory, pacing, signals, unsharing, worker_writes, workers
from .appends import Appends
from .locks import Locks
from .notes import Obstacle, note_aside, own_mappings, warn
from .obstacles import Obstacles
from .threads import OUR_THREAD

MOST_OPEN = 100  # requests in progress, whose numbers must fit into a message
MOST_DEATHS = 3  # at one place
TELL_AFTER = 5.0  # seconds of forking until the user is told of their cost
IDLE_TIME = 30.0  # seconds in which a spare that has taken over must compute something


class Spares:
    """The spares of one rank, of which there is one at a time. It is the Rank of appends.py and of workers.py.

    With a large model it is also an Observer of updates.py, and prefers to fork after an update. No activations exist then,
    which the spare would keep, and the rank would have to copy.
    """

    def __init__(self, channel: Channel, rank: int, will: int) -> None:
        self._channel = channel
        self._rank = rank
        self._will = will
        self._keeper = os.getppid()
        self._is_finalizing = sys.is_finalizing  # files are still written when the globals of this module are gone
        self._appends = Appends(self)
        self._files = files.Watch(self._appends, self)
        self._signals = signals.Signals(self.is_rank, self._on_signal)
        self._children = children.Children()
        self._obstacles = Obstacles()
        own_mappings.add(channel.address)

        self._spare = 0
        self._ended: list[int] = []  # spares that are not reaped yet
        self._is_busy = False
        self._lock = threading.RLock()

        self._pacing = pacing.Pacing(channel)
        self._unshared: set[int] = set()  # the IDs of the optimizers whose tensors were copied since the fork
        self._is_outdated = False  # the script has changed a file since the fork
        self._forking_time = 0.0

        # What the script had at the last look. Something new is checked at once, and not when the spare is old.
        self._most_threads = 0
        self._descriptor_count = 0
        self._effects: set[descriptors.Identity] = set()

        self._replayed = 0  # the last request of the predecessor
        self._woken_at = 0.0  # until it has caught up
        self._deaths = 0
        self._obstacle = ""  # why there is no spare
        self._worker_death = ""  # one that was not recovered

    def start(self, failure: Callable[[], str]) -> None:
        """Forks the first spare. The argument is that of keeper.protect."""
        self._obstacles.prepare()
        self._appends.install()
        self._files.install()
        self._signals.install()
        workers.install(self)
        updates.observers.append(self)
        self._channel.lends_memory = False  # a fork has no copy of it
        self._channel.before_request = self._before_request
        self._channel.on_divergence = self.give_up
        lifetime.at_exit.insert(0, lambda: self._before_leaving(failure()))
        lifetime.at_exit.append(self._at_exit)
        self._renew()

    def _before_leaving(self, failure: str) -> None:
        """Explains why an error is not recovered. Once the other ranks notice it, the launcher may kill the keeper."""
        if failure and self.is_rank() and not self._channel.is_lost:
            self._replace(0)
            why = self._worker_death or "the script has ended with an error, which its spare would repeat"
            note_aside(f"rank {self._rank} cannot be recovered: {why}")

    def _at_exit(self) -> None:
        self._appends.settle()
        if self.is_rank() and self._channel.is_lost:  # the keeper is not to blame this rank's script
            self._replace(0)

    def is_rank(self) -> bool:
        return os.getpid() == self._channel.owner

    def is_watching(self) -> bool:
        if self._is_finalizing():
            return False
        is_ours = (self._is_busy or workers.is_starting) and _is_main_thread()
        return self.is_rank() and not is_ours

    def after_worker_death(self, what: str) -> None:
        """Kills this process too, since only its spare fits the spares of the workers. Otherwise torch raises its error."""
        if not self.is_rank() or self._signals.was_told_to_stop():
            return

        if self._deaths >= MOST_DEATHS and self._channel.sent <= self._replayed:
            self._worker_death = f"{what}, which has happened {self._deaths + 1} times at the same place"
        elif not self._spare:
            self._worker_death = f"{what}, and the rank has no spare: {self._obstacle or 'it is still catching up'}"
        else:
            note_aside(f"rank {self._rank} goes back to its spare, since {what}")
            files.plain_kill(os.getpid(), signal.SIGKILL)

    # Renewing.

    def _before_request(self) -> None:
        if self._woken_at and self._channel.sent == self._replayed:
            self._appends.end_replay()
            note_aside(f"rank {self._rank} has caught up in {time.monotonic() - self._woken_at:.2f}s")
            self._woken_at = 0.0
            self._signals.raise_missed()
        self.renew_if_due()

    def renew_if_due(self) -> None:
        if not self.is_watching():
            return
        if self._files.locks.is_any_released():
            self._is_outdated = True

        if self._is_outdated or self._pacing.is_due() or self._has_something_new():
            self._renew()

    def before_update(self, optimizer: Optimizer) -> None:
        if self.is_watching() and _is_main_thread():
            self._unshare(optimizer)

    def after_update(self, optimizer: Optimizer) -> None:
        if self.is_watching() and _is_main_thread() and self._pacing.is_due_after_update():
            self._renew()
            self._unshare(optimizer)

    def _unshare(self, optimizer: Optimizer) -> None:
        if not self._spare or id(optimizer) in self._unshared:
            return
        self._unshared.add(id(optimizer))
        self._ended = forks.reap(self._ended, waits=True)  # the copies take the memory of the old spare

        spans = unsharing.written_by(optimizer)
        while self._channel.gradients:
            spans += self._channel.gradients.popitem()[1]
        unsharing.unshare(spans)

    def _has_something_new(self) -> bool:
        """Notices more threads than ever, and descriptors that native code has opened. It runs before each collective."""
        if threading.active_count() > self._most_threads:
            return True

        count = descriptors.count_open()
        if count == self._descriptor_count:
            return False
        self._descriptor_count = count
        return not descriptors.with_effects(self._list_descriptors()) <= self._effects

    def _list_descriptors(self) -> list[descriptors.Descriptor]:
        return descriptors.list_open(without=[self._channel._socket.fileno(), *workers.links()])

    def _on_signal(self, number: int) -> None:
        """Renews the spare before other ranks see the effects of a handler, except after signals that come all the time."""
        is_ticking = 0 < signal.getitimer(signal.ITIMER_REAL)[1] < pacing.LEAST_AGE
        if number not in signals.REPEATED or (number == signal.SIGALRM and not is_ticking):
            self._pacing.due_at = 0.0

    def before_change(self, undo: Callable[[], None]) -> None:
        """Forks before a change to a file, and again before the next collective.

        So a spare repeats at most one change, and none that another rank has been told of.
        """
        self._appends.settle()
        self._is_outdated = True
        self._renew(undo)
        self._is_outdated = True

        if self._forking_time > max(TELL_AFTER, (time.monotonic() - self._pacing.began) / 4):
            warn(
                "with -recover each change to a file costs a fork, and this script makes many changes: "
                "append to the file, or keep it open"
            )

    def before_rewrite(self) -> None:
        if self.is_watching():
            self.before_change(lambda: None)

    def before_command(self, what: str) -> None:
        self._appends.settle()
        self._children.expect_more()
        self._replace(0, f"it {what}, which cannot be repeated safely")
        self._is_outdated = True
        warn(f"rank {self._rank} {what}, so it has no spare process to replace it until its next collective or batch")

    def _renew(self, undo: Callable[[], None] = lambda: None) -> None:
        self._most_threads = max(self._most_threads, threading.active_count())
        if not _is_main_thread():
            self._do_without(f"its thread {threading.current_thread().name!r} writes files or calls collectives")
            return

        with self._signals.postponed():
            self._is_busy = True
            try:
                while not self._appends.has_drafts() and self._fork(undo):
                    pass  # this was the spare, and needs one of its own
            except (Obstacle, OSError) as obstacle:
                self._do_without(str(obstacle))
            finally:
                self._is_busy = False

    def _do_without(self, obstacle: str) -> None:
        """Keeps the present spare as long as it is of use."""
        if self._is_outdated or self._pacing.is_journal_full() or not self._spare:
            self._replace(0, obstacle)
        self._pacing.due_at = time.monotonic() + pacing.LEAST_AGE

        if self._spare:
            state = "can fork no spare process for now, so its death may restart all ranks"
        else:
            state = "has no spare process to replace it, so its death would restart all ranks"
        warn(f"rank {self._rank} {state}: {obstacle}", topic=obstacle)

    def _fork(self, undo: Callable[[], None]) -> bool:
        """Forks a spare. In that, it returns True when it has taken over."""
        began = time.monotonic()
        if len(self._channel.open) > MOST_OPEN:
            raise Obstacle(f"it has more than {MOST_OPEN} collectives in progress")
        threads = self._obstacles.check()
        self._children.check({self._channel.peer.pid, self._spare, *self._ended, *workers.processes()})

        with forks.without_collector(), heap.ceiling.lock:
            shared = memory.find_shared()
            open_now = self._list_descriptors()
            self._effects = descriptors.with_effects(open_now)
            check_input = descriptors.watch_unrestorable(open_now)
            locks = Locks(open_now)

            with workers.spares() as turn_to_spares, threads.paused(), clocks.without_watchdog(), _signals_blocked():
                repairs: list[Callable[[], object]] = [
                    check_input,
                    worker_writes.watch(workers.end_orphans),
                    _save_memory(shared),
                    self._files.save(open_now),
                    undo,
                    locks.restore,  # after undo, since closing any descriptor of a file releases its locks
                    self._appends.save(open_now),
                    forks.save_death_signal(),
                    clocks.save(),
                    signals.save_pending(),
                    threads.restart,
                    heap.ceiling.restart,
                ]
                child = forks.fork()
                if not child:
                    self._files.locks = locks
                    turn_to_spares()
                    self._sleep()
                    self._take_over(began, repairs)
                    return True

                self._replace(child)
                self._files.locks = locks
                memory.check_inherited(child)

        self._forking_time += time.monotonic() - began
        self._unshared.clear()
        self._pacing.note_fork()
        return False

    def _end(self, spare: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            files.plain_kill(spare, signal.SIGKILL)

        # A lock that the script has given up is free only when the old spares have ended.
        self._ended = forks.reap([*self._ended, spare], waits=self._files.locks.is_any_released())

    def _replace(self, spare: int, obstacle: str = "") -> None:
        """Names the new spare, or none, and then drops the old one and its part of the journal."""
        channel = self._channel
        with self._lock:
            if spare and not self._spare:  # the journal must exist before the spare counts
                channel.write(Call(Kind.FORGET, tag=1))
            self._write_will(spare, obstacle)

            if self._spare:
                self._end(self._spare)
            self._spare = spare
            self._obstacle = obstacle
            self._files.locks = Locks([])

            oldest = min(channel.open, default=channel.sent + 1) if len(channel.open) > MOST_OPEN else channel.sent + 1
            channel.write(Call(Kind.FORGET, " ".join(map(str, list(channel.open))), tag=bool(spare)), oldest)
            self._pacing.note_empty_journal()
            self._is_outdated = False

    def _write_will(self, spare: int, obstacle: str) -> None:
        will = json.dumps({"rank": self._rank, "spare": spare, "obstacle": obstacle[:500]})
        os.pwrite(self._will, f"{will}\n".encode(), 0)

    # In the spare.

    def _sleep(self) -> None:
        """Returns when the keeper calls. The signals that come before that were meant for the script."""
        restore_title = _set_title(f"ringrun: spare of rank {self._rank}")
        if updates.model_bytes:
            pages.trim_heap()  # the rank can then reuse its free pages without a copy
        while True:
            received = signal.sigwaitinfo(signal.valid_signals())
            if received.si_signo == signal.SIGUSR1 and received.si_pid == self._keeper:
                restore_title()
                return

    def _take_over(self, forked_at: float, repairs: list[Callable[[], object]]) -> None:
        self._spare = 0
        self._ended = []
        self._pacing.due_at = 0.0
        children.adopt_objects()

        cause = os.pread(self._will, 32, 0).partition(b"\n")[0].decode()
        self._woken_at = time.monotonic()
        age = self._woken_at - forked_at
        news = (
            f"rank {self._rank} was killed by {cause}; its spare, process {os.getpid()}, continues from step "
            f"{self._channel.steps} while the others wait"
        )
        try:
            self._count_death(self._channel.resume(news))
            for repair in repairs:
                repair()
        except (Obstacle, OSError, Error) as obstacle:
            self.give_up(str(obstacle))

        if self._appends.has_drafts():
            self._write_will(0, "it was still repeating what native code had appended to a file")

        threading.Thread(target=self._watch_progress, args=[IDLE_TIME + age], name=OUR_THREAD, daemon=True).start()

    def _count_death(self, last_request: int) -> None:
        self._deaths = self._deaths + 1 if last_request == self._replayed else 1
        self._replayed = last_request
        if self._deaths > MOST_DEATHS:
            raise Obstacle(f"it has died {self._deaths} times at the same place")

    def _watch_progress(self, patience: float) -> None:
        """Ends a spare that hangs before it has caught up, as one does that waits for a thread of some library."""
        while True:
            before = time.process_time()
            time.sleep(patience)
            if self._channel.sent > self._replayed + 1:
                return
            if self._channel.sent == self._replayed and self._signals.raise_missed():
                continue  # the script may have been waiting for them
            if not self._channel.open and time.process_time() - before < 0.01:
                self.give_up(
                    f"its spare process has made no progress for {patience:.0f}s, and may be waiting for a thread that the "
                    "fork did not copy"
                )

    def give_up(self, why: str) -> NoReturn:
        self._replace(0)
        note_aside(f"rank {self._rank} cannot be recovered: {why}")
        os._exit(1)


@contextlib.contextmanager
def _signals_blocked() -> Iterator[None]:
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _save_memory(shared: dict[int, int]) -> Callable[[], None]:
    """Copies the shared memory while the workers are idle. The spare restores it when they can no longer write to it."""
    copies = memory.copy(shared)

    def restore() -> None:
        if copies:
            workers.end_orphans()
            memory.restore(copies)

    return restore


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _set_title(title: str) -> Callable[[], object]:
    """Changes what ps shows, so that nobody takes the spare for the script. Returns the function that undoes it."""
    start, end = map(int, children.stat_fields("self")[45:47])
    arguments = ctypes.string_at(start, end - start)
    ctypes.memmove(start, title.encode()[: end - start - 1].ljust(end - start, b"\0"), end - start)
    return lambda: ctypes.memmove(start, arguments, end - start)
