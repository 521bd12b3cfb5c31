"""The objects of torchmetrics, wherever a script keeps them. The private names were tried with torchmetrics 1.9."""

from __future__ import annotations

import contextlib
import copy
import sys
from collections.abc import Iterator
from typing import Any

import torch

from . import values
from .attributes import MOST_ITEMS, Roots, Snapshot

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


def metrics_of(model: torch.nn.Module) -> dict[str, Any]:
    """Returns the submodules that are of torchmetrics."""
    package = sys.modules.get("torchmetrics")
    kinds = (package.Metric, package.MetricCollection) if package else ()
    return {name: module for name, module in model.named_modules() if isinstance(module, kinds)}


def metrics_in(roots: Roots) -> dict[str, Any]:
    """Returns the metrics in some attributes, and in their containers and modules, each under its first name."""
    if "torchmetrics" not in sys.modules:
        return {}

    found: dict[int, tuple[str, Any]] = {}
    for place in Snapshot(roots).places:
        # A Snapshot has places for the items of a dict, but not for all those of a sequence.
        is_short_sequence = isinstance(place.value, (list, tuple)) and len(place.value) <= MOST_ITEMS
        for i, item in enumerate(values.leaves(place.value) if is_short_sequence else [place.value]):
            if isinstance(item, torch.nn.Module):
                for name, metric in metrics_of(item).items():
                    found.setdefault(id(metric), (f"{place.name}.{i}.{name}", metric))
    return dict(found.values())


def dump(metrics: dict[str, Any]) -> dict[str, Any]:
    """Returns what some metrics have counted, which their state_dict leaves out."""
    found = {}
    for name, metric in metrics.items():
        if hasattr(metric, "_update_count"):
            found[name] = {**metric.metric_state, "_update_count": metric._update_count}
        else:  # a collection updates only one of the metrics that have equal states, until it is asked for them
            metric.values(copy_state=False)
    return found


def load(metrics: dict[str, Any], saved: dict[str, Any]) -> None:
    """Is the reverse of dump."""
    for name in metrics.keys() & saved.keys():
        vars(metrics[name]).update(values.detached(saved[name]), _computed=None)
