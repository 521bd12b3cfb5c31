"""Follows values and sizes of a batch that leave torch, as in loss.item() and len(x).

A Python number cannot carry a label. A script may log it, but must not compute its loss with it. So the expressions at which
numbers leave are noted while the script runs. When an operation gets a number, the script's assignments, arguments and
conditions are followed backwards from there, to see whether they lead to one of those expressions.
"""

from __future__ import annotations

import ast
import collections
import enum
import inspect
import itertools
import linecache
import sys
from collections.abc import Iterable, Iterator
from types import CodeType, FrameType
from typing import Any, NamedTuple

import torch

from ...core.errors import is_ours, is_script_file

FUNCTIONS = (ast.FunctionDef, ast.Lambda)
LOOPS = (ast.For, ast.AsyncFor, ast.While)
BRANCHES = (ast.If, ast.IfExp, ast.While)
AGGREGATES = {"max", "min", "sum", "mean", "median", "sorted"}


class Origin(enum.Flag):
    """What a Python value was computed from."""

    NOTHING = 0
    VALUES = enum.auto()  # the elements of a tensor that depends on samples
    STATISTIC = enum.auto()  # beside VALUES: elements that depend on several samples each
    MIXTURE = enum.auto()  # beside STATISTIC: they are real numbers, and so no lengths or indices
    SIZE = enum.auto()  # the number of samples
    FIELD = enum.auto()  # a part of the batch that is not a tensor
    WIDTH = enum.auto()  # the size of a padded dimension
    LENGTH = enum.auto()  # the size of a sample that the batch has as a tensor of its own


class Assignment(NamedTuple):
    """Says that a variable, or its item with a constant key, gets an expression, or its item at a position."""

    value: ast.AST
    key: Any
    position: int | None


class Sources:
    """The syntax trees of the script's files.

    Attributes:
        assignments: Their keys come from the method variable.
        exits: The statements that may end a function or the body of a loop early.
    """

    def __init__(self) -> None:
        self.assignments: dict[Any, list[Assignment]] = collections.defaultdict(list)
        self.returns: dict[ast.AST, list[ast.AST]] = collections.defaultdict(list)
        self.exits: dict[ast.AST, list[ast.stmt]] = collections.defaultdict(list)
        self._parents: dict[ast.AST, ast.AST] = {}
        self._locals: dict[ast.AST, set[str]] = collections.defaultdict(set)
        self._by_end: dict[str, dict[Any, list[Any]]] = {}
        self._running: dict[tuple[int, int], tuple[CodeType, ast.AST | None]] = {}

    def running(self, frame: FrameType) -> ast.AST | None:
        """Returns the expression that a frame is evaluating. That takes its source, and Python 3.11 or later."""
        key = id(frame.f_code), frame.f_lasti
        if key not in self._running:
            self._running[key] = frame.f_code, self._find(frame.f_code, frame.f_lasti)
        return self._running[key][1]

    def ancestors(self, node: ast.AST) -> Iterator[ast.AST]:
        """Yields the nodes around a node, from the inside out."""
        while node in self._parents:
            node = self._parents[node]
            yield node

    def scope(self, node: ast.AST) -> ast.AST:
        """Returns the function or module that contains a node."""
        return next(each for each in self.ancestors(node) if isinstance(each, (*FUNCTIONS, ast.Module)))

    def variable(self, node: ast.Name | ast.Attribute) -> tuple[ast.AST | None, str]:
        """Returns the scope and the name of a variable. All attributes with one name count as one variable."""
        if isinstance(node, ast.Attribute):
            return None, node.attr

        scope = self.scope(node)
        while not isinstance(scope, ast.Module) and node.id not in self._locals[scope]:
            scope = self.scope(scope)
        return scope, node.id

    def _find(self, code: Any, offset: int) -> ast.AST | None:
        if not hasattr(code, "co_positions"):
            return None
        if code.co_filename not in self._by_end:
            self._read(code.co_filename)

        # Python moves the start of a method call that spans several lines.
        line, end_line, column, end_column = next(itertools.islice(code.co_positions(), offset // 2, None))
        nodes = self._by_end[code.co_filename].get((end_line, end_column), [])
        around = [node for node in nodes if (node.lineno, node.col_offset) <= (line, column)]
        return around[-1] if around else None

    def _read(self, file: str) -> None:
        by_end = self._by_end[file] = collections.defaultdict(list)
        try:
            nodes = list(ast.walk(ast.parse("".join(linecache.getlines(file)))))
        except SyntaxError:  # the file was edited since the start
            return

        for node in nodes:
            self._parents.update(dict.fromkeys(ast.iter_child_nodes(node), node))
            if isinstance(node, (ast.expr, ast.stmt)):
                by_end[node.end_lineno, node.end_col_offset].append(node)
            if isinstance(node, ast.arg):
                self._locals[self.scope(node)].add(node.arg)
            elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                self._locals[self.scope(node)].add(node.id)

        for node in nodes:
            if isinstance(node, (ast.Global, ast.Nonlocal)):
                self._locals[self.scope(node)].difference_update(node.names)
        for node in nodes:
            self._note_assignments(node)
            self._note_exit(node)

    def _note_exit(self, node: ast.AST) -> None:
        if isinstance(node, (ast.Break, ast.Continue)):
            self.exits[next(each for each in self.ancestors(node) if isinstance(each, LOOPS))].append(node)
        elif isinstance(node, ast.Return) and node.value and not isinstance(node.value, ast.Constant):
            self.exits[self.scope(node)].append(node)

    def _note_assignments(self, node: ast.AST) -> None:
        if isinstance(node, ast.Assign):
            for target in node.targets:
                self._assign(target, node.value)
        elif isinstance(node, (ast.AnnAssign, ast.NamedExpr)) and node.value:
            self._assign(node.target, node.value)
        elif isinstance(node, ast.AugAssign):
            self._assign(node.target, node)
        elif isinstance(node, (ast.For, ast.comprehension)):
            self._assign(node.target, node.iter)
        elif isinstance(node, ast.Return) and node.value:
            self.returns[self.scope(node)].append(node.value)
        elif isinstance(node, ast.Lambda):
            self.returns[node].append(node.body)
        elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Call) and isinstance(node.value.func, ast.Attribute):
            receiver = node.value.func.value  # as in losses.append(…)
            if getattr(receiver, "id", "") != "self":
                for argument in _operands(node.value):
                    self._assign(receiver, argument)

    def _assign(self, target: ast.AST, value: ast.AST, key: Any = None, index: int | None = None) -> None:
        if isinstance(target, (ast.Name, ast.Attribute)):
            self.assignments[self.variable(target)].append(Assignment(value, key, index))
        elif isinstance(target, ast.Subscript):
            self._assign(target.value, value, _constant(target.slice), index)
        elif isinstance(target, (ast.Tuple, ast.List)):
            shift = 0
            for i, each in enumerate(target.elts):
                shift = len(target.elts) if isinstance(each, ast.Starred) else shift
                self._assign(each, value, None, i - shift)


class Escapes:
    """The expressions of a script at which numbers have left torch.

    Attributes:
        fields: The parts of the batch that are not tensors.
        recent: The expressions at which values have left during this batch. None stands for code without source.
    """

    def __init__(self) -> None:
        self.fields: list[Any] = []
        self.recent: set[ast.AST | None] = set()
        self._sources = Sources()
        self._origins: dict[tuple[ast.AST, Any], Origin] = {}  # of an expression, or of its item with an index
        self._callees: dict[ast.AST, set[ast.AST]] = collections.defaultdict(set)
        self._tensors: set[ast.AST | None] = set()
        self._around_loop: set[ast.AST] = set()
        self._may_branch = False  # a number has left torch in a function or module with conditions, or is a LENGTH
        self._restoring: set[ast.AST | None] = set()
        self._carriers: set[ast.Call] = set()  # the calls that lead to those in _restoring
        self._noted: set[Any] = set()
        self._answers: dict[Any, Origin] = {}
        self._visited: dict[Any, Origin] = {}

    @property
    def affects_all(self) -> bool:
        """Whether even an operation without numbers needs a call of of_operation."""
        return self._may_branch or bool(self.recent)

    def begin_batch(self, fields: list[Any]) -> None:
        """Is called while the script fetches a batch."""
        self.fields = fields
        self.recent.clear()
        self._restoring.clear()
        for node in map(self._sources.running, script_frames()):
            if node is not None and node not in self._around_loop:
                self._around_loop.update([node, *self._sources.ancestors(node)])

    def note_tensor(self) -> None:
        """Notes that the running expression gives a tensor, whose label makes it needless to look into the expression."""
        frame = next(script_frames(), None)
        self._tensors.add(frame and self._sources.running(frame))

    def note_restoring(self, restores: bool) -> None:
        """Notes whether the running call only turns the result of tolist or numpy into a labelled tensor again."""
        nodes = tuple(map(self._sources.running, script_frames())) or (None,)
        if not restores:
            self._restoring.discard(nodes[0])
            return

        self._restoring.add(nodes[0])
        for inner, outer in zip(nodes, nodes[1:]):
            if inner is not None and isinstance(outer, ast.Call) and outer not in self._carriers:
                self._callees[outer].add(self._sources.scope(inner))
                self._carriers.add(outer)
                self._answers.clear()

    def note(self, origin: Origin, indices: tuple[int | None, ...] = (None,)) -> None:
        """Notes the origin of the running expression, or of its items with some indices."""
        nodes = tuple(map(self._sources.running, script_frames())) or (None,)
        if Origin.VALUES in origin:
            self.recent.add(nodes[0])
        if nodes[0] is None or (nodes, origin, indices) in self._noted:
            return
        self._noted.add((nodes, origin, indices))
        self._may_branch |= any(isinstance(each, BRANCHES) for each in ast.walk(self._sources.scope(nodes[0])))
        self._may_branch |= origin is Origin.LENGTH
        self._answers.clear()

        for index in indices:
            self._origins[nodes[0].test if isinstance(nodes[0], BRANCHES) else nodes[0], index] = origin
        for inner, outer in zip(nodes, nodes[1:]):
            if inner is not None and outer is not None:
                self._callees[outer].add(self._sources.scope(inner))

    def of_operation(self) -> Origin | None:
        """Returns the origin of the running operation's numbers and of the conditions around it, or None without source."""
        frames = list(script_frames())
        nodes = tuple(map(self._sources.running, frames))
        if not nodes or nodes[0] is None or None in self.recent:
            return None
        if nodes[0] in self.recent:
            return Origin.VALUES | (
                self._origins.get((nodes[0], None), Origin.NOTHING) & (Origin.STATISTIC | Origin.MIXTURE)
            )

        restores = nodes[0] in self._restoring
        if (nodes, restores) not in self._answers:
            self._visited.clear()
            origin = Origin.NOTHING
            for operand in [] if restores else _operands(nodes[0]):
                is_shape = isinstance(operand, (ast.Tuple, ast.List))
                origin |= self._follow(operand, None, frames) & ~(Origin.SIZE if is_shape else Origin.NOTHING)
            for depth, node in enumerate(nodes):
                if node is not None:
                    origin |= self._of_conditions(node, frames[depth:]) | self._of_choices(node, frames[depth:])
            self._answers[nodes, restores] = origin
        return self._answers[nodes, restores]

    def depends_only_on(self, count: int) -> bool:
        """Returns whether the batch has no part in the running expression, other than through its first operands."""
        frames = list(script_frames())
        nodes = list(map(self._sources.running, frames))
        if not nodes or nodes[0] is None or None in self.recent:
            return False

        self._visited.clear()
        operands = _operands(nodes[0])
        others = operands[count:] + ([nodes[0].func] if isinstance(nodes[0], ast.Call) else [])
        origin = self._follow_all(others, None, frames)
        for depth, node in enumerate(nodes):
            if node is not None:
                origin |= self._of_conditions(node, frames[depth:]) | self._of_choices(node, frames[depth:])
        return not origin and not any(isinstance(each, ast.Starred) for each in operands)

    def is_in_loop(self) -> bool:
        """Returns whether the running operation is in a loop within the step."""
        nodes = filter(None, map(self._sources.running, script_frames()))
        around = itertools.chain.from_iterable(map(self._sources.ancestors, nodes))
        return any(isinstance(each, (ast.For, ast.ListComp)) and each not in self._around_loop for each in around)

    def is_chosen(self) -> bool:
        """Returns whether the batch has decided which tensor a variable of the running expression stands for."""
        frames = list(script_frames())
        node = self._sources.running(frames[0]) if frames and self.recent else None
        self._visited.clear()
        return node is not None and Origin.VALUES in self._of_choices(node, frames)

    def _of_choices(self, node: ast.AST, frames: list[FrameType]) -> Origin:
        """Returns VALUES if an expression names a tensor that was chosen without an operation, as by loss = max(a, b)."""
        names = [each for each in ast.walk(node) if isinstance(each, ast.Name)] if isinstance(node, ast.expr) else []
        tensors = [name for name in names if isinstance(self._value(name, frames), torch.Tensor)]
        return Origin.VALUES if any(self._is_choice(name, frames, set()) for name in tensors) else Origin.NOTHING

    def _is_choice(self, node: ast.AST, frames: list[FrameType], seen: set[ast.AST]) -> bool:
        sources: list[ast.AST] = []
        if isinstance(node, ast.Name):
            sources = [each.value for each in self._sources.assignments.get(self._sources.variable(node), ())]
        elif isinstance(node, ast.IfExp):
            sources = [node.body, node.orelse]
        elif isinstance(node, ast.Call):
            if getattr(node.func, "id", "") in AGGREGATES:
                return Origin.VALUES in self._origins.get((node, None), Origin.NOTHING)
            for callee in self._callees.get(node, ()):
                sources += self._sources.returns[callee]

        seen.add(node)
        if any(isinstance(each, ast.Name) and self._of_conditions(each, frames) for each in sources):
            return True
        return any(self._is_choice(each, frames, seen) for each in sources if each not in seen)

    def _of_conditions(self, node: ast.AST, frames: list[FrameType]) -> Origin:
        """Returns VALUES if the batch decides whether, or how often, a node runs."""
        origin = self._of_branches(node, frames)
        for block in set(self._sources.ancestors(node)) - self._around_loop:
            for leave in self._sources.exits.get(block, ()):
                if isinstance(leave, ast.Break) or leave.lineno < getattr(node, "lineno", 0):
                    origin |= self._of_branches(leave, frames)
        return origin

    def _of_branches(self, node: ast.AST, frames: list[FrameType]) -> Origin:
        """Is _of_conditions for only the statements around a node."""
        for each in self._sources.ancestors(node):
            if each in self._around_loop:
                continue
            if isinstance(each, ast.For) and Origin.VALUES in self._follow(each.iter, None, frames):
                return Origin.VALUES
            if isinstance(each, BRANCHES) and not _guards_backward(each):
                origin = self._follow(each.test, None, frames)
                if Origin.VALUES in origin or (Origin.SIZE in origin and not _checks_shape(each.test)):
                    return Origin.VALUES
        return Origin.NOTHING

    def _follow_all(self, nodes: Iterable[ast.AST], index: Any, frames: list[FrameType]) -> Origin:
        origin = Origin.NOTHING
        for node in nodes:
            origin |= self._follow(node, index, frames)
        return origin

    def _follow(self, node: ast.AST, index: Any, frames: list[FrameType]) -> Origin:
        """Returns the origin of an expression, or of its item with an index. frames supply the values of variables."""
        noted = self._origins.get((node, index)) or self._origins.get((node, None))
        if noted or node in self._tensors:
            return noted or Origin.NOTHING

        if (node, index) not in self._visited:
            self._visited[node, index] = Origin.NOTHING  # ends a cycle of assignments
            self._visited[node, index] = self._look_into(node, index, frames)
        return self._visited[node, index]

    def _look_into(self, node: ast.AST, index: Any, frames: list[FrameType]) -> Origin:
        value = self._value(node, frames)
        if isinstance(value, (torch.Tensor, torch.nn.Module)) or inspect.ismodule(value):
            return Origin.NOTHING
        if any(value is field for field in self.fields):
            return Origin.FIELD

        if isinstance(node, (ast.Name, ast.Attribute)):
            return self._of_variable(node, index, frames)
        if isinstance(node, ast.Call):
            return self._of_call(node, index, frames)
        if isinstance(node, ast.Subscript):
            keeps_indices = isinstance(node.slice, ast.Slice) and node.slice.lower is None
            item = index if keeps_indices else _constant(node.slice)
            return self._follow(node.value, item, frames) | self._follow(node.slice, None, frames)
        if isinstance(node, ast.Tuple) and isinstance(index, int) and -len(node.elts) <= index < len(node.elts):
            return self._follow(node.elts[index], None, frames)
        return self._follow_all(ast.iter_child_nodes(node), None, frames)

    def _of_call(self, node: ast.Call, index: Any, frames: list[FrameType]) -> Origin:
        results = []
        for callee in self._callees.get(node, ()):
            results += self._sources.returns[callee]
        origin = self._follow_all(results, index, frames)
        gives_tensor = bool(results) and self._tensors.issuperset(results)
        if node in self._carriers:  # _of_variable follows the arguments that reach the results
            return origin
        if gives_tensor or node in self._around_loop or isinstance(self._value(node.func, frames), torch.nn.Module):
            return origin

        origin |= self._follow_all(ast.iter_child_nodes(node), None, frames)
        name = getattr(node.func, "id", None) or getattr(node.func, "attr", "")
        if name == "range":  # a statistic decides only how far it counts
            return origin & ~(Origin.STATISTIC | Origin.MIXTURE)
        if Origin.LENGTH in origin and name in AGGREGATES and len(node.args) == 1:
            return Origin.VALUES
        return Origin.SIZE if origin is Origin.FIELD and name == "len" else origin

    def _of_variable(self, node: ast.Name | ast.Attribute, index: Any, frames: list[FrameType]) -> Origin:
        origin = Origin.NOTHING
        scope, name = self._sources.variable(node)
        for each in self._sources.assignments.get((scope, name), ()):
            if each.key is None or index is None or each.key == index:
                is_whole = each.key is None and each.position is None
                origin |= self._follow(each.value, index if is_whole else each.position, frames)
                origin |= self._of_conditions(each.value, frames)

        if isinstance(node, ast.Attribute):
            return origin | self._follow(node.value, None, frames)
        for carrier in self._carriers:
            if isinstance(scope, FUNCTIONS) and scope in self._callees[carrier]:
                origin |= self._follow_all(_arguments_for(name, scope.args, carrier), index, frames)
        for frame, caller in zip(frames, frames[1:]):
            call = self._sources.running(caller)
            if isinstance(scope, FUNCTIONS) and self._scope_of(frame) is scope and isinstance(call, ast.Call):
                origin |= self._follow_all(_arguments_for(name, scope.args, call), index, frames)
        return origin

    def _scope_of(self, frame: FrameType) -> ast.AST | None:
        node = self._sources.running(frame)
        return node and self._sources.scope(node)

    def _value(self, node: ast.AST, frames: list[FrameType]) -> Any:
        """Returns the value of a variable, attribute or item, or None if it cannot be read without running code."""
        if isinstance(node, ast.Name):
            scope = self._sources.scope(node)
            frame = next((each for each in frames if self._scope_of(each) is scope), None)
            return frame and frame.f_locals.get(node.id, frame.f_globals.get(node.id))

        if isinstance(node, ast.Attribute):
            owner = self._value(node.value, frames)
            members = {**owner._modules, **owner._parameters, **owner._buffers} if isinstance(owner, torch.nn.Module) else {}
            return inspect.getattr_static(owner, node.attr, members.get(node.attr))
        if isinstance(node, ast.Subscript) and isinstance(owner := self._value(node.value, frames), (dict, list, tuple)):
            return (owner if isinstance(owner, dict) else dict(enumerate(owner))).get(_constant(node.slice))
        return None


def script_frames() -> Iterator[FrameType]:
    """Yields the running frames of the user's code, from the inside out."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        if is_script_file(frame.f_code.co_filename) and not is_ours(frame):
            yield frame
        frame = frame.f_back


def _guards_backward(branch: ast.AST) -> bool:
    """Returns whether the only alternative to a branch is to skip the batch, which is refused when it happens."""
    calls = sum(isinstance(each, ast.Attribute) and each.attr == "backward" for each in ast.walk(branch))
    return isinstance(branch, ast.If) and calls == 1


def _checks_shape(test: ast.AST) -> bool:
    """Returns whether a condition only asks if a batch is empty, or if two sizes agree."""
    for node in ast.walk(test):
        if isinstance(node, ast.Compare):
            other = _constant(node.comparators[0])
            is_ordering = isinstance(node.ops[0], (ast.Lt, ast.LtE, ast.Gt, ast.GtE))
            if other not in (0, 1) and (is_ordering or isinstance(other, int)):
                return False
        elif isinstance(node, ast.BinOp):
            return False
    return True


def _operands(node: ast.AST) -> list[ast.AST]:
    if isinstance(node, ast.Call):
        return [*node.args, *(keyword.value for keyword in node.keywords)]
    return [each for each in ast.iter_child_nodes(node) if isinstance(each, ast.expr)]


def _arguments_for(name: str, parameters: ast.arguments, call: ast.Call) -> list[ast.AST]:
    """Returns the arguments of a call from which a parameter may get its value."""
    positional = [each.arg for each in parameters.posonlyargs + parameters.args if each.arg not in ("self", "cls", "ctx")]
    found: list[ast.AST] = [each.value for each in call.keywords if each.arg == name]
    if name in positional:
        position = positional.index(name)
        found += [each for i, each in enumerate(call.args) if i == position or isinstance(each, ast.Starred)]
    return found


def _constant(node: ast.AST) -> Any:
    """Returns the value of a literal number or string, or None."""
    try:
        value = ast.literal_eval(node)
    except ValueError:
        return None
    return value if isinstance(value, (int, str)) else None
