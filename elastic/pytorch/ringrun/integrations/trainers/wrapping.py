"""Stands in for the methods of a framework's objects, and checks that its version has them."""

from __future__ import annotations

import dis
import functools
import inspect
import sys
import types
from collections.abc import Iterable, Iterator
from typing import Any, Callable

from ...core.compatibility import missing_names
from ...core.errors import note, refusal
from ...version import __version__

# A test compares these with what CI installs.
TESTED = {"transformers": "5.27", "lightning": "2.6", "pytorch_lightning": "2.6"}

_ABSENT = object()


class Wrappers:
    """Wraps the methods of objects, not of classes, so that the overrides of a subclass still run."""

    def __init__(self) -> None:
        self._replaced: list[tuple[Any, str, Any]] = []

    def wrap(self, owner: Any, name: str, wrapper: Callable[..., Any]) -> None:
        """Replaces a method. The wrapper gets that method as its first argument."""
        plain = getattr(owner, name)
        self.replace(owner, name, functools.wraps(plain)(functools.partial(wrapper, plain)))

    def replace(self, owner: Any, name: str, value: Any) -> None:
        """Replaces any attribute."""
        self._replaced.append((owner, name, vars(owner).get(name, _ABSENT)))
        vars(owner)[name] = value

    def close(self) -> None:
        """Puts everything back."""
        while self._replaced:
            owner, name, value = self._replaced.pop()
            if value is _ABSENT:
                del vars(owner)[name]
            else:
                vars(owner)[name] = value


def overrides(instance: Any, base: type, name: str) -> bool:
    """Returns whether an object has another method of this name than a base class."""
    method = getattr(instance, name)
    return getattr(method, "__func__", method) is not getattr(base, name)


def require(package: str, trainer: Any, names: Iterable[str]) -> None:
    """Refuses a version of a framework whose Trainer lacks some of these names, or that is of another generation."""
    version = sys.modules[package].__version__
    missing = missing_names(trainer, "Trainer", names)
    if missing:
        fault = f"lacks {', '.join(missing)}, which ringrun {__version__} needs"
    elif version.split(".")[0] != TESTED[package].split(".")[0]:
        fault = f"is not supported by ringrun {__version__}"
    else:
        return

    remedy = f"{sys.executable} -m pip install '{package}=={TESTED[package]}.*'"
    raise refusal(f"{package} {version} {fault} for -elastic: use a tested version ({remedy}), or leave -elastic out")


def note_untested(package: str) -> None:
    """Writes a note unless a framework has the tested version."""
    version = sys.modules[package].__version__
    if not version.startswith(TESTED[package] + "."):
        note(f"-elastic was not tested with {package} {version}; the tested version is {TESTED[package]}")


@functools.cache
def attributes_used_by(kind: type) -> frozenset[str]:
    """Returns the attributes of self that the methods of a framework's class use. All others are the script's.

    An object does not show them, since the framework sets many of them only while it trains.
    """
    names: set[str] = set()
    for member in vars(kind).values():
        for function in (member.fget, member.fset) if isinstance(member, property) else (member,):
            if inspect.isfunction(function):
                names.update(_attributes_of_self(inspect.unwrap(function).__code__))
    return frozenset(names)


def _attributes_of_self(code: types.CodeType) -> Iterator[str]:
    is_self = False
    for each in dis.get_instructions(code):
        if is_self and each.opname in ("LOAD_ATTR", "LOAD_METHOD", "STORE_ATTR", "DELETE_ATTR"):
            yield each.argval
        if each.opname not in ("EXTENDED_ARG", "COPY", "DUP_TOP"):  # the last two come before the attribute of a +=
            variable = each.argval[-1] if isinstance(each.argval, tuple) and each.argval else each.argval
            is_self = ("LOAD_FAST" in each.opname or each.opname == "LOAD_DEREF") and variable == "self"

    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from _attributes_of_self(constant)
