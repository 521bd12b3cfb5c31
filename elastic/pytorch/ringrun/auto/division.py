"""Finds a script that divides its work among the ranks by itself, although ringrun divides each batch already.

Many scripts for one process do that when they find the variables of torchrun, which all workers get:

    if "RANK" in os.environ:
        accumulation //= int(os.environ["WORLD_SIZE"])

Any other use of that number, such as for the length of the training, only gets a note.
"""

from __future__ import annotations

import ast
import os
from collections.abc import Iterable, Iterator

from ..core import world
from ..core.errors import refusal
from . import source
from .holders import script_files


def check(has_own_data: bool) -> None:
    """Is called before the first batch. A script with a named set may choose its data by its rank."""
    if (world.take_readers() or world.has_group()) and not has_own_data:
        _refuse_division()
        world.note_other_ranks()


def _refuse_division() -> None:
    """Refuses a script whose batch size or accumulation is divided by the number of ranks that it has read."""
    files = sorted(script_files())
    nodes = []
    for file in files:
        nodes += [(file, node) for node in ast.walk(source.module_scope(file).node)]

    sizes: set[str] = set()
    batches = []
    amounts = []
    for file, node in nodes:
        batches += _batch_sizes(node)
        amounts += _accumulations(node)
        if not _may_evaluate(node):
            amounts += _batch_sizes(node)
        if isinstance(node, ast.Assign) and _reads_size(file, node) and not any(map(_divisor, ast.walk(node))):
            sizes |= _written(node)

    def is_size(file: str, node: ast.expr) -> bool:
        return _reads_size(file, node) or bool(_read([node]) & sizes)

    # A script that multiplies its batch size by the ranks has been converted to global batches.
    for file, node in _computing(batches, nodes):
        if any(is_size(file, factor) for factor in _factors(node)):
            return

    for file, node in _computing(amounts, nodes):
        divisor = _divisor(node)
        if divisor is not None and is_size(file, divisor):
            raise refusal(
                "the script divides its work by WORLD_SIZE, as for torch.distributed, and ringrun would divide each "
                f"batch a second time: {world.REMEDY}, or remove ringrun.join and run the script unchanged",
                f"{os.path.basename(file)}:{divisor.lineno}",
            )


def _computing(amounts: list[ast.expr], nodes: list[tuple[str, ast.AST]]) -> Iterator[tuple[str, ast.AST]]:
    """Yields the nodes of some expressions and of the assignments to their variables, apart from those within a divisor."""
    names = _read(amounts)
    stack = [(file, node) for file, node in nodes if node in amounts or _written(node) & names]
    while stack:
        file, node = stack.pop(0)
        yield file, node
        stack += [(file, child) for child in ast.iter_child_nodes(node) if child is not _divisor(node)]


def _accumulations(node: ast.AST) -> list[ast.expr]:
    """Returns the expressions with which a statement sets the number of batches in an update."""
    if isinstance(node, ast.If) and {"step", "zero_grad"} <= _calls(node.body):
        return [each.right for each in ast.walk(node.test) if isinstance(each, ast.BinOp) and isinstance(each.op, ast.Mod)]
    if not isinstance(node, (ast.For, ast.While, ast.FunctionDef)) or not {"step", "zero_grad"} <= _calls(node.body):
        return []

    amounts = []
    for inner in node.body:
        if isinstance(inner, ast.For) and _calls(inner.body) & {"backward", "step", "zero_grad"} == {"backward"}:
            amounts += source.range_arguments(inner)
    return amounts


def _calls(block: list[ast.stmt]) -> set[str]:
    return set(map(source.called, source.own_nodes(block)))


def _batch_sizes(node: ast.AST) -> list[ast.expr]:
    """Returns the expressions with which a call sets the size of a batch."""
    if not isinstance(node, ast.Call) or source.called(node) not in ("sampler", "DataLoader"):
        return []

    options = {keyword.arg: keyword.value for keyword in node.keywords}
    return [*node.args[1:2], *(options[name] for name in ("batch", "batch_size") if name in options)]


def _may_evaluate(node: ast.AST) -> bool:
    """Returns whether a node is a DataLoader that does not shuffle. The batch size of an evaluation does no harm."""
    if not isinstance(node, ast.Call) or source.called(node) != "DataLoader":
        return False
    return not any(each.arg == "shuffle" and getattr(each.value, "value", False) for each in node.keywords)


def _reads_size(file: str, node: ast.stmt | ast.expr) -> bool:
    has_run = any((file, line) in world.take_readers() for line in range(node.lineno, source.last_line(node) + 1))
    text = ast.dump(node)
    return (has_run and "WORLD_SIZE" in text) or (world.has_group() and "get_world_size" in text)


def _divisor(node: ast.AST) -> ast.expr | None:
    if not isinstance(node, (ast.BinOp, ast.AugAssign)) or not isinstance(node.op, (ast.Div, ast.FloorDiv)):
        return None
    return node.right if isinstance(node, ast.BinOp) else node.value


def _factors(node: ast.AST) -> list[ast.expr]:
    if not isinstance(node, (ast.BinOp, ast.AugAssign)) or not isinstance(node.op, ast.Mult):
        return []
    return [node.left, node.right] if isinstance(node, ast.BinOp) else [node.value]


def _written(node: ast.AST) -> set[str]:
    """Returns the variables and attributes that an assignment sets."""
    return _names([node], ast.Store) if isinstance(node, (ast.Assign, ast.AugAssign)) else set()


def _read(nodes: Iterable[ast.AST]) -> set[str]:
    return _names(nodes, ast.Load)


def _names(nodes: Iterable[ast.AST], context: type) -> set[str]:
    found = [node for node in source.own_nodes(nodes) if isinstance(node, (ast.Name, ast.Attribute))]
    return {node.id if isinstance(node, ast.Name) else node.attr for node in found if isinstance(node.ctx, context)}
