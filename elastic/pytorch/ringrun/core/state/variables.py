"""The state that an object has outside its __dict__: in slots, in its class, in closures, and in global variables."""

from __future__ import annotations

import collections
import functools
import struct
import sys
import types
import weakref
from collections.abc import Iterator, MutableMapping
from typing import Any

from ..errors import is_our_module, is_script_file
from ..views import Addresses, View, cells_of, is_script_module, read, slots_in, slots_of

# The packages whose objects count no rows, and are not watched. Undoing a change in them could break a thread or a
# connection. A package that is missing here only costs time.
UNWATCHED = tuple(
    f"{package}."
    for packages in (
        "torch numpy torchvision timm.layers timm.models albumentations kornia.augmentation omegaconf",
        "torchmetrics lightning lightning_fabric pytorch_lightning",
        "transformers accelerate peft trl datasets tokenizers sentencepiece tiktoken",
        "tqdm rich loguru wandb mlflow comet_ml neptune clearml optuna matplotlib",
        "_abc _contextvars _thread abc datetime decimal logging operator os",
        "pathlib random re sys time typing warnings weakref",
    )
    for package in packages.split()
)

# The objects of these packages may count rows, but their global variables do not.
STATELESS = {"builtins", "pandas", "scipy", "sklearn", *getattr(sys, "stdlib_module_names", ())}

# The objects of these modules change while other threads or processes run.
CONCURRENT = ("asyncio", "concurrent", "multiprocessing", "queue", "socket", "subprocess", "threading")

# The attributes that lead from a bound function to what it works on.
BOUND = {
    types.MethodType: ["__self__", "__func__"],
    types.BuiltinMethodType: ["__self__"],
    functools.partial: ["func", "args", "keywords"],
}
POINTER_BYTES = struct.calcsize("P")

_addresses: MutableMapping[Any, Addresses] = weakref.WeakKeyDictionary()  # by function or class


def variables_of(value: Any) -> View:
    """Returns the state that a value has outside its __dict__."""
    kind: Any = type(value)
    if issubclass(kind, (type, types.FunctionType)):
        return View(_used_by(value))

    addresses = {name: (value, _field(kind, name)) for name in BOUND.get(kind, ())} or slots_of(value)
    addresses.update(_used_by(kind))
    if issubclass(kind, (dict, list, set, tuple)) and kind.__dictoffset__:
        addresses["__dict__"] = value, _field(kind, "__dict__")
    return View(addresses)


def script_variables_of(user: Any) -> View:
    """Returns the variables that a function or a class of the script uses, without those of libraries."""
    addresses = {}
    for name, (owner, key) in _used_by(user).items():
        if isinstance(owner, type):
            is_own = is_script_code(owner)
        elif type(owner) is dict:
            is_own = "__name__" not in owner or is_script_module(owner["__name__"])
        else:
            is_own = True  # a cell
        if is_own:
            addresses[name] = owner, key
    return View(addresses)


def is_script_code(value: Any) -> bool:
    """Returns whether a value is a function or a class that the user has written."""
    if type(value) is types.FunctionType:
        return not is_our_module(value.__globals__.get("__name__")) and is_script_file(value.__code__.co_filename)
    return issubclass(type(value), type) and is_script_module(str(value.__module__))


@functools.cache
def is_unwatched(module: str | None) -> bool:
    """Returns whether a module is part of ringrun, or of one of the listed packages."""
    return f"{module}.".startswith(UNWATCHED) or is_our_module(module)


@functools.cache
def is_opaque(kind: Any) -> bool:
    """Returns whether the objects of a class have state that cannot be copied, as files, threads and objects of C do."""
    if any(base.__module__.partition(".")[0] in CONCURRENT for base in kind.__mro__):
        return True
    if issubclass(kind, (type, dict, list, set, tuple, collections.deque, *BOUND)) or hasattr(kind, "__get__"):
        return False

    # Such an object is larger than its attributes. pickle decides in the same way.
    pointers = len(slots_in(kind)) + (kind.__dictoffset__ > 0) + (kind.__weakrefoffset__ > 0)
    return bool(kind.__basicsize__ > object.__basicsize__ + pointers * POINTER_BYTES)


def names_in(code: types.CodeType) -> Iterator[str]:
    """Yields the global variables and the attributes that some code names."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from names_in(constant)


def _field(kind: type, name: str) -> Any:
    """Returns the descriptor of an attribute."""
    return next(vars(base)[name] for base in kind.__mro__ if name in vars(base))


def _used_by(start: Any) -> Addresses:
    """Returns the variables that a function or a class uses, also through other functions and classes.

    The search follows one import, and no further one, which would lead through whole libraries.
    """
    if start in _addresses:
        return _addresses[start]

    found: Addresses = {}
    pending = [(start, 0)]
    seen = {id(start)}
    for user, imports in pending:
        for name, (owner, key) in _named_by(user):
            try:
                value = read(owner, key)
            except KeyError:
                value = None
            if isinstance(value, (staticmethod, classmethod, property)):
                value = value.fget if isinstance(value, property) else value.__func__

            if isinstance(value, (type, types.FunctionType)):
                distance = imports + (type(owner) is dict and value.__module__ != user.__module__)
                if id(value) not in seen and distance <= 1:
                    seen.add(id(value))
                    pending.append((value, distance))
            elif not (isinstance(value, types.ModuleType) or hasattr(type(value), "__get__")):
                while found.setdefault(name, (owner, key))[0] is not owner:
                    name += "'"

    _addresses[start] = found
    return found


def _named_by(user: Any) -> Iterator[tuple[str, tuple[Any, Any]]]:
    """Yields the attributes of a class, or the variables that a function names."""
    if isinstance(user, type):
        for base in user.__mro__:
            if _may_count(base.__module__):
                yield from ((name, (base, name)) for name in vars(base) if name == "__call__" or name[:2] != "__")
        return

    # The closure of a decorator leads to the function within, whichever package the decorator is from.
    yield from cells_of(user).items()
    if not _may_count(user.__globals__.get("__name__")):
        return

    if user.__defaults__:
        yield f"the defaults of {user.__name__}", ({"": user.__defaults__}, "")  # user would keep itself in the cache
    names = sorted(name for name in set(names_in(user.__code__)) if name[:2] != "__")
    for name in filter(user.__globals__.__contains__, names):
        yield name, (user.__globals__, name)
        module = user.__globals__[name]
        if isinstance(module, types.ModuleType) and _may_count(module.__name__):
            yield from ((f"{name}.{key}", (vars(module), key)) for key in names if key in vars(module))


def _may_count(module: str | None) -> bool:
    """Returns whether the variables of a module and of its classes may hold a metric."""
    return not (str(module).partition(".")[0] in STATELESS or is_unwatched(module))
