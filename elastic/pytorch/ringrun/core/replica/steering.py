"""The declared state that the samplers of a loader hold, and whether they follow a change to it within an epoch."""

from __future__ import annotations

import copy
import io
import itertools
from typing import Any

import torch
from torch.utils.data import DataLoader

from .. import serial
from ..model import Model
from ..order import CHUNK
from ..seeds import seeded
from ..state.storable import SCALARS, Decoder, Encoder


class Steering:
    """Watches that state during one epoch. state has all declared objects, by name."""

    def __init__(self, samplers: list[Any], state: dict[str, Any], model: Model) -> None:
        self._samplers = samplers
        self._state = state
        self._model = model
        self._known = self._dump()

    def accept(self) -> None:
        """Takes the present state for the known one."""
        self._known = self._dump()

    def take_change(self) -> torch.Tensor | None:
        """Is like accept, and returns the earlier state if that was another."""
        earlier = self._known
        self.accept()
        return None if torch.equal(earlier, self._known) else earlier

    def is_followed(self, earlier: torch.Tensor, loader: DataLoader) -> bool:
        """Returns whether the change from an earlier state to the known one alters an epoch that is under way."""
        try:
            return self._try_epoch(loader, earlier, earlier) != self._try_epoch(loader, earlier, self._known)
        except Exception:  # a sampler that cannot be copied cannot be tried
            return True

    def _try_epoch(self, loader: DataLoader, first: torch.Tensor, later: torch.Tensor) -> list[Any]:
        """Returns the indices that a copy of the samplers draws if its state is replaced after the first batch."""
        memo: dict[int, Any] = {id(each): each for each in (loader.dataset, *self._model.modules(), *self._model.names)}
        for sampler in self._samplers:
            for value in getattr(sampler, "__dict__", {}).values():
                if isinstance(value, torch.Generator):  # torch 1.13 cannot copy one
                    memo[id(value)] = torch.Generator(value.device)
        batch_sampler, held = copy.deepcopy((self._samplers[0], held_by(self._samplers, self._state)), memo)

        weights = self._model.weights()
        with seeded(0):
            load(held, weights, first)
            batches = iter(batch_sampler)
            next(batches, None)
            load(held, weights, later)
            indices = itertools.islice(itertools.chain.from_iterable(batches), CHUNK)
            return [index.tolist() if hasattr(index, "tolist") else index for index in indices]

    def _dump(self) -> torch.Tensor:
        return dump(held_by(self._samplers, self._state), self._model.weights())


def held_by(samplers: list[Any], state: dict[str, Any]) -> dict[str, Any]:
    """Returns the declared objects, and the items of declared dicts, that are samplers or attributes of one."""
    held = set()
    for sampler in samplers:
        for value in (sampler, *getattr(sampler, "__dict__", {}).values()):
            if not isinstance(value, (*SCALARS, torch.nn.Module)):
                held.add(id(value))

    found = {}
    for name, declared in state.items():
        if id(declared) in held:
            found[name] = declared
        elif isinstance(declared, dict) and (items := {k: v for k, v in declared.items() if id(v) in held}):
            found[name] = items
    return found


def dump(held: dict[str, Any], weights: list[torch.Tensor]) -> torch.Tensor:
    """Returns the bytes of a result of held_by. Checkpoints contain them."""
    encoder = Encoder(weights)
    parts = {name: encoder.encode(_content(each), name) for name, each in held.items()}
    return torch.frombuffer(bytearray().join(serial.pack({"parts": parts}, encoder.tensors)), dtype=torch.uint8)


def load(held: dict[str, Any], weights: list[torch.Tensor], packed: torch.Tensor) -> None:
    """Is the reverse of dump."""
    if torch.equal(packed, dump(held, weights)):
        return

    state = serial.receive(io.BytesIO(serial.bytes_of(packed)), len(packed))
    for name, each in held.items():
        if name not in state.head["parts"]:
            continue
        decoder = Decoder(state.tensors, weights, in_place=isinstance(each, dict))
        content = decoder.decode(state.head["parts"][name], _content(each))
        if isinstance(each, dict):
            each.clear()
            each.update(content)
        else:
            each.load_state_dict(content)


def _content(held: Any) -> Any:
    return dict(held) if isinstance(held, dict) else held.state_dict()
