"""Changes to the structure of a model during training, such as pruning, or replacing a layer.

A state has values, but no code, so it cannot repeat such a change in a new process. With -checkpoint the change is refused
before it reaches a checkpoint. Otherwise the peers that have made it train on, with a note. A process that loads their state
is refused, unless it has made the same change by its first loss.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Any

import torch
from torch import nn

from ..errors import note_once, refusal
from ..model import Model, parameters_of

ABSENT = "absent"

REMEDY = "give the model its final structure before training. For pruning, call torch.nn.utils.prune.identity first"


class Inventory:
    """The modules and the parameters that a model had when training began."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._buffers = model.vectors + model.matrices + model.empty
        self._optimized = self._optimized_ids()

        by_address: dict[int, list[int]] = {}
        for number, weight in enumerate(model.weights()):
            if weight.numel():
                by_address.setdefault(weight.data_ptr(), []).append(number)
        self._ties = [numbers for numbers in by_address.values() if len(numbers) > 1]

        self._modules = {path for path, _ in model.named_modules()}
        self._first = self._describe()
        self._awaited: dict[str, str] = {}  # the changes in a loaded state

        self._has_checkpoints = bool(os.environ.get("RINGRUN_CHECKPOINT_DIR"))
        self._at_first_loss: dict[str, str] | None = None  # the changes that this process had made by then
        self._holders: list[Any] = []  # the dicts in which the modules keep their modules and parameters
        self._identities: list[int] = []  # of their contents

    def check(self) -> None:
        """Refuses the changes with which not even the present peers can train. It is cheap enough for each update."""
        for entry in self._buffers:
            if entry.key not in entry.owner or entry.tensor is None:  # TorchScript's dicts lack get
                raise refusal(
                    f"the buffer {entry.name} was removed during training: keep it until the end, and change only its values"
                )

        optimized = self._optimized_ids()
        if optimized == self._optimized:
            return
        if unknown := set(optimized).difference(map(id, self._model.names)):
            names = [name for name, p in self._parameters().items() if id(p) in unknown]
            raise refusal(
                f"the optimizer has got {listed(names) or 'a parameter'} during training, whose gradient would not be "
                "averaged: create all parameters before training, and reset a layer in place, as with reset_parameters()"
            )
        self._optimized = optimized

    def check_resumable(self) -> None:
        """Refuses a change that a resumed run would lack. It is called before an update is committed."""
        if self._at_first_loss is None or self._identify() == self._identities:
            return

        self._remember_identities()
        if names := [name for name, text in self.changes().items() if self._at_first_loss.get(name) != text]:
            raise refusal(
                f"the structure of the model has changed during training ({listed(names)}), so the run could not resume "
                f"from its next checkpoint: {REMEDY}"
            )

    def _remember_identities(self) -> None:
        modules = list(self._model.modules())
        self._holders = [each._modules for each in modules] + [each._parameters for each in modules]
        self._identities = self._identify()

    def _identify(self) -> list[int]:
        """Returns numbers that change with the structure. It is much faster than changes."""
        found = []
        for holder in self._holders:
            found += [id(value) for _, value in holder.items()]
        if self._ties:
            weights = self._model.weights()
            found += [len({weights[number].data_ptr() for number in tie}) for tie in self._ties]
        return found

    def note_changes(self) -> None:
        """Tells the user, before any failure, that a new process will not get the model."""
        if changes := self.changes():
            note_once(
                f"the structure of the model has changed during training ({listed(changes)}). A replacement or a resumed "
                f"run that lacks this change will be refused: {REMEDY}",
                topic="inventory",
            )

    def changes(self) -> dict[str, str]:
        """Returns what each name that has changed stands for now."""
        present = self._describe()
        names = [name for name in {**self._first, **present} if self._first.get(name) != present.get(name)]
        return {**{name: present.get(name, ABSENT) for name in names}, **self._awaited}

    def expect(self, changes: dict[str, str]) -> None:
        """Takes the changes of the process whose state was loaded."""
        self._awaited = changes

    def check_restored(self) -> None:
        """Refuses a model that lacks those changes. It is called when a loss has been computed."""
        if self._has_checkpoints and self._at_first_loss is None:
            self._at_first_loss = self.changes()
            self._remember_identities()
        if not self._awaited:
            return

        present = self._describe()
        if missing := [name for name, text in self._awaited.items() if present.get(name, ABSENT) != text]:
            raise refusal(
                f"the run has changed the structure of its model during training ({listed(missing)}), which cannot be "
                f"restored in this process. Use -checkpoint-anew, and {REMEDY}"
            )
        self._awaited = {}

    def _describe(self) -> dict[str, str]:
        """Returns a text for each name. Checkpoints contain these texts."""
        model = self._model
        found = {}

        # A helper that a module creates when it first needs it, such as a metric, is not part of the structure.
        modules = dict(model.named_modules())
        for path, module in modules.items():
            is_layer = isinstance(modules.get(path.rpartition(".")[0]), (nn.Sequential, nn.ModuleList))
            if is_layer or path in self._modules:
                found[f"the module {path}"] = type(module).__name__

        for name, p in self._parameters().items():
            found[name] = f"{model.names[p]} {p.dtype} {list(p.shape)}" if p in model.names else "new"

        names = [*model.names.values(), *(entry.name for entry in self._buffers)]
        weights = model.weights()
        for first, *others in self._ties:
            for other in others:
                if weights[first].data_ptr() == weights[other].data_ptr():
                    found[f"the tie of {names[other]} to {names[first]}"] = "tied"
        return found

    def _parameters(self) -> dict[str, torch.Tensor]:
        """Returns the present parameters under all their names. In torch 1.13, named_parameters has only the first."""
        found: dict[str, torch.Tensor] = {}
        for path, module in self._model.named_modules():
            found.update((f"{path}.{key}".lstrip("."), p) for key, p in module._parameters.items() if p is not None)
        return found

    def _optimized_ids(self) -> list[int]:
        ids: list[int] = []
        for optimizer in self._model.optimizers:
            ids += map(id, parameters_of(optimizer))
        return ids


def listed(names: Iterable[str]) -> str:
    """Returns the first of some names, for a message."""
    every = list(names)
    return ", ".join(every[:4]) + (f" and {len(every) - 4} more" if len(every) > 4 else "")
