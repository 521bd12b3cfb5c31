"""The variables of the script that runs the loop of a Replica, so that a new process gets those that training has changed.

They are the local variables of the function with the loop and of its callers, and the globals of the script's modules.
"""

from __future__ import annotations

import ctypes
import sys
import types
from collections.abc import Generator, Iterator, MutableMapping
from typing import Any, Callable

import torch

from ..errors import Error, is_ours, is_script_file, refusal
from ..state import packing
from ..state.attributes import ABSENT, MOST_ITEMS, Root, Roots
from ..state.carried import Carried, undeclared
from ..state.changed_settings import Versions
from ..state.declared import Declared
from ..state.storable import SCALARS
from ..state.variables import is_script_code
from ..state.watch import is_stateful
from ..views import attributes_of, is_script_module
from .session import CHECK_EVERY, WATCHED_STEPS, Session


class Variables(MutableMapping[str, Any]):
    """The local variables of a running function."""

    def __init__(self, frame: types.FrameType) -> None:
        self._frame = frame

    def __getitem__(self, name: str) -> Any:
        return self._frame.f_locals[name]

    def __setitem__(self, name: str, value: Any) -> None:
        self._frame.f_locals[name] = value
        if sys.version_info < (3, 13):  # since then f_locals writes through
            ctypes.pythonapi.PyFrame_LocalsToFast(ctypes.py_object(self._frame), ctypes.c_int(0))

    def __delitem__(self, name: str) -> None:
        """Does nothing, since Python cannot unbind a variable from outside."""

    def __iter__(self) -> Iterator[str]:
        return iter(list(self._frame.f_locals))

    def __len__(self) -> int:
        return len(self._frame.f_locals)


class LoopVariables:
    """Watches the variables from the loop's first batch on. data has the loader's data sets and samplers.

    Attributes:
        compare: Is called with the first values of the variables that a state has set, and may refuse them.
        complete: Is called with the variables when the loop begins. What it sets counts as a change by training.
    """

    def __init__(self, session: Session, data: list[Any]) -> None:
        self.compare: Callable[[list[Versions]], None] = lambda _: None
        self.complete: Callable[[Roots], None] = lambda _: None
        self._session = session
        self._data = data
        self._roots: Roots = {}
        self._carried: Carried | None = None
        self._pending = b""  # a state that has come before the loop has begun
        self._batches = 0  # that this process has yielded
        self._updates = 0  # that it has made
        self._before_forward: dict[tuple[str, str], Any] | None = None  # the variables, if this micro-batch is watched

    def dump(self) -> bytes:
        """Returns the changes, which may be empty before the loop."""
        return self._pending if self._carried is None else packing.dumps(self._carried.state_dict())

    def load(self, packed: bytes) -> None:
        """Is the reverse of dump. The script may still set its variables before the loop, so they wait until then."""
        if self._carried is None:
            self._pending = packed
        else:
            self._carried.load_state_dict(packing.loads(packed))

    def around(self, loop: Generator[Any, None, None]) -> Generator[Any, None, None]:
        """Yields the micro-batches of a loop."""
        session = self._session
        try:
            carried = self._begin()
            while True:
                begins_batch = session.is_updating or not self._batches
                with carried.loading.watching(session.progress.index == 0, begins_batch):
                    data = next(loop, ABSENT)
                if data is ABSENT:
                    break

                self._begin_forward()
                yield data

                self._updates += session.is_updating
                if session.is_updating and (self._is_watched() or session.progress.index == 0):
                    self._check(carried)
            self._check(carried)
        except Error as error:
            session.failure = error
            raise
        finally:
            loop.close()

            # The frames would keep the script's variables alive.
            self._carried = self._before_forward = None
            self._roots = {}

    def end_forward(self) -> None:
        """Is called when the script has computed the loss of a micro-batch."""
        before, self._before_forward = self._before_forward, None
        if before is None or self._carried is None:
            return

        assigned = {path for path, value in self._values().items() if before.get(path, ABSENT) is not value}
        self._carried.of_batches = self._carried.of_batches & assigned if self._carried.has_own_batch else set(assigned)
        self._carried.has_own_batch = True

    def check_early(self) -> None:
        """Makes the check that follows a watched update before it too."""
        if self._carried is not None and self._is_watched():
            self._check(self._carried)

    def replace_those_of_batch(self, replacement: Callable[[str, Any], Any]) -> None:
        """Gives each variable that every micro-batch assigns the result of a function of its name and its value."""
        for root, name in self._carried.of_batches if self._carried else ():
            variables = self._roots[root].entries
            if name in variables:
                variables[name] = replacement(name, variables[name])

    def _begin(self) -> Carried:
        declared = self._session.declared
        self._roots = find_variables()
        modules = Root({str(i): each for i, each in enumerate(_outermost(declared))})
        carried = Carried(
            {**self._roots, "<declared>": modules},
            _known_objects(declared),
            declared.model.weights,
            self._data,
            carries_objects=False,
            parts=_declared_contents(declared),
        )

        self._session.is_torn = True  # a refusal must leave the checkpoint as it is
        self._carried = carried
        if self._pending:
            self.load(self._pending)
        self.complete(self._roots)
        self.compare(carried.starts)
        self._session.is_torn = False

        self._pending = b""
        return carried

    def _check(self, carried: Carried) -> None:
        """Refuses the changes that a new process would lack."""
        for name in carried.changed_objects():
            raise refusal(undeclared(name))

    def _begin_forward(self) -> None:
        self._batches += 1
        if self._batches <= WATCHED_STEPS or self._batches & (self._batches - 1) == 0:
            self._before_forward = self._values()

    def _values(self) -> dict[tuple[str, str], Any]:
        found = {}
        for name, root in self._roots.items():
            found.update({(name, key): value for key, value in list(root.entries.items()) if root.includes(key)})
        return found

    def _is_watched(self) -> bool:
        steps = self._session.progress.steps
        return self._updates <= WATCHED_STEPS or steps & (steps - 1) == 0 or steps % CHECK_EVERY == 0


def find_variables() -> Roots:
    """Returns the variables of the script's running functions, and of the modules that they use."""
    roots: Roots = {}
    namespaces: dict[int, dict[str, Any]] = {}

    frame: types.FrameType | None = sys._getframe(1)
    while frame is not None:
        is_module = frame.f_code.co_name == "<module>"
        if not is_ours(frame) and is_script_file(frame.f_code.co_filename):
            namespaces.setdefault(id(frame.f_globals), frame.f_globals)
            if not is_module:
                _add(roots, frame.f_code.co_name, Variables(frame))
        frame = None if is_module and frame.f_globals.get("__name__") == "__main__" else frame.f_back

    pending = list(namespaces.values())
    for namespace in pending:
        _add(roots, str(namespace.get("__name__", "__main__")), namespace)
        for value in list(namespace.values()):
            used = _namespace_of(value)
            if used is not None and id(used) not in namespaces:
                namespaces[id(used)] = used
                pending.append(used)
    return roots


def _add(roots: Roots, name: str, variables: MutableMapping[str, Any]) -> None:
    while name in roots:
        name += "'"
    roots[name] = Root(variables, lambda key: isinstance(key, str) and key.isidentifier() and key[:2] != "__")


def _namespace_of(value: Any) -> dict[str, Any] | None:
    """Returns the global variables of a module of the script, or of the module that defines a function or a class."""
    if type(value) is types.ModuleType:
        name = vars(value).get("__name__")
    else:
        name = value.__module__ if is_script_code(value) else None
    return vars(sys.modules[name]) if name in sys.modules and name != "__main__" and is_script_module(name) else None


def _outermost(declared: Declared) -> list[torch.nn.Module]:
    """Returns the model and the declared modules, which the script need not have in a variable."""
    model = next(iter(declared.model.modules()))
    return [model, *(each for each in declared.objects().values() if isinstance(each, torch.nn.Module))]


def _known_objects(declared: Declared) -> list[Any]:
    """Returns the model and the declared objects, with the objects with a state_dict that these hold, as wrappers do."""
    found = {id(each): each for each in [*declared.model.modules(), *declared.model.names, *declared.groups()]}

    def add(value: Any) -> None:
        if id(value) in found:
            return
        found[id(value)] = value
        for held in attributes_of(value).values():
            items = list(held.values()) if isinstance(held, dict) else held if type(held) in (list, tuple) else [held]
            for item in filter(is_stateful, items[:MOST_ITEMS]):
                add(item)

    for each in [*declared.optimizers, *declared.objects().values()]:
        add(each)
    return list(found.values())


def _declared_contents(declared: Declared) -> dict[str, Any]:
    """Returns the containers and tensors in the declared dicts, by name."""
    found: dict[str, Any] = {}
    pending: list[tuple[str, Any]] = [(name, each) for name, each in declared.objects().items() if isinstance(each, dict)]
    for name, container in pending:
        for key, item in container.items() if isinstance(container, dict) else enumerate(container):
            if type(item) not in SCALARS:
                found[f"{name}[{key!r}]"] = item
            if isinstance(item, (dict, list, tuple)) and len(item) <= MOST_ITEMS:
                pending.append((f"{name}[{key!r}]", item))
    return found
