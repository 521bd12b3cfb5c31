"""Intercepts built-in functions, and the methods of open files. This file imports no torch."""

from __future__ import annotations

import builtins
import functools
import gc
import io
import os
import sys
import types
from typing import Any, Callable

READ_METHODS = ("read", "readall", "readinto")

_adopters: list[Callable[[io.FileIO, bool], None]] = []


class _Builtin(functools.partial):
    """Like a built-in function, this is pickled by name, and does not become a method when a class stores it."""

    def __get__(self, *_: Any) -> _Builtin:
        return self

    def __reduce__(self) -> Any:
        return vars(self)["__name__"]


def wrap_function(module: types.ModuleType, name: str, wrapper: Callable[..., Any]) -> None:
    """Replaces a built-in function. The wrapper gets the original before the arguments."""
    plain = getattr(module, name)
    wrapped = functools.update_wrapper(_Builtin(wrapper, plain), plain)
    wrapped.__module__ = module.__name__
    setattr(module, name, wrapped)

    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):  # shutil consults these
        if plain in functions:
            functions.add(wrapped)


def wrap_method(file: io.FileIO, name: str, wrapper: Callable[..., Any]) -> None:
    """Replaces a method of one file. The wrapper gets the original and the descriptor before the arguments."""
    vars(file)[name] = functools.partial(wrapper, getattr(file, name), file.fileno())


def install() -> None:
    """Is called before the script, since tarfile and the handlers of logging keep a reference to the function open."""
    wrap_function(io, "open", lambda plain, *args, **kwargs: _offer(plain(*args, **kwargs)))
    vars(builtins)["open"] = io.open
    if "bz2" in sys.modules:  # tempfile has imported it
        vars(sys.modules["bz2"])["_builtin_open"] = io.open


def for_writable_files(adopt: Callable[[io.FileIO, bool], None]) -> None:
    """Calls adopt with each file that is open for writing, now or later, and with whether it holds text."""
    _adopters.append(adopt)
    everything = gc.get_objects()
    for kind in (io.TextIOWrapper, io.FileIO):
        for each in everything:
            if type(each) is kind:
                _offer(each)


def _offer(file: Any) -> Any:
    buffer = getattr(file, "buffer", file)
    raw = getattr(buffer, "raw", buffer)
    if type(raw) is io.FileIO and not raw.closed and raw.writable() and "write" not in vars(raw):
        for adopt in _adopters:
            adopt(raw, isinstance(file, io.TextIOWrapper))
    return file
