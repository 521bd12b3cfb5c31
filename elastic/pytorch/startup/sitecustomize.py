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
import types
from typing import Any

FOLDER = os.path.dirname(os.path.abspath(__file__))
PATIENCE = 3.0  # seconds from the first backward pass; a script may try its model before it joins
REMEDY = (
    "Add `ring = ringrun.join(model, optimizer)` and `loader = ring.loader(loader)` before the loop, or use ringrun.Replica"
)
OTHER_REMEDIES = {
    "transformers.trainer": "A Trainer needs no change with ringrun -elastic",
    "lightning.pytorch": "Lightning needs no change with ringrun -elastic",
    "accelerate": "Accelerate and Trainer are distributed on CPUs only with cpu=True, use_cpu=True or ACCELERATE_USE_CPU=1",
    "lightning": 'Lightning is distributed only with strategy="ddp", and devices= set to the number of workers per host',
}
JOINS = r"ringrun\.(?:join|Replica)|from ringrun import|import ringrun as|init_process_group|import horovod"

IS_CHECKED = "RINGRUN_TRIAL_SEED" in os.environ

# Only the process that the launcher has started is stopped. Its children may train something else.
IS_WORKER = os.environ.pop("RINGRUN_SCRIPT", "") == "1" and (os.environ.get("WORLD_SIZE") != "1" or IS_CHECKED)
IS_ELASTIC = "RINGRUN_ELASTIC" in os.environ


def has_joined() -> bool:
    return "RINGRUN_JOINED" in os.environ


def may_join_later(frames: "list[types.FrameType]", joins: str) -> bool:
    """Returns whether any of the loaded source files joins the run."""
    files = {frame.f_code.co_filename for frame in frames}
    for module in list(sys.modules.values()):
        file = getattr(module, "__dict__", {}).get("__file__") or ""
        if file.endswith(".py") and not file.startswith((sys.prefix, sys.base_prefix, FOLDER)):
            files.add(file)

    texts = list(getattr(sys, "orig_argv", []))
    for file in files:
        if os.path.isfile(file):
            with open(file, errors="replace") as source:
                texts.append(source.read())
    return any(re.search(rf"(?m)^[^#\n]*({joins})", text) for text in texts)


def report(text: str, fails: bool) -> None:
    if has_joined():
        return
    stops = fails and IS_WORKER and os.getpid() == WORKER
    print("ringrun.Error:" if stops and IS_ELASTIC else "ringrun:", text, file=sys.stderr, flush=True)
    if stops:
        sys.stdout.flush()
        os._exit(1)


def on_first_backward() -> None:
    frames = [sys._getframe(2)]
    while frames[-1].f_back is not None:
        frames.append(frames[-1].f_back)
    frames = [frame for frame in frames if not frame.f_code.co_filename.endswith("lone_trainer.py")]  # it wraps frameworks
    own = [frame for frame in frames if not re.search("-packages|sitecustomize", frame.f_code.co_filename)]
    caller = own[0] if own else frames[-1]
    place = f"{os.path.basename(caller.f_code.co_filename)}:{caller.f_lineno}"
    text = f"{place}: the script trains but has not called ringrun.join, so it would train alone. {REMEDY}"
    text += "".join(f". {remedy}" for library, remedy in OTHER_REMEDIES.items() if library in sys.modules)

    joins = JOINS
    if IS_ELASTIC:
        trainers = sys.modules["_ringrun.integrations.trainers.startup"]
        text = f"{place}: {trainers.advice_for_own_loop()}"
        joins = r"Trainer\(|LightningCLI\(|ringrun\.(?:join|Replica)"

    if not may_join_later(frames, joins):
        report(text, fails=True)
        return

    reminder = threading.Timer(PATIENCE, report, [text, False])
    reminder.daemon = True
    reminder.start()
    atexit.register(report, text, fails=True)


def watch_backward(autograd: Any) -> None:
    plain = autograd.backward
    first = True

    @functools.wraps(plain)
    def backward(*args: Any, **kwargs: Any) -> Any:
        nonlocal first
        if first and not has_joined():
            on_first_backward()
        first = False
        if autograd.backward is backward:  # unless something has wrapped it since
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


# The package gets a second name, without its __init__.py, which would import torch and prepare for ringrun.join.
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
