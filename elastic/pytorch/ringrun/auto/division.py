"""Finds a script that divides its work among the ranks by itself, although ringrun divides each batch already.

Many scripts for one process do that when they find the variables of torchrun, which all workers get:

    if "RANK" in os.environ:
        accumulation //= int(os.environ["WORLD_SIZE"])
"""

from __future__ import annotations

import ast
import os
from typing import Iterable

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
    """Refuses a script whose batch size or number of batches is divided by the number of ranks that it has read."""
    files = sorted(script_files())
    nodes = []
    for file in files:
        nodes += [(file, node) for node in ast.walk(source.module_scope(file).node)]

    training = source.training_functions(frozenset(files))
    sizes: set[str] = set()
    amounts = []
    for file, node in nodes:
        amounts += _amounts(node, training)
        if isinstance(node, ast.Assign) and _reads_size(file, node) and not any(map(_divisor, ast.walk(node))):
            sizes |= _written(node)

    names = _read(amounts)
    for file, statement in nodes:
        is_amount = statement in amounts or bool(_written(statement) & names)
        for node in ast.walk(statement) if is_amount else ():
            divisor = _divisor(node)
            if divisor is not None and (_reads_size(file, divisor) or _read([divisor]) & sizes):
                raise refusal(
                    "the script divides its work by WORLD_SIZE, as for torch.distributed, and ringrun would divide each "
                    f"batch a second time: {world.REMEDY}, or remove ringrun.join and run the script unchanged",
                    f"{os.path.basename(file)}:{divisor.lineno}",
                )


def _amounts(node: ast.AST, training: set[str]) -> list[ast.expr]:
    """Returns the expressions with which a node sets the size of a training batch, or the batches of an update."""
    if isinstance(node, ast.For) and any(source.called(each) in training for each in source.own_nodes(node.body)):
        return source.range_arguments(node)
    if isinstance(node, ast.If) and any(source.called(each) == "step" for each in source.own_nodes(node.body)):
        return [each.right for each in ast.walk(node.test) if isinstance(each, ast.BinOp) and isinstance(each.op, ast.Mod)]
    if not isinstance(node, ast.Call) or source.called(node) not in ("sampler", "DataLoader"):
        return []

    options = {keyword.arg: keyword.value for keyword in node.keywords}
    if source.called(node) == "DataLoader" and not getattr(options.get("shuffle"), "value", False):
        return []  # the batch size of an evaluation does no harm
    return [*node.args[1:2], *(options[name] for name in ("batch", "batch_size") if name in options)]


def _reads_size(file: str, node: ast.stmt | ast.expr) -> bool:
    has_run = any((file, line) in world.take_readers() for line in range(node.lineno, source.last_line(node) + 1))
    text = ast.dump(node)
    return (has_run and "WORLD_SIZE" in text) or (world.has_group() and "get_world_size" in text)


def _divisor(node: ast.AST) -> ast.expr | None:
    if not isinstance(node, (ast.BinOp, ast.AugAssign)) or not isinstance(node.op, (ast.Div, ast.FloorDiv)):
        return None
    return node.right if isinstance(node, ast.BinOp) else node.value


def _written(node: ast.AST) -> set[str]:
    """Returns the variables and attributes that an assignment sets."""
    return _names([node], ast.Store) if isinstance(node, (ast.Assign, ast.AugAssign)) else set()


def _read(nodes: Iterable[ast.AST]) -> set[str]:
    return _names(nodes, ast.Load)


def _names(nodes: Iterable[ast.AST], context: type) -> set[str]:
    found = [node for node in source.own_nodes(nodes) if isinstance(node, (ast.Name, ast.Attribute))]
    return {node.id if isinstance(node, ast.Name) else node.attr for node in found if isinstance(node.ctx, context)}
