"""What a step does to the objects of torchmetrics. The private names were tried with torchmetrics 1.9."""

from __future__ import annotations

import contextlib
import copy
import sys
from collections.abc import Iterator
from typing import Any

import torch

from ...core.state.metrics import metrics_of as metrics_of

# A metric sets one of these attributes before it changes its state.
SIGNS = ("_computed", "_update_count")


class Guard:
    """Undoes what a step does to the metrics that are not submodules, such as those in a dict or in a closure.

    It patches their classes for the time of the step, since no search would find all of these objects.

    Attributes:
        is_paused: Whether changes are left alone.
    """

    def __init__(self) -> None:
        self.is_paused = False
        self._saved: dict[int, tuple[Any, dict[str, Any]]] = {}  # each changed object and its attributes, by its id

    def changed(self) -> list[str]:
        """Returns the classes of the metrics that the step has changed so far."""
        return [type(metric).__name__ for metric, _ in self._saved.values()]

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Surrounds a step."""
        package = sys.modules.get("torchmetrics")
        if package is None:
            yield
            return
        plain_set = package.Metric.__setattr__
        plain_update = package.MetricCollection.update

        def set_attribute(metric: Any, name: str, value: Any) -> None:
            if name in SIGNS and name in vars(metric):
                self._save(metric)
            plain_set(metric, name, value)

        def update(collection: Any, /, *arguments: Any, **options: Any) -> None:
            for each in metrics_of(collection).values():
                self._save(each)
            plain_update(collection, *arguments, **options)

        package.Metric.__setattr__ = set_attribute
        package.MetricCollection.update = update
        try:
            yield
        finally:
            package.Metric.__setattr__ = plain_set
            package.MetricCollection.update = plain_update
            for metric, saved in self._saved.values():
                vars(metric).clear()
                vars(metric).update(saved)
            self._saved.clear()

    def _save(self, metric: Any) -> None:
        """Lets the step work on copies, so that the metrics of a collection still share their states afterwards."""
        if self.is_paused or id(metric) in self._saved:
            return
        saved = dict(vars(metric))
        self._saved[id(metric)] = metric, saved

        for name, value in saved.items():
            if torch.is_tensor(value):
                vars(metric)[name] = value.clone()
            elif name == "_groups":  # the first update of a collection merges these lists
                vars(metric)[name] = copy.deepcopy(value)
            elif isinstance(value, (list, dict, set)):
                vars(metric)[name] = copy.copy(value)
