"""What a script broadcasts before the peers have met, as in the hook setup.

Such a call can only return the worker's own value. If the module or a callback keeps the result in an attribute, all peers
get the founder's value of that attribute when they meet.
"""

from __future__ import annotations

from typing import Any

from ...core.state import attributes
from . import values


class EarlyBroadcasts:
    """The attributes that hold the results of these calls, in one Trainer. It must be made before the hook setup."""

    def __init__(self, trainer: Any) -> None:
        owners = [trainer.lightning_module, trainer.datamodule, *trainer.callbacks]
        self._owners = attributes.by_class(each for each in owners if each is not None)
        self._before = {label: dict(vars(owner)) for label, owner in self._owners.items()}
        self._sent: list[Any] = []

        # Each place is the name of an owner, and of its attribute. Lightning itself has one, in LightningCLI's callback.
        self._places = {(label, "already_saved") for label, owner in self._owners.items() if saves_config(owner)}

    def add(self, value: Any) -> None:
        """Notes that the founder's script has broadcast a value."""
        self._sent.append(value)

    def find_holders(self) -> None:
        """Finds the attributes that have changed to one of these values. It is called once, before the peers meet."""
        for label, owner in self._owners.items():
            before = self._before.pop(label)
            for name, value in vars(owner).items():
                if value is not before.get(name, attributes.ABSENT) and any(value is each for each in self._sent):
                    self._places.add((label, name))
        self._sent.clear()

    def dump(self) -> dict[tuple[str, str], Any]:
        """Returns the present values of the attributes."""
        found = {(label, name): getattr(self._owners[label], name, None) for label, name in self._places}
        return {place: value for place, value in found.items() if values.stored_size(value) is not None}

    def load(self, saved: dict[tuple[str, str], Any]) -> None:
        """Is the reverse of dump."""
        for (label, name), value in saved.items():
            if label in self._owners:
                vars(self._owners[label])[name] = value
                self._places.add((label, name))


def saves_config(callback: Any) -> bool:
    """Returns whether a callback is that of LightningCLI, without importing its module."""
    return any(base.__name__ == "SaveConfigCallback" and "lightning" in base.__module__ for base in type(callback).__mro__)
