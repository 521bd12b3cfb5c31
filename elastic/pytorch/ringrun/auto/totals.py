"""Finds training metrics that come out wrong because a peer has only a part of each batch.

    for x, y in loader:
        ...
        total += loss.item() * len(x)     # len(x) counts only this peer's samples
    print(total / len(loader.dataset))    # so with n peers the result is n times too low

A value that grows with this peer's number of samples is called partial here. The ratio of two partial values is a correct
mean. After backward the loss is that of the whole batch, so `loss.item() / len(x)` is wrong too. The search reads the
source text of the function that has the loop, and of the one that calls backward.
"""

from __future__ import annotations

import ast
from collections.abc import Iterable

from ..core.errors import note_once
from . import source
from .advice import advice
from .holders import script_files
from .place import Site

SUMS = ("sum", "count_nonzero")
REPORTS = ("print", "format", "info", "add_scalar")
CONVERSIONS = ("item", "int", "float", "double", "detach", "cpu", "numpy", "to")


def check(fetch: Site, backward: Site, is_loss_whole: bool) -> None:
    """Writes a note for each wrong figure in a loop, given the sites of its fetch and of its backward pass."""
    if not fetch.loops or not fetch.loops[-1].level.is_script:
        return

    loop = fetch.loops[-1]
    scope = loop.level.scope
    batch = source.batch_targets(loop.node) if fetch.fetching else scope.fetched_at(loop.level.line)
    for line in wrong_totals(scope, loop.node, batch):
        where = loop.level.where(line)
        note_once(
            "this total covers only one peer's part of each batch, so a metric that is computed from it differs from that "
            "of a single process. For a mean, add up both the values and the samples in this loop, as in "
            "total += loss.item() * len(x) and seen += len(x), and report total / seen",
            where,
            topic=f"total at {where}",
        )
    if not is_loss_whole:
        return

    training = source.training_functions(script_files())
    places = [loop.level.where(line) for line in wrong_figures(loop.node, batch, training)]
    for level in backward.levels:
        if level.is_script and level.depth > loop.level.depth and level.scope.trains:
            arguments = set(level.code.co_varnames[: level.code.co_argcount]) - {"self"}
            places += map(level.where, wrong_figures(level.scope.node, arguments, training))

    remedy = advice.with_gather("take the number of samples from len(ring.gather(y))", "use the loader's batch size")
    for where in places:
        note_once(
            "this figure combines one peer's part of the batch with a value of the whole batch, such as the loss after "
            f"backward, so it differs from that of a single process: {remedy}",
            where,
            topic=f"total at {where}",
        )


def wrong_figures(loop: source.LoopNode, batch: Iterable[str], training: Iterable[str] = ()) -> list[int]:
    """Returns the lines of a loop, or of a function, that mix a partial value of one batch with a whole one.

    Args:
        loop: The training loop, or the function that makes a step.
        batch: The names of the variables that receive the batch.
        training: The names of the functions that call backward.
    """
    return sorted(_Body(loop, batch, training).mixed)


def wrong_totals(scope: source.Scope, loop: source.LoopNode, batch: Iterable[str]) -> list[int]:
    """Returns the lines of a loop that add to a partial total which the function uses as if it covered all samples.

    Args:
        scope: The function that has the loop.
        loop: The training loop.
        batch: The names of the variables that receive the batch.
    """
    body = _Body(loop, batch)
    lines: set[int] = set()
    for node in source.own_nodes(scope.node.body):
        if getattr(node, "lineno", 0) < loop.lineno:
            continue

        operands = _division(node)
        if operands:
            numerator, denominator = (body.totals_in(each) for each in operands)
            if not numerator or not denominator:
                lines |= numerator | denominator
        elif isinstance(node, ast.Return) and not body.has_divisor():
            lines |= body.totals_in(node)
        elif isinstance(node, ast.Compare) and not _is_zero([node]):
            lines |= body.totals_in(node)

        body.forget_overwritten(node)
    return sorted(lines)


class _Body:
    """The partial totals that the body of a training loop adds up.

    Attributes:
        mixed: The lines of wrong_figures.
    """

    def __init__(self, loop: source.LoopNode, batch: Iterable[str], training: Iterable[str] = ()) -> None:
        self.mixed: set[int] = set()
        self._training = set(training)
        self._whole: set[str] = set()  # the variables that hold the loss of the whole batch
        self._loop = loop
        self._from_batch = set(batch)  # the variables that are computed from this peer's samples
        self._partial: set[str] = set()  # the variables that hold a partial value of one batch
        self._added: list[ast.expr] = []  # the partial values that the loop adds to totals
        self._totals: dict[str, set[int]] = {}  # the lines that add to each total, by its key

        for node in source.own_nodes(loop.body):
            if isinstance(node, (ast.expr, ast.stmt)) and self._whole and self._is_mixed(node):
                self.mixed.add(node.lineno)

            addition = _addition(node)
            if addition:
                self._add(*addition)
            elif isinstance(node, ast.Assign):
                self._assign(node)
            elif source.called(node) == "backward":  # afterwards the loss is that of the whole batch
                self._from_batch -= _losses(node)
                self._partial -= _losses(node)
                self._whole |= _losses(node)
                self.mixed.clear()  # those lines may have computed this loss

    def has_divisor(self) -> bool:
        """Returns whether one total may be a count of this peer's samples or tokens, by which a caller can divide."""
        return any(self._is_size(value) or isinstance(value, ast.Name) for value in self._added)

    def totals_in(self, node: ast.AST) -> set[int]:
        """Returns the lines of the totals that an expression uses, outside of divisions."""
        if _division(node):
            return set()
        if source.key(node) in self._totals:
            return self._totals[source.key(node)]
        return set().union(*map(self.totals_in, ast.iter_child_nodes(node)))

    def forget_overwritten(self, node: ast.AST) -> None:
        """Forgets the totals whose variables a statement after the loop reuses, as for an evaluation."""
        if not isinstance(node, ast.Assign) or node.lineno <= source.last_line(self._loop):
            return

        read = set(map(source.key, ast.walk(node.value)))
        for written in set(map(source.key, source.own_nodes(node.targets))) - read:
            self._totals.pop(written, None)

    def _add(self, total: ast.expr, value: ast.expr) -> None:
        is_running = getattr(total, "id", "") not in source.set_in_turn(self._loop, total.lineno)
        if is_running and self._is_partial(value):
            self._totals.setdefault(source.key(total), set()).add(total.lineno)
            self._added.append(value)

    def _assign(self, statement: ast.Assign) -> None:
        is_partial = self._is_partial(statement.value)
        is_from_batch = self._is_from_batch(statement.value)
        is_whole = self._is_whole(statement.value)

        for name in source.stored(statement.targets):
            self._whole.discard(name)
            if is_whole:
                self._whole.add(name)
            self._partial.discard(name)
            self._from_batch.discard(name)
            if is_partial:
                self._partial.add(name)
            if is_from_batch:
                self._from_batch.add(name)

        # A function that makes the step usually returns its loss first.
        if source.called(statement.value) in self._training:
            loss = source.stored(getattr(statement.targets[0], "elts", statement.targets)[:1])
            self._whole |= loss
            self._from_batch -= loss

        # In `rows, columns = x.shape` the first name gets the number of samples.
        names = getattr(statement.targets[0], "elts", [])
        if names and isinstance(names[0], ast.Name) and self._is_shape(statement.value):
            self._partial.add(names[0].id)

    def _is_whole(self, node: ast.AST) -> bool:
        return bool(source.loaded(node) & self._whole) and not self._is_from_batch(node)

    def _is_mixed(self, node: ast.AST) -> bool:
        operands = _division(node)
        if operands:
            numerator, denominator = operands
            is_batch_size = "batch" in source.key(denominator).lower() and not self._is_from_batch(denominator)
            return (
                self._is_partial(denominator) if self._is_whole(numerator) else is_batch_size and self._is_partial(numerator)
            )

        # A product is right within a total, and wrong where it is shown.
        shown = [node.value] if isinstance(node, ast.FormattedValue) else []
        if isinstance(node, ast.Call) and source.called(node) in REPORTS:
            shown = node.args
        return any(self._is_partial(each) and source.loaded(each) & self._whole for each in shown)

    def _is_from_batch(self, node: ast.AST) -> bool:
        if isinstance(node, ast.Name):
            return node.id in self._from_batch
        return not _is_ring_gather(node) and any(map(self._is_from_batch, ast.iter_child_nodes(node)))

    def _is_shape(self, node: ast.AST) -> bool:
        is_shape = getattr(node, "attr", "") == "shape" or source.called(node) == "size"
        return is_shape and self._is_from_batch(node)

    def _is_size(self, node: ast.AST) -> bool:
        """Returns whether an expression is the size of this peer's part: len(x), x.size(0), x.shape[0] or x.numel()."""
        if isinstance(node, ast.Subscript):
            return self._is_shape(node.value) and _is_zero([node.slice])
        if isinstance(node, ast.Call) and source.called(node) == "size":
            return self._is_shape(node) and _is_zero([*node.args, *node.keywords])
        return source.called(node) in ("len", "numel") and self._is_from_batch(node)

    def _is_partial(self, node: ast.AST) -> bool:
        operands = _division(node)
        if operands:
            return self._is_partial(operands[0]) and not self._is_partial(operands[1])
        if isinstance(node, ast.BinOp):
            return self._is_partial(node.left) or self._is_partial(node.right)
        if isinstance(node, ast.Name):
            return node.id in self._partial
        if source.called(node) in SUMS:
            return self._is_from_batch(node)
        if source.called(node) in CONVERSIONS and isinstance(node, ast.Call):
            return any(map(self._is_partial, [getattr(node.func, "value", node.func), *node.args]))
        return self._is_size(node)


def _addition(node: ast.AST) -> tuple[ast.expr, ast.expr] | None:
    """Returns a and b of `a += b`, `a = a + b` or `a.append(b)`."""
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr == "append" and node.args:
        return node.func.value, node.args[0]
    if isinstance(node, ast.AugAssign) and isinstance(node.op, ast.Add):
        return node.target, node.value
    if isinstance(node, ast.Assign) and isinstance(node.value, ast.BinOp) and isinstance(node.value.op, ast.Add):
        return (node.targets[0], node.value.right) if source.key(node.targets[0]) == source.key(node.value.left) else None
    return None


def _division(node: ast.AST) -> tuple[ast.expr, ast.expr] | None:
    """Returns a and b of `a / b` or `a /= b`."""
    if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Div):
        return node.left, node.right
    if isinstance(node, ast.AugAssign) and isinstance(node.op, ast.Div):
        return node.target, node.value
    return None


def _losses(backward: ast.AST) -> set[str]:
    """Returns the name of the loss in `loss.backward()`, or nothing if the loss is an expression."""
    owner = getattr(getattr(backward, "func", None), "value", None)
    return {owner.id} if isinstance(owner, ast.Name) else set()


def _is_ring_gather(node: ast.AST) -> bool:
    """Tells Ring.gather from torch's gather, which also takes an index."""
    if not isinstance(node, ast.Call) or source.called(node) != "gather":
        return False
    return len(node.args) == 1 and all(keyword.arg != "index" for keyword in node.keywords)


def _is_zero(nodes: Iterable[ast.AST]) -> bool:
    return [each.value for each in source.own_nodes(nodes) if isinstance(each, ast.Constant)] == [0]
