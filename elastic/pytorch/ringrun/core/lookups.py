"""The gradient of a large embedding, as the few rows that a batch has looked up.

Autograd would fill a whole table with zeros for these rows. If the table is also the output layer, as in most language
models, it would take a third table for the sum of both gradients. So the node of the lookup gets no gradient, and its rows
go directly to their place. They have the bits that autograd gives them.

The saved values of a node have private names. A torch without them, such as 1.13, computes whole tables. Tried with 2.16.

A lookup that is compiled, checkpointed or hooked also gets a whole table, and so does one that is not on the CPU.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterator
from typing import Any, Callable, NamedTuple

import torch

from .hooks import tables_of
from .model import Model

LEAST_BYTES = 8 << 20  # of a table that is worth a walk through the graph

_SAVED = ("_raw_saved_indices", "_saved_padding_idx", "_saved_scale_grad_by_freq", "_saved_sparse")


class Rows(NamedTuple):
    """The gradient of some rows of a table. No number occurs twice."""

    numbers: torch.Tensor
    values: torch.Tensor

    def add_to(self, table: torch.Tensor, factor: float) -> None:
        """Adds the rows, times a factor, with the rounding of Tensor.add_."""
        table[self.numbers] = table[self.numbers].add_(self.values.to(table.dtype), alpha=factor)


class Lookups:
    """The large embeddings of a model. Parameters are numbered as in Gradients."""

    def __init__(self, model: Model) -> None:
        tables = {id(p) for module in model.embeddings() if not module.sparse for p in module.parameters(recurse=False)}
        self._numbers = {
            id(p): i for i, p in enumerate(model.trained) if id(p) in tables and p.numel() * p.element_size() >= LEAST_BYTES
        }
        self._found: dict[int, list[Rows]] = {}

    @contextlib.contextmanager
    def diverted(self, loss: torch.Tensor | None, deliver: Callable[[int, Rows], None]) -> Iterator[None]:
        """Surrounds the backward pass of a loss. deliver gets the rows of each table that has no other gradient."""
        with contextlib.ExitStack() as hooks:
            hooks.callback(self._found.clear)
            for node in _lookups_below(loss) if self._numbers else ():
                accumulator = node.next_functions[0][0]
                p = getattr(accumulator, "variable", None)
                if p is not None and id(p) in self._numbers and p.is_cpu and p.requires_grad and _is_plain(node):
                    i = self._numbers[id(p)]
                    hooks.enter_context(node.register_prehook(functools.partial(self._divert, i, node)))
                    hooks.enter_context(accumulator.register_hook(functools.partial(self._finish, i, deliver)))
            yield

    def complete(self, i: int, gradient: torch.Tensor) -> torch.Tensor:
        """Adds the rows of a table to the gradient from its other uses, and returns that."""
        for rows in self._found.pop(i, ()):
            gradient = gradient.to_dense()
            rows.add_to(gradient, 1)
        return gradient

    def _divert(self, i: int, node: Any, outputs: tuple[torch.Tensor | None]) -> tuple[None] | None:
        (gradient,) = outputs
        if gradient is None or gradient.is_sparse or torch.is_grad_enabled():  # the last is create_graph
            return None

        rows = _sum_by_number(node._saved_indices, gradient, node._saved_scale_grad_by_freq)
        if 0 <= node._saved_padding_idx < 1 << 63:  # torch may show -1 as an unsigned number
            rows.values[rows.numbers == node._saved_padding_idx] = 0
        self._found.setdefault(i, []).append(rows)
        return (None,)

    def _finish(self, i: int, deliver: Callable[[int, Rows], None], *_: object) -> None:
        if i in self._found:
            numbers, values = map(torch.cat, zip(*self._found.pop(i)))
            deliver(i, _sum_by_number(numbers, values, by_frequency=False))


def _lookups_below(loss: torch.Tensor | None) -> Iterator[Any]:
    waiting = [] if loss is None else [loss.grad_fn]
    seen: set[Any] = {None}
    while waiting:
        node = waiting.pop()
        if node in seen:
            continue

        seen.add(node)
        waiting += [below for below, _ in node.next_functions]
        if type(node).__name__ == "EmbeddingBackward0":
            yield node


def _is_plain(node: Any) -> bool:
    """Returns whether no hook would notice the diversion. Activation checkpointing lets a saved tensor be read only once."""
    if not all(hasattr(node, name) for name in _SAVED) or node._saved_sparse:
        return False
    return getattr(node._raw_saved_indices, "unpack_hook", "unknown") is None and not any(tables_of(node))


def _sum_by_number(numbers: torch.Tensor, values: torch.Tensor, by_frequency: bool) -> Rows:
    distinct, places = numbers.long().unique(return_inverse=True)
    no_padding = -1
    return Rows(distinct, torch.ops.aten.embedding_dense_backward(values, places, len(distinct), no_padding, by_frequency))
