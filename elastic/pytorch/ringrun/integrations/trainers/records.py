"""Records what a step does besides its gradient, so that all peers can repeat that without computing the step.

A record has the step's result, its calls of some methods such as log, what it has appended to lists, and the statistics
of batch norm. A step that does anything else gets no record, and each peer runs its forward pass when the framework does.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import sys
from typing import Any, Callable, Dict, Optional

import torch

from ...core.model import BatchNorm
from . import attributes, values
from .attributes import Place, Root, Roots, Snapshot
from .wrapping import Wrappers

MOST_BYTES = 64 << 20  # of a record

Record = Optional[Dict[str, Any]]


def metrics_of(model: torch.nn.Module) -> dict[str, Any]:
    """Returns the submodules that are of torchmetrics."""
    package = sys.modules.get("torchmetrics")
    kinds = (package.Metric, package.MetricCollection) if package else ()
    return {name: module for name, module in model.named_modules() if isinstance(module, kinds)}


def _count(number: torch.Tensor) -> Any:
    """Returns a tensor of one integer as an int, unless that would wait for an accelerator."""
    return int(number) if number.is_cpu else number


class Recorder:
    """Runs steps without their effects. loggers has the methods whose calls are recorded, each as its owner and name.

    Attributes:
        inputs: The attributes and buffers that a step may change, and on which a loss in training may depend.
        obstacle: Why the last step without a record has none.
    """

    def __init__(self, model: torch.nn.Module, roots: Roots, loggers: list[tuple[Any, str]]) -> None:
        self._roots = dict(roots)
        self.obstacle = ""
        self._metrics = metrics_of(model)
        self._methods = {f"logger {i}": method for i, method in enumerate(loggers)}
        for name, metric in self._metrics.items():
            self._methods.update((f"{name}.{verb}", (metric, verb)) for verb in ("forward", "update", "compute", "reset"))

        self._norms: dict[str, Any] = {}
        for name, module in model.named_modules(prefix="model"):
            saved = module._buffers.keys() - module._non_persistent_buffers_set
            if saved:
                self._roots[f"the buffer {name}"] = Root(module._buffers, saved.__contains__, has_buffers=True)
            if isinstance(module, BatchNorm) and module.momentum is not None:
                self._norms[f"the buffer {name}"] = module

        self.inputs = {name: root for name, root in self._roots.items() if name not in self._norms}

        self._calls: list[Any] = []
        self._scratch: dict[int, Any] = {}  # copies of the metrics that the step has used, by the id of each
        self._wrappers = Wrappers()

    def record(self, step: Callable[[], tuple[Any, Any]]) -> tuple[Any, Record]:
        """Runs a step, which returns its loss and its result. Returns that loss, and the record."""
        self._calls = []
        before = Snapshot(self._roots)
        changes = None
        try:
            with contextlib.closing(self._wrappers):
                self._intercept()
                loss, result = step()
            changes = before.changes()
            return loss, self._describe(result, changes)
        finally:
            self._scratch.clear()
            for place in before.changes() if changes is None else changes:
                place.undo()

    def replay(self, record: dict[str, Any]) -> Any:
        """Has the effects of a step, and returns its result."""
        for name, arguments, options in record["calls"]:
            method = getattr(*self._methods[name])
            method(*map(self._resolve, arguments), **{key: self._resolve(value) for key, value in options.items()})
        for path, items in record["appended"].items():
            attributes.find_holder(self._roots, path)[path[-1]].extend(items)
        for (name, key), (decay, term) in record["statistics"].items():
            getattr(self._norms[name], key).data.mul_(decay).add_(term)
        return record["result"]

    def _describe(self, result: Any, changes: list[Place]) -> Record:
        record = {"result": result, "calls": self._calls, "appended": {}, "statistics": {}}
        passes = {
            place.path[0]: _count(place.present() - place.contents)
            for place in changes
            if place.path[0] in self._norms and place.path[1] == "num_batches_tracked"
        }

        obstacles = [f"calls {name}" for name, _, _ in self._calls if name.endswith(".compute")]
        for place in changes:
            root = place.path[0]
            if root in passes:  # new = decay * old + term, where the term does not depend on old
                decay = (1 - self._norms[root].momentum) ** passes[root] if place.value.is_floating_point() else 1
                record["statistics"][place.path] = decay, place.present() - decay * place.contents
            elif (items := place.appended()) is not None:
                record["appended"][place.path] = items
            else:
                obstacles.append(f"changes {place.name}")

        size = values.stored_size(record)
        if size is None:
            obstacles.append("returns or keeps other objects than numbers, strings and tensors")
        elif size > MOST_BYTES:
            obstacles.append(f"returns or keeps {size >> 20} MB")
        if obstacles:
            self.obstacle = obstacles[0]
            return None
        return values.detached(record)

    def _intercept(self) -> None:
        for name, (owner, method) in self._methods.items():
            self._wrappers.wrap(owner, method, functools.partial(self._on_call, name))

    def _on_call(self, name: str, _: Any, /, *arguments: Any, **options: Any) -> Any:
        call = name, list(map(self._refer, arguments)), {key: self._refer(value) for key, value in options.items()}
        self._calls.append(values.detached(call))

        owner, method = self._methods[name]
        if name.startswith("logger "):
            return None

        # The step may use what a metric returns, so a copy answers.
        if id(owner) not in self._scratch:
            self._wrappers.close()
            self._scratch[id(owner)] = copy.deepcopy(owner)
            self._intercept()
        return getattr(self._scratch[id(owner)], method)(*arguments, **options)

    def _refer(self, argument: Any) -> Any:
        """Returns the name for a metric, which each peer has itself."""
        return next(({"ringrun metric": name} for name, metric in self._metrics.items() if metric is argument), argument)

    def _resolve(self, argument: Any) -> Any:
        is_metric = isinstance(argument, dict) and "ringrun metric" in argument
        return self._metrics[argument["ringrun metric"]] if is_metric else argument
