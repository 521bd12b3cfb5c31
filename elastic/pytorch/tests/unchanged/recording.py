"""Records what the calls of a script do, so that test_gloo.py can compare gloo with ringrun."""

import atexit
import datetime
import json
import os
from pathlib import Path

import torch

RANK = int(os.environ["RANK"])
IS_OLDEST = torch.__version__.startswith("1.")

_outcomes = {}


def record(name, function, *args):
    """Records the result of a function, or its error."""
    assert name not in _outcomes, name
    print(name, flush=True)  # shows where a run hangs
    try:
        _outcomes[name] = {"result": plain(function(*args))}
    except Exception as error:
        _outcomes[name] = {"error": f"{type(error).__name__}: {error}"[:300]}


def recorded(function):
    record(function.__name__, function)


def save():
    Path(f"outcomes-{RANK}.json").write_text(json.dumps(_outcomes))

    # A thread of gloo aborts the process if it releases a tensor while the interpreter shuts down.
    if os.environ.get("UNDER_GLOO"):
        atexit.register(os._exit, 0)


def plain(value):
    """Returns a value in the types of JSON."""
    if isinstance(value, torch.Tensor):
        return value.to_dense().tolist()
    if isinstance(value, (list, tuple)):
        return [plain(each) for each in value]
    if isinstance(value, (bytes, datetime.timedelta, torch.device)) or hasattr(value, "__members__"):
        return str(value)
    return value if isinstance(value, (bool, int, float, str, type(None))) else "an object"


def own(count=2):
    """Returns a tensor that differs between the ranks."""
    return torch.arange(float(count)) + 10 * RANK + 1
