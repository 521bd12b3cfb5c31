"""Reads from the graph of a loss which sums and means it consists of, and so how the losses of a batch's parts add up.

The attributes of the nodes are private names of torch. Where one is missing, a loss counts as unknown.
"""

from __future__ import annotations

import dataclasses
import math
import re
from typing import Any

import torch

# How the loss of a batch follows from those of its parts.
SUM = "sum"  # each part divides by the same number
MEAN = "mean"  # each part divides by its own count of rows or tokens

LINEAR = re.compile(r"(Add|Sub|Rsub|Neg|ToCopy|Clone|Alias|View|Squeeze|Sum|Mean)Backward\d")
REDUCTION = re.compile(
    r"(Sum|Mean|NllLoss|NllLoss2D|MseLoss|SmoothL1Loss|HuberLoss|BinaryCrossEntropy|BinaryCrossEntropyWithLogits)Backward\d"
)
REDUCES_TO_MEAN = 1  # the value of _saved_reduction


class Unknown(Exception):
    """A loss is not a weighted sum of sums and means."""


@dataclasses.dataclass
class Terms:
    """The reductions of a loss.

    Attributes:
        elements: How many each reduces.
        factors: By what each of its items is multiplied in the loss.
        is_empty: Whether the loss has no items, so that the factors mean nothing.
    """

    names: list[str]
    elements: list[int]
    factors: list[float]
    is_empty: bool

    def pattern(self) -> list[str]:
        """Returns the names of the terms that count."""
        return [name for name, factor in zip(self.names, self.factors) if factor]


def terms_of(loss: torch.Tensor | None) -> Terms:
    """Returns the terms of a loss, or raises Unknown."""
    if loss is None or loss.grad_fn is None or not 0 < abs(loss.item()) < math.inf:
        return Terms([], [], [], is_empty=True)

    try:
        nodes = list(dict.fromkeys(_reductions(loss.grad_fn)))
        edges = [torch.autograd.graph.GradientEdge(node, 0) for node in nodes]
        elements = [math.prod(_input_shape(node)) for node in nodes]
        counts = list(map(_divisor, nodes, elements))
    except AttributeError as error:
        raise Unknown(f"torch {torch.__version__} does not show the terms of the loss") from error
    if not all(counts):
        raise Unknown("a term of the loss is a mean over nothing")

    slopes = torch.autograd.grad(loss, edges, retain_graph=True)
    factors = [slope.item() / count for slope, count in zip(slopes, counts)]
    return Terms([node.name() for node in nodes], elements, factors, is_empty=False)


def weights_of(parts: list[Terms], kind: str, tolerance: float) -> list[float] | None:
    """Returns the weights with which all items of the parts count alike, or None if there are none of this kind."""
    if any(part.is_empty or part.names != parts[0].names or part.pattern() != parts[0].pattern() for part in parts):
        return None

    weights = [1.0] * len(parts)
    if kind == MEAN and parts[0].pattern():
        counts = [1 / abs(next(filter(None, part.factors))) for part in parts]
        weights = [count / sum(counts) for count in counts]

    first = [factor * weights[0] for factor in parts[0].factors]
    return weights if have_factors(parts, weights, first, tolerance) else None


def have_factors(parts: list[Terms], weights: list[float], factors: list[float], tolerance: float) -> bool:
    """Returns whether each weighted part has these factors."""
    for part, weight in zip(parts, weights):
        if not all(math.isclose(own * weight, other, rel_tol=tolerance) for own, other in zip(part.factors, factors)):
            return False
    return True


def _reductions(node: Any) -> list[Any]:
    name = node.name()
    if REDUCTION.fullmatch(name) and len(_input_shape(node)):
        return [node]

    inputs = [each for each, _ in node.next_functions if each is not None]
    is_product = name.startswith("MulBackward") and len(inputs) == 1
    is_quotient = name.startswith("DivBackward") and inputs == [node.next_functions[0][0]]
    if not (LINEAR.fullmatch(name) or is_product or is_quotient):
        operation = re.sub(r"Backward\d*$", "", name)
        raise Unknown(f"the loss ends in the operation {operation}, and not in sums or means")

    found = []
    for each in inputs:
        found += _reductions(each)
    return found


def _input_shape(node: Any) -> Any:
    source, number = next(pair for pair in node.next_functions if pair[0] is not None)
    return source._input_metadata[number].shape


def _divisor(node: Any, elements: int) -> float:
    name = node.name()
    is_mean = name.startswith("Mean") or (not name.startswith("Sum") and node._saved_reduction == REDUCES_TO_MEAN)
    if not is_mean:
        return 1
    return float(node._saved_total_weight) if name.startswith("NllLoss") else elements
