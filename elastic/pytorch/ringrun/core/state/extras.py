"""The entries of a model's state_dict that are neither parameters nor buffers, such as those of get_extra_state.

They travel in the annex. The script has not declared them, so one that cannot be stored gets a note and not a refusal.
"""

from __future__ import annotations

import contextlib
import json
from typing import Any, TypedDict

import torch
from torch import nn

from .. import serial
from ..errors import Error, note_once, refusal
from ..model import Model, is_same
from .storable import Decoder, Encoder

EXTRA_STATE = "_extra_state"  # torch's key for the result of get_extra_state

Encoded = tuple[str, Any]  # JSON, and the list of its tensors


class SavedExtras(TypedDict):
    """The entries by their keys, and the keys of those that cannot be stored."""

    entries: dict[str, Encoded]
    on_device: dict[str, list[int]]
    lost: list[str]


class Extras:
    """Those entries of one model."""

    def __init__(self, model: Model) -> None:
        self._model = model
        (self._root,) = model.models
        self._modules = {}  # with extra state, by its key
        for path, module in model.named_modules():
            if _overrides(module, "get_extra_state") and _overrides(module, "set_extra_state"):
                self._modules[f"{path}.{EXTRA_STATE}".lstrip(".")] = module

    def states(self) -> dict[str, Any]:
        """Returns the results of get_extra_state that can be stored."""
        return {key: value for key, value in self._states().items() if self._encode(key, value) is not None}

    def dump(self) -> SavedExtras:
        """Returns the entries. Their tensors are not copied."""
        saved = SavedExtras(entries={}, on_device={}, lost=[])
        for key, value in {**self._states(), **self._others()}.items():
            encoded = self._encode(key, value)
            if encoded is not None:
                saved["entries"][key] = encoded
                saved["on_device"][key] = serial.numbers_on_device(encoded[1])
            elif key in self._modules:  # the others are such as the packed constants of a quantized layer
                saved["lost"].append(key)
        return saved

    def load(self, saved: SavedExtras, has_trained: bool) -> None:
        """Is the reverse of dump. It runs the script's code for loading only if an entry differs."""
        if saved["lost"] and has_trained:
            note_once(
                f"{', '.join(saved['lost'][:3])} cannot be stored, and starts afresh here. If training changes it, let "
                "get_extra_state return numbers, strings, tensors, and lists or dicts of them"
            )
        if not saved["entries"]:
            return

        others = self._others()
        own = {**self._states(), **others}
        differing = {}
        for key, (text, tensors) in saved["entries"].items():
            if not _are_equal(self._encode(key, own.get(key)), (text, tensors)):
                decoder = Decoder(tensors, self._model.weights(), in_place=False, on_device=saved["on_device"][key] or None)
                differing[key] = decoder.decode(json.loads(text), own.get(key))

        names = ", ".join(list(differing)[:3])
        try:
            for key, module in self._modules.items():
                if key in differing:
                    module.set_extra_state(differing.pop(key))
            if differing:
                others.update(differing)
                self._load_others(others)
        except (KeyError, RuntimeError, TypeError, ValueError) as error:
            raise refusal(
                f"the model cannot load {names} of its state_dict ({error!r}): keep that state in a buffer"
            ) from error

    def _states(self) -> dict[str, Any]:
        found = {}
        for key, module in self._modules.items():
            with contextlib.suppress(Exception):  # the script's code may need something that training creates
                found[key] = module.get_extra_state()
        return found

    def _others(self) -> dict[str, Any]:
        """Returns the entries that hooks and overridden methods add to the state_dict."""
        try:
            state_dict = self._root.state_dict()
        except Exception:  # training does not need it
            return {}

        # A hook may rename a weight, or convert it.
        weights = self._weights()
        addresses = {each.data_ptr() for each in weights.values() if serial.is_tensor(each)}
        others = {}
        for key, value in state_dict.items():
            is_weight = key in weights or (serial.is_tensor(value) and value.data_ptr() in addresses)
            if not is_weight and not str(key).endswith(EXTRA_STATE):
                others[key] = value
        return others

    def _load_others(self, others: dict[str, Any]) -> None:
        """Loads a whole state_dict, as the script's code expects. Its weights are the model's own, and never conversions."""
        state_dict = self._root.state_dict()
        for key, weight in self._weights().items():
            if key in state_dict:
                state_dict[key] = weight
        state_dict.update(others)

        # A model may save a value that it does not load, and its own load_state_dict may lack the option strict.
        if _overrides(self._root, "load_state_dict"):
            self._root.load_state_dict(state_dict)
        else:
            self._root.load_state_dict(state_dict, strict=False)

    def _weights(self) -> dict[str, torch.Tensor]:
        return {**dict(self._root.named_parameters()), **dict(self._root.named_buffers())}

    def _encode(self, key: str, value: Any) -> Encoded | None:
        encoder = Encoder(self._model.weights())
        try:
            return json.dumps(encoder.encode(value, key)), encoder.tensors
        except (Error, RecursionError):
            return None


def _overrides(module: nn.Module, method: str) -> bool:
    return getattr(type(module), method) is not getattr(nn.Module, method)


def _are_equal(own: Encoded | None, other: Encoded) -> bool:
    return own is not None and own[0] == other[0] and all(map(is_same, own[1], other[1]))
