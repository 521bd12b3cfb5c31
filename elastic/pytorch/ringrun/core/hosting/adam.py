"""The operations of torch's plain Adam and AdamW, with their scalars computed once for all blocks of an update.

Torch's own function spends a third of a block's time on its arguments, scalars and temporary tensors. The operations here
are used only after they have given the bits of that function on a sample, with the same options, in the same update. So a
version of torch with another formula, such as 1.13, only loses the speed.
"""

from __future__ import annotations

import functools
from typing import Any, Callable, NamedTuple

import torch

_KNOWN_OPTIONS = {"lr", "beta1", "beta2", "eps", "weight_decay", "decoupled_weight_decay"}
_LEFT_OVER = 3  # torch computes the last elements apart from its vector loop
_SAMPLE_LENGTH = 2048 + _LEFT_OVER


class Scalars(NamedTuple):
    """The numbers in the update of one step."""

    decay: float
    mean_rate: float
    beta2: float
    square_rate: float
    correction: float
    epsilon: float
    step_size: float


def scalars_for(function: Callable[..., None], options: dict[str, Any], counter: torch.Tensor) -> Scalars | None:
    """Returns those of a call of torch's adam or adamw, unless it has further options. counter has the steps so far."""
    if any(value for name, value in options.items() if name not in _KNOWN_OPTIONS):
        return None
    if options["weight_decay"] and not options.get("decoupled_weight_decay", function.__name__ == "adamw"):
        return None

    step = (counter + 1).item()
    rate, beta1, beta2 = options["lr"], options["beta1"], options["beta2"]
    return Scalars(
        decay=1 - rate * options["weight_decay"],
        mean_rate=1 - beta1,
        beta2=beta2,
        square_rate=1 - beta2,
        correction=(1 - beta2**step) ** 0.5,
        epsilon=options["eps"],
        step_size=rate / (1 - beta1**step),
    )


class Formula:
    """The update of float32 weights in one step."""

    def __init__(self, scalars: Scalars) -> None:
        self._scalars = scalars
        self._decay = _scalar(scalars.decay) if scalars.decay != 1 else None
        self._beta2 = _scalar(scalars.beta2)
        self._correction = _scalar(scalars.correction)
        self._epsilon = _scalar(scalars.epsilon)

    def apply(self, weights: torch.Tensor, gradient: torch.Tensor, mean: torch.Tensor, square: torch.Tensor) -> None:
        """Updates weights, and the running means of the gradient and of its square."""
        mean.lerp_(gradient, self._scalars.mean_rate)
        square.mul_(self._beta2)
        square.addcmul_(gradient, gradient, value=self._scalars.square_rate)
        denominator = square.sqrt().div_(self._correction).add_(self._epsilon)

        if self._decay is not None:
            weights.mul_(self._decay)
        weights.addcdiv_(mean, denominator, value=-self._scalars.step_size)


def verified_formula(function: Callable[..., None], options: dict[str, Any], counter: torch.Tensor) -> Formula | None:
    """Returns the Formula that equals a call of torch's adam or adamw, if there is one."""
    scalars = scalars_for(function, options, counter)
    if scalars is None:
        return None

    formula = Formula(scalars)
    expected = _sample().clone()
    computed = expected.clone()

    weights, gradient, mean, square = expected
    function([weights], [gradient], [mean], [square], [], [counter.clone()], **options)
    formula.apply(*computed)
    return formula if torch.equal(computed, expected) else None


@functools.cache
def _sample() -> torch.Tensor:
    """Returns the arguments of Formula.apply as rows. They have all magnitudes, so that no term hides another's rounding."""
    numbers = torch.arange(4 * _SAMPLE_LENGTH, dtype=torch.float64, device="cpu")
    exponents = numbers.square().sin().abs() * -12
    rows = (numbers.cos() * 10**exponents).float().view(4, -1)
    rows[3].square_()
    return rows


def _scalar(value: float) -> torch.Tensor:
    return torch.scalar_tensor(value, dtype=torch.float32, device="cpu")
