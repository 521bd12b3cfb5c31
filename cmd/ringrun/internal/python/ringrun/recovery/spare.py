"""Forks the spares of a rank, and lets one take over."""

from __future__ import annotations

import contextlib
import ctypes
import json
import multiprocessing
import os
import resource
import signal
import threading
import time
from typing import Callable, NoReturn

from ..errors import Error, note_once
from ..ranks import hooks
from ..ranks.channel import Call, Channel, Kind
from . import files, obstacles, workers
from .appends import Appends, note_aside

# A spare is renewed when its age exceeds this part of the time trained. Catching up takes about as long as that age.
AGE_PART = 0.04
LEAST_AGE = 0.5  # seconds
MOST_AGE = 60.0

LEAST_JOURNAL = 256 << 20  # bytes; a larger process may have a journal of half its size
MOST_OPEN = 100  # requests in progress, whose numbers must fit into a message
MOST_DEATHS = 3  # at one place
TELL_AFTER = 5.0  # seconds without a spare until the user is told
IDLE_TIME = 30.0  # seconds in which a spare that has taken over must compute something


class Spares:
    """The spares of one rank, of which there is one at a time."""

    def __init__(self, channel: Channel, rank: int, will: int) -> None:
        self._channel = channel
        self._rank = rank
        self._will = will
        self._keeper = os.getppid()
        self._appends = Appends(self._is_rank)
        self._files = files.Watch(self._appends, self._before_change, self._before_command, self._is_watching)
        self._obstacles = obstacles.Obstacles([channel.address, self._appends.address])

        self._spare = 0
        self._ended: list[int] = []  # spares that are not reaped yet
        self._is_busy = False
        self._lock = threading.RLock()

        self._began = time.monotonic()
        self._forked_at = self._began
        self._due_at = 0.0
        self._due_traffic = 0
        self._is_outdated = False  # the script has changed a file since the fork
        self._forking_time = 0.0

        self._replayed = 0  # the last request of the predecessor
        self._woken_at = 0.0  # until it has caught up
        self._deaths = 0

    def start(self, failure: Callable[[], str]) -> None:
        """Forks the first spare. The argument is that of keeper.protect."""
        self._obstacles.prepare()
        self._appends.install()
        self._files.install()
        workers.install(self._renew_if_due)
        self._channel.lends_memory = False  # a fork has no copy of it
        self._channel.before_request = self._before_request
        self._channel.on_divergence = self._give_up
        hooks.at_exit.insert(0, lambda: self._before_leaving(failure()))
        hooks.at_exit.append(self._at_exit)
        self._renew()

    def _before_leaving(self, failure: str) -> None:
        """Explains why an error is not recovered. Once the other ranks notice it, the launcher may kill the keeper."""
        if failure and self._is_rank() and not self._channel.is_lost:
            self._replace(0)
            note_aside(
                f"rank {self._rank} cannot be recovered: the script has ended with an error, which its spare would repeat"
            )

    def _at_exit(self) -> None:
        if self._is_rank() and self._channel.is_lost:  # the keeper is not to blame this rank's script
            self._replace(0)

    def _is_rank(self) -> bool:
        return os.getpid() == self._channel.owner

    def _is_watching(self) -> bool:
        is_ours = (self._is_busy or workers.is_starting) and _is_main_thread()
        return self._is_rank() and not is_ours

    # Renewing.

    def _before_request(self) -> None:
        if self._woken_at and self._channel.sent == self._replayed:
            self._appends.end_replay()
            note_aside(f"rank {self._rank} has caught up in {time.monotonic() - self._woken_at:.2f}s")
            self._woken_at = 0.0
        self._renew_if_due()

    def _renew_if_due(self) -> None:
        channel = self._channel
        is_due = self._is_outdated or channel.traffic > self._due_traffic or time.monotonic() > self._due_at
        if is_due and self._is_watching():
            self._renew()

    def _before_change(self, undo: Callable[[], None]) -> None:
        """Forks before a change to a file, and again before the next collective.

        So a spare repeats at most one change, and none that another rank has been told of.
        """
        self._is_outdated = True
        self._renew(undo)
        self._is_outdated = True

        if self._forking_time > max(TELL_AFTER, (time.monotonic() - self._began) / 4):
            note_once(
                "with -recover each change to a file costs a fork, and this script makes many changes: "
                "append to the file, or keep it open"
            )

    def _before_command(self, what: str) -> None:
        self._obstacles.may_have_children = True
        self._replace(0, f"it {what}, which cannot be repeated safely")
        self._is_outdated = True

    def _renew(self, undo: Callable[[], None] = lambda: None) -> None:
        if not _is_main_thread():
            self._do_without(f"its thread {threading.current_thread().name!r} writes files or calls collectives")
            return

        self._is_busy = True
        try:
            while self._fork(undo):
                pass  # this was the spare, and needs one of its own
        except (obstacles.Obstacle, OSError) as obstacle:
            self._do_without(str(obstacle))
        finally:
            self._is_busy = False

    def _do_without(self, obstacle: str) -> None:
        """Keeps the present spare as long as it is of use."""
        now = time.monotonic()
        if self._is_outdated or self._channel.traffic > self._due_traffic or not self._spare:
            self._replace(0, obstacle)
        self._due_at = now + LEAST_AGE

        if not self._spare and now - self._forked_at > TELL_AFTER:
            note_once(
                f"rank {self._rank} has no spare process to replace it, so its death would restart all ranks: {obstacle}",
                topic="spare",
            )

    def _fork(self, undo: Callable[[], None]) -> bool:
        """Forks a spare. In that, it returns True when it has taken over."""
        began = time.monotonic()
        if len(self._channel.open) > MOST_OPEN:
            raise obstacles.Obstacle(f"it has more than {MOST_OPEN} collectives in progress")
        threads = self._obstacles.check({self._channel.peer.pid, self._spare, *self._ended, *workers.processes()})

        with workers.spares() as turn_to_spares:
            offsets = self._files.open_files()
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
            try:
                child = workers.fork()
                if not child:
                    turn_to_spares()
                    self._sleep()
                    self._take_over(began, [threads.restart, offsets.restore, undo])
                    return True
                self._replace(child)
            finally:
                signal.pthread_sigmask(signal.SIG_SETMASK, mask)

        now = self._forked_at = time.monotonic()
        self._forking_time += now - began
        self._due_at = now + max(LEAST_AGE, min(AGE_PART * (now - self._began), MOST_AGE))
        return False

    def _replace(self, spare: int, obstacle: str = "") -> None:
        """Names the new spare, or none, and then drops the old one and its part of the journal."""
        channel = self._channel
        with self._lock:
            if spare and not self._spare:  # the journal must exist before the spare counts
                channel.write(Call(Kind.FORGET, tag=1))
            will = json.dumps({"rank": self._rank, "spare": spare, "obstacle": obstacle[:500]})
            os.pwrite(self._will, f"{will}\n".encode(), 0)

            if self._spare:
                with contextlib.suppress(ProcessLookupError):
                    files.plain_kill(self._spare, signal.SIGKILL)
                self._ended.append(self._spare)
            self._ended = workers.reap(self._ended)
            self._spare = spare

            oldest = min(channel.open, default=channel.sent + 1) if len(channel.open) > MOST_OPEN else channel.sent + 1
            channel.write(Call(Kind.FORGET, " ".join(map(str, list(channel.open))), tag=bool(spare)), oldest)
            process_bytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss << 10
            self._due_traffic = channel.traffic + max(LEAST_JOURNAL, process_bytes // 2)
            self._is_outdated = False

    # In the spare.

    def _sleep(self) -> None:
        """Returns when the keeper calls. The signals that come before that were meant for the script."""
        restore_title = _set_title(f"ringrun: spare of rank {self._rank}")
        while True:
            received = signal.sigwaitinfo(signal.valid_signals())
            if received.si_signo == signal.SIGUSR1 and received.si_pid == self._keeper:
                restore_title()
                return

    def _take_over(self, forked_at: float, repairs: list[Callable[[], None]]) -> None:
        self._spare = 0
        self._ended = []
        vars(multiprocessing.process)["_children"].clear()  # Python would wait for them at its exit

        cause = os.pread(self._will, 32, 0).partition(b"\n")[0].decode()
        self._woken_at = time.monotonic()
        age = self._woken_at - forked_at
        news = (
            f"rank {self._rank} was killed by {cause}; its spare, process {os.getpid()}, continues from step "
            f"{self._channel.steps} while the others wait"
        )
        try:
            self._count_death(self._channel.resume(news))
            self._appends.begin_replay()
            for repair in repairs:
                repair()
        except (obstacles.Obstacle, OSError, Error) as obstacle:
            self._give_up(str(obstacle))

        threading.Thread(target=self._watch_progress, args=[IDLE_TIME + age], name=obstacles.OUR_THREAD, daemon=True).start()

    def _count_death(self, last_request: int) -> None:
        self._deaths = self._deaths + 1 if last_request == self._replayed else 1
        self._replayed = last_request
        if self._deaths > MOST_DEATHS:
            raise obstacles.Obstacle(f"it has died {self._deaths} times at the same place")

    def _watch_progress(self, patience: float) -> None:
        """Ends a spare that hangs before it has caught up, as one does that waits for a thread of some library."""
        while True:
            before = time.process_time()
            time.sleep(patience)
            if self._channel.sent > self._replayed + 1:
                return
            if not self._channel.open and time.process_time() - before < 0.01:
                self._give_up(
                    f"its spare process has made no progress for {patience:.0f}s, and may be waiting for a thread that the "
                    "fork did not copy"
                )

    def _give_up(self, why: str) -> NoReturn:
        self._replace(0)
        note_aside(f"rank {self._rank} cannot be recovered: {why}")
        os._exit(1)


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _set_title(title: str) -> Callable[[], object]:
    """Changes what ps shows, so that nobody takes the spare for the script. Returns the function that undoes it."""
    start, end = map(int, obstacles.stat_fields("self")[45:47])
    arguments = ctypes.string_at(start, end - start)
    ctypes.memmove(start, title.encode()[: end - start - 1].ljust(end - start, b"\0"), end - start)
    return lambda: ctypes.memmove(start, arguments, end - start)
