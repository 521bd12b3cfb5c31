"""Reads from autograd's graph how a loss adds up its samples.

The top of that graph is arithmetic on single numbers. Below it lie the reductions, such as the mean in cross_entropy;
each is a term of the loss. The names of nodes and their _saved_ attributes were tried with torch 1.13 and 2.13.
"""

from __future__ import annotations

import dataclasses
import math
from typing import Any

import torch

MEAN = "mean"
SUM = "sum"
NONLINEAR = "nonlinear"  # such as a norm, or the root of a mean
HIDDEN = "hidden"  # computed by a custom function, or by torch.compile

UNCHANGED = set("ToCopy Clone View UnsafeView Reshape ReshapeAlias Alias Squeeze Unsqueeze Expand NanToNum".split())
CURVED = set("Sqrt Rsqrt Pow Exp Log Log1P Log2 Log10 Reciprocal Abs Clamp ClampMin ClampMax Relu Maximum Minimum".split())
CURVED |= set("Sigmoid LogSigmoid Tanh Softplus".split())

# The values of the argument reduction of torch's loss functions.
REDUCTIONS = {1: MEAN, 2: SUM}


@dataclasses.dataclass
class Term:
    """A reduction in a loss.

    Attributes:
        factor: By which the loss multiplies it.
        divisor: By which a mean divides: the number of elements or tokens, or the sum of class weights.
        elements: How many numbers it reduces.
        classes: The number of classes of a cross-entropy.
    """

    kind: str
    factor: float
    divisor: float = 1.0
    elements: int = 0
    classes: int = 0


def terms_of(loss: torch.Tensor) -> dict[Any, Term]:
    """Returns the terms of a loss, by their nodes."""
    return _read(loss.grad_fn, 1.0)


def _operation(node: Any) -> str:
    return type(node).__name__.partition("Backward")[0]


def _read(root: Any, factor: float) -> dict[Any, Term]:
    terms: dict[Any, Term] = {}
    stack = [(root, factor)]
    while stack:
        node, factor = stack.pop()
        if node is None or _operation(node) == "AccumulateGrad":
            continue

        linear = _linear_inputs(node, factor)
        if linear is not None:
            stack += reversed(linear)
            continue

        for key, term in _read_node(node, factor).items():
            known = terms.setdefault(key, term)
            if known is not term:
                known.factor += term.factor
                known.kind = known.kind if known.kind == term.kind else NONLINEAR
    return terms


def _inputs(node: Any) -> list[Any]:
    return [each for each, _ in node.next_functions]


def _linear_inputs(node: Any, factor: float) -> list[tuple[Any, float]] | None:
    """Returns the inputs of a node with their factors, if the node only adds and scales single numbers."""
    operation = _operation(node)
    if operation in UNCHANGED:
        return [(_inputs(node)[0], factor)]
    if operation == "Neg":
        return [(_inputs(node)[0], -factor)]
    if operation in ("Add", "Sub", "Rsub"):
        alpha = getattr(node, "_saved_alpha", 1)
        signs = {"Add": (1, alpha), "Sub": (1, -alpha), "Rsub": (-alpha, 1)}[operation]
        return [(each, factor * sign) for each, sign in zip(_inputs(node), signs)]

    if operation in ("Mul", "Div"):
        first, second = [*_inputs(node), None][:2]
        if _is_constant(second) and first is not None:
            other = _value(node._saved_other)
            return [(first, factor * other if operation == "Mul" else factor / other if other else math.inf)]
        if operation == "Mul" and _is_constant(first):
            return [(second, factor * _value(node._saved_self))]

    if operation in ("Mean", "Sum"):
        inner = _inputs(node)[0]
        sizes = _sizes(node)
        if sizes == ():
            return [(inner, factor)]
        if _operation(inner) == "Stack" and sizes is not None and len(sizes) == 1:
            return [(each, factor / sizes[0] if operation == "Mean" else factor) for each in _inputs(inner)]
    return None


def _value(number: Any) -> float:
    return float(number.item() if isinstance(number, torch.Tensor) else number)


def _is_constant(node: Any) -> bool:
    """Returns whether a single number depends on no sample, as a learned weight of a term does not."""
    if node is None:
        return True
    operation = _operation(node)
    simple = operation in UNCHANGED or operation in CURVED or operation in ("Neg", "Mul", "Div", "Add", "Sub", "Select")
    return operation == "AccumulateGrad" or (simple and all(map(_is_constant, _inputs(node))))


def _read_node(node: Any, factor: float) -> dict[Any, Term]:
    operation = _operation(node)
    if operation in ("NllLoss", "NllLoss2D") and node._saved_reduction in REDUCTIONS:
        kind = REDUCTIONS[node._saved_reduction]
        scores = node._saved_self.shape
        divisor = node._saved_total_weight.item() if kind == MEAN else 1.0
        return {node: Term(kind, factor, divisor, scores.numel(), scores[-1] if len(scores) == 2 else 0)}

    if operation in CURVED or operation in ("Mul", "Div"):
        terms = {}
        for each in _inputs(node):
            terms.update(_read(each, 1.0))
        return {
            key: Term(HIDDEN if term.kind == HIDDEN else NONLINEAR, 1.0, 1.0, term.elements) for key, term in terms.items()
        }
    if operation in ("Mean", "Sum"):
        return {node: _read_reductions(node, factor)}
    if _is_constant(node):
        return {}

    sizes = _sizes(node)
    if sizes is None:
        return {node: Term(HIDDEN, factor)}
    elements = math.prod(sizes)
    kind = SUM if operation == "Dot" else REDUCTIONS.get(getattr(node, "_saved_reduction", 0), NONLINEAR)
    return {node: Term(kind, factor, elements if kind == MEAN else 1.0, elements)}


def _read_reductions(node: Any, factor: float) -> Term:
    """Returns the term for a mean or a sum, together with one over the first dimension before it, as in x.sum(0).mean()."""
    elements = math.prod(_sizes(node) or ())
    is_mean = _operation(node) == "Mean"
    divisor = elements if is_mean else 1.0

    inner = _inputs(node)[0]
    if _operation(inner) in ("Mean", "Sum") and 0 in (getattr(inner, "_saved_dim", None) or ()):
        before = math.prod(_sizes(inner) or ())
        if _operation(inner) == "Mean":
            divisor *= before / max(elements, 1)
        else:
            is_mean = False
        elements = before

    if is_mean:
        return Term(MEAN, factor, divisor, elements)
    divisor *= _inner_divisor(inner)
    return Term(SUM, factor / divisor if divisor else math.inf, 1.0, elements)


def _inner_divisor(node: Any) -> float:
    """Returns the number by which all elements are divided before their sum, as in (losses / len(x)).sum()."""
    if _operation(node) != "Div" or any(_inputs(node)[1:]):
        return 1.0
    other = node._saved_other
    return 1.0 if isinstance(other, torch.Tensor) and other.numel() > 1 else _value(other)


def _sizes(node: Any) -> tuple[int, ...] | None:
    """Returns the shape of the input of a node, if it is known."""
    for name in ("_saved_self_sym_sizes", "_saved_self_sizes"):
        if hasattr(node, name):
            return tuple(getattr(node, name))
    for name in ("_saved_self", "_saved_tensor"):
        saved = getattr(node, name, None)
        if saved is not None:
            return tuple(saved.shape)
    return None
