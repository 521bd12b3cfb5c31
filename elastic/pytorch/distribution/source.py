"""The checkout from which everything is built."""

import runpy
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[1] / "ringrun"
ROOT = PACKAGE.parents[2]
LICENCES = ("LICENSE", "NOTICE")
VERSION: str = runpy.run_path(str(PACKAGE / "version.py"))["__version__"]


class BuildError(SystemExit):
    """A failure that the user can remedy. It ends the process with its message and no traceback, also under pip."""

    def __init__(self, text: str) -> None:
        super().__init__(f"ringrun: {text}")
