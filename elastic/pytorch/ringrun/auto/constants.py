"""Which constants of a model stay at their site, in a run with named sets.

A constant buffer may come from a site's own data, as a mean and a deviation do. So the state of the run has a blank in its
place, and each site makes it itself, as it does its other constants. The exception is a buffer that the model draws at
random, like a projection: the sites need the same one, just as they need the same initial weights. A
parameter that is created with requires_grad=False counts as a buffer, unless it is the weight or the bias of a layer.

The peers first make their models equal in ringrun.join, before the script has named its set. So both questions are put to
the source code. Its answers are also the same in a replacement, and after a checkpoint.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import linecache
import os
import sys
import types
from typing import Iterator, Tuple

from torch import nn

from ..core.buffers import Norm
from ..core.errors import is_our_module, is_script_file, note_once
from ..core.model import Entry, Model
from . import source, values
from .place import Here

# A function or a file, and the expression that it assigns to a tensor.
Setting = Tuple[ast.AST, ast.AST]

MOST_NAMES = 6  # in a message

DRAWS = set("rand randn randint randperm rand_like randn_like normal uniform standard_normal bernoulli".split())
FILLS = set(
    "normal_ uniform_ random_ bernoulli_ trunc_normal_ orthogonal_ xavier_normal_ xavier_uniform_ kaiming_normal_ "
    "kaiming_uniform_".split()
)

# These return a random tensor if they are given one.
CONVERSIONS = set(
    "Buffer Parameter tensor as_tensor from_numpy to astype float double half long bool clone detach contiguous view "
    "reshape unsqueeze t transpose sign normalize qr argsort".split()
)


class Constants:
    """Withholds the constants of a model, and reports what becomes of them. It is created before the peers meet."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._running = {level.code.co_filename for level in Here().site.levels if level.is_script}
        self._replaced: list[Entry] = []

        entries = model.vectors + model.matrices + model.empty + model.frozen_entries
        self._watched = [entry for entry in entries if values.is_tensor(entry.tensor)]
        if any(not isinstance(entry.module, Norm) for entry in entries) and self._expects_sets():
            model.withheld = set(self._find_own())

    def begin(self) -> None:
        """Is called at the first batch. If training changes a withheld parameter after all, the state gets it."""
        model = self._model
        model.baselines = {entry: entry.tensor.detach().clone() for entry in model.frozen_entries if entry in model.withheld}

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Notes which buffers and frozen parameters get other values meanwhile, from the state of the run."""
        before = [repr(values.sample(entry.tensor)) for entry in self._watched]
        yield
        for entry, sample in zip(self._watched, before):
            if repr(values.sample(entry.tensor)) != sample and entry not in self._replaced:
                self._replaced.append(entry)

    def report(self, is_first_peer: bool, is_new_run: bool) -> None:
        """Writes what has become of the constants of a script that has named its set."""
        own = [entry for entry in self._watched if entry in self._model.withheld and entry not in self._replaced]
        if own and is_first_peer and is_new_run:
            note_once(
                f"each site keeps its own values of these tensors while they are constant: {_names(own)}. "
                "If the sites need equal values, compute or seed them alike"
            )

        lost = [entry for entry in self._replaced if is_new_run or not isinstance(entry.module, Norm)]
        if lost:
            note_once(
                f"this site now has the run's values of {_names(lost)} instead of its own. "
                "If a value describes this site's data, keep it in a buffer with persistent=False"
            )

    def _find_own(self) -> Iterator[Entry]:
        model = self._model
        for entry in model.vectors + model.matrices + model.empty:
            if not isinstance(entry.module, Norm) and not is_drawn(entry.module, entry.key, self._running):
                yield entry

        frozen = {entry.tensor: entry for entry in model.frozen_entries}
        for module in model.modules():
            for key, p in module.named_parameters(recurse=False):
                if p in frozen and _serves_as_buffer(module, key, self._running):
                    yield frozen[p]

    def _expects_sets(self) -> bool:
        is_secure = os.environ.get("RINGRUN_SECURE", "").strip() not in ("", "0")
        return is_secure or any(map(names_a_set, self._running | _imported_scripts()))


def names_a_set(file: str) -> bool:
    """Returns whether a file passes an argument set=, directly or in the ** of a loader or a sampler."""
    if not any("set" in line for line in linecache.getlines(file)):
        return False

    nodes = list(ast.walk(source.module_scope(file).node))
    has_key = any(isinstance(node, ast.Constant) and node.value == "set" for node in nodes)
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        keywords = [keyword.arg for keyword in call.keywords]
        if "set" in keywords or (has_key and None in keywords and source.called(call) in ("loader", "sampler")):
            return True
    return False


def is_drawn(module: nn.Module, key: str, running: set[str]) -> bool:
    """Returns whether the code that sets a tensor gives it random numbers. running has the files that have called join."""
    settings = _find_settings(module, key, running)
    return bool(settings) and all(_is_filled(scope, key) or _is_random(value, scope) for scope, value in settings)


def _serves_as_buffer(module: nn.Module, key: str, running: set[str]) -> bool:
    """Returns whether a frozen parameter was never meant to be trained, and is not random."""
    if key in ("weight", "bias") or is_drawn(module, key, running):
        return False

    arguments: list[ast.expr] = []
    for _, value in _find_settings(module, key, running):
        if isinstance(value, ast.Call) and source.called(value) == "Parameter":
            arguments += value.args[1:] + [keyword.value for keyword in value.keywords]
    return any(isinstance(each, ast.Constant) and each.value is False for each in arguments)


def _imported_scripts() -> set[str]:
    files = set()
    for name, module in list(sys.modules.items()):
        if not issubclass(type(module), types.ModuleType):
            continue
        file = object.__getattribute__(module, "__dict__").get("__file__")  # getattr would load a lazy module
        if isinstance(file, str) and file.endswith(".py") and not is_our_module(name) and is_script_file(file):
            files.add(file)
    return files


def _constructors_of(kind: type) -> Iterator[ast.AST]:
    """Yields the constructors of a class and of its bases."""
    for base in kind.__mro__:
        code = getattr(vars(base).get("__init__"), "__code__", None)
        if code is not None and not base.__module__.startswith("torch.nn."):
            yield source.scope_of(code, code.co_filename).node


def _find_settings(module: nn.Module, key: str, running: set[str]) -> list[Setting]:
    """Returns where a module's constructors set one of its tensors, or else where the running files do."""
    in_constructors = _settings_in(tuple(_constructors_of(type(module))), key)
    return in_constructors or _settings_in(tuple(source.module_scope(file).node for file in running), key)


@functools.lru_cache(maxsize=None)
def _settings_in(scopes: tuple[ast.AST, ...], key: str) -> list[Setting]:
    settings: list[Setting] = []
    for scope in scopes:
        for node in ast.walk(scope):
            if isinstance(node, ast.Assign) and getattr(node.targets[0], "attr", "") == key:
                settings.append((scope, node.value))
            elif isinstance(node, ast.Call) and source.called(node) in ("register_buffer", "register_parameter"):
                if len(node.args) > 1 and getattr(node.args[0], "value", None) == key:
                    settings.append((scope, node.args[1]))
    return settings


def _is_filled(scope: ast.AST, name: str) -> bool:
    """Returns whether a variable or an attribute is filled in place, as by x.normal_() or nn.init.normal_(self.x)."""
    for call in ast.walk(scope):
        if isinstance(call, ast.Call) and source.called(call) in FILLS:
            parts = [part for operand in _operands(call) for part in ast.walk(operand)]
            if any(name in (getattr(part, "id", ""), getattr(part, "attr", "")) for part in parts):
                return True
    return False


def _is_random(node: ast.AST, scope: ast.AST) -> bool:
    """Returns whether an expression is a random draw that is only scaled or converted. A statistic of it is not."""
    if isinstance(node, ast.Call):
        name = source.called(node)
        if name in CONVERSIONS:
            return any(_is_random(operand, scope) for operand in _operands(node))
        return name in DRAWS or name in FILLS
    if isinstance(node, ast.BinOp):
        return _is_scaled(node, node.left, node.right, scope) or _is_scaled(node, node.right, node.left, scope)
    if isinstance(node, ast.Compare):
        return _is_random(node.left, scope)
    if isinstance(node, (ast.Subscript, ast.Attribute)):
        return _is_random(node.value, scope)

    # Outside of a constructor, a variable with random numbers may be simulated data.
    if isinstance(node, ast.Name) and isinstance(scope, ast.FunctionDef):
        assignments = [each for each in ast.walk(scope) if isinstance(each, ast.Assign) and _sets(each, node)]
        is_random = bool(assignments) and all(_is_random(each.value, scope) for each in assignments)
        return is_random or _is_filled(scope, node.id)
    return False


def _is_scaled(operation: ast.BinOp, drawn: ast.AST, other: ast.AST, scope: ast.AST) -> bool:
    if isinstance(operation.op, (ast.Mult, ast.Div)):
        is_plain = all(source.called(part) in ("", "sqrt") for part in ast.walk(other))
    else:
        is_plain = isinstance(other, ast.Constant)
    return is_plain and _is_random(drawn, scope)


def _sets(assignment: ast.Assign, use: ast.Name) -> bool:
    """Returns whether a statement sets a variable before a use of it."""
    is_earlier = source.last_line(assignment) < use.lineno
    return is_earlier and any(getattr(part, "id", "") == use.id for part in ast.walk(assignment.targets[0]))


def _operands(call: ast.Call) -> list[ast.expr]:
    """Returns the object of a method, and the first argument."""
    return ([call.func.value] if isinstance(call.func, ast.Attribute) else []) + call.args[:1]


def _names(entries: list[Entry]) -> str:
    more = f" and {len(entries) - MOST_NAMES} more" if len(entries) > MOST_NAMES else ""
    return ", ".join(entry.name for entry in entries[:MOST_NAMES]) + more
