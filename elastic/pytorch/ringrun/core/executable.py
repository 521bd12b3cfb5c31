"""Finds the ringrun executable that belongs to this package, and checks that their versions agree."""

from __future__ import annotations

import csv
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from ..version import __version__
from . import worker
from .errors import PACKAGE, note, refusal


def find_executable() -> str | None:
    """Returns RINGRUN_EXE, or else the executable of this package's wheel, or else the ringrun in PATH."""
    if os.environ.get("RINGRUN_EXE"):
        return os.path.expanduser(os.environ["RINGRUN_EXE"])
    return _wheel_executable() or shutil.which("ringrun")


def check_version(program: str) -> None:
    """Refuses an executable of another version, since the messages between script and peer change with the version."""
    if os.path.isfile(os.environ.get("RINGRUN_MODULE", "")):
        _note_unused_wheel(program)  # the launcher has supplied both this package and the executable
        return

    try:
        done = subprocess.run([program, "--version"], stdin=subprocess.DEVNULL, capture_output=True, errors="replace")
    except OSError as error:
        raise refusal(f"cannot start {program}: {error.strerror}: install ringrun again, or correct RINGRUN_EXE") from None

    match = re.match(r"ringrun version (\S+)", done.stdout)
    if match is None:
        raise refusal(f"{program} does not print a version of ringrun: set RINGRUN_EXE to ringrun {__version__}")
    if match[1] != __version__:
        raise refusal(
            f"the Python package is ringrun {__version__}, but {program} is {match[1]}: set RINGRUN_EXE to ringrun "
            f"{__version__}, or put the matching package beside the script with `{program} module > ringrun.py`"
        )


def _wheel_executable() -> str | None:
    site = Path(sys.modules[PACKAGE].__file__ or "").parent.parent
    record = site / f"ringrun-{__version__}.dist-info" / "RECORD"
    if not record.is_file():
        return None

    # The installer records where it has put each file, but pip install --target then moves executables to bin.
    candidates = [site / "bin" / "ringrun"]
    for row in csv.reader(record.read_text(encoding="utf-8").splitlines()):
        if row and row[0].endswith("bin/ringrun"):
            candidates.append(site / row[0])
    return next((str(file.resolve()) for file in candidates if file.is_file()), None)


def _note_unused_wheel(launcher: str) -> None:
    """Writes a note, once on each host, if the launcher's package hides an installed one of another version."""
    if worker.slot():
        return

    import importlib.metadata  # slow to import, and python -m ringrun does not need it

    try:
        installed = importlib.metadata.version("ringrun")
    except importlib.metadata.PackageNotFoundError:
        return
    if installed != __version__:
        note(
            f"this run uses ringrun {__version__} of {launcher}, not the installed package {installed}: "
            f"to use that, start the run with {sys.executable} -m ringrun"
        )
