"""The state that a script has declared: its optimizers, and the objects that it has named."""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterable
from typing import Any

import torch
from torch.optim import Optimizer

from .. import opacus, optimizers, serial, transfers
from ..buffers import Norm
from ..devices import GradScaler
from ..errors import refusal
from ..joined.stored import load_given_optimizers
from ..model import Model, parameters_of
from . import outlines
from .schedules import is_scheduler
from .storable import Decoder, Encoder
from .supplement import Supplement

VERSION = 1
PARAMETERS = "the model"  # its name among the digests
BUFFERS = "a buffer of the model"  # likewise

SAME_SCRIPT = "start all peers with the same script and options, or use -checkpoint-anew"


def check_declaration(name: str, value: Any) -> None:
    """Refuses an object that cannot be named state."""
    if isinstance(value, Optimizer):
        raise refusal(f"{name} is an optimizer: pass all optimizers in one list, as in Replica(model, [first, second])")
    if not isinstance(value, dict) and not (hasattr(value, "state_dict") and hasattr(value, "load_state_dict")):
        raise refusal(
            f"{name} is a {type(value).__name__}, which has no state_dict and load_state_dict: "
            'keep plain values in a dict, as in Replica(model, optimizer, progress={"best": 0.0})'
        )


class Declared:
    """That state, and its bytes, which are equal on all peers. The peer holds the model's weights itself.

    Attributes:
        has_entered: Whether this peer has the buffers of the run. Until then they may differ, as without a seed.
        withheld: For each declared module, the keys in its state_dict that are copies of the model's withheld constants.
    """

    def __init__(self, model: Model, given: list[Optimizer], objects: dict[str, Any]) -> None:
        opacus.refuse(model.names, given)
        self.model = model
        self.optimizers = given
        self.names = list(objects)  # in the script's order
        self._objects = dict(sorted(objects.items()))
        self._optimizers = {f"optimizer {i} ({type(each).__name__})": each for i, each in enumerate(given, 1)}
        self.has_entered = False
        modules = {name: each for name, each in objects.items() if isinstance(each, torch.nn.Module) and model.withheld}
        self.withheld = {name: _copies_in(each, model) for name, each in modules.items()}

        # The supplement finds the tensors of modules itself.
        others = {name: each for name, each in self._objects.items() if not isinstance(each, torch.nn.Module)}
        self.supplement = Supplement(model, self._objects, lambda: self._contents({**self._optimizers, **others}))

        # A scaler creates its state for its first loss, and rounds its scale then. That must not count as a change.
        for each in objects.values():
            if isinstance(each, GradScaler):
                each.scale(model.trained[0].new_zeros(()))

    def groups(self) -> list[dict[str, Any]]:
        """Returns the parameter groups of all optimizers."""
        found = []
        for optimizer in self.optimizers:
            found += optimizer.param_groups
        return found

    def objects(self) -> dict[str, Any]:
        """Returns the named objects."""
        return dict(self._objects)

    def schedulers(self) -> dict[str, Any]:
        """Returns the named objects that are schedulers."""
        return {name: each for name, each in self._objects.items() if is_scheduler(each)}

    def digests(self, with_optimizers: bool = True) -> dict[str, int]:
        """Returns a hash of the parameters and of each part, or raises an Error if a part cannot be stored."""
        self.supplement.inventory.check()
        found = {PARAMETERS: digest_of(self._parameters())}
        if with_optimizers:
            found[BUFFERS] = digest_of(self._buffers().values())
        return {**found, **self.digests_of_parts(with_optimizers)}

    def fixed_digests(self) -> dict[str, int]:
        """Returns a hash of each parameter and each part that only an update may change."""
        parameters = self._parameters()
        samples = transfers.on_host(map(outlines.sample, parameters))
        found = {
            f"the parameter {name}": zlib.crc32(serial.bytes_of(each)) for name, each in zip(parameters.values(), samples)
        }
        return {**found, **self.digests_of_parts(with_optimizers=False)}

    def digests_of_parts(self, with_optimizers: bool) -> dict[str, int]:
        """Returns a hash of each part."""
        found = {}
        encoder = Encoder(self.model.weights())
        for name, content in self._parts(with_optimizers).items():
            encoder.tensors.clear()
            text = json.dumps(encoder.encode(content, name))
            found[name] = zlib.crc32(text.encode(), digest_of(encoder.tensors))
        return found

    def forms(self) -> dict[str, int]:
        """Returns a hash of what local steps keep equal in each part: all but tensors, moments and a GradScaler."""
        found = {}
        encoder = Encoder(self.model.weights())
        for name, content in {**self._parts(with_optimizers=False), **self._settings()}.items():
            if not isinstance(self._objects.get(name), GradScaler):
                encoder.tensors.clear()
                found[name] = zlib.crc32(json.dumps(encoder.encode(content, name)).encode())
        return found

    def _settings(self) -> dict[str, Any]:
        return {name: optimizers.settings_of(each) for name, each in self._optimizers.items()}

    def outline(self, digests: dict[str, int]) -> dict[str, outlines.Outline]:
        """Returns the outlines of the parts that have these digests."""
        found = {BUFFERS: outlines.rough_outline_of(self._buffers())} if BUFFERS in digests else {}
        for name, content in self._parts(with_optimizers=True).items():
            if name not in digests:
                continue

            # The form of an optimizer's moments depends on the version of torch. The weights show whether they differ.
            if name in self._optimizers:
                content = {key: value for key, value in content.items() if key != "state"}
            has_options = name in self._optimizers or _is_scheduler(self._objects.get(name))
            found[name] = outlines.outline_of(content, digests[name], has_options)
        return found

    def _parameters(self) -> dict[torch.Tensor, str]:
        """Returns the parameters that only an update may change, with their names."""
        limited = {module.weight for module in self.model.embeddings() if module.max_norm is not None}
        withheld = {entry.tensor for entry in self.model.withheld}
        return {p: name for p, name in self.model.names.items() if p not in limited and p not in withheld}

    def _buffers(self) -> dict[str, torch.Tensor]:
        """Returns the buffers that must be equal on all peers after an update."""
        model = self.model
        if model.averages_buffers or not self.has_entered:
            return {}
        entries = [entry for entry in model.vectors + model.matrices + model.empty if entry not in model.withheld]
        return {entry.name: entry.tensor for entry in entries if not isinstance(entry.module, Norm)}

    def _parts(self, with_optimizers: bool) -> dict[str, Any]:
        """Returns the contents that are compared, by name. Each item of a dict is a part of its own."""
        contents = self._contents(self._optimizers if with_optimizers else {})
        for name, content in self._contents(self._objects).items():
            if isinstance(self._objects[name], dict):
                contents.update((f"{name}[{key!r}]", item) for key, item in content.items())
            else:
                contents[name] = content
        return contents

    def dump(self, copies_objects: bool = False) -> serial.Unpacked:
        """Returns the state. It shows later changes to tensors; with copies_objects, only to those of optimizers."""
        encoder = Encoder(self.model.weights())
        parts = {name: encoder.encode(content, name) for name, content in self._contents(self._objects).items()}
        if copies_objects:
            encoder.tensors = [tensor.to("cpu", copy=True) for tensor in encoder.tensors]

        parts.update((name, encoder.encode(content, name)) for name, content in self._contents(self._optimizers).items())
        return serial.Unpacked({"replica": VERSION, "parts": parts}, encoder.tensors)

    def load(self, state: serial.Unpacked, on_device: list[int] | None = None) -> None:
        """Is the reverse of dump. It refuses the state of another script. on_device is as for a Decoder."""
        # The optimizers come last, since loading a scheduler may set their learning rates.
        self._load_parts(state, {**self._objects, **self._optimizers}, on_device)

    def dump_objects(self) -> serial.Unpacked:
        """Returns the state without what the optimizers keep for each parameter, which is called moments here."""
        encoder = Encoder(self.model.weights())
        contents = {**self._contents(self._objects), **self._settings()}
        parts = {name: encoder.encode(content, name) for name, content in contents.items()}
        head = {"replica": VERSION, "parts": parts, "on_device": serial.numbers_on_device(encoder.tensors)}
        return serial.Unpacked(head, encoder.tensors)

    def load_objects(self, state: serial.Unpacked) -> None:
        """Is the reverse of dump_objects."""
        on_device = state.head["on_device"] or None
        self._load_parts(state, self._objects, on_device)

        decoder = Decoder(state.tensors, self.model.weights(), in_place=False, on_device=on_device)
        for name, own in self._settings().items():
            for group, saved in zip(self._optimizers[name].param_groups, decoder.decode(state.head["parts"][name], own)):
                group.update(saved)

    def load_moments(self, state: serial.Unpacked) -> None:
        """Loads only the moments from a result of dump."""
        present = [dict(group) for group in self.groups()]
        self._load_parts(state, self._optimizers, None)
        for group, settings in zip(self.groups(), present):
            group.update(settings)

    def _load_parts(self, state: serial.Unpacked, targets: dict[str, Any], on_device: list[int] | None) -> None:
        head, tensors = state.head, state.tensors
        if "replica" not in head:  # with -local the peer keeps the moments of a checkpoint of join for some rounds
            load_given_optimizers(state, self.optimizers)
            return

        self._check(head)
        copying = Decoder(tensors, self.model.weights(), in_place=False, on_device=on_device)
        in_place = Decoder(tensors, self.model.weights(), in_place=True, on_device=on_device)

        for name, own in self._contents(targets).items():
            target = targets[name]
            copying.reuses_devices = isinstance(target, (Optimizer, torch.nn.Module))
            copying.skips_foreign_code = _is_scheduler(target)
            content = (in_place if isinstance(target, dict) else copying).decode(head["parts"][name], own)
            if name in self.withheld:
                content.update((key, value) for key, value in target.state_dict().items() if key in self.withheld[name])
            try:
                _load(target, content)
            except (KeyError, RuntimeError, ValueError) as error:
                raise refusal(f"{name} cannot load the state that it has in the run ({error}): {SAME_SCRIPT}") from error

    def _check(self, head: dict[str, Any]) -> None:
        if head["replica"] != VERSION:
            raise refusal(
                f"the state of the run has format version {head['replica']}, but this ringrun reads {VERSION}: "
                "upgrade ringrun"
            )

        own = [*self._objects, *self._optimizers]
        if list(head["parts"]) != own:
            raise refusal(
                f"the run has {', '.join(head['parts'])}, but this script declares {', '.join(own)}: {SAME_SCRIPT}"
            )

    def _contents(self, objects: dict[str, Any]) -> dict[str, Any]:
        contents = {name: _content(each) for name, each in objects.items()}
        for name in contents.keys() & self.withheld.keys():
            for key in self.withheld[name]:
                del contents[name][key]
        return contents


def differing(first: dict[str, int], second: dict[str, int]) -> list[str]:
    """Returns the names whose digests differ."""
    return sorted(name for name in first.keys() | second.keys() if first.get(name) != second.get(name))


def _copies_in(module: torch.nn.Module, model: Model) -> list[str]:
    """Returns the keys of a module, such as an averaged model, with the last name and the shape of a withheld tensor."""
    forms = {(entry.name.rpartition(".")[2], entry.tensor.shape) for entry in model.withheld}
    entries = model.vectors + model.matrices + model.empty + model.frozen_entries
    others = tuple(f".{entry.name}" for entry in entries if entry not in model.withheld)

    found = []
    for key, value in module.state_dict().items():
        if (key.rpartition(".")[2], getattr(value, "shape", None)) in forms and not f".{key}".endswith(others):
            found.append(key)
    return found


def _content(declared: Any) -> Any:
    if isinstance(declared, dict):
        return dict(declared)

    # Loading may change the order of the keys, and equal states must have equal bytes.
    content = declared.state_dict()
    if isinstance(declared, Optimizer) and "state" in content:
        content["state"] = _sorted({key: _sorted(state) for key, state in content["state"].items() if state != {}})
        content["param_groups"] = list(map(_sorted, content["param_groups"]))
    elif _is_scheduler(declared):  # it lists its attributes
        content = _sorted(content)
    return content


def _is_scheduler(declared: Any) -> bool:
    return isinstance(getattr(declared, "optimizer", None), Optimizer)


def _sorted(value: Any) -> Any:
    return {key: value[key] for key in sorted(value, key=str)} if type(value) is dict else value


def _load(target: Any, content: Any) -> None:
    if isinstance(target, dict):
        target.clear()
        target.update(content)
    elif isinstance(target, Optimizer) and "state" in content:
        _load_optimizer(target, content)
    else:
        target.load_state_dict(content)


def _load_optimizer(optimizer: Optimizer, content: dict[str, Any]) -> None:
    optimizers.load_in_place(optimizer, content)
    for group, saved in zip(optimizer.param_groups, content["param_groups"]):
        group.update((key, value) for key, value in saved.items() if key != "params")

    # Torch casts the state to the type of its parameter. This peer would then round differently than the others.
    numbers = {p: i for i, p in enumerate(parameters_of(optimizer))}
    for (p, key), tensor in optimizers.state_tensors(optimizer).items():
        original = content["state"].get(numbers.get(p), {}).get(key)
        if serial.is_tensor(original) and original.dtype != tensor.dtype:
            optimizer.state[p][key] = original.to(tensor.device)


def digest_of(tensors: Iterable[torch.Tensor]) -> int:
    """Returns a hash of a sample of each tensor's elements."""
    total = 0
    for sample in transfers.on_host(map(outlines.sample, tensors)):
        total = zlib.crc32(serial.bytes_of(sample), total)
    return total
