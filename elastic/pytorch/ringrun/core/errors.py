"""Errors and notes that name the line of the script."""

from __future__ import annotations

import functools
import os
import sys
import types
from typing import Any

STANDARD_LIBRARY = os.path.dirname(os.__file__)

PACKAGE = __name__.rpartition(".core.")[0]

SHARDING = "A script that shards its model runs unchanged, with ringrun in place of torchrun: see docs/pytorch/sharding.md"

# sitecustomize.py loads the package under a second name.
_PREFIXES = (f"{PACKAGE}.", "ringrun.", "_ringrun.")

_noted: set[str] = set()
_short_names: dict[str, str] = {}  # by file; empty unless it is the user's. Each collective asks for its line


class Error(RuntimeError):
    """The run has failed on this peer, or the script does something that cannot be distributed.

    Attributes:
        final: Whether a replacement of this worker would fail in the same way.
        is_from_joining: Whether the peer could not get into the run. The script's traceback then explains nothing.
    """

    __module__ = "ringrun"
    final = False
    is_from_joining = False


def refusal(text: str, line: str = "") -> Error:
    """Returns the error for something that the script does, at the given line or the current one."""
    error = Error(f"{line or script_line()}: {text}")
    error.final = True
    return error


@functools.cache
def shorten_refusals() -> None:
    """Lets an uncaught refusal appear without a traceback. It names the script's line, and the launcher shows it once."""
    plain = sys.excepthook

    def hook(kind: type[BaseException], error: BaseException, traceback: types.TracebackType | None) -> None:
        if isinstance(error, Error) and error.final:
            print(f"ringrun.Error: {error}", file=sys.stderr, flush=True)
        else:
            plain(kind, error, traceback)

    sys.excepthook = hook


def whole_number(value: Any, least: int, name: str, example: str) -> int:
    """Returns an argument of the script, or refuses it."""
    if not hasattr(value, "__index__") or value < least:
        raise refusal(f"{name} is {value!r:.40}, expected an integer of at least {least}, as in {example}")
    return int(value)


def note(text: str) -> None:
    """Writes a line for the user."""
    print("ringrun:", text, file=sys.stderr, flush=True)


def note_once(text: str, line: str = "", topic: str = "") -> None:
    """Writes a note about a line of the script, unless it, or one on the same topic, was written before."""
    if (topic or text) not in _noted:
        _noted.add(topic or text)
        note(f"{line or script_line()}: {text}")


@functools.cache
def is_our_module(name: str | None) -> bool:
    """Returns whether a module or a package is part of this package."""
    return f"{name}.".startswith(_PREFIXES)


def is_ours(frame: types.FrameType) -> bool:
    """Returns whether a frame runs code of this package."""
    return is_our_module(frame.f_globals.get("__package__"))


@functools.cache
def is_script_file(file: str) -> bool:
    """Returns whether a source file is the user's, and not of a library. An installed package counts if it is running."""
    main = sys.modules["__main__"]
    package = (getattr(main, "__package__", None) or "").partition(".")[0]
    if package and f"{os.sep}{package}{os.sep}" in file:
        return True

    installed = "site-packages" in file or "dist-packages" in file
    return not (installed or file.startswith((STANDARD_LIBRARY, "<frozen")) or file.endswith("sitecustomize.py"))


def script_line() -> str:
    """Returns the innermost line of the user's code that is running, such as train.py:40."""
    frame: types.FrameType | None = sys._getframe(1)
    while frame is not None:
        file = frame.f_code.co_filename
        if file not in _short_names:
            _short_names[file] = os.path.basename(file) if not is_ours(frame) and is_script_file(file) else ""
        if _short_names[file]:
            return f"{_short_names[file]}:{frame.f_lineno}"
        frame = frame.f_back
    return os.path.basename(sys.argv[0])
