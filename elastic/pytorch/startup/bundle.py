"""The package ringrun in one file, as `ringrun module` prints it."""

from __future__ import annotations

import importlib.abc
import importlib.machinery
import linecache
import sys
import types

SOURCES: dict[str, str] = {}

# The modules are inserted here.


class Importer(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """Imports the modules of the package from SOURCES."""

    def find_spec(self, name: str, path: object, target: object = None) -> importlib.machinery.ModuleSpec | None:
        if path is not __path__ or source_name(name) not in SOURCES:
            return None

        spec = importlib.machinery.ModuleSpec(name, self)
        if source_name(name).endswith("/__init__"):
            spec.submodule_search_locations = __path__
        return spec

    def exec_module(self, module: types.ModuleType) -> None:
        run_source(source_name(module.__name__), vars(module))


def source_name(module: str) -> str:
    """Returns the key in SOURCES for the full name of a module or a subpackage."""
    path = module[len(__name__) + 1 :].replace(".", "/")
    return path if path in SOURCES else f"{path}/__init__"


def run_source(name: str, namespace: dict[str, object]) -> None:
    source = SOURCES[name]
    file = f"{__file__}/{name}.py"
    linecache.cache[file] = (len(source), None, source.splitlines(keepends=True), file)  # for tracebacks
    exec(compile(source, file, "exec"), namespace)


if __name__ == "__main__":
    sys.exit(f"ringrun: {__file__} is only for import: run the command ringrun, or delete this copy if pip has installed it")

__path__: list[str] = []
__package__ = __name__
if __spec__ is not None:
    __spec__.submodule_search_locations = __path__
sys.meta_path.insert(0, Importer())
run_source("__init__", globals())
