"""The objects of torchmetrics, wherever a script keeps them. The private names were tried with torchmetrics 1.9."""

from __future__ import annotations

import copy
import sys
from typing import Any

import torch

from .attributes import MOST_ITEMS, Roots, Snapshot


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
        for i, item in enumerate(_leaves(place.value) if is_short_sequence else [place.value]):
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
        vars(metrics[name]).update(copy.deepcopy(saved[name]), _computed=None)


def _leaves(value: Any) -> list[Any]:
    if not isinstance(value, (dict, list, tuple)):
        return [value]

    found = []
    for item in value.values() if isinstance(value, dict) else value:
        found += _leaves(item)
    return found
