"""Leads torch.distributed and horovod to this package. Every Python of a run loads this file, so it imports no torch."""

from __future__ import annotations

import atexit
import functools
import importlib
import importlib.machinery
import sys
import types
from typing import Any

from ...core import worker
from ...core.imports import when_imported
from .. import written
from . import lone_trainer
from .lifetime import at_exit

# The modules of Horovod, and those of the folder horovod that have their names.
HOROVOD = {
    "horovod": "",
    "horovod.common": "",
    "horovod.common.elastic": ".elastic",
    "horovod.common.exceptions": ".exceptions",
    "horovod.common.process_sets": ".basics",
    "horovod.common.util": ".build",
    "horovod.torch": ".api",
    "horovod.torch.compression": ".compression",
    "horovod.torch.elastic": ".elastic",
    "horovod.torch.elastic.sampler": ".elastic",
    "horovod.torch.elastic.state": ".elastic",
    "horovod.torch.functions": ".api",
    "horovod.torch.mpi_ops": ".api",
    "horovod.torch.optimizer": ".api",
    "horovod.torch.sync_batch_norm": ".api",
}

# Stored pickles of release 0.4.0 name the classes of the folder horovod by this package.
PICKLED = "_ringrun.horovod"


def install() -> None:
    """Is called once, before the script."""
    worker.note_report_pipe()
    worker.explain_exceptions()
    written.install()
    when_imported("torch.distributed.distributed_c10d", _wrap_init)
    lone_trainer.install()
    sys.meta_path.insert(0, _HorovodImporter())
    atexit.register(lambda: [handler() for handler in at_exit])


def _wrap_init(c10d: Any) -> None:
    plain = c10d.init_process_group

    @functools.wraps(plain)
    def init_process_group(*args: Any, **kwargs: Any) -> None:
        from ...core import compatibility

        compatibility.check_distributed()  # the next import uses some of the names
        from . import distributed

        distributed.init(plain, args, kwargs)

    c10d.init_process_group = init_process_group


class _HorovodImporter:
    def find_spec(self, name: str, path: Any, target: Any = None) -> Any:
        if name in HOROVOD or f"{name}.".startswith(f"{PICKLED}."):
            loader: Any = self
            return importlib.machinery.ModuleSpec(name, loader, is_package=True)
        if name.startswith("horovod."):
            raise ModuleNotFoundError(f"ringrun provides horovod.torch, but not {name}", name=name)
        return None

    def create_module(self, spec: Any) -> None:
        return None

    def exec_module(self, module: types.ModuleType) -> None:
        if module.__name__.startswith(PICKLED):
            moved = importlib.import_module("..horovod" + module.__name__[len(PICKLED) :], __package__)
            vars(module).update((name, value) for name, value in vars(moved).items() if not name.startswith("__"))
            return

        if module.__name__ != "horovod":  # which needs no torch
            importlib.import_module("...core.compatibility", __package__).check_horovod()

        ours = importlib.import_module("..horovod" + HOROVOD[module.__name__], __package__)
        names = getattr(ours, "__all__", [name for name in vars(ours) if not name.startswith("_")])
        vars(module).update((name, getattr(ours, name)) for name in names)
        if module.__name__ == "horovod.torch":
            for name in HOROVOD:
                importlib.import_module(name)
