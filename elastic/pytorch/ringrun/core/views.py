"""The state that an object has outside its __dict__, as mappings.

This module has what a search of a script's objects needs in order to read and to set a variable. No function here runs code
of the object that it looks at.
"""

from __future__ import annotations

import functools
import sys
import types
from collections.abc import Iterator, MutableMapping
from typing import Any

from .errors import is_our_module, is_script_file

# By name, each variable's owner and its key there. The key is the name of an item in a dict, the name of an attribute of a
# class, or the descriptor of a field in any other object.
Addresses = dict[str, tuple[Any, Any]]

CELL_CONTENTS = vars(types.CellType)["cell_contents"]


class View(MutableMapping[str, Any]):
    """The variables at some addresses. A variable without a value is not in it."""

    def __init__(self, addresses: Addresses) -> None:
        self._addresses = addresses

    def __getitem__(self, name: str) -> Any:
        return read(*self._addresses[name])

    def __setitem__(self, name: str, value: Any) -> None:
        owner, key = self._addresses[name]
        if not isinstance(key, str):
            key.__set__(owner, value)
        elif type(owner) is dict:
            owner[key] = value
        else:
            setattr(owner, key, value)

    def __delitem__(self, name: str) -> None:
        owner, key = self._addresses[name]
        if not isinstance(key, str):
            key.__delete__(owner)
        elif type(owner) is dict:
            del owner[key]
        else:
            delattr(owner, key)

    def __iter__(self) -> Iterator[str]:
        return (name for name in self._addresses if name in self)

    def __len__(self) -> int:
        return sum(1 for _ in self)


def read(owner: Any, key: Any) -> Any:
    """Returns the value at an address, or raises a KeyError."""
    if isinstance(key, str):
        return owner[key] if type(owner) is dict else vars(owner)[key]
    try:
        return key.__get__(owner)
    except (AttributeError, ValueError):  # an empty slot or cell
        raise KeyError(key) from None


def cells_of(function: types.FunctionType) -> Addresses:
    """Returns the variables that a function has captured."""
    return {name: (cell, CELL_CONTENTS) for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ())}


def slots_of(value: object) -> Addresses:
    """Returns the attributes that the classes of a value declare in __slots__."""
    kind: Any = type(value)
    return {name: (value, member) for name, member in slots_in(kind)}


@functools.cache
def slots_in(kind: type) -> list[tuple[str, Any]]:
    """Returns the names and the descriptors of the slots of a class and its bases."""
    found = []
    for base in kind.__mro__:
        if "__slots__" in vars(base):
            found += [(name, each) for name, each in vars(base).items() if type(each) is types.MemberDescriptorType]
    return found


def attributes_of(value: object) -> dict[str, Any]:
    """Returns vars(value), or nothing if there is none or a proxy would compute it."""
    kind: Any = type(value)
    return object.__getattribute__(value, "__dict__") if _has_plain_dict(kind) else {}


def file_of(module: str) -> str:
    """Returns the source file of an imported module, or ""."""
    return str(attributes_of(sys.modules.get(module)).get("__file__") or "")


@functools.cache
def is_script_module(name: str) -> bool:
    """Returns whether the user has written a module."""
    file = file_of(name)
    return name == "__main__" or (bool(file) and not is_our_module(name) and is_script_file(file))


@functools.cache
def _has_plain_dict(kind: type) -> bool:
    descriptor = next((vars(base)["__dict__"] for base in kind.__mro__ if "__dict__" in vars(base)), None)
    return type(descriptor) in (types.GetSetDescriptorType, types.MemberDescriptorType) and not issubclass(kind, type)
