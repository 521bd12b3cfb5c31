"""Which peers leave the run when their scripts differ. The rule is that of the peer; see elastic/unlike.go."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Callable, TypeVar

from .errors import note, refusal
from .link import Link

T = TypeVar("T")

ABSTAINS = -1


def dismiss(link: Link, values: Sequence[T | None], difference: Callable[[T, T], str], line: str = "") -> list[int]:
    """Returns the ranks that leave the run because their values differ. All peers call it with the same values.

    Args:
        link: The link to this script's peer.
        values: The value of each rank, or None for a peer that has nothing to compare.
        difference: Returns how a value differs from the one of the run, with a remedy, or nothing if they are alike.
        line: The line of the script to blame, if it is not the current one.

    Raises:
        Error: If this peer leaves, which all do if no value prevails.
    """
    kinds, examples = _classify(values, difference)
    if len(examples) < 2:
        return []

    verdict = link.ask("judge", kinds=kinds)["verdict"]
    if verdict["prevailing"] < 0:
        raise refusal(difference(examples[1], examples[0]), line)

    right = kinds[verdict["prevailing"]]
    leavers = [rank for rank, kind in enumerate(kinds) if kind not in (right, ABSTAINS)]
    leaves = verdict["rank"] in leavers
    wrong = kinds[verdict["rank"] if leaves else leavers[0]]
    text = f"{difference(examples[wrong], examples[right])}. {verdict['outcome']}"
    if leaves:
        link.extra["unlike"] = True
        raise refusal(text, line)
    if verdict["rank"] == verdict["prevailing"]:
        note(text)
    return leavers


def dismiss_unequal(link: Link, values: Sequence[object], text: str, line: str = "") -> list[int]:
    """Is like dismiss, for values that must be equal. text describes any difference."""
    return dismiss(link, values, lambda first, second: "" if first == second else text, line)


def _classify(values: Sequence[T | None], difference: Callable[[T, T], str]) -> tuple[list[int], list[T]]:
    """Returns the kind of each value, and the first value of each kind."""
    kinds = []
    examples: list[T] = []
    for value in values:
        if value is None:
            kinds.append(ABSTAINS)
            continue

        kind = next((i for i, example in enumerate(examples) if not difference(value, example)), len(examples))
        if kind == len(examples):
            examples.append(value)
        kinds.append(kind)
    return kinds, examples
