"""hvd.init, ranks and process sets."""

from __future__ import annotations

import itertools
import numbers
import os
from collections.abc import Iterable, Sequence
from typing import Any

from ...core import devices
from ..ranks import lifetime, run
from ..ranks.collectives import Operation
from .engine import Engine, Team, horovod_errors
from .timeline import Timeline


class ProcessSet:
    """A subset of the ranks that runs its own collectives. Register it with hvd.init or hvd.add_process_set."""

    def __init__(self, ranks_or_comm: Iterable[int]) -> None:
        ranks = list(ranks_or_comm) if isinstance(ranks_or_comm, Iterable) else [None]
        if not all(isinstance(each, numbers.Integral) for each in ranks):
            raise ValueError("a ProcessSet takes a list of ranks; ringrun has no MPI communicators")
        self.ranks = sorted(map(int, ranks))
        self.process_set_id: int | None = None
        self.mpi_comm = None

    def size(self) -> int | None:
        """Returns the number of ranks, or None if the set is not registered."""
        return None if self.process_set_id is None else len(self.ranks)

    def rank(self) -> int | None:
        """Returns this rank's index in the set, or None if the set is not registered."""
        return None if self.process_set_id is None else team_of(self).group.rank

    def included(self) -> bool:
        """Returns whether this rank is in the set."""
        return rank() in self.ranks

    def __str__(self) -> str:
        return f"ProcessSet(process_set_id={self.process_set_id}, ranks={self.ranks}, mpi_comm=None)"


global_process_set = ProcessSet([])
global_process_set.process_set_id = 0

_engine: Engine | None = None  # outlives shutdown, as the peer does
_is_initialized = False
_registered = {0: global_process_set}


def init(comm: Any = None, process_sets: Sequence[ProcessSet] | str | None = None) -> None:
    """Joins the run, and returns when all ranks have joined.

    Args:
        comm: None, or the list of all ranks.
        process_sets: Sets to register. More can always be added, so "dynamic" changes nothing.
    """
    global _is_initialized
    if _is_initialized:
        return
    joined = run.join(has_nccl=devices.has_nccl())  # the script may call init_process_group later
    if comm and (not isinstance(comm, Iterable) or list(comm) != list(range(joined.place.size))):
        raise ValueError("hvd.init(comm) needs MPI, which ringrun does not use: make a ProcessSet of these ranks")

    if _engine is None:
        _start_engine()
        lifetime.at_exit.insert(0, shutdown)
    _is_initialized = True

    for process_set in () if isinstance(process_sets, str) else process_sets or ():
        add_process_set(process_set)
    if os.environ.get("HOROVOD_TIMELINE", "") not in ("", "DYNAMIC"):
        start_timeline(os.environ["HOROVOD_TIMELINE"], os.environ.get("HOROVOD_TIMELINE_MARK_CYCLES") == "1")


def _start_engine() -> None:
    global _engine
    joined = run.join()
    group = joined.group()
    assert group is not None

    global_process_set.ranks = list(range(group.size))
    _engine = Engine(joined.channel)
    _engine.teams[0] = Team(group, global_process_set.ranks)


def shutdown() -> None:
    """Forgets the process sets. This process stays in the run until it exits, and may call init again."""
    global _is_initialized
    if not _is_initialized or run.current() is None:
        return
    if not run.join().failure():
        engine().finish()
    stop_timeline()
    _forget_process_sets()
    _is_initialized = False


def regroup() -> None:
    """Changes to the workers that the run has now."""
    _forget_process_sets()
    run.join().regroup()
    _start_engine()


def is_initialized() -> bool:
    """Returns whether init has been called without a later shutdown."""
    return _is_initialized


def engine() -> Engine:
    """Returns the Engine, or raises ValueError before init."""
    if not _is_initialized or _engine is None:
        raise ValueError("Horovod has not been initialized; use hvd.init().")
    return _engine


def place() -> run.Place:
    """Returns this rank's place, or raises ValueError before init."""
    return engine().teams[0].group.place


def rank() -> int:
    """Returns this process's rank, from 0 to size() - 1."""
    return place().rank


def size() -> int:
    """Returns the number of ranks."""
    return place().size


def local_rank() -> int:
    """Returns this rank's index on its host."""
    return place().local_rank


def local_size() -> int:
    """Returns the number of ranks on this host."""
    return place().local_size


def cross_rank() -> int:
    """Returns this rank's index among the ranks that have the same local rank."""
    return place().cross_rank


def cross_size() -> int:
    """Returns the number of ranks with this local rank."""
    return place().cross_size


def is_homogeneous() -> bool:
    """Returns whether all hosts have the same number of ranks."""
    return place().is_even


def team_of(process_set: ProcessSet) -> Team:
    """Returns the Team of a set, or raises ValueError if this rank cannot use the set."""
    teams = engine().teams
    if process_set.process_set_id is None:
        raise ValueError(f"{process_set} has not been registered: pass it to hvd.add_process_set on all ranks")
    if process_set.process_set_id not in teams:
        raise ValueError(f"rank {rank()} is not a member of {process_set}")
    return teams[process_set.process_set_id]


def add_process_set(process_set: ProcessSet | Iterable[int]) -> ProcessSet:
    """Registers a process set, and returns it. All ranks must call this."""
    if not isinstance(process_set, ProcessSet):
        process_set = ProcessSet(process_set)
    ranks = process_set.ranks
    if len(set(ranks)) < len(ranks) or not set(ranks) <= set(range(size())):
        raise ValueError(f"{process_set} must have distinct ranks from 0 to {size() - 1}")
    if any(ranks == other.ranks for other in _registered.values()):
        raise ValueError(f"{process_set} is a duplicate of a registered process set")

    _agree("add_process_set", ranks)
    with horovod_errors():
        group = run.join().group(ranks)

    number = next(each for each in itertools.count() if each not in _registered)
    process_set.process_set_id = number
    _registered[number] = process_set
    if group is not None:
        engine().teams[number] = Team(group, ranks)
    return process_set


def remove_process_set(process_set: ProcessSet) -> bool:
    """Unregisters a process set, and returns whether it was registered."""
    if not process_set.process_set_id:
        return False
    _agree("remove_process_set", process_set.ranks)
    _forget(process_set.process_set_id)
    return True


def _agree(kind: str, ranks: list[int]) -> None:
    everybody = team_of(global_process_set)
    handle = engine().submit(everybody, kind, None, {"ranks": ranks}, lambda group, *_: (Operation(group, []), None))
    engine().synchronize(handle)


def _forget(number: int) -> None:
    _registered.pop(number).process_set_id = None
    team = engine().teams.pop(number, None)
    for task in team.undecided.values() if team else ():
        task.error = f"the process set of {task.wish.describe()} has been removed"


def _forget_process_sets() -> None:
    for number in _registered.keys() - {0}:
        _forget(number)


def start_timeline(file_path: str, mark_cycles: bool = False) -> None:
    """Makes rank 0 record its collectives in a timeline file for chrome://tracing or Perfetto."""
    stop_timeline()
    if rank() == 0:
        engine().timeline = Timeline(file_path, mark_cycles)


def stop_timeline() -> None:
    """Stops recording, and closes the timeline file."""
    timeline = engine().timeline
    engine().timeline = None
    if timeline is not None:
        timeline.close()
