"""What training has changed in the script's objects, for a newcomer or a resumed run. Frameworks do not save that."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import torch

from ...core.errors import note_once
from ...core.state.schedules import is_scheduler
from . import attributes, metrics, values
from .attributes import ABSENT, Roots, Snapshot


class Carried:
    """The changes since this object was made. known has the objects whose state travels in another way."""

    def __init__(self, roots: Roots, known: Iterable[Any]) -> None:
        self._roots = roots
        self._start = Snapshot(roots)

        excluded = set(map(id, known))
        self._stateful = {}
        for place in self._start.places:
            if _is_stateful(place.value) and id(place.value) not in excluded:
                excluded.add(id(place.value))
                self._stateful[place.name] = place.value
        self._first_sums = {name: _sums(each) for name, each in self._stateful.items() if isinstance(each, torch.nn.Module)}

    def schedulers(self) -> dict[str, Any]:
        """Returns the schedulers among the attributes, by name."""
        return {name: each for name, each in self._stateful.items() if is_scheduler(each)}

    def state_dict(self) -> dict[str, Any]:
        """Returns the changes."""
        changed: dict[attributes.Path, Any] = {}
        lost = []
        for place in self._start.changes():
            value = place.present()
            is_covered = any(place.path[:length] in changed for length in range(len(place.path)))
            if is_covered or value is ABSENT or _is_method(value):
                continue
            if values.stored_size([place.path, value]) is None:
                lost.append(place.name)
            else:
                changed[place.path] = value

        # A teacher model is large, and usually stays as every process has loaded it.
        constant = [name for name, sums in self._first_sums.items() if sums == _sums(self._stateful[name])]
        states = {name: each.state_dict() for name, each in self._stateful.items() if name not in constant}
        counts = metrics.dump(metrics.metrics_in(self._roots))
        lost += [name for name, state in {**states, **counts}.items() if values.stored_size(state) is None]
        return {
            "changed": changed,
            "states": {name: states[name] for name in states if name not in lost},
            "metrics": {name: counts[name] for name in counts if name not in lost},
            "lost": lost,
        }

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        """Replaces this process's changes with those of another."""
        for place in self._start.changes():
            if place.can_undo() and values.stored_size(place.present()) is not None:
                place.undo()

        lost = list(saved["lost"])
        for path, value in saved["changed"].items():
            try:
                attributes.assign(self._roots, path, value)
            except (LookupError, TypeError):  # the script has been edited since the checkpoint
                lost.append(".".join(map(str, path)))
        for name in saved["states"].keys() & self._stateful.keys():
            self._stateful[name].load_state_dict(saved["states"][name])
        metrics.load(metrics.metrics_in(self._roots), saved.get("metrics", {}))

        if lost:
            note_once(
                f"{', '.join(lost[:5])} has changed during training, but cannot be restored, and starts afresh here. If the "
                "result depends on it, keep plain values, or create an object with state_dict before training"
            )


def _sums(module: torch.nn.Module) -> list[Any]:
    return [each.sum().item() for each in module.state_dict().values() if torch.is_tensor(each)]


def _is_stateful(value: Any) -> bool:
    kind = type(value)
    has_methods = hasattr(kind, "state_dict") and hasattr(kind, "load_state_dict")
    is_data = hasattr(kind, "__iter__") and not isinstance(value, torch.nn.Module)  # the run keeps the position itself
    return has_methods and not is_data and not isinstance(value, torch.optim.Optimizer)


def _is_method(value: Any) -> bool:
    """Returns whether a value is a wrapper of a method, which frameworks and drivers put on their objects."""
    return hasattr(value, "__wrapped__") or hasattr(value, "__self__")
