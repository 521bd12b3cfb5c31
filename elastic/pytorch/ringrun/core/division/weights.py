"""The weight that the loss of some rows has in the loss of their batch."""

from __future__ import annotations

import dataclasses

from .terms import CRITERIA, Term, Terms

# How the loss of a batch follows from those of its parts. A probe finds that out.
SUM = "sum"  # each part divides by the same number
MEAN = "mean"  # each part divides by its own count of items, such as tokens or class weights
ROWS = "rows"  # the same, and that count is proportional to its rows, so it is never 0


@dataclasses.dataclass
class Share:
    """What one part knows of its weight.

    Attributes:
        amount: The items of a mean. The part's weight is its amount over that of all parts. In a sum, each has the weight 1.
        signature: Is equal for all parts with items, if that one weight is right for all their terms.
    """

    amount: float
    signature: str = ""


def share_of(loss: Terms, kind: str) -> Share | None:
    """Returns the share of a part, or None if its loss does not show it."""
    if kind == SUM:
        return None if loss.has_penalty else Share(loss.rows, _signature(loss, 1))
    if loss.is_empty:
        return Share(0)
    if not loss.terms:
        return Share(loss.rows, loss.pattern)

    # Without items a mean is NaN, which spoils the terms that have some.
    if not all(term.count for term in loss.terms):
        return None

    # A single term that is not 0 has an item. Among several, the value of one is not known.
    is_alone = len(loss.terms) == 1 and not loss.has_penalty
    if kind == MEAN and any(term.may_be_empty for term in loss.terms) and not (is_alone and loss.value):
        return None

    amount = leading_term(loss).count
    return Share(amount, _signature(loss, amount))


def weights_of(parts: list[Terms], kind: str) -> list[float] | None:
    """Returns the weights with which all items of the parts count alike, or None if there are none of this kind."""
    shares = [share for part in parts if (share := share_of(part, kind)) is not None]
    if len(shares) < len(parts) or len({share.signature for share in shares if share.amount}) != 1:
        return None

    total = sum(share.amount for share in shares)
    return [1.0 if kind == SUM else share.amount / total for share in shares]


def without_doubt(loss: Terms) -> Terms:
    """Decides whether a sum that is divided by 1 has an item, by whether the loss is 0. That is likely, but not certain."""
    terms = []
    for term in loss.terms:
        count = 0 if term.may_be_empty and not loss.value else term.count
        terms.append(dataclasses.replace(term, count=count, divisor=0.0))
    return dataclasses.replace(loss, terms=terms)


def leading_term(loss: Terms) -> Term:
    """Returns the term that most surely counts the items of the rows: a criterion of torch, or else any mean."""
    return max(loss.terms, key=lambda term: (term.is_mean, term.name in CRITERIA))


def _signature(loss: Terms, amount: float) -> str:
    # Two counts that are equal in theory may have been added up in another order, and in 32 bits.
    return " ".join([loss.pattern, *(f"{term.factor * amount:.4e} {term.classes}" for term in loss.terms)])
