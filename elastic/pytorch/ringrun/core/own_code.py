"""Keeps a worker from importing its host's own, outdated version of the project.

Such a worker starts in the host's directory, for the data, and runs the launcher's code from a copy. But python -m,
PYTHONPATH=. and editable installs all put the host's directory on the path of modules.
"""

from __future__ import annotations

import json
import os
import sys
from typing import Any


def install(folders: str) -> None:
    """Makes each entry of sys.path in the host's directory stand for the same folder of the copy.

    Args:
        folders: A JSON list with the host's directory and the copy.
    """
    own, copy = json.loads(folders)
    find_in_folder = sys.path_hooks[-1]  # Python's hook for plain folders comes last

    def find_in_copy(entry: str) -> Any:
        name = os.path.relpath(os.path.realpath(entry), os.path.realpath(own))
        twin = os.path.normpath(os.path.join(copy, name))

        # The copy lacks a virtual environment that lies in the project.
        if name.split(os.sep)[0] == os.pardir or not os.path.isdir(twin):
            raise ImportError(f"{entry} is not a part of the project")
        return find_in_folder(twin)

    sys.path_hooks.insert(0, find_in_copy)
    sys.path_importer_cache.clear()
