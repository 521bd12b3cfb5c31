"""Whether a framework's batch may be cut into rows. Whole batches are right for every loss, but occupy one peer each.

core/division decides that. Here its probe also finds out how the records of the parts are joined.
"""

from __future__ import annotations

import dataclasses
from typing import Any, Callable

from ...core.division.probe import Trial, Verdict, sample_gradients, tolerance_for
from ...core.division.steady import paused, steady
from ...core.division.terms import Terms, Unknown, terms_of
from ...core.errors import Error
from ...core.model import BatchNorm, Model
from . import merging
from .merging import Part, Rules
from .values import NoRows

# The relative error of a logged value in 32 and in 16 bits.
TOLERANCE = 1e-5
TOLERANCE_IN_16_BITS = 1e-2

LATE = (
    "the rows of a batch now affect each other's loss, which an earlier test had not shown, so some of the updates so far "
    "may have been wrong. Start anew with at least as many accumulated batches as peers, which keeps batches whole"
)


@dataclasses.dataclass
class Findings:
    """What the probes have found. It is part of the state, so that all peers divide an update alike.

    Attributes:
        rules: For joining records, by their shape.
    """

    verdict: Verdict = dataclasses.field(default_factory=Verdict)
    tolerance: float = TOLERANCE
    rules: dict[str, Rules] = dataclasses.field(default_factory=dict)

    @staticmethod
    def from_dict(fields: dict[str, Any]) -> Findings:
        """Is the reverse of dataclasses.asdict."""
        return Findings(Verdict(**fields["verdict"]), fields["tolerance"], fields["rules"])


def probe(before: Findings, model: Model, compute: Callable[[range], tuple[Any, Part]], size: int, steps: int) -> Findings:
    """Compares a batch with its first row and the rest. compute returns the loss and the Part for some of its rows."""
    findings = Findings.from_dict(dataclasses.asdict(before))
    verdict = findings.verdict
    verdict.begin_probe(steps)
    if any(isinstance(module, BatchNorm) and module.training for module in model.modules()):
        verdict.objection = "batch norm needs the whole batch"
        return findings

    trials, parts = [], []
    for rows in (range(size), range(1), range(1, size)):
        try:
            with steady() as mode:
                loss, part = compute(rows)
                with paused():
                    terms = read_terms(loss, part)
                trials.append(Trial(terms, sample_gradients(loss, model)))
        except Error:
            raise
        except (NoRows, Unknown) as error:
            verdict.objection = str(error)
            return findings
        except Exception as error:  # if the whole batch fails too, the update reports that
            verdict.objection = f"a trial with {len(rows)} of the rows has failed ({error!r})"
            return findings
        parts.append(part)

    # The record of a part without items has NaN for its loss, and shows no rules.
    weights = verdict.judge(trials[0], trials[1:], tolerance_for(model, mode.is_coarse))
    if weights is None or not all(weights):
        verdict.hasten(steps)
        return findings

    findings.tolerance = TOLERANCE_IN_16_BITS if mode.is_coarse else TOLERANCE
    for part, weight in zip(parts[1:], weights):
        part.weight = weight
    _narrow_rules(findings, parts[0], parts[1:])
    return findings


def read_terms(loss: Any, part: Part) -> Terms:
    """Returns the terms of what a step has returned, or raises Unknown."""
    return Terms(0.0, len(part.rows), []) if loss is None else terms_of(loss, part.loss, len(part.rows))


def _narrow_rules(findings: Findings, whole: Part, parts: list[Part]) -> None:
    rules = merging.fitting_rules(whole, parts, findings.tolerance)
    if rules is not None:
        shape = merging.shape_of(whole.record)
        earlier = findings.rules.get(shape, rules)
        findings.rules[shape] = [[rule for rule in new if rule in old] for new, old in zip(rules, earlier)]
