"""Reports the files of the user's code and settings that this process loads. Every Python of a run loads this file.

The agent compares them with those of earlier workers; see code.go in its package.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import os
import re
import sys
from importlib.machinery import SourceFileLoader
from types import CodeType

from . import worker

# Installed packages, and the modules that torch.compile and transformers keep from run to run.
LIBRARY = re.compile(r"/(site-packages|dist-packages|torchinductor_[^/]*|transformers_modules)/")

STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep

# The same types as in kinds.go of package datafiles.
SETTINGS = (".yaml", ".yml", ".toml", ".ini", ".cfg", ".gin")

_settings_read: set[str] = set()


def install(own_folder: str) -> None:
    """Reports the script now, and each module when it is loaded.

    Args:
        own_folder: The folder with ringrun's package, whose files are left out.
    """
    foreign = (STANDARD_LIBRARY, own_folder + os.sep)
    plain = SourceFileLoader.get_code

    # Unlike a finder, this method also serves python -m and spec_from_file_location.
    @functools.wraps(plain)
    def get_code(self: SourceFileLoader, fullname: str) -> CodeType | None:
        _report(os.fsdecode(self.path), foreign)
        return plain(self, fullname)

    SourceFileLoader.get_code = get_code  # type: ignore[assignment]
    for script in getattr(sys, "argv", [])[:1]:
        _report(script, foreign)


def report_read(file: str | bytes) -> None:
    """Reports a file that this process opens for reading, if it holds settings and is opened for the first time."""
    path = os.fsdecode(file)
    if path.endswith(SETTINGS) and path not in _settings_read:
        _settings_read.add(path)  # the report opens it again
        _report(path, (STANDARD_LIBRARY,))


def report_write(file: str | bytes) -> None:
    """Reports that this process writes a file of settings, whose changes are then not the user's."""
    path = os.fsdecode(file)
    if path.endswith(SETTINGS):
        _send("written", 0, path)


def _report(path: str, foreign: tuple[str, ...]) -> None:
    # A script may come from a pipe, which can be read only once.
    if path.startswith(foreign) or LIBRARY.search(path) or not os.path.isfile(path):
        return

    with contextlib.suppress(OSError):  # Python reports a file that it cannot read
        # The loader reads past the replacements of open that -recover installs.
        digest = hashlib.sha256(SourceFileLoader("", path).get_data(path)).hexdigest()
        _send(digest, os.stat(path).st_ctime_ns, path)


def _send(digest: str, changed: int, path: str) -> None:
    pipe = None if "\n" in path else worker.find_report_pipe()
    if pipe is None:
        return

    try:
        os.write(pipe, os.fsencode(f"\0source {digest} {changed} {os.path.abspath(path)}\n"))
    finally:
        os.close(pipe)
