"""Whether a batch may be cut into rows. Whole batches are right for every loss, but occupy only one peer each.

Rows are allowed if all of this holds. A probe checks it now and then, and division.py checks the first in every update.

- The loss consists of sums or means, and some weights for the parts make all their items count alike.
- The items of each term, the loss and the gradient of a batch add up from those of its parts.
- The step draws no random numbers except for dropout, and has no batch norm.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Sequence
from typing import Any, Callable

import torch
from torch.utils._python_dispatch import TorchDispatchMode

from ...core.errors import Error
from ...core.model import BatchNorm, Model
from ...core.seeds import generators
from ...core.transfers import on_host
from . import merging, terms
from .merging import Part, Rules
from .terms import Terms
from .values import NoRows

LONGEST_GAP = 512  # updates between two probes
SAMPLED = 4096  # elements of each gradient

# The relative error of a loss in 32 and in 16 bits. A gradient may have a multiple of it.
TOLERANCE = 1e-5
TOLERANCE_IN_16_BITS = 1e-2

DRAWS = "the step draws random numbers for more than dropout"
REENTRANT = (
    "gradient checkpointing with use_reentrant=True keeps batches whole. Pass use_reentrant=False to checkpoint, or in "
    "Trainer's gradient_checkpointing_kwargs or activation_checkpointing_kwargs"
)


class Indivisible(Exception):
    """Says why batches must stay whole."""


@dataclasses.dataclass
class Verdict:
    """What the probes have found. It is part of the state, so that all peers divide an update alike.

    Attributes:
        kind: terms.SUM or terms.MEAN, while rows are allowed.
        objection: Why they are not, for the rest of the run.
        patterns: The terms of the losses that have passed.
        rules: For joining records, by their shape.
        due: The step of the next probe.
    """

    kind: str = ""
    objection: str = ""
    tolerance: float = TOLERANCE
    patterns: list[list[str]] = dataclasses.field(default_factory=list)
    rules: dict[str, Rules] = dataclasses.field(default_factory=dict)
    probes: int = 0
    due: int = 0

    def hasten(self, steps: int) -> None:
        """Asks for a probe soon. Each probe doubles the delay, since the next may not help either."""
        self.due = min(self.due, steps + 2**self.probes)


@dataclasses.dataclass
class _Trial:
    part: Part
    terms: Terms
    gradients: list[torch.Tensor]


def probe(before: Verdict, model: Model, compute: Callable[[range], tuple[Any, Part]], size: int, steps: int) -> Verdict:
    """Compares a batch with its first row and the rest. compute returns the loss and the Part for some of its rows."""
    verdict = Verdict(**dataclasses.asdict(before))
    verdict.probes += 1
    verdict.due = steps + min(8**verdict.probes, LONGEST_GAP)

    try:
        if any(isinstance(module, BatchNorm) and module.training for module in model.modules()):
            raise Indivisible("batch norm needs the whole batch")
        with _WithoutDropout() as mode:
            *parts, whole = [_try(model, compute, rows) for rows in (range(1), range(1, size), range(size))]

        if any(trial.terms.is_empty for trial in (whole, *parts)):
            verdict.hasten(steps)
            return verdict
        verdict.tolerance = TOLERANCE_IN_16_BITS if mode.is_coarse else TOLERANCE
        verdict.kind = _find_kind(whole, parts, verdict.tolerance)
    except Indivisible as objection:
        return Verdict(objection=str(objection))

    if whole.terms.pattern() not in verdict.patterns:
        verdict.patterns.append(whole.terms.pattern())
    rules = merging.fitting_rules(whole.part, [trial.part for trial in parts], verdict.tolerance)
    if rules is not None:
        shape = merging.shape_of(whole.part.record)
        earlier = verdict.rules.get(shape, rules)
        verdict.rules[shape] = [[rule for rule in new if rule in old] for new, old in zip(rules, earlier)]
    return verdict


def check_no_draws(step: Callable[[], Any]) -> Any:
    """Returns the result of a step within a probe. A random choice, as in mixup, would be made anew for each part."""
    before = [generator.digest() for generator in generators().values()]
    result = step()
    if before != [generator.digest() for generator in generators().values()]:
        raise Indivisible(DRAWS)
    return result


def _try(model: Model, compute: Callable[[range], tuple[Any, Part]], rows: range) -> _Trial:
    parameters = [p for p in model.names if p.requires_grad]
    loss = None
    try:
        loss, part = compute(rows)
        found = terms.terms_of(loss)
        gradients = () if found.is_empty else torch.autograd.grad(loss, parameters, materialize_grads=True)
    except (Error, Indivisible):
        raise
    except (NoRows, terms.Unknown) as error:
        raise Indivisible(str(error)) from error
    except Exception as error:  # if the whole batch fails too, the update reports that
        failure = f"a trial with {len(rows)} of the rows has failed ({error!r})"
        raise Indivisible(REENTRANT if _is_reentrant(loss) else failure) from error

    samples = on_host(each.to_dense().reshape(-1)[:: each.numel() // SAMPLED | 1] for each in gradients)
    return _Trial(part, found, [each.double() for each in samples])


def _is_reentrant(loss: torch.Tensor | None) -> bool:
    """Returns whether a loss has passed through the kind of checkpoint that torch.autograd.grad refuses."""
    pending = [getattr(loss, "grad_fn", None)]
    seen = set()
    while pending:
        node = pending.pop()
        if node is not None and node not in seen:
            seen.add(node)
            pending += [source for source, _ in node.next_functions]
    return any(node.name() == "CheckpointFunctionBackward" for node in seen)


def _find_kind(whole: _Trial, parts: list[_Trial], tolerance: float) -> str:
    """Returns how the loss adds up, and gives the parts their weights."""
    their_terms = [trial.terms for trial in parts]
    elements = list(map(sum, zip(*(each.elements for each in their_terms))))
    has_same_items = their_terms[0].names == whole.terms.names and elements == whole.terms.elements

    for kind in (terms.SUM, terms.MEAN) if has_same_items else ():
        weights = terms.weights_of(their_terms, kind, tolerance)
        if weights is None or not terms.have_factors(their_terms, weights, whole.terms.factors, tolerance):
            continue
        for trial, weight in zip(parts, weights):
            trial.part.weight = weight
        if _adds_up(whole, parts, tolerance):
            return kind
    raise Indivisible("the loss does not add up over rows")


def _adds_up(whole: _Trial, parts: list[_Trial], tolerance: float) -> bool:
    loss = sum(trial.part.weight * trial.part.loss for trial in parts)
    if not math.isclose(loss, whole.part.loss, rel_tol=10 * tolerance, abs_tol=tolerance / 10):
        return False

    # Each tensor is compared by itself, since a small term may reach only few. Some have nothing but rounding errors.
    floor = 0.01 * torch.cat(whole.gradients).norm()
    for i, wanted in enumerate(whole.gradients):
        addends = torch.stack([trial.part.weight * trial.gradients[i] for trial in parts])
        if not (addends.sum(0) - wanted).norm() <= 10 * tolerance * (addends.norm() + floor):
            return False
    return True


class WatchingPrecision(TorchDispatchMode):
    """Watches the results of all operations.

    Attributes:
        is_coarse: Whether anything was computed in less than 32 bits.
    """

    def __init__(self) -> None:
        super().__init__()
        self.is_coarse = torch.get_float32_matmul_precision() != "highest"

    def __torch_dispatch__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        result = func(*args, **(kwargs or {}))
        if torch.is_tensor(result) and result.dtype in (torch.float16, torch.bfloat16):
            self.is_coarse = True
        return result


class _WithoutDropout(WatchingPrecision):
    """Turns dropout off. model.eval() would also hide the terms that a loss has only in training."""

    def __torch_dispatch__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        kwargs = dict(kwargs or {})
        if func is torch.ops.aten.bernoulli_.float:  # the mask is divided by this probability next
            return args[0].fill_(args[1] if len(args) > 1 else 0.5)
        if func is torch.ops.aten.native_dropout.default:
            return args[0] / (1 - args[1]), torch.ones_like(args[0], dtype=torch.bool)

        names = [argument.name for argument in func._schema.arguments]
        rates = {"dropout", "dropout_p"}.intersection(names)  # of fused attention, and of recurrent layers
        if torch.Tag.nondeterministic_seeded in func.tags and not rates:
            raise Indivisible(DRAWS)
        args = [0.0 if name in rates else value for name, value in zip(names, args)]
        kwargs.update(dict.fromkeys(rates & kwargs.keys(), 0.0))
        return super().__torch_dispatch__(func, types, args, kwargs)
