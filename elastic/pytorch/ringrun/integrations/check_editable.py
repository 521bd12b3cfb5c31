"""Keeps editable installs within the scratch copy of ringrun check. It imports no torch.

A package that is installed so finds the user's own files through __file__. Only Python knows which packages those are.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from typing import Any

from ..core.sources import LIBRARY, STANDARD_LIBRARY

OWN_FOLDER = os.path.dirname(os.path.dirname(os.path.abspath(__file__))) + os.sep
PROJECT_FILES = ("pyproject.toml", "setup.py", "setup.cfg")


def install(trial: Path) -> None:
    """Is called before the script. trial is the folder through which the check and its workers talk; see editable.go."""
    if (trial / "protected").exists():
        sys.meta_path.insert(0, _Finder(trial))


class _Finder:
    """Asks the other finders, and corrects what they find through an editable install."""

    def __init__(self, trial: Path) -> None:
        self._trial = trial
        self._prefix, *self._protected = os.fsdecode((trial / "protected").read_bytes()).split("\0")

        # The module site has read the .pth files by now, and the script has not changed sys.path yet.
        self._installed = set(sys.path) - set(map(os.path.abspath, os.environ.get("PYTHONPATH", "").split(os.pathsep)))

    def find_spec(self, name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if not hasattr(finder, "find_spec"):  # Python asks such an old finder in another way
                continue
            spec = finder.find_spec(name, path, target)
            if spec is not None:
                self._protect(spec)
                return spec
        return None

    def _protect(self, spec: ModuleSpec) -> None:
        loader = spec.loader
        if not isinstance(loader, SourceFileLoader):
            return
        if LIBRARY.search(loader.path) or loader.path.startswith((STANDARD_LIBRARY, OWN_FOLDER)):
            return

        # A module comes from an editable install unless the script or PYTHONPATH has put its folder on the path.
        up = [os.pardir] * (spec.name.count(".") + (spec.submodule_search_locations is not None))
        root = os.path.abspath(os.path.join(os.path.dirname(loader.path), *up))
        if any(os.path.abspath(entry) == root for entry in sys.path if entry not in self._installed):
            return
        source = Path(loader.path).resolve()
        if self._prefix and Path(self._prefix) in source.parents:
            return

        project = _find_project(source.parent, source.parents[min(len(up), len(source.parents) - 2)])
        if not any(str(folder) in self._protected for folder in (project, *project.parents)):
            (self._trial / "unprotected").write_bytes(os.fsencode(project))
            os._exit(1)  # the script could catch an exception

        copy = f"{self._prefix}{source}"
        if self._prefix and os.path.exists(copy):  # read-only files need no copy
            spec.origin = loader.path = copy
            spec.cached = None
            if spec.submodule_search_locations is not None:
                spec.submodule_search_locations = [os.path.dirname(copy)]


def _find_project(folder: Path, import_root: Path) -> Path:
    """Returns the folder from which the sources in a folder were installed, which often has data and models too."""
    for each in [folder, *folder.parents][:-1]:
        if any((each / name).exists() for name in PROJECT_FILES):
            return each
    return import_root
