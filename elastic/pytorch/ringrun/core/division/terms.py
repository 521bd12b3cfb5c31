"""Reads from autograd's graph which sums and means a loss is made of.

The top of that graph adds and scales single numbers. Below it lie the reductions, such as the mean in cross_entropy, and
each is a term of the loss. The names of nodes and their _saved_ attributes are private. Tried with torch 1.13 and 2.16.
"""

from __future__ import annotations

import dataclasses
import math
from typing import Any, NamedTuple

import torch

STATED = "weight="  # the name of the only term of a loss whose count the script has stated

# The operations, by the names of their nodes.
UNCHANGED = frozenset("ToCopy Clone Alias View UnsafeView Reshape ReshapeAlias Squeeze Unsqueeze".split())
ELEMENTWISE = UNCHANGED | frozenset("Add Sub Rsub Neg Mul Div Pow Abs Sqrt Exp Log Reciprocal Sigmoid Softplus Relu".split())
NORMS = frozenset(["Norm", "LinalgVectorNorm"])
CROSS_ENTROPIES = frozenset(["NllLoss", "NllLoss2D"])
CRITERIA = CROSS_ENTROPIES | frozenset(
    "MseLoss SmoothL1Loss HuberLoss SoftMarginLoss BinaryCrossEntropy BinaryCrossEntropyWithLogits".split()
)

# The values of _saved_reduction.
TO_ELEMENTS = 0
TO_MEAN = 1


class Unknown(Exception):
    """Says why a loss is not known to be a weighted sum of sums and means."""


@dataclasses.dataclass
class Term:
    """A reduction over the rows. It adds its items, and multiplies them by coefficient / count.

    Attributes:
        elements: How many numbers it reduces, including those that it ignores.
        classes: The classes of a cross entropy, or 0.
        is_mean: Whether torch takes the mean. A sum may be divided by the script, by a count or by a constant.
        divisor: By what the script divides a sum first, or 0 if it does not.
    """

    name: str
    count: float
    coefficient: float = 1.0
    elements: int = 0
    classes: int = 0
    is_mean: bool = True
    divisor: float = 0.0

    @property
    def may_be_empty(self) -> bool:
        """Whether it is a sum that is divided by 1, as by mask.sum().clamp(min=1) when it has no items."""
        return self.divisor == 1

    @property
    def factor(self) -> float:
        """By what each item is multiplied."""
        return self.coefficient / self.count if self.count else math.inf


@dataclasses.dataclass
class Terms:
    """The loss of some rows.

    Attributes:
        terms: Those that depend on the rows, without any that is multiplied by 0.
        has_penalty: Whether there are others, which depend only on parameters.
    """

    value: float
    rows: int
    terms: list[Term]
    has_penalty: bool = False

    @staticmethod
    def stated(value: float, rows: int, count: float) -> Terms:
        """Returns the terms of a loss that is said to be a mean over so many items."""
        return Terms(value, rows, [Term(STATED, count, elements=rows)])

    @staticmethod
    def from_dict(fields: dict[str, Any]) -> Terms:
        """Is the reverse of dataclasses.asdict."""
        return Terms(**{**fields, "terms": [Term(**each) for each in fields["terms"]]})

    @property
    def pattern(self) -> str:
        """What stays the same from batch to batch until the script computes another loss."""
        return " ".join([term.name for term in self.terms] + ["penalty"] * self.has_penalty)

    @property
    def is_empty(self) -> bool:
        """Whether these rows have no items, such as labels."""
        if self.terms:
            return not any(term.count for term in self.terms)
        return not self.has_penalty and self.value == 0


class _Path(NamedTuple):
    """What lies between the loss and a node. last_divisor is the one that is nearest to the node."""

    multiplier: float = 1.0
    divisor: float = 1.0
    last_divisor: float = 0.0

    def times(self, number: float) -> _Path:
        return _Path(self.multiplier * number, self.divisor, self.last_divisor)

    def over(self, number: float) -> _Path:
        return _Path(self.multiplier, self.divisor * number, number)


def terms_of(loss: torch.Tensor, value: float, rows: int) -> Terms:
    """Returns the terms of the loss of so many rows, or raises Unknown. value is loss.item()."""
    found = Terms(value, rows, [])
    waiting = [(loss.grad_fn, _Path())]
    try:
        while waiting:
            node, path = waiting.pop()
            if node is None or not path.multiplier:
                continue

            inputs = _linear_inputs(node, path)
            if inputs is not None:
                waiting += reversed(inputs)
            elif _is_of_parameters(node):
                found.has_penalty = True
            else:
                found.terms.append(_read_term(node, path))
    except (AttributeError, RuntimeError) as error:
        raise Unknown(f"torch {torch.__version__} does not show the terms of the loss") from error
    return found


def _linear_inputs(node: Any, path: _Path) -> list[tuple[Any, _Path]] | None:
    """Returns the inputs of a node that only adds and scales single numbers, or None for any other node."""
    operation = _operation(node)
    first, second = [*_inputs(node), None, None][:2]

    if operation in UNCHANGED:
        return [(first, path)]
    if operation == "Neg":
        return [(first, path.times(-1))]
    if operation in ("Add", "Sub", "Rsub"):
        alpha = float(getattr(node, "_saved_alpha", 1))
        signs = {"Add": (1, alpha), "Sub": (1, -alpha), "Rsub": (-alpha, 1)}[operation]
        return [(first, path.times(signs[0])), (second, path.times(signs[1]))]

    # The other operand may be a learned weight of the term. Its own gradient adds up as the term does.
    if operation in ("Mul", "Div") and first is not None and (second is None or _is_of_parameters(second)):
        number = float(node._saved_other)
        return [(first, path.times(number) if operation == "Mul" else path.over(number))]
    if operation == "Mul" and (first is None or _is_of_parameters(first)):
        return [(second, path.times(float(node._saved_self)))]

    if operation in ("Sum", "Mean") and _operation(first) == "Stack" and _elements(node) == len(_inputs(first)):
        stacked = _inputs(first)
        return [(each, path.times(1 / len(stacked)) if operation == "Mean" else path) for each in stacked]
    return None


def _read_term(node: Any, path: _Path) -> Term:
    name = _operation(node)
    classes = 0
    if name in CRITERIA and node._saved_reduction != TO_ELEMENTS:
        is_mean = node._saved_reduction == TO_MEAN
        count = elements = node._saved_target.numel()
        if name in CROSS_ENTROPIES:
            count = node._saved_total_weight.item()
            classes = _shape(node)[:2][-1]
    elif name in ("Sum", "Mean"):
        return _read_reductions(node, path)
    elif name == "CompiledFunction":
        raise Unknown("the loss comes from compiled code, which hides what it is divided by")
    else:
        raise Unknown(f"the loss ends in the operation {name}, and not in sums or means")

    term = _term(name, path.over(count) if is_mean else path, is_mean)
    term.elements = elements
    term.classes = classes
    return term


def _read_reductions(node: Any, path: _Path) -> Term:
    """Returns the term of a sum or a mean, together with those directly before it, as in x.sum(0).mean()."""
    name = _operation(node)
    is_mean = name == "Mean"
    results = 1
    while _operation(node) in ("Sum", "Mean"):
        elements = _elements(node)
        if _operation(node) == "Mean":
            path = path.over(elements / results if results else 0)
        elif 0 in getattr(node, "_saved_dim", [0]):  # it adds up the rows
            is_mean = False
        results = elements
        (node,) = _inputs(node)

    # A reduction of a single number only passes it on.
    if results == 1 and _operation(node) in CRITERIA and node._saved_reduction != TO_ELEMENTS:
        return _read_term(node, path)

    term = _term(name, path, is_mean)
    term.elements = results
    return term


def _term(name: str, path: _Path, is_mean: bool) -> Term:
    coefficient = math.copysign(1, path.divisor) * path.multiplier
    if is_mean:
        return Term(name, abs(path.divisor), coefficient)

    # A script may divide its sum by multiplying with 1 / n, so every factor belongs to the count.
    count = abs(path.divisor / path.multiplier)
    return Term(f"{name}(sum)", count, math.copysign(1, coefficient), is_mean=False, divisor=path.last_divisor)


def _is_of_parameters(node: Any) -> bool:
    return _elements_from_parameters(node, {}) is not None


def _elements_from_parameters(node: Any, known: dict[Any, int | None]) -> int | None:
    """Returns the size of a node's result if that is computed from parameters element by element, and else None.

    The graph does not show constants. But an operation with the rows has more elements than its parameters.
    """
    operation = _operation(node)
    if operation == "AccumulateGrad":
        return int(node.variable.numel())
    if node in known:
        return known[node]

    is_reduction = operation in NORMS or operation in ("Sum", "Mean")
    if not (is_reduction or operation in ELEMENTWISE or operation in ("Cat", "Stack", "Select")):
        return None

    known[node] = None
    sizes = []
    for each in filter(None, _inputs(node)):
        size = _elements_from_parameters(each, known)
        if size is None:
            return None
        sizes.append(size)

    if is_reduction or operation == "Select":
        known[node] = 1 if sizes == [_elements(node)] else None
    else:
        known[node] = max(sizes) if operation in ELEMENTWISE else sum(sizes)
    return known[node]


def _operation(node: Any) -> str:
    return type(node).__name__.partition("Backward")[0]


def _inputs(node: Any) -> list[Any]:
    return [each for each, _ in node.next_functions]


def _shape(node: Any) -> tuple[int, ...]:
    """Returns the shape of a node's first input."""
    for name in ("_saved_self_sym_sizes", "_saved_self_sizes"):
        if hasattr(node, name):
            return tuple(getattr(node, name))
    return tuple(node._saved_self.shape)


def _elements(node: Any) -> int:
    return math.prod(_shape(node))
