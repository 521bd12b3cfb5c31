"""Loads the package auto when a script needs it, so that nothing in auto can break a script that uses Replica."""

from __future__ import annotations

import contextlib
import importlib
import linecache
import os
import re
import sys
import types
from typing import Any

from .core.compatibility import check_join
from .core.environment import is_peer
from .core.errors import Error, is_our_module, is_script_file

# Attributes of the package ringrun: modules, and objects with their module and their name in it.
MODULES = ("auto",)
OBJECTS = {
    "Ring": ("auto.api", "Ring"),
    "Sampler": ("auto.samplers", "Sampler"),
    "join": ("auto.api", "join"),
    "_shuffled": ("auto.samplers", "shuffled"),
}

# Matches every file for which auto.constants.names_a_set is true, and few others.
MENTIONS_SET = re.compile(r"""\bset[\s\\]*=|["']set["']""")


def load(name: str) -> Any:
    """Is the package's __getattr__."""
    if name in MODULES:
        return _import(name)
    if name not in OBJECTS:
        raise AttributeError(f"module 'ringrun' has no attribute {name!r}")
    module, attribute = OBJECTS[name]
    return getattr(_import(module), attribute)


def watch_draws() -> None:
    """Loads auto at once if the script may name a data set. join must then have seen how the model was made."""
    if not is_peer() or not (os.environ.get("RINGRUN_SECURE", "0") not in ("", "0") or _script_mentions_set()):
        return

    # If the script does call join, it gets the same error then.
    with contextlib.suppress(Error, AttributeError, ImportError):
        check_join()
        _import("auto.constants").watch_draws()


def _import(module: str) -> Any:
    return importlib.import_module(f"{__package__}.{module}")


def _script_mentions_set() -> bool:
    for name, module in list(sys.modules.items()):
        if not issubclass(type(module), types.ModuleType) or is_our_module(name):
            continue
        file = object.__getattribute__(module, "__dict__").get("__file__")  # getattr would load a lazy module
        if isinstance(file, str) and (name == "__main__" or is_script_file(file)):
            if MENTIONS_SET.search("".join(linecache.getlines(file))):
                return True
    return False
