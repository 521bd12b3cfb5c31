"""Patches a module when it is imported. sitecustomize.py uses this file too, so it imports nothing of the package."""

from __future__ import annotations

import importlib.machinery
import sys
from typing import Any, Callable


def when_imported(name: str, patch: Callable[[Any], None]) -> None:
    """Calls patch with a module, now or as soon as something has imported it."""
    if name in sys.modules:
        patch(sys.modules[name])
        return

    # The package is loaded under two names. They share a finder, since a second one would hide the first.
    finder: Any = next((each for each in sys.meta_path if getattr(each, "ringrun_awaits", None) == name), None)
    if finder is None:
        finder = _Finder(name)
        sys.meta_path.insert(0, finder)
    finder.patches.append(patch)


class _Finder:
    def __init__(self, name: str) -> None:
        self.ringrun_awaits = name
        self.patches: list[Callable[[Any], None]] = []

    def find_spec(self, name: str, path: Any, target: Any = None) -> Any:
        spec: Any = importlib.machinery.PathFinder.find_spec(name, path) if name == self.ringrun_awaits else None
        if spec is None or not isinstance(spec.loader, importlib.machinery.SourceFileLoader):
            return None

        execute = spec.loader.exec_module

        def execute_and_patch(module: Any) -> None:
            execute(module)
            for patch in self.patches:
                patch(module)

        vars(spec.loader)["exec_module"] = execute_and_patch
        return spec
