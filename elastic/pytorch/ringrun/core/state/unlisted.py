"""The buffers that the state does not list: those with persistent=False, and those that appear during training.

They travel in the annex. What happens to such a buffer shows what it is:

    nothing changes it             a constant, which may be random. Of a large one only a summary travels
    an update changes it           state
    a forward pass resizes it      a cache, which follows this peer's rows, and which each process builds itself
    a forward pass overwrites it   scratch memory, which may differ between the peers; see scratch.py

An evaluation within an update may rebuild a cache too. A module usually keeps the length of its cache in an attribute, so
the plain attributes that have changed travel with a changed buffer.
"""

from __future__ import annotations

import collections
import weakref
from collections.abc import Container
from typing import Any, TypedDict

import torch
from torch import nn

from .. import devices, serial
from ..errors import note_once, refusal
from ..model import is_same
from . import outlines
from .scratch import Trial
from .storable import SCALARS

CONSTANT_BYTES = 16 << 20  # of all unchanged buffers that travel
OFTEN = 3  # forward passes that change a buffer, after which it is unlikely to be a cache

_MODULE_ATTRIBUTES = frozenset(vars(nn.Module()))


class SavedBuffer(TypedDict, total=False):
    """One buffer. It has either its value or its summary, unless it is None.

    Attributes:
        changed: Whether training has changed it.
        replaced: Whether it is another tensor than at first. Otherwise other names for that tensor have changed too.
    """

    value: torch.Tensor
    summary: list[float]
    form: str
    changed: bool
    replaced: bool
    persistent: bool
    on_device: bool


class SavedModule(TypedDict):
    """The unlisted buffers of a module, and the attributes that go with them."""

    buffers: dict[str, SavedBuffer]
    attributes: dict[str, Any]


class Unlisted:
    """Those buffers of some modules, which are given by their paths."""

    def __init__(self, modules: dict[str, nn.Module]) -> None:
        self._owners = [_Owner(path, module) for path, module in modules.items()]
        self._unlike: list[tuple[_Owner, str]] = []  # large buffers that differ from those of a loaded state

    def exist(self) -> bool:
        """Returns whether any module has such a buffer."""
        return bool(self._active())

    def before_forward(self) -> None:
        """Is called when an attempt begins."""
        for owner in self._active():
            owner.stamps = owner.stamp()
            owner.begin_trials()

    def after_forward(self) -> None:
        """Finds what the forward passes have changed since."""
        for owner in self._active():
            owner.finish_trials()
            owner.count_changes()

    def check_restored(self) -> None:
        """Refuses a large constant that differs from the run's. One that a forward pass has written is scratch memory."""
        for owner, key in self._unlike:
            if key not in owner.passes:
                raise refusal(
                    f"the buffer {owner.name_of(key)} differs from the one of the run, and is too large to be copied with "
                    "persistent=False: call torch.manual_seed before building the model, or make the buffer persistent"
                )
        self._unlike.clear()

    def changed(self) -> dict[str, torch.Tensor]:
        """Returns the buffers that training has changed, apart from scratch memory, by their labels."""
        return {label: tensor for label, (_, _, tensor) in self._changed().items()}

    def are_updated(self) -> dict[str, bool]:
        """Returns for each buffer whether it has other values than at first, and no forward pass has written it."""
        found = {}
        for owner in self._active():
            for key, tensor in owner.buffers().items():
                original = owner.originals.get(key)
                is_as_first = original is not None and tensor is not None and original.has_values_of(tensor)
                found[owner.name_of(key)] = owner.has_changed(key) and not is_as_first and key not in owner.passes
        return found

    def untried(self) -> list[str]:
        """Returns the labels of those that a forward pass has written, and that may yet turn out to be scratch memory."""
        changed = self._changed().items()
        return [label for label, (owner, key, _) in changed if key in owner.passes and key not in owner.is_scratch]

    def try_out(self, labels: Container[str]) -> None:
        """Lets the next forward pass show whether some buffers are scratch memory."""
        for label, (owner, key, _) in self._changed().items():
            if label in labels and key not in owner.is_scratch:
                owner.wanted_trials.add(key)

    def _changed(self) -> dict[str, tuple[_Owner, str, torch.Tensor]]:
        found = {}
        for owner in self._active():
            for key, tensor in owner.buffers().items():
                if tensor is not None and owner.has_changed(key) and not owner.is_scratch.get(key):
                    # Caches of different lengths get different labels.
                    found[f"the buffer {owner.name_of(key)} {list(tensor.shape)}"] = owner, key, tensor
        return found

    def dump(self, with_caches: bool) -> dict[str, SavedModule]:
        """Returns the buffers by the paths of their modules. The tensors are not copied."""
        saved = {}
        optional = []
        for owner in self._owners:
            if owner.originals or owner.buffers():
                saved[owner.path] = owner.dump(with_caches)
                for key, buffer in saved[owner.path]["buffers"].items():
                    is_scratch = key in owner.passes and key in owner.originals and not owner.is_caching
                    if "value" in buffer and (is_scratch or not buffer["changed"]):
                        optional.append(buffer)

        room = CONSTANT_BYTES
        for buffer in sorted(optional, key=_bytes_of):
            room -= _bytes_of(buffer)
            if room < 0:
                buffer["summary"] = outlines.summary_of(buffer.pop("value"))
        return saved

    def load(self, saved: dict[str, SavedModule], with_caches: bool) -> None:
        """Is the reverse of dump."""
        self._unlike.clear()
        for owner in self._owners:
            if owner.path not in saved:
                continue

            for key, buffer in saved[owner.path]["buffers"].items():
                if "summary" in buffer and owner.has_other_constant(key, buffer):
                    self._unlike.append((owner, key))
            owner.load(saved[owner.path], kept=() if with_caches else owner.passes)

    def _active(self) -> list[_Owner]:
        return [owner for owner in self._owners if len(owner.entries) > len(owner.listed)]


class _Original:
    """A tensor as it was when training began. It does not keep the tensor alive."""

    def __init__(self, tensor: torch.Tensor) -> None:
        self.reference = weakref.ref(tensor)
        self.stamp = _stamp_of(tensor)
        self.sample = outlines.sample(tensor).clone()  # torch does not count a write through .data

    def matches(self, tensor: torch.Tensor) -> bool:
        is_untouched = self.reference() is tensor and self.stamp == _stamp_of(tensor)
        return is_untouched and self.has_values_of(tensor)

    def has_values_of(self, tensor: torch.Tensor) -> bool:
        return is_same(outlines.sample(tensor), self.sample)


class _Owner:
    """One module. Torch has no public names for its buffers that are None or not persistent. Tried with 1.13 and 2.16.

    Attributes:
        entries, listed: All its buffers, and the keys of those that the state lists.
        stamps: Those of the unlisted buffers before the forward pass.
        passes: How many forward passes have changed each buffer.
        is_caching: Whether a forward pass has resized a buffer.
        wanted_trials, is_scratch: The buffers that await a Trial, and the results of those that have had one.
    """

    def __init__(self, path: str, module: nn.Module) -> None:
        self.path = path
        self.entries = module._buffers
        self.listed = {key for key, each in self.entries.items() if each is not None} - module._non_persistent_buffers_set
        self.originals = {key: _Original(each) for key, each in self.buffers().items() if each is not None}
        self.stamps = self.stamp()
        self.passes: collections.Counter[str] = collections.Counter()
        self.is_caching = False
        self.wanted_trials: set[str] = set()
        self.is_scratch: dict[str, bool] = {}

        self._trials: dict[str, Trial] = {}
        self._module = module
        self._first_attributes = {key: _mark_of(value) for key, value in self._attributes().items()}

    def name_of(self, key: str) -> str:
        return f"{self.path}.{key}".lstrip(".")

    def buffers(self) -> dict[str, torch.Tensor | None]:
        unlisted = ((key, each) for key, each in self.entries.items() if key not in self.listed)
        return {key: each for key, each in unlisted if each is None or serial.is_tensor(each)}

    def stamp(self) -> dict[str, tuple[Any, ...]]:
        return {key: _stamp_of(each) for key, each in self.buffers().items() if each is not None}

    def begin_trials(self) -> None:
        for key in self.wanted_trials - self._trials.keys():
            if self.buffers().get(key) is not None:
                self._trials[key] = Trial(self._module, key)

    def finish_trials(self) -> None:
        while self._trials:
            key, trial = self._trials.popitem()
            self.is_scratch[key] = trial.finish()
            self.wanted_trials.remove(key)

    def count_changes(self) -> None:
        for key, stamp in self.stamp().items():
            before = self.stamps.get(key)
            if stamp == before:
                continue

            self.passes[key] += 1
            self.is_caching = self.is_caching or (before is not None and before[0] != stamp[0])
            if self.passes[key] == OFTEN:
                note_once(
                    f"forward passes keep changing the buffer {self.name_of(key)}, so each peer has its own. That is right "
                    "for a cache. If training depends on its past, register it as a persistent buffer before training",
                    topic="own buffers",
                )

    def has_changed(self, key: str) -> bool:
        tensor = self.buffers().get(key)
        original = self.originals.get(key)
        if tensor is None or original is None:
            return (tensor is None) != (original is None)
        return not original.matches(tensor)

    def has_other_constant(self, key: str, buffer: SavedBuffer) -> bool:
        own = self.buffers().get(key)
        if own is None or buffer["changed"] or self.has_changed(key) or buffer.get("form") != _form_of(own):
            return False
        return not outlines.are_close(outlines.summary_of(own), buffer["summary"])

    def dump(self, with_caches: bool) -> SavedModule:
        omitted = self.passes if not with_caches and (self.is_caching or self._has_new_objects()) else ()
        present = {**dict.fromkeys(self.originals), **self.buffers()}
        buffers = {key: self._dump_buffer(key, tensor) for key, tensor in present.items() if key not in omitted}

        has_changes = not omitted and any(each["changed"] for each in buffers.values())
        return SavedModule(buffers=buffers, attributes=self._changed_attributes() if has_changes else {})

    def _dump_buffer(self, key: str, tensor: torch.Tensor | None) -> SavedBuffer:
        buffer = SavedBuffer(changed=self.has_changed(key), persistent=key not in self._module._non_persistent_buffers_set)
        if tensor is not None:
            buffer["value"] = tensor
            buffer["form"] = _form_of(tensor)
            buffer["replaced"] = key not in self.originals or self.originals[key].reference() is not tensor
            buffer["on_device"] = not tensor.is_cpu
        return buffer

    def load(self, saved: SavedModule, kept: Container[str]) -> None:
        is_whole = True
        for key, buffer in saved["buffers"].items():
            if key in kept or key in self.listed or "summary" in buffer:
                is_whole = is_whole and not buffer["changed"]
            elif buffer["changed"]:
                self._load_changed(key, buffer)
            else:
                self._load_constant(key, buffer)

        # The attributes describe the buffers of the other process.
        for key, value in saved["attributes"].items() if is_whole else ():
            if torch.is_tensor(value):
                is_on_device = any(each.get("on_device") for each in saved["buffers"].values())
                value = value.to(devices.destination(vars(self._module).get(key), is_on_device))
            vars(self._module)[key] = value

    def _load_constant(self, key: str, buffer: SavedBuffer) -> None:
        """Leaves out a cache that has been rebuilt here, and a table to which a resumed script gives another length."""
        own = self.buffers().get(key)
        if own is not None and not self.has_changed(key) and buffer.get("form") == _form_of(own):
            _overwrite(own, buffer["value"])
            self.originals[key] = _Original(own)

    def _load_changed(self, key: str, buffer: SavedBuffer) -> None:
        own = self.buffers().get(key)
        value = buffer.get("value")
        if own is not None and value is not None and not buffer["replaced"]:
            _overwrite(own, value)
            if key in self.originals:
                self.originals[key].stamp = ()  # it counts as changed in this process's states too
            return

        if value is not None:
            value = value.to(devices.destination(own, buffer["on_device"] or None))
        vars(self._module).pop(key, None)  # a placeholder would hide the buffer
        self.entries[key] = value
        if not buffer["persistent"]:
            self._module._non_persistent_buffers_set.add(key)

    def _attributes(self) -> dict[str, Any]:
        return {key: value for key, value in vars(self._module).items() if key not in _MODULE_ATTRIBUTES}

    def _has_new_objects(self) -> bool:
        """Returns whether an attribute has got a value that cannot travel, such as the device of a cache."""
        objects = [key for key, value in self._attributes().items() if _mark_of(value) is None]
        return any(self._first_attributes.get(key, ()) is not None for key in objects)

    def _changed_attributes(self) -> dict[str, Any]:
        changed = {}
        for key, value in self._attributes().items():
            is_plain = _is_immutable(value) or (serial.is_tensor(value) and not value.requires_grad)
            if is_plain and self._first_attributes.get(key) != _mark_of(value):
                changed[key] = value
        return changed


def _stamp_of(tensor: torch.Tensor) -> tuple[Any, ...]:
    """Returns the shape of a tensor, and numbers that change if it is written or replaced."""
    return tensor.shape, id(tensor), tensor.data_ptr(), 0 if tensor.is_inference() else tensor._version


def _is_immutable(value: Any) -> bool:
    return type(value) in SCALARS or (type(value) in (tuple, torch.Size) and all(map(_is_immutable, value)))


def _mark_of(value: Any) -> Any:
    """Returns something that changes with a plain attribute, and keeps no tensor alive."""
    if serial.is_tensor(value):
        return _stamp_of(value)
    return [value] if _is_immutable(value) else None


def _form_of(tensor: torch.Tensor) -> str:
    return f"{tensor.dtype} {list(tensor.shape)}"


def _bytes_of(buffer: SavedBuffer) -> int:
    return int(buffer["value"].numel() * buffer["value"].element_size())


def _overwrite(tensor: torch.Tensor, value: torch.Tensor) -> None:
    if is_same(tensor, value):
        return
    with torch.inference_mode(tensor.is_inference()):
        if _form_of(tensor) == _form_of(value) and 0 not in tensor.stride():
            tensor.data.copy_(value)
        else:
            tensor.data = value.to(tensor.device, copy=True)
