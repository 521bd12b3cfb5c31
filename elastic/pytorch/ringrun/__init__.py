"""Train a PyTorch model with other peers: ringrun -n 4 python3 train.py

    replica = ringrun.Replica(model, optimizer, scheduler=scheduler)  # declares what training changes
    for x, y in replica.batches(loader, epochs=5):                    # this peer's part of each batch
        if replica.backward(loss(model(x), y)):                       # p.grad is the gradient of the whole batch
            replica.step()
            scheduler.step()
    replica.save(lambda: torch.save(model.state_dict(), "m.pt"))      # one peer writes

The loader's batch size is the global batch size, so the learning rate does not depend on the number of peers. Started as
python3 train.py, the script trains alone on the same batches. docs/pytorch/replica.md is the manual. torch is this package's
only dependency.

A worker consists of two processes: the script, and a ringrun child process that communicates with the other peers. If
either is killed, both end. A script that stays suspended for 3 s, as after SIGSTOP, is killed. ringrun status shows the
memory of both together, and ringrun autopsy prints the traceback of a failed script. A worker has no terminal, and its
standard input is empty: take sizes from shutil.get_terminal_size(), and answers from options or files.

A peer whose torch or Python differs from another peer's logs a warning, and trains. Replica ignores the options of an
optimizer or scheduler that only one of the versions has, and allows for rounding in the rest of the declared state.
"""

# The package has two parts. tests/test_imports.py holds their imports to this arrow, and allows no cycle.
#
#     core ◀── integrations
#
#     core          Replica, and the step that all peers make together. The caller names the state and the batch.
#     integrations  Scripts that were written for torchrun or horovodrun.

import importlib.util as _importlib_util
import os as _os
import sys as _sys

__all__ = ["Error", "Replica", "device"]


def _is_command() -> bool:
    """Returns whether python -m ringrun imports the package. The command needs no torch, and must inherit the secrets."""
    importer = _sys._getframe(1).f_back
    while importer is not None and importer.f_code.co_filename.startswith("<frozen importlib"):
        importer = importer.f_back
    return importer is not None and importer.f_globals.get("__name__") == "runpy"


def _missing(name: str) -> None:
    """Is the package's __getattr__."""
    if name in ("join", "Ring", "Sampler"):
        from .core.errors import refusal, shorten_refusals

        shorten_refusals()
        raise refusal(
            f"ringrun.{name} has been removed: convert the script to ringrun.Replica, "
            "as docs/upgrading.md#converting-a-script-from-join describes"
        )
    if name in __all__ and _importlib_util.find_spec("torch") is None:
        raise ModuleNotFoundError(f"ringrun.{name} needs torch: {_sys.executable} -m pip install torch", name="torch")
    raise AttributeError(f"module 'ringrun' has no attribute {name!r}")


# A copy beside the script may be of another version than the ringrun that has started it, whose package then counts.
_redirect = _os.environ.get("RINGRUN_MODULE", "")
_original = _os.path.join(_os.path.dirname(_redirect), "ringrun", "__init__.py")

if _os.path.isfile(_redirect) and _os.path.abspath(__file__) != _os.path.abspath(_original):
    __file__ = _redirect
    with open(_redirect, "rb") as _source:
        exec(compile(_source.read(), _redirect, "exec"))
else:
    from .core.errors import Error
    from .version import __version__ as __version__

    globals()["__getattr__"] = _missing  # hidden from type checkers, which would accept any name

    if _importlib_util.find_spec("torch") is not None and not _is_command():
        from .core.compatibility import check_core as _check_core

        _check_core()  # the next imports use some of the names
        from .core.devices import own_device as device
        from .core.environment import hide_ranks_from_accelerate as _hide_ranks_from_accelerate
        from .core.environment import take_secrets as _take_secrets
        from .core.replica.replica import Replica
        from .core.world_size import watch as _watch_world_size

        _take_secrets()
        _hide_ranks_from_accelerate()
        _watch_world_size()
