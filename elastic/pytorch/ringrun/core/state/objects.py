"""The values of a script's undeclared variables, as JSON and tensors. Unlike declared state, they may be anything.

An object that every process has is stored as a reference. Any other value that cannot be stored becomes a Missing in the new
process. Most of those are assigned again before they are read, and so the process is refused only if it needs one.
"""

from __future__ import annotations

import argparse
import datetime
import enum
import functools
import pathlib
import random
import sys
import types
from typing import Any, NoReturn

import torch

from .. import serial
from ..errors import Error, refusal
from ..views import attributes_of, slots_in
from .attributes import Path, is_carried_object, is_script_class
from .storable import SCALARS, Decoder, Encoder
from .variables import CONCURRENT, is_opaque

# The objects of these packages are files, connections and displays. Each process opens its own.
RESOURCES = tuple(
    f"{package}."
    for packages in (
        " ".join(CONCURRENT),
        "io _io _csv csv _thread logging mmap sqlite3 tempfile",
        "tqdm rich loguru matplotlib tensorboardX torch.utils.tensorboard wandb mlflow comet_ml neptune clearml",
    )
    for package in packages.split()
)

NAMESPACES = (types.SimpleNamespace, argparse.Namespace)

REMEDY = "keep numbers, tensors or a state_dict() in its place, or create it before training and change it in place"

# The special methods through which a script may use a value.
OPERATORS = "add sub mul matmul truediv floordiv mod pow and or xor".split()
USES = [
    *"call bool len iter next contains getitem setitem enter int float index format str neg abs round".split(),
    *"lt le gt ge array reduce_ex".split(),
    *OPERATORS,
    *(f"r{name}" for name in OPERATORS),
]


class Missing:
    """Stands for a value that the run has, and that could not be stored. Using it raises an Error."""

    __slots__ = ("ringrun_name", "ringrun_kind")

    def __init__(self, name: str, kind: str) -> None:
        self.ringrun_name = name
        self.ringrun_kind = kind

    def ringrun_text(self) -> str:
        """Returns the refusal."""
        return (
            f"training has changed {self.ringrun_name}, but this process has joined or resumed later, and "
            f"{self.ringrun_kind} cannot be stored: {REMEDY}"
        )

    def __repr__(self) -> str:
        return f"<{self.ringrun_name}, which this process has not got from the run>"

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):  # Python and libraries look for these on any object
            raise AttributeError(name)
        _refuse(self)

    @classmethod
    def __torch_function__(cls, function: Any, kinds: Any, arguments: Any = (), options: Any = None) -> NoReturn:
        pending = [*arguments, *(options or {}).values()]
        for each in pending:
            if type(each) in (list, tuple):
                pending += each
        _refuse(next(each for each in pending if type(each) is cls))


def _refuse(missing: Missing, *_: Any, **__: Any) -> NoReturn:
    raise refusal(missing.ringrun_text())


for _name in USES:
    setattr(Missing, f"__{_name}__", _refuse)


class ObjectEncoder(Encoder):
    """Encodes any value. references has the paths of the objects that every process has, by their ids.

    Attributes:
        withheld: The values that could not be stored.
    """

    def __init__(self, weights: list[torch.Tensor], references: dict[int, Path]) -> None:
        super().__init__(weights)
        self.withheld: list[Any] = []
        self._references = references
        self._numbers: dict[int, tuple[int, Any]] = {}  # by id. Holding the value keeps its id in use

    def encode(self, value: Any, name: str) -> Any:
        if type(value) in SCALARS:
            return value
        if id(value) in self._references:
            return {"reference": list(self._references[id(value)])}
        if id(value) in self._numbers:
            return {"again": self._numbers[id(value)][0]}

        number = len(self._numbers)
        self._numbers[id(value)] = number, value
        return {"first": [number, self.encode_contents(value, name)]}

    def encode_contents(self, value: Any, name: str) -> Any:
        """Is like encode, also for a value that has a reference."""
        kind: Any = type(value)
        if isinstance(value, pathlib.Path):
            return {"path": str(value)}
        if kind is datetime.datetime:
            return {"datetime": value.isoformat()}
        if kind is datetime.timedelta:
            return {"timedelta": [value.days, value.seconds, value.microseconds]}
        if (state := generator_state(value)) is not None:
            return {"generator": [_generator_kind(value), self.encode(state, name)]}

        place = [kind.__module__, kind.__qualname__]
        if isinstance(value, enum.Enum) and is_script_class(kind):
            return {"enum": [*place, value.name]}
        if isinstance(value, tuple) and hasattr(kind, "_fields") and is_script_class(kind):
            return {"record": [*place, self._items(value, name)]}
        if _is_plain_object(value) and not belongs_to_process(value):
            return {"object": [*place, {key: self.encode(item, f"{name}.{key}") for key, item in vars(value).items()}]}

        is_trained = serial.is_tensor(value) and value.requires_grad and value.is_leaf
        try:
            return self.withhold(value, name) if is_trained else super().encode(value, name)
        except (Error, RecursionError):
            return self.withhold(value, name)

    def withhold(self, value: Any, name: str) -> Any:
        """Returns what becomes a Missing."""
        self.withheld.append(value)
        kind = value.ringrun_kind if type(value) is Missing else f"its {type(value).__name__}"
        return {"missing": [name, kind, len(self.withheld) - 1]}


class ObjectDecoder(Decoder):
    """Is the reverse of ObjectEncoder. The tensors are on their devices already.

    Args:
        references: This process's objects, by their paths.
        withheld: That of the encoder, if it was in this process.
    """

    def __init__(
        self, tensors: list[torch.Tensor], weights: list[torch.Tensor], references: dict[Path, Any], withheld: list[Any]
    ) -> None:
        super().__init__(tensors, weights, in_place=False)
        self._references = references
        self._withheld = withheld
        self._decoded: dict[int, Any] = {}  # by number

    def decode(self, encoded: Any, own: Any = None) -> Any:
        if not isinstance(encoded, dict):
            return encoded

        ((kind, content),) = encoded.items()
        if kind == "first":
            number, inner = content
            self._decoded[number] = self._object(number, *inner["object"]) if "object" in inner else self.decode(inner, own)
            return self._decoded[number]
        if kind == "again":
            return self._decoded.get(content, Missing("a container", "one that contains itself"))
        if kind == "reference":
            return self._references.get(tuple(content), Missing(str(content[-1]), "an object of another process"))
        if kind == "missing":
            return self._withheld[content[2]] if self._withheld else Missing(*content[:2])
        if kind == "own":  # a state_dict lists the functions that this process has too
            return Missing(content, "a function or a type") if own is None else own

        if kind == "path":
            return pathlib.Path(content)
        if kind == "datetime":
            return datetime.datetime.fromisoformat(content)
        if kind == "timedelta":
            return datetime.timedelta(*content)
        if kind == "generator":
            return _new_generator(content[0], self.decode(content[1]))
        if kind in ("enum", "record"):
            return self._member(*content)
        return super().decode(encoded, own)

    def _tensor(self, number: int, own: Any) -> torch.Tensor:
        return self._tensors[number]

    def _object(self, number: int, module: str, name: str, attributes: dict[str, Any]) -> Any:
        """Returns an object without calling its class."""
        kind = self._class(module, name)
        result = None
        if kind is not None and not is_opaque(kind) and kind.__new__ is object.__new__:
            result = object.__new__(kind)
        elif kind in NAMESPACES:
            result = kind()
        if not _is_plain_object(result):
            result = Missing(f"an object of {name}", "its class")

        self._decoded[number] = result  # its attributes may lead back to it
        attributes_of(result).update({key: self.decode(item) for key, item in attributes.items()})
        return result

    def _member(self, module: str, name: str, content: Any) -> Any:
        """Returns a member of an enumeration, or a named tuple."""
        kind = self._class(module, name)
        items = self._items(content, None) if isinstance(content, list) else None
        if kind is not None and items is not None and issubclass(kind, tuple):
            return tuple.__new__(kind, items)
        if kind is not None and issubclass(kind, enum.Enum) and content in kind.__members__:
            return kind[content]
        return Missing(f"an object of {name}", "its class")

    def _class(self, module: str, name: str) -> Any:
        """Returns a class that is loaded already, or None. One that a function defines is known from the variables."""
        found: Any = sys.modules.get(module)
        for part in name.split("."):
            found = getattr(found, "__dict__", {}).get(part)
        if isinstance(found, type):
            return found

        kinds = (each if issubclass(type(each), type) else type(each) for each in self._references.values())
        return next((each for each in kinds if (each.__module__, each.__qualname__) == (module, name)), None)


def belongs_to_process(value: Any) -> bool:
    """Returns whether a value is a file, a connection or a display, or an object of the script that has one."""
    held = vars(value).values() if is_carried_object(value) else ()
    kinds: list[type] = [type(each) for each in (value, *held)]
    return any(map(is_resource, kinds))


@functools.cache
def is_resource(kind: type) -> bool:
    """Returns whether a class is that of files, connections or displays."""
    return any(f"{base.__module__}.".startswith(RESOURCES) for base in kind.__mro__)


def _is_plain_object(value: Any) -> bool:
    kind: Any = type(value)
    return kind in NAMESPACES or (is_carried_object(value) and not slots_in(kind) and not is_opaque(kind))


# The generators that a script creates itself.


def generator_state(value: Any) -> Any:
    """Returns the state of a random generator as plain values and tensors, or None for any other value."""
    kind = _generator_kind(value)
    if kind == "random":
        return value.getstate()
    if kind == "RandomState":
        return value.get_state(legacy=False)
    if kind == "Generator":
        return value.bit_generator.state
    return value.get_state() if kind else None


def set_generator_state(generator: Any, state: Any) -> None:
    """Is the reverse of generator_state."""
    kind = _generator_kind(generator)
    if kind == "random":
        generator.setstate(state)
    elif kind == "Generator":
        generator.bit_generator.state = state
    else:
        generator.set_state(state)


def _generator_kind(value: Any) -> str:
    kind = type(value)
    if kind is random.Random:
        return "random"
    if kind is torch.Generator:
        return f"torch {value.device.type}"
    is_of_numpy = str(kind.__module__).startswith("numpy.random") and kind.__name__ in ("Generator", "RandomState")
    return kind.__name__ if is_of_numpy else ""


def _new_generator(kind: str, state: Any) -> Any:
    generator: Any
    if kind == "random":
        generator = random.Random()
    elif kind.startswith("torch "):
        generator = torch.Generator(kind.split()[1])
    else:
        numpy = __import__("numpy").random
        algorithms = {each.__name__: each for each in (numpy.MT19937, numpy.PCG64, numpy.Philox, numpy.SFC64)}
        if state["bit_generator"] not in algorithms:
            return Missing("a generator of numpy", state["bit_generator"])
        generator = (numpy.Generator if kind == "Generator" else numpy.RandomState)(algorithms[state["bit_generator"]]())

    set_generator_state(generator, state)
    return generator
