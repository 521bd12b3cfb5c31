"""Stands in for the methods of a framework's objects, and checks that its version has them."""

from __future__ import annotations

import functools
import sys
from collections.abc import Iterable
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
