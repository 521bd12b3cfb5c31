"""Where the values of a model's constant come from, as far as the source code shows that.

An answer of True lets a tensor leave its site, so each question lists the forms of code that it accepts.
"""

from __future__ import annotations

import ast
import functools
from collections.abc import Iterable, Iterator

from torch import nn

from . import source

# A function or a file, and the expression that it assigns to a tensor.
Setting = tuple[ast.AST, ast.AST]

REGISTERS = ("register_buffer", "register_parameter")
LOADS = {"load", "load_file", "load_model", "loadtxt", "load_state_dict", "from_pretrained"}
PLACEHOLDERS = {"zeros", "ones", "eye", "zeros_like", "ones_like"}
NUMBERS = {"", "sqrt", "len", "int", "float", "size"}  # the calls in a size or a factor

DRAWS = set("rand randn randint randperm rand_like randn_like normal uniform standard_normal bernoulli permutation".split())

# The draws of numpy, scipy and the module random, which drawn.py cannot observe. Those that choose among data are missing.
OTHER_DRAWS = set(
    "random random_sample integers gauss normalvariate rvs binomial chisquare dirichlet exponential gumbel laplace "
    "lognormal multivariate_normal poisson standard_cauchy standard_exponential standard_gamma standard_t".split()
)
FILLS = set(
    "normal_ uniform_ random_ bernoulli_ trunc_normal_ orthogonal_ xavier_normal_ xavier_uniform_ kaiming_normal_ "
    "kaiming_uniform_".split()
)

# These return a random tensor if they are given one.
CONVERSIONS = set(
    "Buffer Parameter Tensor FloatTensor array tensor as_tensor from_numpy to astype float double half long bool "
    "clone detach contiguous view reshape unsqueeze t transpose sign normalize qr svd argsort cat stack vstack diag".split()
)

# A random tensor stays one if it is scaled by these measures of random numbers.
MEASURES = {"norm", "abs", "max", "sum", "std", "eigvals"}


class Origin:
    """The code that sets the tensor of a module with a key. files are those of the script."""

    def __init__(self, module: nn.Module, key: str, files: frozenset[str]) -> None:
        self._key = key
        self._scripts = _trees(files)
        self._constructors = _constructors_of(type(module))
        self._settings = _settings_in(self._constructors, key) or _settings_in(self._scripts, key)
        self._trees = _trees(files | _files_of(type(module)))
        self._class = type(module).__name__
        self._entered: set[ast.AST] = set()  # the helpers that are being followed

    def is_drawn(self) -> bool:
        """Returns whether the tensor has random numbers, which the script does not replace with anything of its own."""
        for scope, value in _writes_in(self._scripts, self._key, before_training=True):
            if not _is_loaded(value) and not self._is_random(value, scope):
                return False

        if any(_is_filled(scope, self._key) for scope in self._constructors):
            return True
        drawn = [_is_filled(scope, self._key) or self._is_random(value, scope) for scope, value in self._settings]
        return bool(drawn) and all(drawn)

    def is_never_trained(self) -> bool:
        """Returns whether it is a parameter that is created with requires_grad=False."""
        arguments: list[ast.expr] = []
        for _, value in self._settings:
            if isinstance(value, ast.Call) and source.called(value) == "Parameter":
                arguments += _arguments(value)[1:]
        return any(isinstance(each, ast.Constant) and each.value is False for each in arguments)

    def is_placeholder(self) -> bool:
        """Returns whether it can begin as zeros or ones."""
        return any(_is_placeholder(branch) for _, value in self._settings for branch in _branches(value))

    def is_only_loaded(self) -> bool:
        """Returns whether the script loads files, and gives the tensor no other values than a placeholder's."""
        for _, value in self._settings + _writes_in(self._trees, self._key, before_training=False):
            if not all(_is_placeholder(branch) or _is_loaded(branch) for branch in _branches(value)):
                return False
        return any(source.called(node) in LOADS for node in _nodes(self._scripts))

    def _is_random(self, node: ast.AST, scope: ast.AST) -> bool:
        """Returns whether an expression is a random draw that is only scaled or converted. A statistic of it is not."""
        if isinstance(node, ast.Call):
            name = source.called(node)
            if name in CONVERSIONS:
                return any(self._is_random(operand, scope) for operand in _operands(node))
            if name in OTHER_DRAWS and all(map(_is_number, _arguments(node))):
                return True
            return name in DRAWS or name in FILLS or self._returns_random(node)
        if isinstance(node, ast.BinOp):
            pairs = (node.left, node.right), (node.right, node.left)
            return any(self._is_random(drawn, scope) and self._scales(node.op, other, scope) for drawn, other in pairs)
        if isinstance(node, ast.Compare):
            return self._is_random(node.left, scope)
        if isinstance(node, (ast.Subscript, ast.Attribute)):
            return self._is_random(node.value, scope)
        if isinstance(node, (ast.List, ast.Tuple)):
            return bool(node.elts) and all(self._is_random(each, scope) for each in node.elts)
        if isinstance(node, ast.ListComp):
            return self._is_random(node.elt, scope)

        # A global variable with random numbers may be simulated data.
        return isinstance(node, ast.Name) and isinstance(scope, ast.FunctionDef) and self._holds_random(node, scope)

    def _scales(self, operator: ast.operator, other: ast.AST, scope: ast.AST) -> bool:
        is_number = _is_number(other) if isinstance(operator, (ast.Mult, ast.Div)) else isinstance(other, ast.Constant)
        return is_number or self._measures_random(other, scope)

    def _measures_random(self, node: ast.AST, scope: ast.AST) -> bool:
        if isinstance(node, ast.Call) and source.called(node) in MEASURES | CONVERSIONS:
            return any(self._measures_random(operand, scope) for operand in _operands(node))
        return self._is_random(node, scope)

    def _holds_random(self, use: ast.Name, scope: ast.FunctionDef) -> bool:
        given: list[ast.AST] = []
        for node in ast.walk(scope):
            if not isinstance(node, (ast.Assign, ast.AugAssign, ast.Call)) or source.last_line(node) >= use.lineno:
                continue
            if isinstance(node, ast.Assign) and _mentions(node.targets[0], use.id):
                given += [] if isinstance(node.value, ast.List) and not node.value.elts else [node.value]
            elif isinstance(node, ast.Call) and source.called(node) in ("append", "copy_") and _mentions(node.func, use.id):
                given += node.args
            elif isinstance(node, ast.AugAssign) and _mentions(node.target, use.id):
                if not self._scales(node.op, node.value, scope):
                    return False

        if _is_filled(scope, use.id):
            return True
        return all(self._is_random(each, scope) for each in given) if given else self._gets_random(use.id, scope)

    def _gets_random(self, parameter: str, scope: ast.FunctionDef) -> bool:
        """Returns whether each call of the module's class draws the argument for a parameter of its constructor."""
        names = [each.arg for each in scope.args.args[1:]]
        if scope not in self._constructors[:1] or parameter not in names:
            return False

        answers = []
        for call in _nodes(self._scripts):
            if isinstance(call, ast.Call) and source.called(call) == self._class:
                passed = {**dict(zip(names, call.args)), **{str(each.arg): each.value for each in call.keywords}}
                answers.append(parameter in passed and self._is_random(passed[parameter], call))
        return bool(answers) and all(answers)

    def _returns_random(self, call: ast.Call) -> bool:
        """Returns whether all functions with the name of a call return nothing but random draws."""
        name = source.called(call)
        helpers = {node for node in _nodes(self._trees) if isinstance(node, ast.FunctionDef) and node.name == name}
        if helpers & self._entered or not all(map(_is_number, _arguments(call))):
            return False

        self._entered |= helpers
        answers = []
        for helper in helpers:
            results = [node.value for node in source.own_nodes(helper.body) if isinstance(node, ast.Return) and node.value]
            answers += [self._is_random(result, helper) for result in results]
        self._entered -= helpers
        return bool(answers) and all(answers)


def _trees(files: Iterable[str]) -> tuple[ast.AST, ...]:
    return tuple(source.module_scope(file).node for file in sorted(files))


@functools.cache
def _nodes(scopes: tuple[ast.AST, ...]) -> list[ast.AST]:
    return [node for scope in scopes for node in ast.walk(scope)]


def _definitions(kind: type, method: str) -> Iterator[tuple[str, ast.AST]]:
    """Yields the file and the source of a method, in a class and in its bases."""
    for base in kind.__mro__:
        code = getattr(vars(base).get(method), "__code__", None)
        if code is not None and not base.__module__.startswith("torch.nn."):
            yield code.co_filename, source.scope_of(code, code.co_filename).node


def _files_of(kind: type) -> set[str]:
    return {file for file, _ in _definitions(kind, "__init__")}


def _constructors_of(kind: type) -> tuple[ast.AST, ...]:
    """Returns the constructors of a class and of its bases, and then the methods that these call."""
    found = [node for _, node in _definitions(kind, "__init__")]
    for call in _nodes(tuple(found)):
        if isinstance(call, ast.Call) and _mentions(call.func, "self"):
            found += [node for _, node in _definitions(kind, source.called(call))]
    return tuple(found)


@functools.cache
def _settings_in(scopes: tuple[ast.AST, ...], key: str) -> list[Setting]:
    """Returns where some code creates an attribute."""
    settings: list[Setting] = []
    for scope in scopes:
        for node in ast.walk(scope):
            if isinstance(node, ast.Assign) and getattr(node.targets[0], "attr", "") == key:
                settings.append((scope, node.value))
            elif isinstance(node, ast.Call) and source.called(node) in REGISTERS:
                if len(node.args) > 1 and getattr(node.args[0], "value", None) == key:
                    settings.append((scope, node.args[1]))
    return settings


@functools.cache
def _writes_in(scopes: tuple[ast.AST, ...], key: str, before_training: bool) -> list[Setting]:
    """Returns where some code changes an attribute, or its item of a state_dict.

    before_training leaves out classes, loops and dicts, and changes that start from the old values.
    """
    writes: list[Setting] = []
    stack = [(scope, scope) for scope in scopes]
    while stack:
        scope, node = stack.pop()
        if before_training and isinstance(node, (ast.ClassDef, ast.For, ast.While, ast.Dict)):
            continue
        scope = node if isinstance(node, ast.FunctionDef) else scope
        stack += [(scope, child) for child in ast.iter_child_nodes(node)]

        for target, value in _changes(node):
            if _refers_to(target, key) and not (before_training and _reads(value, target)):
                writes.append((scope, value))
    return writes


def _changes(node: ast.AST) -> list[tuple[ast.AST, ast.AST]]:
    """Returns what a node writes to, each with the new value. That is the node itself if it starts from the old one."""
    if isinstance(node, ast.Assign):
        return [(target, node.value) for target in node.targets]
    if isinstance(node, ast.AugAssign):
        return [(node.target, node)]
    if isinstance(node, ast.Dict):
        return [(name, value) for name, value in zip(node.keys, node.values) if name is not None]
    if not isinstance(node, ast.Call) or not isinstance(node.func, ast.Attribute):
        return []
    if node.func.attr in REGISTERS and len(node.args) > 1:
        return [(node.args[0], node.args[1])]
    if node.func.attr == "copy_" and node.args:
        return [(node.func.value, node.args[0])]
    return [(node.func.value, node)] if node.func.attr.endswith("_") else []


def _reads(value: ast.AST, target: ast.AST) -> bool:
    """Returns whether an expression contains the target that it is assigned to."""
    while isinstance(target, ast.Subscript) or (isinstance(target, ast.Attribute) and target.attr == "data"):
        target = target.value
    return source.key(target) in source.key(value)


def _refers_to(node: ast.AST, key: str) -> bool:
    names = [getattr(part, "attr", None) or getattr(part, "value", None) for part in ast.walk(node)]
    return any(isinstance(name, str) and name.rpartition(".")[2] == key for name in names)


def _mentions(node: ast.AST, name: str) -> bool:
    return any(name in (getattr(part, "id", ""), getattr(part, "attr", "")) for part in ast.walk(node))


def _is_filled(scope: ast.AST, name: str) -> bool:
    """Returns whether a variable or an attribute is filled in place, as by x.normal_() or nn.init.normal_(self.x)."""
    calls = [node for node in _nodes((scope,)) if isinstance(node, ast.Call) and source.called(node) in FILLS]
    return any(_mentions(operand, name) for call in calls for operand in _operands(call))


def _is_number(node: ast.AST) -> bool:
    return all(source.called(part) in NUMBERS for part in ast.walk(node))


def _is_placeholder(node: ast.AST) -> bool:
    if isinstance(node, ast.Call) and source.called(node) in CONVERSIONS:
        return any(map(_is_placeholder, _operands(node)))
    return source.called(node) in PLACEHOLDERS or (isinstance(node, ast.Constant) and node.value in (0, 1))


def _is_loaded(node: ast.AST) -> bool:
    """Returns whether an expression is a file's whole tensor, or one that it has under a name."""
    if isinstance(node, ast.Call) and source.called(node) in CONVERSIONS:
        return any(map(_is_loaded, _operands(node)))
    if isinstance(node, ast.Subscript):
        return isinstance(getattr(node.slice, "value", None), str) and _is_loaded(node.value)
    return source.called(node) in LOADS


def _branches(node: ast.AST) -> list[ast.AST]:
    return [*_branches(node.body), *_branches(node.orelse)] if isinstance(node, ast.IfExp) else [node]


def _arguments(call: ast.Call) -> list[ast.expr]:
    return call.args + [keyword.value for keyword in call.keywords]


def _operands(call: ast.Call) -> list[ast.expr]:
    """Returns the object of a method, and the first argument."""
    return ([call.func.value] if isinstance(call.func, ast.Attribute) else []) + call.args[:1]
