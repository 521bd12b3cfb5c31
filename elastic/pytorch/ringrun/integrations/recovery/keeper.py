"""Starts the keeper, and tells it which process is the spare; see keeper.go. This file imports no torch."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Callable

from ..ranks.lifetime import RECOVER, is_recovered

if TYPE_CHECKING:
    from ..ranks.channel import Channel

_will = -1  # the descriptor
_script = 0  # the keeper's child


def start() -> None:
    """With -recover, turns this process into the keeper, and returns in a child of it."""
    global _will, _script
    if os.environ.get(RECOVER) != "1":
        return
    os.environ[RECOVER] = "kept"
    os.environ.setdefault("TOKENIZERS_PARALLELISM", "false")  # a fork would wait for these threads

    import ctypes

    from ...core.pages import memory_file

    set_child_subreaper = 36
    ctypes.CDLL(None).prctl(set_child_subreaper, ctypes.c_ulong(1))
    with memory_file() as file:
        _will = os.dup(file.fileno())

    child = os.fork()
    if child:
        os.set_inheritable(_will, True)
        program = os.environ["RINGRUN_EXE"]
        os.execv(program, [program, "_keeper", str(child), str(_will)])
    _script = os.getpid()

    from ...core import stacks
    from . import clocks, descriptors, forks, patches, pools, saves

    patches.install()
    clocks.install()
    forks.install()
    pools.install()
    saves.install()
    stacks.do_without_thread()
    descriptors.accept_inherited()


def protect(channel: Channel, rank: int, failure: Callable[[], str]) -> None:
    """With -recover, keeps a spare of this process from now on. At the exit, failure returns the script's error, if any."""
    if _script == os.getpid():
        from ...core import compatibility

        compatibility.check_recovery()  # the next import uses some of the names
        from .spare import Spares

        Spares(channel, rank, _will).start(failure)
    elif is_recovered():
        from ...core.errors import note

        note(
            f"rank {rank} cannot be recovered, since another Python process has started it: "
            "start the training script directly with ringrun"
        )
