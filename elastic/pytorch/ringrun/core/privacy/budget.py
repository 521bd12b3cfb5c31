"""The arguments of Replica.batches that ask for differential privacy."""

from __future__ import annotations

import dataclasses
import math
from typing import Any, SupportsFloat

from torch.utils.data import DataLoader, IterableDataset, RandomSampler, SequentialSampler

from ..errors import refusal
from ..replica.pieces import Schedule

EXAMPLE = 'replica.batches(loader, epochs=4, set="north", epsilon=3, clip=1)'
DEFAULT_DELTA = 1e-5


@dataclasses.dataclass
class Budget:
    """The guarantee, and the norm to which the gradient of a row is clipped."""

    epsilon: float
    clip: float
    delta: float

    @staticmethod
    def of(epsilon: Any, clip: Any, delta: Any) -> Budget | None:
        """Returns the Budget for these arguments, or None if the script has passed none."""
        if epsilon is None and clip is None and delta is None:
            return None

        delta = DEFAULT_DELTA if delta is None else delta
        for name, value, limit in ("epsilon", epsilon, math.inf), ("clip", clip, math.inf), ("delta", delta, 1):
            if not isinstance(value, SupportsFloat) or not 0 < float(value) < limit:
                raise refusal(f"{name} is {value!r:.40}, expected a number above 0 and below {limit}, as in {EXAMPLE}")
        return Budget(float(epsilon), float(clip), float(delta))

    def check(self, loader: DataLoader) -> None:
        """Refuses a loader that asks for other rows than a fair draw from its data set."""
        sampler = loader.sampler
        if not isinstance(loader.dataset, IterableDataset):
            is_plain = type(sampler) in (RandomSampler, SequentialSampler) and len(sampler) == len(loader.dataset)
            if is_plain or not len(sampler):
                return
        raise refusal(
            "with epsilon= ringrun draws the rows itself, each with the same probability: "
            "use a data set with a length, and no sampler. To train on a part of it, pass a Subset"
        )

    def plan(self, schedule: Schedule) -> dict[str, Any]:
        """Returns the fields of elastic.Privacy. The budget is spread over the steps up to the first limit of the loop."""
        return {**vars(self), "epochs": schedule.epochs or 0, "steps": schedule.steps or 0}
