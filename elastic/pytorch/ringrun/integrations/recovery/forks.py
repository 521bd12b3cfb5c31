"""Forks a spare without the resets that are meant for a new process. This file imports no torch."""

from __future__ import annotations

import contextlib
import ctypes
import functools
import gc
import os
import sys
import types
from collections.abc import Iterator
from typing import Any, Callable

from ...core.errors import is_ours, is_script_file
from .notes import Obstacle
from .patches import wrap_function

# The global random generators, which a library may seed again after a fork: module, getter and setter.
GENERATORS = (
    ("random", "getstate", "setstate"),
    ("numpy.random", "get_state", "set_state"),
    ("torch", "get_rng_state", "set_rng_state"),
)

# In a new process the package filelock closes its files, and refuses to use its locks. These modules of it compare the
# process IDs. Its other modules write the ID into files, so they get the true one.
FILELOCK_MODULES = ("filelock._api", "filelock._core")

PR_SET_PDEATHSIG = 1
PR_GET_PDEATHSIG = 2

_LIBC = ctypes.CDLL(None)

_is_forking_spare = False
_first_ids: dict[int, int] = {}  # for the ID of a spare, that of its first predecessor


def install() -> None:
    """Hides spares from the fork handlers of the script and of filelock. Other libraries need theirs, to reset threads."""

    def register(plain: Callable[..., None], **handlers: Callable[[], object]) -> None:
        caller = sys._getframe(1)
        file = caller.f_code.co_filename
        is_filelock = _is_filelock(caller)
        is_heap = str(caller.f_globals.get("__name__")).endswith("ringrun.core.heap")  # a spare needs the rank's options
        is_ringrun = is_ours(caller) and not is_heap

        def call(handler: Callable[[], object]) -> None:
            is_hidden = _is_forking_spare and (is_filelock or is_heap or is_script_file(file))
            if is_ringrun or not is_hidden:
                handler()

        plain(**{when: functools.partial(call, handler) for when, handler in handlers.items()})

    # At Python's exit, destructors call this after the globals of this module are gone.
    def getpid(plain: Callable[[], int], first_ids: dict[int, int] = _first_ids) -> int:
        pid = plain()
        if pid in first_ids and not is_finalizing() and _is_filelock(sys._getframe().f_back):
            return first_ids[pid]
        return pid

    is_finalizing = sys.is_finalizing
    wrap_function(os, "register_at_fork", register)
    wrap_function(os, "getpid", getpid)


def _is_filelock(frame: types.FrameType | None) -> bool:
    return frame is not None and str(frame.f_globals.get("__name__")).startswith(FILELOCK_MODULES)


def save_death_signal() -> Callable[[], object]:
    """Returns the function by which a spare asks for the same signal at the death of its parent as this process."""
    number = ctypes.c_int()
    _LIBC.prctl(PR_GET_PDEATHSIG, ctypes.byref(number))
    return lambda: _LIBC.prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(number.value))


@contextlib.contextmanager
def without_collector() -> Iterator[None]:
    """Keeps the garbage collector from closing files and unmapping memory between their listing and their repair."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def fork() -> int:
    """Is os.fork, but the child keeps the states of the random generators, and the locks of logging."""
    global _is_forking_spare
    states: list[tuple[Callable[[Any], None], Any]] = []
    for name, getter, setter in GENERATORS:
        module = sys.modules.get(name)
        if hasattr(module, setter):
            states.append((getattr(module, setter), getattr(module, getter)()))

    locks = [handler.lock for handler in list(sys.modules["logging"]._at_fork_reinit_lock_weakset) if handler.lock]
    held = [lock for lock in locks if getattr(lock, "_is_owned", bool)()]  # a handler may be rotating its file

    first_id = _first_ids.get(os.getpid(), os.getpid())
    _is_forking_spare = True
    try:
        child = os.fork()
    except Exception as error:  # libraries forbid it at times
        raise Obstacle(f"it cannot fork: {error}") from error
    finally:
        _is_forking_spare = False

    if not child:
        _first_ids[os.getpid()] = first_id
        for set_state, state in states:
            set_state(state)
        for lock in held:
            lock.acquire()
    return child


def reap(children: list[int], waits: bool = False) -> list[int]:
    """Reaps those of some children that have ended, and returns the others."""
    alive = []
    for child in children:
        with contextlib.suppress(ChildProcessError):
            if os.waitpid(child, 0 if waits else os.WNOHANG)[0] == 0:
                alive.append(child)
    return alive
