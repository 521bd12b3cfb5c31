"""Python imports this file when it starts under ringrun.

It leads torch.distributed and horovod to the run, and notices a script that trains without being in the run.
"""

import atexit
import functools
import importlib.machinery
import importlib.util
import os
import re
import sys
import threading
from typing import Any

FOLDER = os.path.dirname(os.path.abspath(__file__))
PATIENCE = 3.0  # seconds from the first backward pass; a script may try its model before it joins
TRIAL_PASSES = 100  # that such a script may make, unless it has imported one of the JOINERS
REMEDY = "Write its loop with ringrun.Replica, or call init_process_group before it trains"
OTHER_REMEDIES = {
    "transformers.trainer": "A Trainer needs no change with ringrun -elastic",
    "lightning.pytorch": "Lightning needs no change with ringrun -elastic",
    "accelerate": "Accelerate and Trainer are distributed on CPUs only with cpu=True, use_cpu=True or ACCELERATE_USE_CPU=1",
    "lightning": 'Lightning is distributed only with strategy="ddp", and devices= set to the number of workers per host',
}

IS_CHECKED = "RINGRUN_TRIAL_SEED" in os.environ

# Only the process that the launcher has started is stopped. Its children may train something else.
IS_WORKER = os.environ.pop("RINGRUN_SCRIPT", "") == "1" and (os.environ.get("WORLD_SIZE") != "1" or IS_CHECKED)
IS_ELASTIC = "RINGRUN_ELASTIC" in os.environ

# The modules with which a script may join after it has trained by itself.
JOINERS = ("ringrun", *(("transformers.trainer", "lightning.pytorch", "pytorch_lightning") if IS_ELASTIC else ("horovod",)))


def has_joined() -> bool:
    return "RINGRUN_JOINED" in os.environ


def report(text: str, fails: bool) -> None:
    if has_joined():
        return
    stops = fails and IS_WORKER and os.getpid() == WORKER
    print("ringrun.Error:" if stops and IS_ELASTIC else "ringrun:", text, file=sys.stderr, flush=True)
    if stops:
        sys.stdout.flush()
        os._exit(1)


def describe_lone_training() -> str:
    """Returns the message for the backward pass that is beginning."""
    frames = [sys._getframe(2)]
    while frames[-1].f_back is not None:
        frames.append(frames[-1].f_back)
    frames = [frame for frame in frames if not frame.f_code.co_filename.endswith("lone_trainer.py")]  # it wraps frameworks
    own = [frame for frame in frames if not re.search("-packages|sitecustomize", frame.f_code.co_filename)]
    caller = own[0] if own else frames[-1]
    place = f"{os.path.basename(caller.f_code.co_filename)}:{caller.f_lineno}"

    if IS_ELASTIC:
        trainers = sys.modules["_ringrun.integrations.trainers.startup"]
        return f"{place}: {trainers.advice_for_own_loop()}"
    text = f"{place}: the script trains but has not joined the run, so it would train alone. {REMEDY}"
    return text + "".join(f". {remedy}" for library, remedy in OTHER_REMEDIES.items() if library in sys.modules)


def expect_joining(text: str) -> None:
    """Writes the text if the script does not join soon, and fails with it if the script ends without having joined."""
    reminder = threading.Timer(PATIENCE, report, [text, False])
    reminder.daemon = True
    reminder.start()
    atexit.register(report, text, fails=True)


def watch_backward(autograd: Any) -> None:
    plain = autograd.backward
    passes = 0  # before the script has joined

    @functools.wraps(plain)
    def backward(*args: Any, **kwargs: Any) -> Any:
        nonlocal passes
        if not has_joined():
            passes += 1
            if passes == 1:
                expect_joining(describe_lone_training())
            elif passes == TRIAL_PASSES + 1 and not any(name in sys.modules for name in JOINERS):
                report(describe_lone_training(), fails=True)
        elif autograd.backward is backward:  # unless something has wrapped it since
            autograd.backward = plain
        return plain(*args, **kwargs)

    autograd.backward = backward


def load(name: str, folders: "list[str]") -> Any:
    spec = importlib.machinery.PathFinder.find_spec(name, folders)
    if spec is None or spec.loader is None:
        return None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def is_ours(folder: str) -> bool:
    return os.path.exists(os.path.join(folder, "ringrun_redirect.py"))


# The package gets a second name, without its __init__.py, which would import torch and prepare for a Replica.
_package = importlib.machinery.ModuleSpec("_ringrun", None, is_package=True)
_package.submodule_search_locations = [os.path.join(FOLDER, "ringrun")]
sys.modules["_ringrun"] = importlib.util.module_from_spec(_package)

importlib.import_module("_ringrun.integrations.recovery.keeper").start()
WORKER = os.getpid()
importlib.import_module("_ringrun.integrations.ranks.hooks").install()
importlib.import_module("_ringrun.core.world_size").watch()
importlib.import_module("_ringrun.core.sources").install(FOLDER)
if "RINGRUN_IMPORTS" in os.environ:
    importlib.import_module("_ringrun.core.own_code").install(os.environ["RINGRUN_IMPORTS"])
if IS_CHECKED:
    importlib.import_module("_ringrun.integrations.check").install()
if IS_ELASTIC:
    importlib.import_module("_ringrun.integrations.trainers.startup").install()
importlib.import_module("_ringrun.core.imports").when_imported("torch.autograd", watch_backward)

# This file hides the sitecustomize that the installation may have.
_hidden = load("sitecustomize", [folder for folder in sys.path if not is_ours(folder)])
if _hidden is not None:
    sys.modules["sitecustomize"] = _hidden
