"""Reports the files that this process writes, so that backups and ringrun attach copy those and no others.

Every Python of a run loads this file, also one that a script has started. The format of the record is described in
elastic/internal/backup/record.go. A path is reported before the write, and counts only if the file then changes.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import posix
import shlex
import sys
from typing import Any, Callable

from ..core import writers

FILE = b"f"
FOLDER = b"d"
MOST_REMEMBERED = 10_000

_reported: set[bytes] = set()


@functools.lru_cache(maxsize=None)
def record_path() -> str:
    """Returns the path of this host's record, or "" if the launcher keeps none."""
    try:
        return os.path.realpath(json.loads(os.environ["RINGRUN_RESULTS"])["evidence"]["record"])
    except (KeyError, TypeError, ValueError):
        return ""


def install() -> None:
    """Is called once, before the script."""
    if not record_path():
        return

    handlers: dict[str, Callable[..., None]] = {
        "open": _on_open,
        writers.EVENT: functools.partial(_report, FILE),
        "os.rename": _on_rename,
        "os.link": _on_rename,
        "sqlite3.connect": _on_database,
        "os.system": lambda line: _on_command(["sh", "-c", line], None),
        "subprocess.Popen": lambda _, words, folder, __: _on_command(words, folder),
    }

    def audit(event: str, args: tuple[Any, ...]) -> None:
        if event in handlers:
            with contextlib.suppress(OSError, TypeError, ValueError):  # the script's call must go on, or fail by itself
                handlers[event](*args)

    sys.addaudithook(audit)
    writers.announce()


def _on_open(file: Any, _: str | None, flags: int) -> None:
    if flags & (os.O_WRONLY | os.O_RDWR) and file != record_path():
        _report(FILE, file)


def _on_rename(old: Any, new: Any, _: int, new_folder: int) -> None:
    if new_folder < 0:
        is_new_folder = os.path.isdir(old) and not (os.path.exists(new) and os.listdir(new))
        _report(FOLDER if is_new_folder else FILE, new)


def _on_database(file: Any) -> None:
    """Reports a new database. The script may only read one that exists."""
    if not os.path.lexists(file):
        _report(FILE, file)


def _on_command(command: list[Any], folder: Any) -> None:
    """Reports the files that a command is told to write. Any other file that exists already may be its input."""
    words = [os.fsdecode(word) for word in command]
    if len(words) > 2 and words[0].endswith("sh") and words[1] == "-c":
        lexer = shlex.shlex(words[2], posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        words = list(lexer)

    for before, word in zip(words, words[1:]):
        path = os.path.join(os.fsdecode(folder or ""), os.path.expanduser(word.rpartition("=")[2]))
        is_target = before in (">", ">>", "-o") or (words[0] in ("cp", "mv") and word == words[-1])
        if is_target or not os.path.lexists(path):
            _report(FILE, path)


def _report(kind: bytes, file: Any) -> None:
    path = os.path.abspath(os.fsencode(file))
    entry = kind + path + b"\0"
    if entry in _reported or b"\0" in path or b"/__pycache__/" in path:
        return

    # No descriptor is kept, since a script may close it and get its number again.
    # -recover replaces these functions in the module os, and would take the record for a log of the script.
    record = posix.open(record_path(), os.O_WRONLY | os.O_APPEND)
    try:
        posix.write(record, entry)
    finally:
        posix.close(record)

    if len(_reported) >= MOST_REMEMBERED:
        _reported.clear()
    _reported.add(entry)
