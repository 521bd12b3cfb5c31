"""Runs the modules of the package ringrun in the server, so that a script need not.

The server keeps these modules out of sys.modules. A script imports them as usual, and finds their files as usual. Only
the loader differs: in place of running a module, it takes the one that is ready, and repeats its import statements. So
sys.modules has what it would have in a new interpreter, and the hooks of when_imported are called in the same order.

The files __init__.py run in the script. So does the whole package if the script's copy has other source, or if a variable
that a module has read has another value.
"""

from __future__ import annotations

import builtins
import dataclasses
import functools
import importlib
import importlib.machinery
import importlib.util
import os
import sys
import types
from importlib.machinery import SourceFileLoader
from typing import Any, Callable
from unittest import mock

# If this variable is set, a script runs all modules itself. A test that changes torch before it imports the package needs
# that, and sets it with the mark fresh.
FRESH = "TEST_FRESH_PACKAGE"

# What most scripts load, by the two names that the package has under the launcher. Do not add the modules that keep
# the spare of -recover: they copy functions that are patched in a certain order.
MODULES = {
    "ringrun": ["core.replica.replica"],
    "_ringrun": ["integrations.ranks.hooks", "integrations.ranks.distributed", "integrations.trainers.run", "core.sources"],
}

# The import system sets these for the place at which the script finds the module.
LOCATION = ("__file__", "__cached__", "__loader__", "__spec__")

# The server freezes its objects, so the collector would never release what the globals of these modules hold. At its exit,
# Python clears the globals of each imported module that is still alive.
TAKEN: list[types.ModuleType] = []

NO_CODE = compile("", __file__, "exec")


@dataclasses.dataclass
class Package:
    """The modules that are ready under one name of the package.

    Attributes:
        modules: By name. A script removes each one that it imports.
        effects: The calls that each module has made while it ran, and that a script must repeat.
        sources: The contents of the modules' files, by their paths within the package.
        variables: The variables that the modules have read, with their values.
    """

    modules: dict[str, types.ModuleType] = dataclasses.field(default_factory=dict)
    effects: dict[str, list[Callable[[], object]]] = dataclasses.field(default_factory=dict)
    sources: dict[str, bytes] = dataclasses.field(default_factory=dict)
    variables: dict[str, str | None] = dataclasses.field(default_factory=dict)

    def suits(self, folder: str) -> bool:
        """Returns whether this process would get the same modules by running the files in a folder."""
        if FRESH in os.environ or any(os.environ.get(name) != value for name, value in self.variables.items()):
            return False
        return all(read(os.path.join(folder, path)) == source for path, source in self.sources.items())


def preload(folder: str) -> None:
    """Runs the modules of the package in a folder, and lets the forks of this process import them."""
    packages = {name: prepare(name, folder) for name in MODULES}

    def create_module(loader: SourceFileLoader, spec: importlib.machinery.ModuleSpec) -> types.ModuleType | None:
        root = spec.name.partition(".")[0]
        if root not in packages or spec.name not in packages[root].modules:
            return None

        # The modules refer to each other, so the first one decides for all.
        package = packages[root]
        if len(package.modules) == len(package.sources) and not package.suits(sys.modules[root].__path__[0]):
            del packages[root]
            return None

        # The loader calls this next, and runs the result in the module.
        def get_code(name: str) -> types.CodeType:
            del loader.get_code
            for repeat in package.effects[name]:
                repeat()
            return NO_CODE

        loader.get_code = get_code
        TAKEN.append(package.modules.pop(spec.name))
        return TAKEN[-1]

    SourceFileLoader.create_module = create_module


def prepare(root: str, folder: str) -> Package:
    """Imports the MODULES of one name of the package, and removes them from sys.modules again."""
    spec = importlib.machinery.ModuleSpec(root, None, is_package=True)
    spec.submodule_search_locations = [folder]
    sys.modules[root] = importlib.util.module_from_spec(spec)

    package = Package()
    import_and_record([f"{root}.{name}" for name in MODULES[root]], package)

    for name in [name for name in sys.modules if name.partition(".")[0] == root]:
        module = sys.modules.pop(name)
        if "__path__" not in vars(module):
            package.modules[name] = module
            package.effects.setdefault(name, [])
            package.sources[os.path.relpath(module.__file__, folder)] = read(module.__file__)
            for attribute in LOCATION:
                vars(module).pop(attribute, None)  # Python 3.15 sets no __cached__
    return package


def import_and_record(names: list[str], package: Package) -> None:
    """Imports some modules, and records their effects and the variables that they read."""
    plain_import = builtins.__import__
    plain_register = os.register_at_fork
    plain_lookup = type(os.environ).__getitem__

    def record(effect: Callable[[], object]) -> bool:
        """Returns whether the call comes from the top level of one of the package's modules."""
        caller = sys._getframe(2)
        name = caller.f_globals.get("__name__", "")
        is_ours = name.partition(".")[0] in MODULES and caller.f_code.co_name == "<module>"
        if is_ours:
            package.effects.setdefault(name, []).append(effect)
        return is_ours

    def import_(*args: Any, **kwargs: Any) -> types.ModuleType:
        record(functools.partial(plain_import, *args, **kwargs))
        return plain_import(*args, **kwargs)

    def register_at_fork(**handlers: Callable[[], object]) -> None:
        if not record(lambda: os.register_at_fork(**handlers)):
            plain_register(**handlers)

    def lookup(environ: Any, name: str) -> str:
        package.variables[name] = None
        package.variables[name] = plain_lookup(environ, name)
        return package.variables[name]

    imports = mock.patch.object(builtins, "__import__", import_)
    forks = mock.patch.object(os, "register_at_fork", register_at_fork)
    with imports, forks, mock.patch.object(type(os.environ), "__getitem__", lookup):
        for name in names:
            importlib.import_module(name)


def read(path: str) -> bytes | None:
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError:
        return None
