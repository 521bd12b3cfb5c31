"""Weighs the peers' gradients so that their mean is the gradient of one process.

Each peer's loss is divided by its own amount of something: samples, tokens, or class weights. One process would divide by
the sum of these amounts, so that is how the gradients are weighted. The amounts travel in the ballots, at no cost.

If the terms of a loss have amounts that are not in proportion, the peers consult each other before the backward pass, and
weigh each term by itself. They also consult at the first step, to choose a Rule for each term. Whether `loss.sum() / 16`
divides by the number of samples or by a constant shows only when that number changes. So the peers then compute the step
a second time, divided in another way: a probe.
"""

from __future__ import annotations

import dataclasses
import enum
import math
from collections.abc import Iterable
from typing import Any

from ..core.seeds import mix
from .terms import HIDDEN, MEAN, NONLINEAR, SUM, Term


class Rule(str, enum.Enum):
    """How the values of a term on the peers combine."""

    MEAN = "mean"  # a mean, weighted by its divisor
    DIVIDED = "divided"  # a sum that the script divides by a count of its own
    SUM = "sum"  # a sum over the samples
    SAMPLES = "samples"  # a mean over the samples, or equal on all peers like a penalty on the weights
    SPREAD = "spread"  # equal on all peers, but divided by the number of samples


class NeedsProbe(Exception):
    """The rules do not follow from this division of the batch."""


class Indivisible(Exception):
    """The loss of the whole batch does not follow from those of its parts. The argument says why."""


@dataclasses.dataclass
class Part:
    """The loss of one peer.

    Attributes:
        samples: The samples that count. rows is twice as many if batch norm needed the only one twice.
        mixing: The line that seems to compute a statistic over these samples; see mixing.py.
    """

    terms: list[Term]
    samples: int
    rows: int
    mixing: str = ""

    def structure(self) -> str:
        """Returns a name for the kinds of its terms."""
        return self.terms[0].kind if len(self.terms) == 1 else str(mix([term.kind for term in self.terms]))

    def amounts(self, rules: list[Rule]) -> list[float]:
        """Returns the weight of each term among the peers."""
        found = []
        for term, rule in zip(self.terms, rules):
            amount: float = self.rows
            if rule == Rule.MEAN:
                amount = term.divisor
            elif rule == Rule.DIVIDED and term.factor:
                amount = 1 / abs(term.factor)
            found.append(amount * self.samples / self.rows if math.isfinite(amount) else 0.0)
        return found or [self.samples]

    def multipliers(self, rules: list[Rule], size: int) -> list[float]:
        """Returns the factors that turn each term into an estimate for a batch of so many samples."""
        return [size / self.rows if rule == Rule.SUM else self.rows / size if rule == Rule.SPREAD else 1.0 for rule in rules]

    def pattern(self, rules: list[Rule]) -> int:
        """Returns a number that is equal on all peers if one weight for each peer is right for all terms."""
        if len(rules) == 1 and rules[0] != Rule.SUM:
            return 0
        amounts = self.amounts(rules)
        largest = max(amounts) or 1.0
        ratios = [f"{amount / largest:.9g}" for amount in amounts]
        return mix(ratios if len(set(ratios)) > 1 else 0, self.constants(rules))

    def constants(self, rules: list[Rule]) -> int:
        """Returns a hash of the factors that the rules take to be the same on all peers."""
        sums = [term for term, rule in zip(self.terms, rules) if rule == Rule.SUM]
        return mix(sorted({f"{term.factor / (term.divisor or 1):.6g}" for term in sums}))

    def is_proportional(self, rules: list[Rule]) -> bool:
        """Returns whether the terms will probably have the same pattern on all peers in later steps."""
        counts = [term.divisor for term, rule in zip(self.terms, rules) if rule == Rule.MEAN]
        return len(rules) < 2 or all(count > 0 and count % self.rows == 0 for count in counts)


def choose_rules(parts: list[Part], probed: bool) -> list[Rule] | Rule:
    """Returns a rule for each term, or one for all, from the losses of several peers for one batch.

    Raises:
        NeedsProbe: If the parts are too alike, and are not yet from two divisions.
        Indivisible: If no rules give the loss of one process.
    """
    several = [part for part in parts if part.rows > 1]
    if several and all(part.mixing for part in several):
        if not probed:
            raise NeedsProbe
        raise Indivisible(f"depends on a statistic over the batch, computed at {several[0].mixing}")

    if len({part.structure() for part in parts}) > 1:
        return _rule_for_loop(parts)
    if not probed and all(len(part.terms) > 2 and len(part.terms) % part.rows == 0 for part in parts):
        raise NeedsProbe

    rows = [part.rows for part in parts]
    return [_choose_rule(list(terms), rows, probed) for terms in zip(*(part.terms for part in parts))]


def _rule_for_loop(parts: list[Part]) -> Rule:
    """Returns the rule for a loss that has terms for each sample."""
    if _varies(len(part.terms) / part.rows for part in parts):
        raise Indivisible("has different terms on each peer")
    return Rule.SAMPLES if _varies(part.terms[0].factor for part in parts) else Rule.SUM


def _choose_rule(terms: list[Term], rows: list[int], probed: bool) -> Rule:
    kind = terms[0].kind
    factor_varies = _varies(term.factor for term in terms)
    of_samples = _varies(term.elements for term in terms)
    if kind == HIDDEN:
        return Rule.SAMPLES

    pairs = all(term.classes in (count, 2 * count, 2 * count - 1) for term, count in zip(terms, rows))
    if pairs and _varies(term.classes for term in terms):
        raise Indivisible("compares the samples of a batch with each other")
    if kind == NONLINEAR and of_samples:
        raise Indivisible("is not a mean or a sum over the samples")

    undone = kind == MEAN and all(_undoes_mean(term, count) for term, count in zip(terms, rows))
    if kind == SUM and factor_varies and (of_samples or not _varies(rows)):
        return Rule.DIVIDED
    if (kind != MEAN or undone or pairs) and not probed:
        raise NeedsProbe

    if kind == MEAN:
        return Rule.SUM if undone and factor_varies else Rule.MEAN
    if of_samples:
        return Rule.SUM
    by_rows = factor_varies and not _varies(term.factor * count for term, count in zip(terms, rows))
    return Rule.SPREAD if by_rows else Rule.DIVIDED if factor_varies else Rule.SAMPLES


def _undoes_mean(term: Term, rows: int) -> bool:
    return abs(term.factor) != 1 and abs(term.factor) in (rows, term.divisor)


def assume_rules(part: Part, size: int, weights: set[int]) -> tuple[list[Rule], bool]:
    """Returns the likeliest rules for one peer's loss, and whether they are certain.

    Args:
        part: The loss.
        size: The samples of the whole batch.
        weights: The numbers of elements that parameters have.
    """
    rules = []
    for term in part.terms:
        if term.kind == MEAN:
            rules.append(Rule.MEAN)
        elif term.kind != SUM or (term.elements in weights and abs(term.factor * part.rows) != 1):
            rules.append(Rule.SAMPLES)
        else:
            is_count = abs(term.factor) * part.rows <= 1 + 1e-6 and abs(term.factor * size) != 1
            rules.append(Rule.DIVIDED if is_count or math.isinf(term.factor) else Rule.SUM)
    return rules, all(term.kind in (MEAN, HIDDEN) for term in part.terms)


def _varies(numbers: Iterable[float]) -> bool:
    first, *others = numbers
    return any(not math.isclose(first, other, rel_tol=1e-6) for other in others)


def scale_terms(nodes: Iterable[Any], factors: list[float]) -> list[Any]:
    """Makes the next backward pass multiply the gradient of each term, and returns the handles of these hooks."""

    def hook(factor: float) -> Any:
        # The gradient of a term without tokens may be infinite.
        return lambda gradients: tuple(
            each if each is None else each * factor if factor else each.new_zeros(each.shape) for each in gradients
        )

    return [node.register_prehook(hook(factor)) for node, factor in zip(nodes, factors) if factor != 1]
