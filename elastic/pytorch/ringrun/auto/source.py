"""What the source text of a function shows about its loops and variables.

Without the text, as for a script on standard input, nothing is known: no loop can be repeated, and every variable that
changes counts as state.
"""

from __future__ import annotations

import ast
import builtins
import functools
import itertools
import linecache
import re
import sys
import types
import warnings
from collections.abc import Iterable, Iterator
from typing import Any, Union

LoopNode = Union[ast.For, ast.While]

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
SCOPES = (*FUNCTIONS, ast.ClassDef, ast.Lambda)
COMPREHENSIONS = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)

# Calls that begin with these names cannot change a model.
HARMLESS = set("print open os time json logging signal len sum min max abs round sorted int float str repr format".split())


class Scope:
    """A function, or the top level of a module."""

    def __init__(self, node: Any) -> None:
        self.node = node
        self._nodes = list(own_nodes(node.body))
        self.loops = [each for each in self._nodes if isinstance(each, (ast.For, ast.While))]

    def loops_around(self, line: int) -> list[LoopNode]:
        """Returns the loops whose header or body has a line, the outermost first."""
        return [loop for loop in self.loops if loop.lineno <= line <= last_line(loop.body[-1])]

    def loop_name(self, loop: LoopNode) -> str:
        """Returns a name for a loop that stays the same when other parts of the script are edited."""
        alike = [each for each in self.loops if targets(each) == targets(loop)]
        return (
            f"for {','.join(targets(loop))} {alike.index(loop)}"
            if isinstance(loop, ast.For)
            else f"while {alike.index(loop)}"
        )

    def call_number(self, function: str, line: int) -> int:
        """Returns how many calls of a function stand before a line."""
        return sum(called(node) == function and last_line(node) < line for node in self._nodes)

    @functools.cached_property
    def trains(self) -> bool:
        """Whether it calls backward itself."""
        return any(called(node) == "backward" for node in self._nodes)

    @functools.cached_property
    def sets_globals(self) -> bool:
        """Whether it has a global statement."""
        return any(isinstance(node, ast.Global) for node in self._nodes)

    @functools.cached_property
    def withholds(self) -> bool:
        """Whether it is a generator that does not yield in every turn."""
        conditions = [node for node in self._nodes if isinstance(node, ast.If)]
        return any(isinstance(node, ast.Yield) for node in own_nodes(conditions))

    @functools.cached_property
    def loop_variables(self) -> set[str]:
        """The names that are assigned in the body of a loop, other than by a for statement."""
        names: set[str] = set()
        for loop in self.loops:
            names |= assigned(loop.body)
        return names

    @functools.cached_property
    def own_variables(self) -> set[str]:
        """The names that each peer sets for itself: by a for statement, or from its rank."""
        names: set[str] = set()
        for loop in self.loops:
            names.update(targets(loop))
        names -= self.loop_variables

        for node in self._nodes:
            if isinstance(node, ast.Assign) and any(getattr(each, "attr", "") == "rank" for each in ast.walk(node.value)):
                names |= assigned([node])
        return names

    @functools.cached_property
    def indexed(self) -> set[str]:
        """The names that are read with an index, and never written with one, also in inner functions."""
        read: set[str] = set()
        written: set[str] = set()
        for node in ast.walk(self.node):
            if isinstance(node, ast.Subscript) and isinstance(node.value, ast.Name):
                (read if isinstance(node.ctx, ast.Load) else written).add(node.value.id)
        return read - written

    def fetched_at(self, line: int) -> set[str]:
        """Returns the names that hold the result of the call in a line, directly, by another name, or in a list."""
        assignments = [node for node in self._nodes if isinstance(node, ast.Assign)]
        names = assigned(node for node in assignments if node.lineno <= line <= last_line(node))
        for loop in self.loops:
            if loop.lineno == line:
                names.update(targets(loop)[len(counter_of(loop)) :])

        for node in assignments:
            if isinstance(node.value, (ast.Name, ast.Tuple)) and loaded(node.value) and loaded(node.value) <= names:
                names |= assigned([node])

        for statement in self._nodes:
            queues, items = _flow(statement) if isinstance(statement, ast.Expr) else (set(), [])
            for item in items:
                is_fetched = isinstance(item, (ast.Name, ast.Tuple)) and loaded(item) and loaded(item) <= names
                if is_fetched or item.lineno <= line <= last_line(item):
                    names |= queues
        return names

    def attributes_set_at(self, line: int) -> set[str]:
        """Returns the attributes that get the result of the call in a line, or something that is made from it."""
        names = self.fetched_at(line)
        found: set[str] = set()
        for node in self._nodes:
            if not isinstance(node, ast.Assign):
                continue
            if node.lineno <= line <= last_line(node) or (not self.loops and loaded(node.value) & names):
                parts = [each for each in own_nodes(node.targets) if isinstance(each, ast.Attribute)]
                found.update(each.attr for each in parts if isinstance(each.ctx, ast.Store))
        return found

    def pending_at(self, line: int) -> set[str]:
        """Returns the variables that a line has read before its call, and then sets, as in `total += learn(next(it))`."""
        names: set[str] = set()
        for node in self._nodes:
            if isinstance(node, (ast.Assign, ast.AugAssign)) and node.lineno <= line <= last_line(node):
                before = itertools.takewhile(lambda each: not called(each), own_nodes([node.value]))
                read = {each.id for each in before if isinstance(each, ast.Name)}
                names |= stored([node]) if isinstance(node, ast.AugAssign) else stored([node]) & read
        return names

    def scratch_at(self, line: int) -> set[str]:
        """Returns the variables of loops whose present value the script cannot read after a line."""
        live: set[str] = set()
        killed: set[str] = set()
        for block in [*reversed(self.loops_around(line)), self.node]:
            if block is not self.node and line < block.body[0].lineno:
                killed.update(targets(block))
            reads, kills = _exposed(_after(block.body, line))
            live |= reads - killed
            if block is not self.node:
                live |= (read_first(block) | loaded(getattr(block, "test", None))) - killed - kills
            killed |= kills

        # An inner function may run at any time, unless it is only given to Ring.save or Ring.sum.
        at_once = [getattr(node, "args", [])[:1] for node in self._nodes if called(node) in ("save", "sum")]
        for node in self._nodes:
            if isinstance(node, SCOPES) and [node] not in at_once:
                live |= _free_names(node)
        return self.loop_variables - live

    @functools.cached_property
    def tallies(self) -> set[str]:
        """The variables that the script only reports, such as the number of samples that this process has seen."""
        used, written = _used(self.node.body)
        return written - used

    @functools.cached_property
    def own_tallies(self) -> set[str]:
        """The tallies that describe this process: its clock, and a count or list of all its samples, unless for a mean."""
        counters: set[str] = set()
        others: set[str] = set()
        for loop in self.loops:
            batch = set(batch_targets(loop))
            for node in own_nodes(loop.body):
                receivers, inputs = _flow(node) if isinstance(node, ast.stmt) else (set(), [])
                read = set().union(*map(loaded, inputs)) - HARMLESS
                if isinstance(node, ast.Assign):
                    others |= receivers
                elif read and read <= batch and not range_arguments(loop) and trains_in(loop):
                    counters |= receivers

        divisions = [node for node in self._nodes if isinstance(getattr(node, "op", None), ast.Div)]
        clocks = assigned(node for node in self._nodes if isinstance(node, ast.Assign) and "time" in loaded(node))
        return self.tallies & (clocks | counters.difference(others, *map(loaded, divisions)))


@functools.cache
def scope_of(code: types.CodeType, file: str) -> Scope:
    """Returns the scope of running code. It is empty if the text is not available."""
    tree = _parse(file)
    if code.co_name == "<module>":
        return module_scope(file)

    for node in ast.walk(tree):
        if isinstance(node, FUNCTIONS) and node.name == code.co_name:
            first = min([node.lineno, *(decorator.lineno for decorator in node.decorator_list)])
            if first == code.co_firstlineno:
                return Scope(node)
    return Scope(ast.parse(""))


@functools.cache
def module_scope(file: str) -> Scope:
    """Returns the scope of the top level of a file."""
    return Scope(_parse(file))


@functools.cache
def _parse(file: str) -> ast.Module:
    text = "".join(linecache.getlines(file))
    command = getattr(sys, "orig_argv", [])
    if file == "<string>" and "-c" in command[:-1]:
        text = command[command.index("-c") + 1]

    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            return ast.parse(text)
    except (SyntaxError, ValueError):  # the file is being edited
        return ast.parse("")


def key(node: ast.AST) -> str:
    """Returns a text that is the same wherever a variable, an attribute or an item is read or written."""
    return re.sub(r", ctx=\w+\(\)", "", ast.dump(node))


def last_line(node: Any) -> int:
    """Returns the line in which a statement or an expression ends."""
    return int(node.end_lineno)


def targets(loop: LoopNode) -> list[str]:
    """Returns the names that a for statement sets."""
    if not isinstance(loop, ast.For):
        return []
    return [node.id for node in own_nodes([loop.target]) if isinstance(node, ast.Name)]


def counter_of(loop: LoopNode) -> list[str]:
    """Returns the name that would get the count of enumerate in a for statement, if there is one."""
    parts = getattr(getattr(loop, "target", None), "elts", [])
    return [parts[0].id] if len(parts) == 2 and isinstance(parts[0], ast.Name) else []


def batch_targets(loop: LoopNode) -> list[str]:
    """Returns the names that a for statement sets, without the count of enumerate."""
    counts = isinstance(loop, ast.For) and any(called(node) == "enumerate" for node in ast.walk(loop.iter))
    return targets(loop)[len(counter_of(loop)) if counts else 0 :]


def stored(nodes: Iterable[ast.AST]) -> set[str]:
    """Returns the names that some statements set in any way."""
    return {node.id for node in own_nodes(nodes) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}


def assigned(nodes: Iterable[ast.AST]) -> set[str]:
    """Returns the names that some statements set by assignments."""
    kinds = (ast.Assign, ast.AugAssign, ast.AnnAssign, ast.NamedExpr)
    return stored(node for node in own_nodes(nodes) if isinstance(node, kinds))


def loaded(node: ast.AST | None) -> set[str]:
    """Returns the names that a statement or an expression reads."""
    if node is None:
        return set()
    if isinstance(node, ast.Name):
        return {node.id} if isinstance(node.ctx, ast.Load) else set()

    names = stored([node.target]) if isinstance(node, ast.AugAssign) else set()
    for child in ast.iter_child_nodes(node):
        names |= loaded(child)
    if isinstance(node, COMPREHENSIONS):
        names -= stored(each.target for each in node.generators) - loaded(node.generators[0].iter)
    return names


def may_skip(loop: LoopNode, line: int) -> bool:
    """Returns whether a turn of a loop may end without reaching a line."""
    for node in own_nodes(loop.body):
        if isinstance(node, ast.Continue) and node.lineno < line:
            return True
        guards = isinstance(node, ast.Try) or (isinstance(node, ast.If) and not node.orelse)
        if guards and getattr(node, "lineno", 0) <= line <= last_line(node):
            return True
    return False


def read_first(loop: LoopNode) -> set[str]:
    """Returns the names that a turn of a loop may read before it sets them."""
    return _exposed(loop.body)[0] - set(targets(loop))


def set_in_turn(loop: LoopNode, line: int) -> set[str]:
    """Returns the names that each turn of a loop sets anew before a line."""
    reads, kills = _exposed([statement for statement in loop.body if last_line(statement) < line])
    return kills - reads


@functools.cache
def appended(loop: LoopNode) -> set[str]:
    """Returns the names of the lists that the body of a loop extends."""
    return set().union(*(_flow(node)[0] for node in own_nodes(loop.body) if isinstance(node, ast.Expr)))


@functools.cache
def used_later(loop: LoopNode) -> set[str]:
    """Returns the names whose values from an earlier turn may reach a call in a loop, other than one that reports them."""
    return _used(loop.body)[0] & read_first(loop)


def trains_in(loop: LoopNode) -> bool:
    """Returns whether the body of a loop computes gradients."""
    return any(called(node) in ("backward", "grad") for node in own_nodes(loop.body))


@functools.cache
def training_functions(files: frozenset[str]) -> set[str]:
    """Returns backward, and the names of the functions in some files that lead to a call of it."""
    callees: dict[str, set[str]] = {}
    for file in files:
        for node in ast.walk(_parse(file)):
            if isinstance(node, FUNCTIONS):
                callees.setdefault(node.name, set()).update(map(called, ast.walk(node)))

    found = {"backward"}
    while more := {name for name, each in callees.items() if each & found} - found:
        found |= more
    return found


def calls(file: str, function: str) -> bool:
    """Returns whether a file has a call of a function with that name."""
    return any(called(node) == function for node in ast.walk(_parse(file)))


def mentions(file: str, module: str, attribute: str) -> bool:
    """Returns whether a file has the expression module.attribute."""
    found = [node for node in ast.walk(_parse(file)) if isinstance(node, ast.Attribute) and node.attr == attribute]
    return any(getattr(node.value, "id", "") == module for node in found)


def exits(loop: LoopNode) -> list[ast.stmt]:
    """Returns the statements of a loop's body that may leave the loop."""

    def leaves(node: ast.AST, nested: bool) -> bool:
        if isinstance(node, ast.Return) or (isinstance(node, ast.Break) and not nested):
            return True
        nested = nested or isinstance(node, (ast.For, ast.While))
        return not isinstance(node, SCOPES) and any(leaves(child, nested) for child in ast.iter_child_nodes(node))

    return [statement for statement in loop.body if leaves(statement, False)]


def range_arguments(loop: LoopNode) -> list[ast.expr]:
    """Returns the arguments of the range in a for statement, or nothing."""
    for node in ast.walk(loop.iter) if isinstance(loop, ast.For) else ():
        if isinstance(node, ast.Call) and called(node) in ("range", "trange"):
            return node.args
    return []


def called(node: ast.AST) -> str:
    return str(getattr(node.func, "id", getattr(node.func, "attr", ""))) if isinstance(node, ast.Call) else ""


def own_nodes(nodes: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """Yields nodes and their descendants in the order of the text, without those of inner scopes."""
    stack = list(nodes)[::-1]
    while stack:
        node = stack.pop()
        yield node
        if not isinstance(node, SCOPES + COMPREHENSIONS):
            stack += list(ast.iter_child_nodes(node))[::-1]


def _blocks(statement: ast.stmt) -> list[list[ast.stmt]]:
    owners = [statement, *getattr(statement, "handlers", []), *getattr(statement, "cases", [])]
    blocks = [getattr(owner, "body", []) for owner in owners]
    blocks += [getattr(statement, "orelse", []), getattr(statement, "finalbody", [])]
    return [block for block in blocks if block]


def _header(statement: ast.stmt) -> set[str]:
    """Returns the names that a statement reads apart from its blocks."""
    if not _blocks(statement):
        return loaded(statement)
    parts = [child for child in ast.iter_child_nodes(statement) if not isinstance(child, (ast.stmt, ast.ExceptHandler))]
    return set().union(*map(loaded, parts))


def _after(block: list[ast.stmt], line: int) -> list[ast.stmt]:
    """Returns the statements of a block from a line on, without the loops that contain the line."""
    found = []
    for statement in block:
        inner = _blocks(statement)
        if statement.lineno > line or (not inner and last_line(statement) >= line):
            found.append(statement)
        elif not isinstance(statement, (ast.For, ast.While)):
            for each in inner:
                found += _after(each, line) if each[0].lineno <= line <= last_line(each[-1]) else []
    return found


def _exposed(block: list[ast.stmt]) -> tuple[set[str], set[str]]:
    """Returns the names that a block may read before it sets them, and those that it always sets."""
    reads: set[str] = set()
    kills: set[str] = set()
    for statement in block:
        if isinstance(statement, SCOPES):
            continue
        inner = [_exposed(each) for each in _blocks(statement)]
        own = set(targets(statement)) if isinstance(statement, ast.For) else set()
        reads |= _header(statement).union(*(names - own for names, _ in inner)) - kills

        if not inner:
            kills |= stored([statement])
        elif isinstance(statement, (ast.With, ast.Try)):
            kills |= inner[0][1]
        elif isinstance(statement, ast.If) and len(inner) == 2:
            kills |= inner[0][1] & inner[1][1]
    return reads, kills


def _free_names(scope: ast.AST) -> set[str]:
    """Returns the names that an inner function or class reads from outside."""
    if isinstance(scope, ast.ClassDef):
        return set().union(*map(_free_names, scope.body))

    own = set()
    shared = set()
    for node in ast.walk(scope):
        if isinstance(node, ast.arg):
            own.add(node.arg)
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            own.add(node.id)
        elif isinstance(node, (ast.Global, ast.Nonlocal)):
            shared.update(node.names)
    return loaded(scope) - (own - shared)


def _is_harmless(call: ast.Call) -> bool:
    root: Any = call.func
    while isinstance(root, (ast.Attribute, ast.Call)):
        root = root.func if isinstance(root, ast.Call) else root.value
    name = getattr(root, "id", "")
    return name in HARMLESS or called(call) == "write" or (name.endswith("Error") and hasattr(builtins, name))


def _escaping(node: ast.AST) -> set[str]:
    """Returns the names that an expression gives to a function which may do anything."""
    calls = [each for each in ast.walk(node) if isinstance(each, ast.Call) and not _is_harmless(each)]
    return set().union(*map(loaded, calls))


def _only_reports(statement: ast.stmt) -> bool:
    if isinstance(statement, (ast.If, ast.With)):
        return all(all(map(_only_reports, block)) for block in _blocks(statement))
    value = statement.exc if isinstance(statement, ast.Raise) else getattr(statement, "value", None)
    if isinstance(statement, (ast.Expr, ast.Raise)):
        return isinstance(value, ast.Call) and _is_harmless(value)
    return isinstance(statement, (ast.Assert, ast.Pass))


def _used(block: list[ast.stmt]) -> tuple[set[str], set[str]]:
    """Returns the names that may affect training in a block, and those that the block sets or extends."""
    used: set[str] = set()
    flows: dict[str, set[str]] = {}
    _find_uses(block, used, flows)

    queue = list(used)
    while queue:
        new = flows.get(queue.pop(), set()) - used
        used |= new
        queue += new
    return used, set(flows)


def _find_uses(block: list[ast.stmt], used: set[str], flows: dict[str, set[str]]) -> None:
    """Adds the names that may affect training to used, and to flows the names from which each variable is computed."""
    for statement in block:
        receivers, inputs = _flow(statement)
        if receivers:
            used.update(*map(_escaping, inputs))
            for name in receivers:
                flows.setdefault(name, set()).update(*map(loaded, inputs))
        elif _only_reports(statement):
            used |= _escaping(statement)
        else:
            used |= _header(statement)
            for inner in _blocks(statement):
                _find_uses(inner, used, flows)


def _flow(statement: ast.stmt) -> tuple[set[str], list[ast.expr]]:
    """Returns the variables that a statement sets or extends, if it does nothing else, and its inputs."""
    if isinstance(statement, (ast.Assign, ast.AugAssign)):
        written = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
        if not any(map(loaded, written)):
            return stored(written), [statement.value]

    call: Any = statement.value if isinstance(statement, ast.Expr) else None
    owner = getattr(getattr(call, "func", None), "value", None)
    if isinstance(owner, ast.Name) and called(call) in ("append", "extend"):
        return {owner.id}, call.args
    return set(), []
