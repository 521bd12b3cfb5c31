"""Finds this peer's weight for a backward pass, by consulting the others if necessary. losses.py has the rules."""

from __future__ import annotations

import dataclasses
from typing import Any, Callable

import torch

from ..core.ballots import Flag
from ..core.errors import note_once
from . import losses
from .losses import Part, Rule
from .mixing import MixingWatch
from .samplers import Batch
from .terms import HIDDEN, Term, terms_of

WEIGH = (
    "To average the peers' own losses, call ring.weigh(n) before backward, with the number of this peer's samples or tokens"
)


@dataclasses.dataclass
class Agreement:
    """What the peers have found out about one backward pass of a loop. It is part of the annex.

    Attributes:
        consults: Whether they consult before it.
        unit: The amount of an average sample in the last step.
        rules: The names of the rules for each structure of the loss; under "", one rule for all terms.
    """

    consults: bool = True
    unit: float = 1.0
    rules: dict[str, list[str]] = dataclasses.field(default_factory=dict)

    def rules_for(self, part: Part) -> list[Rule] | None:
        """Returns the rules for a loss, if they are known."""
        names = self.rules[""] * len(part.terms) if "" in self.rules else self.rules.get(part.structure())
        return None if names is None else list(map(Rule, names))


@dataclasses.dataclass
class Weighing:
    """The weight of this peer's loss.

    Attributes:
        scale: The factor that makes the loss an estimate for the whole batch; None if its terms need different ones.
        assumed: The structure of the loss and the rules that were assumed for it, if a probe is needed to be sure.
        reason: Why the loss is indivisible.
        mixing: That of this peer's Part.
    """

    amount: float
    pattern: int = 0
    flags: int = 0
    scale: float | None = 1.0
    terms: int = 0
    hooks: list[Any] = dataclasses.field(default_factory=list)
    assumed: tuple[str, list[str]] | None = None
    reason: str = ""
    mixing: str = ""


class Weigher:
    """Weighs the losses of a script.

    Attributes:
        seen: The peers' losses in earlier attempts at the current step, by the key of the backward pass.
    """

    def __init__(self, weight_sizes: set[int], watch: MixingWatch) -> None:
        self.agreements: dict[str, Agreement] = {}
        self.seen: dict[str, list[Part]] = {}
        self._weight_sizes = weight_sizes
        self._watch = watch

    def agreement(self, key: str) -> Agreement:
        """Returns the agreement about a backward pass."""
        if key not in self.agreements:
            self.agreements[key] = Agreement()
        return self.agreements[key]

    def weigh(
        self,
        key: str,
        loss: torch.Tensor | None,
        batch: Batch,
        stated: float | None,
        consult: Callable[[Any], list[Any] | None] | None,
    ) -> Weighing:
        """Returns the weight of a loss, and prepares its terms for the backward pass.

        Args:
            key: Names the backward pass.
            loss: What backward is called on.
            batch: The batch of the step.
            stated: The argument of Ring.weigh.
            consult: Returns the values that all peers give it, or None if the ring has broken. It is None if they do not
                consult.
        """
        agreement = self.agreement(key)
        samples = batch.high - batch.low
        is_probe = key in self.seen and consult is not None
        is_part = samples > 0 and (samples < batch.span.size or is_probe) and not batch.whole
        nodes = terms_of(loss) if is_part and loss is not None and stated is None else {}
        terms = list(nodes.values()) if stated is None or not is_part else [Term("mean", 1.0, stated)]
        part = Part(terms, samples, batch.rows, self._watch.culprit(loss) if nodes else "")

        weighing = Weighing(samples * agreement.unit, terms=len(terms), mixing=part.mixing)
        parts = None
        if consult is not None:
            answers = consult([list(map(vars, terms)), samples, batch.rows, part.mixing] if terms else None)
            parts = answers and [Part([Term(**term) for term in each[0]], *each[1:]) for each in answers if each]
            self._decide(key, parts, weighing)
            if parts:
                _conclude(agreement, parts, weighing)
        if not terms:
            return weighing

        rules = agreement.rules_for(part) or self._assume(part, batch, weighing)
        multipliers = part.multipliers(rules, batch.span.size)
        weighing.amount = max(part.amounts(rules))
        weighing.pattern = part.pattern(rules)
        weighing.scale = multipliers[0] if len(set(multipliers)) == 1 else None
        if parts and all(agreement.rules_for(each) for each in parts):
            self._weigh_terms(agreement, part, parts, multipliers, weighing)

        weighing.hooks = losses.scale_terms(nodes, multipliers)
        return weighing

    def _assume(self, part: Part, batch: Batch, weighing: Weighing) -> list[Rule]:
        rules, is_certain = losses.assume_rules(part, batch.span.size, self._weight_sizes)
        if not is_certain or part.mixing:
            weighing.flags |= Flag.DOUBT | Flag.PROBE
        weighing.assumed = part.structure(), [rule.value for rule in rules]
        return rules

    def _decide(self, key: str, parts: list[Part] | None, weighing: Weighing) -> None:
        """Chooses the rules for losses that are new. All peers come to the same result."""
        agreement = self.agreement(key)
        if parts is None:
            weighing.flags |= Flag.DOUBT
            return

        has_rules = all(agreement.rules_for(part) for part in parts)
        if has_rules and ("" in agreement.rules or len({part.structure() for part in parts}) < 2):
            return
        if any(term.kind == HIDDEN for term in parts[0].terms):
            note_once(
                "this loss is computed inside torch.compile or a custom autograd function, so ringrun treats it as a mean "
                "over the samples. If it is a mean over tokens or has class weights, call ring.weigh with their count "
                "before backward"
            )

        earlier = self.seen.get(key, [])
        self.seen[key] = earlier + parts
        probed = bool(earlier) and len({part.rows for part in earlier + parts}) > 1
        try:
            rules = losses.choose_rules(earlier + parts, probed)
        except losses.NeedsProbe:
            weighing.flags |= Flag.PROBE
        except losses.Indivisible as why:
            weighing.flags |= Flag.INDIVISIBLE
            weighing.reason = f"the loss {why}. {WEIGH}"
        else:
            structure = "" if isinstance(rules, Rule) else parts[0].structure()
            agreement.rules[structure] = [rule.value for rule in ([rules] if isinstance(rules, Rule) else rules)]

    def _weigh_terms(
        self, agreement: Agreement, own: Part, parts: list[Part], multipliers: list[float], weighing: Weighing
    ) -> None:
        """Uses the amounts of all peers. If one weight for each peer is not enough, it changes the multipliers."""
        rules = [agreement.rules_for(part) or [] for part in parts]
        if len({part.pattern(each) for part, each in zip(parts, rules)}) == 1 or len({len(each) for each in rules}) > 1:
            return

        samples = sum(part.samples for part in parts)
        totals = [sum(amounts) for amounts in zip(*(part.amounts(each) for part, each in zip(parts, rules)))]
        for i, (amount, total) in enumerate(zip(own.amounts(rules[0]), totals)):
            multipliers[i] *= amount / total * samples / own.samples if total else 0.0
        weighing.amount = own.samples * agreement.unit
        weighing.pattern = own.constants(rules[0])
        weighing.scale = None


def _conclude(agreement: Agreement, parts: list[Part], weighing: Weighing) -> None:
    """Notes what a consultation has shown about later steps. Peers without samples do that too."""
    rules = [agreement.rules_for(part) or [] for part in parts]
    if not all(rules):
        return

    pairs = list(zip(parts, rules))
    is_alike = len({part.pattern(each) for part, each in pairs}) == 1
    agreement.consults = not (is_alike and all(part.is_proportional(each) for part, each in pairs))
    amount = sum(max(part.amounts(each)) for part, each in pairs)
    if is_alike and amount:
        agreement.unit = amount / sum(part.samples for part in parts)
    if not is_alike:
        weighing.scale = None
