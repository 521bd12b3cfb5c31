"""The script's hooks into the backward pass.

In one process, the hooks of a parameter see the gradient of the whole batch. So they are suspended while this peer
computes its part, and a second, trivial backward pass feeds the mean to the parameter. Autograd itself then calls the
hooks and accumulates p.grad.

Torch keeps the hooks of a tensor or a node in dicts, which it reads in each pass. These have no public names. Tried with
torch 1.13 and 2.16.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any, Callable

import torch

from .model import Model

Table = dict[int, Callable[..., Any]]


class Hooks:
    """The hooks of a model. Parameters are numbered as in Gradients.

    Attributes:
        hooked: The parameters that had hooks of the script when these were last suspended.
        is_feeding: Whether the backward pass in progress is that of feed. A hook may step an optimizer in it.
    """

    def __init__(self, model: Model) -> None:
        self.hooked: set[int] = set()
        self.is_feeding = False

        self._parameters = model.trained + model.frozen
        self._own: set[int] = set()  # the keys of this package's hooks
        self._nodes: list[Any] = []  # of autograd, whose hooks live as long as they do
        self._node_tables: dict[int, list[Table]] = {}

    def after_accumulation(self, p: torch.Tensor, hook: Callable[..., None]) -> None:
        """Adds a hook that is never suspended, and that runs when autograd has set p.grad."""
        required = p.requires_grad
        p.requires_grad_(True)  # the script may have frozen it for now
        if hasattr(p, "register_post_accumulate_grad_hook"):  # since torch 2.1
            self._own.add(p.register_post_accumulate_grad_hook(hook).id)
        else:
            self._nodes.append(_accumulator(p))
            self._own.add(self._nodes[-1].register_hook(hook).id)
        p.requires_grad_(required)

    def look(self) -> None:
        """Finds the hooks of autograd's nodes. That would take too long for every step."""
        self._node_tables = {}
        for i, p in enumerate(self._parameters):
            tables = tables_of(_accumulator(p)) if p.requires_grad else []
            if any(tables):
                self._node_tables[i] = tables

    @contextlib.contextmanager
    def suspended(self) -> Iterator[None]:
        """Keeps the script's hooks on parameters from running. They keep their order, and can be removed meanwhile."""
        found = list(self._find())
        self.hooked = {i for i, _, _ in found}
        originals = [(table, key, table[key]) for _, table, key in found]
        for table, key, _ in originals:
            table[key] = _do_nothing

        try:
            yield
        finally:
            for table, key, hook in originals:
                if key in table:
                    table[key] = hook

    def feed(self, gradients: dict[int, torch.Tensor]) -> None:
        """Passes gradients through the hooks of their parameters into p.grad, in the order of the dict."""
        with torch.enable_grad():
            # Autograd begins with the node that was created last.
            roots = [_Source.apply(self._parameters[i], [gradients[i]]) for i in reversed(gradients)]

        self.is_feeding = True
        try:
            torch.autograd.backward(roots)
        finally:
            self.is_feeding = False

    def _find(self) -> Iterator[tuple[int, Table, int]]:
        """Yields the parameter, the table and the key of each hook of the script."""
        for i, p in enumerate(self._parameters):
            after = getattr(p, "_post_accumulate_grad_hooks", None)
            for table in (p._backward_hooks, after, *self._node_tables.get(i, ())):
                if table and not self._own.issuperset(table):
                    yield from ((i, table, key) for key in table if key not in self._own)


class _Source(torch.autograd.Function):
    """A number whose gradient with respect to a parameter is given. A list hides that gradient from autograd."""

    @staticmethod
    def forward(ctx: Any, p: torch.Tensor, gradient: list[torch.Tensor]) -> torch.Tensor:
        ctx.gradient = gradient
        return p.new_zeros(())

    @staticmethod
    def backward(ctx: Any, _: torch.Tensor) -> tuple[torch.Tensor, None]:
        return ctx.gradient.pop(), None


def _accumulator(p: torch.Tensor) -> Any:
    """Returns the node of autograd that adds to p.grad."""
    with torch.inference_mode(False), torch.enable_grad():
        return p.expand_as(p).grad_fn.next_functions[0][0]


def tables_of(node: Any) -> list[Table]:
    """Returns the hooks that run before and after a node. Only the handle of a new hook leads to them."""
    tables = []
    for register in (node.register_prehook, node.register_hook):
        with register(_do_nothing) as handle:
            tables.append(handle.hooks_dict_ref())
    return tables


def _do_nothing(*_: object) -> None:
    pass
