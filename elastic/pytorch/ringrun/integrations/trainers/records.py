"""Records what a step does besides its gradient, so that all peers can repeat that without computing the step.

A record has the step's result, its calls of some methods such as log, what it has appended to lists, and the statistics
of batch norm. A step that does anything else gets no record, and each peer runs its forward pass when the framework does.

For example, a step gets no record if it changes another attribute or buffer, an object of a library, or a metric of
torchmetrics that is not a submodule. Neither does one that reads a list to which steps append, asks the framework to stop,
returns more than MOST_BYTES or writes to a SummaryWriter, or, under Lightning, uses is_global_zero, logger.experiment or
save_checkpoint.
"""

from __future__ import annotations

import contextlib
import copy
import functools
from typing import Any, Callable, Optional

import torch

from ...core.model import BatchNorm
from ...core.state import attributes
from ...core.state.attributes import Path, Place, Root, Roots, Snapshot
from . import values
from .metrics import Guard, metrics_of
from .outputs import Outputs
from .reach import SINKS, Reach
from .wrapping import Wrappers

MOST_BYTES = 64 << 20  # of a record

Record = Optional[dict[str, Any]]


@functools.cache
def _sink_methods(kind: type) -> list[str]:
    """Returns the methods of a class that pass their arguments on to a file."""
    if not any(base.__name__ in SINKS for base in kind.__mro__):
        return []
    return [name for name in dir(kind) if name.partition("_")[0] == "add"]


def _count(number: torch.Tensor) -> Any:
    """Returns a tensor of one integer as an int, unless that would wait for an accelerator."""
    return int(number) if number.is_cpu else number


class Recorder:
    """Runs steps without their effects. loggers has the methods whose calls are recorded, each as its owner and name.

    Attributes:
        inputs: The attributes and buffers that a step may change, and on which a loss in training may depend.
        obstacle: Why the last step without a record has none.
        is_recording: Whether a step is running, which the other peers do not run.
        only_writes: Whether the last step has had no obstacle but output, on which no later step can depend.
    """

    def __init__(self, model: torch.nn.Module, roots: Roots, loggers: list[tuple[Any, str]]) -> None:
        self._roots = dict(roots)
        self.obstacle = ""
        self.is_recording = False
        self.only_writes = False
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

        self.inputs = {name: root for name, root in self._roots.items() if root.is_input and name not in self._norms}

        self._outputs: set[Path] = set()  # the lists to which steps have appended
        self._calls: list[Any] = []
        self._scratch: dict[int, Any] = {}  # copies of the metrics that the step has used, by the id of each
        self._wrappers = Wrappers()
        self._guard = Guard()
        self._withheld: list[str] = []

    def record(self, step: Callable[[], tuple[Any, Any]], is_optional: bool = False) -> tuple[Any, Record]:
        """Runs a step, which returns its loss and its result. Returns that loss, and the record.

        With is_optional, the step is not run if it could change something unnoticed.
        """
        known = len(self._outputs)
        outcome = self._try_with_stand_ins(step, is_optional)
        if len(self._outputs) == known:
            return outcome

        # Only now can the lists that the step appends to have stand-ins.
        del outcome
        return self._try_with_stand_ins(step, is_optional)

    def _try_with_stand_ins(self, step: Callable[[], tuple[Any, Any]], is_optional: bool) -> tuple[Any, Record]:
        outputs = Outputs(self._outputs)
        try:
            outcome = self._try(step, is_optional, outputs)
            if not outputs.read:
                return outcome
        except Exception:
            if not outputs.names:
                raise

        # If the error had another cause than a stand-in, it comes again.
        loss, _ = self._try(step, is_optional, Outputs(()))
        self.obstacle = f"reads {outputs.read or outputs.names[0]}, to which steps append"
        self.only_writes = False
        return loss, None

    def _try(self, step: Callable[[], tuple[Any, Any]], is_optional: bool, outputs: Outputs) -> tuple[Any, Record]:
        self._calls = []
        self._withheld = []
        before = Reach(self._roots, self._outputs)
        if is_optional and before.unseen:
            self.obstacle = f"could change {before.unseen[0]}, which ringrun cannot watch"
            self.only_writes = False
            return None, None

        loss = None
        changes = None
        self.is_recording = True
        try:
            with contextlib.closing(self._wrappers), contextlib.closing(self._mute_sinks(before)), self._guard.watching():
                self._intercept()
                with outputs.standing_in(before.places):
                    loss, result = step()
                strays = self._guard.changed()
            changes = before.changes()
            return loss, self._describe(result, before, changes, strays, outputs)
        finally:
            self.is_recording = False
            self._scratch.clear()
            for place in before.changes() if changes is None else changes:
                place.undo(is_in_place=loss is None)

    def withhold(self, action: str) -> None:
        """Notes that the caller has kept the running step from writing something. So the step gets no record."""
        self._withheld.append(action)

    def replay(self, record: dict[str, Any]) -> Any:
        """Has the effects of a step, and returns its result."""
        for name, arguments, options in record["calls"]:
            method = getattr(*self._methods[name])
            method(*map(self._resolve, arguments), **{key: self._resolve(value) for key, value in options.items()})
        for path, items in record["appended"].items():
            attributes.find_holder(self._roots, path)[path[-1]].extend(items)
            self._outputs.add(path)
        for (name, key), (decay, term) in record["statistics"].items():
            getattr(self._norms[name], key).data.mul_(decay).add_(term)
        return record["result"]

    def _describe(self, result: Any, before: Reach, changes: list[Place], strays: list[str], outputs: Outputs) -> Record:
        record = {"result": result, "calls": self._calls, "appended": {}, "statistics": {}}
        passes = {
            place.path[0]: _count(place.present() - place.contents)
            for place in changes
            if place.path[0] in self._norms and place.path[1] == "num_batches_tracked"
        }

        obstacles = [f"calls {name}" for name, _, _ in self._calls if name.endswith(".compute")]
        obstacles += [f"updates a {name} that was not a submodule when training began (use a ModuleDict)" for name in strays]
        for place in changes:
            root = place.path[0]
            if root in passes:  # new = decay * old + term, where the term does not depend on old
                decay = (1 - self._norms[root].momentum) ** passes[root] if place.value.is_floating_point() else 1
                record["statistics"][place.path] = decay, place.present() - decay * place.contents
            elif before.may_repeat(place) and (items := place.appended()) is not None:
                record["appended"][place.path] = items
                self._outputs.add(place.path)
                if not outputs.has_seen(place):
                    obstacles.append(f"appends to {place.name}, and may read it")
            else:
                obstacles.append(f"changes {place.name}")

        size = values.stored_size(record)
        if size is None:
            obstacles.append("returns or keeps other objects than numbers, strings and tensors")
        elif size > MOST_BYTES:
            obstacles.append(f"returns or keeps {size >> 20} MB")

        self.only_writes = not obstacles
        obstacles += self._withheld
        if obstacles:
            self.obstacle = obstacles[0]
            return None
        return values.detached(record)

    def _mute_sinks(self, before: Snapshot) -> Wrappers:
        wrappers = Wrappers()
        for place in before.places:
            kind: type = type(place.value)
            for name in _sink_methods(kind):
                action = f"calls {place.name}.{name}"
                wrappers.replace(place.value, name, lambda *_, action=action, **__: self.withhold(action))
        return wrappers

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
        self._guard.is_paused = True
        try:
            if id(owner) not in self._scratch:
                self._wrappers.close()
                self._scratch[id(owner)] = copy.deepcopy(owner)
                self._intercept()
            return getattr(self._scratch[id(owner)], method)(*arguments, **options)
        finally:
            self._guard.is_paused = False

    def _refer(self, argument: Any) -> Any:
        """Returns the name for a metric, which each peer has itself."""
        return next(({"ringrun metric": name} for name, metric in self._metrics.items() if metric is argument), argument)

    def _resolve(self, argument: Any) -> Any:
        is_metric = isinstance(argument, dict) and "ringrun metric" in argument
        return self._metrics[argument["ringrun metric"]] if is_metric else argument
