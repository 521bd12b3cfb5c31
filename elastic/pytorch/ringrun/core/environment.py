"""What the launcher has put into the environment."""

from __future__ import annotations

import functools
import multiprocessing
import os
import sys
from pathlib import Path
from typing import Any

from .errors import refusal
from .executable import check_version, find_executable
from .imports import when_imported

SECRETS = ("RINGRUN_SECRET", "RINGRUN_TURN")
PEER_OPTIONS = ("RINGRUN_EXE", "RINGRUN_SECRET", "RINGRUN_FOUND", "RINGRUN_JOIN", "RINGRUN_CHECKPOINT_DIR")

# The number of processes under torchrun, Open MPI and MPICH, in the order of membership/config.go.
WORLD_SIZES = ("WORLD_SIZE", "OMPI_COMM_WORLD_SIZE", "PMI_SIZE")

# The values of SLURM_STEP_ID in a batch script or an interactive shell, which are not tasks.
NO_SLURM_STEP = ("", "-5", "-6", "4294967291", "4294967290")

CHECKPOINT_NAME = "[0-9a-f]" * 8 + "-" + "[0-9]" * 12 + ".ckpt"  # see elastic/internal/checkpoint/file.go


def take_secrets() -> dict[str, str]:
    """Removes the secret variables from the environment, which all children inherit, and returns all taken so far.

    They are kept beside the authkey of multiprocessing, so that a process which it starts can still be the one that
    joins, also by spawn. Peer clears them.
    """
    taken: dict[str, str] = vars(multiprocessing.current_process())["_config"].setdefault("ringrun", {})
    for name in SECRETS:
        if name in os.environ:
            taken[name] = os.environ.pop(name)
    return taken


def is_peer() -> bool:
    """Returns whether a launcher has started this script, or its variables name a run."""
    env = {**take_secrets(), **os.environ}
    return any(name in env for name in PEER_OPTIONS) or _is_one_of_several(env)


def has_checkpoint() -> bool:
    """Returns whether this host has a checkpoint of ringrun, so that the run will either resume or fail."""
    folder = os.environ.get("RINGRUN_CHECKPOINT_DIR")
    return bool(folder and not _is_set("RINGRUN_CHECKPOINT_ANEW") and any(Path(folder).glob(CHECKPOINT_NAME)))


def resumes_anyway() -> bool:
    """Returns whether the run has -checkpoint-anyway."""
    return _is_set("RINGRUN_CHECKPOINT_ANYWAY")


def _is_set(option: str) -> bool:
    return os.environ.get(option, "").lower() not in ("", "0", "f", "false", "no", "off")


def find_ringrun() -> str | None:
    """Returns the program that is to be the peer, or None if this script is alone."""
    if not is_peer():
        return None

    program = find_executable()
    if not program:
        raise refusal(
            "another launcher has started this script as a peer, but there is no ringrun in PATH: "
            "put it there, or set RINGRUN_EXE. To let each process train alone, set WORLD_SIZE=1"
        )
    check_version(program)
    return program


def _is_one_of_several(env: dict[str, str]) -> bool:
    for name in WORLD_SIZES:
        if env.get(name):
            return env[name] != "1"
    return env.get("SLURM_STEP_ID", "") not in NO_SLURM_STEP and env.get("SLURM_NTASKS", "1") != "1"


def hide_ranks_from_accelerate() -> None:
    """Makes Accelerate, and so the Trainer of transformers, act as in one process, on this worker's device.

    It would otherwise open a process group of fixed size, and divide the batches a second time. Tried with
    Accelerate 1.13.
    """

    def patch(module: Any) -> None:
        plain = module.PartialState.__init__

        @functools.wraps(plain)
        def init(state: Any, *args: Any, **kwargs: Any) -> None:
            from . import devices  # it imports torch, as Accelerate has by now

            is_new = not state.initialized
            names = ("LOCAL_RANK", "MV2_COMM_WORLD_SIZE", *WORLD_SIZES)
            hidden = {name: os.environ.pop(name) for name in names if name in os.environ}
            try:
                plain(state, *args, **kwargs)
            finally:
                os.environ.update(hidden)

            if is_new:
                state.device = devices.instead_of_first(state.device)

        module.PartialState.__init__ = init

    if "RINGRUN_EXE" in os.environ or take_secrets():
        when_imported("accelerate.state", patch)
        when_imported("transformers.training_args", _give_trainer_one_device)


def _give_trainer_one_device(module: Any) -> None:
    """A Trainer that believes it is alone would use all GPUs, beginning with the first. Tried with transformers 5.27."""
    from . import devices

    arguments = module.TrainingArguments
    plain_device, plain_count = arguments.device.fget, arguments.n_gpu.fget
    arguments.device = property(lambda self: devices.instead_of_first(plain_device(self)))
    arguments.n_gpu = property(lambda self: min(plain_count(self), 1))


def check_accelerate() -> None:
    """Refuses a script whose Accelerate has seen the ranks all the same."""
    state = getattr(sys.modules.get("accelerate.state"), "PartialState", None)
    if getattr(state, "_shared_state", {}).get("num_processes", 1) > 1:
        raise refusal("Accelerate would divide each batch a second time: import ringrun before Accelerator() is called")
