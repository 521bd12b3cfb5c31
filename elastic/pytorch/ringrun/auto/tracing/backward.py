"""The backward pass of a private step. It finds the gradient at each Use, and not the gradients of the weights.

Torch's own derivative of an operation keeps the samples apart if the operation does. The script's hooks and autograd
functions can do anything, so their operations are followed like those of the forward pass.
"""

from __future__ import annotations

import functools
from typing import Any

import torch
from torch.autograd.function import BackwardCFunction

from .labels import Label, Mixed, is_rows, is_secret, is_shown_mixed, nodes_below, unfollowed
from .trace import Trace, Use


def run_backward(trace: Trace, loss: torch.Tensor, parameters: list[torch.Tensor]) -> None:
    """Sets the gradients of a paused trace's uses, for the sum of the samples' losses. It may add to trace.faults."""
    functions = [node for node in nodes_below(loss.grad_fn) if isinstance(node, BackwardCFunction)]
    handles = []
    for node in functions:
        handles += _watch_function(trace, node, parameters)
    if not handles and not trace.has_hooks:
        trace.stop_dispatch()

    seed = torch.full_like(loss, trace.labels.count)
    gradients_at = functools.partial(torch.autograd.grad, [loss], grad_outputs=[seed], retain_graph=True, allow_unused=True)
    edge_type = getattr(torch.autograd.graph, "GradientEdge", None)
    if edge_type is None or trace.has_hooks:  # autograd.grad may return a gradient from before the hooks of its tensor
        handles += [use.edge[0].register_prehook(functools.partial(_deliver_among, use)) for use in trace.uses]

    if edge_type is None:  # before torch 2.2 the pass must go all the way to the weights
        gradients_at(parameters)
    elif trace.uses:
        for use, gradient in zip(trace.uses, gradients_at([edge_type(*use.edge) for use in trace.uses])):
            if use.gradient is None:
                _deliver(use, gradient)

    trace.stop_dispatch()
    for handle in handles:
        handle.remove()


def _deliver_among(use: Use, gradients: tuple[Any, ...]) -> None:
    _deliver(use, gradients[use.edge[1]])


def _deliver(use: Use, gradient: torch.Tensor | None) -> None:
    result = use.call.results[0]
    holder = use.holder()
    if gradient is not None and holder is not result:
        whole = gradient.new_empty_strided(holder.shape, holder.stride()).copy_(gradient)
        gradient = whole.as_strided(result.shape, result.stride(), result.storage_offset() - holder.storage_offset())
    use.gradient = gradient


def _watch_function(trace: Trace, node: Any, parameters: list[torch.Tensor]) -> list[Any]:
    """Makes the trace follow the backward method of an autograd function, and returns the handles of its hooks."""
    outputs = {number: label for (each, number), label in trace.edges.items() if each is node}
    if outputs and not any(map(is_secret, outputs.values())):
        return []

    name = type(node).__name__[: -len("Backward")]
    unknown = unfollowed(
        f"the backward pass of {name} is not known to keep a sample apart from the other samples: use torch's own "
        "operations, at least for all that involves weights or the whole batch"
    )

    expected: list[list[Label]] = []
    for edge in node.next_functions:
        is_parameter = any(getattr(edge[0], "variable", None) is p for p in parameters)
        expected.append([trace.edges[edge]] if edge in trace.edges else list(outputs.values()))
        if is_parameter or not all(map(is_rows, [*expected[-1], *outputs.values()])):
            trace.faults.append(unknown)

    def before(gradients: tuple[Any, ...]) -> tuple[Any, ...]:
        trace.is_paused = False
        labels = [outputs.get(i, unknown) for i in range(len(gradients))]
        return tuple(each if each is None else trace.labelled_copy(each, label) for each, label in zip(gradients, labels))

    def after(gradients: tuple[Any, ...], _: object) -> None:
        trace.is_paused = True
        for gradient, labels in zip(gradients, expected):
            if gradient is not None and (label := trace.labels.of(gradient)) not in labels:
                is_shown = is_shown_mixed(label) and unknown not in trace.faults
                trace.faults.append(Mixed(unknown.cause, unknown.line, is_shown=is_shown))

    return [node.register_prehook(before), node.register_hook(after)]
