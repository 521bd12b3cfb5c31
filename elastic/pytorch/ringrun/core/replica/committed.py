"""The state of a Replica after its last whole update, as the peer reads and replaces it."""

from __future__ import annotations

import dataclasses
import io
from typing import Any, Callable, Protocol

import torch

from .. import devices, fingerprints, serial
from ..answers import Answer
from ..buffers import Buffers, BufferValues, assign
from ..errors import refusal
from ..fingerprints import Fingerprint
from ..joined.heir import Heir
from ..joined.stored import LEGACY
from ..model import is_same
from ..state.changed_settings import ChangedSettings
from ..state.declared import Declared
from .loop_variables import LoopVariables
from .seeding import SeededOrder
from .session import Progress

# The attributes of Progress, by their keys in a checkpoint.
PROGRESS = {
    "steps": "steps",
    "epoch": "epoch",
    "index": "index",
    "loss": "loss",
    "signature": "signature",
    "unit": "unit",
    "stopped": "has_stopped",
}


@dataclasses.dataclass
class Start:
    """What may change before the update, as it was when the attempt began. Scripts set their learning rates there."""

    buffers: BufferValues
    groups: list[dict[str, Any]]


class LoopState(Protocol):
    """The state of a loop that drives a Session itself. The peers do not compare it, since it may hold times and paths."""

    def dump(self) -> bytes:
        """Returns it as it was when the attempt began. The result is not empty."""

    def load(self, packed: bytes) -> None:
        """Is the reverse of dump."""

    def options(self) -> dict[str, Any]:
        """Returns its objects with a state_dict, by name. The loop calls finish_resuming when they are loaded."""

    def first_step(self) -> int:
        """Returns the number of updates that the loop has loaded from a checkpoint of its own."""


class Committed:
    """The link.Holder of a Replica.

    The progress is in the annex, because the peer puts the common part back if an update makes a weight NaN.

    Attributes:
        data: The fingerprint of this peer's data set. It is set when the peer is about to enter the run.
        start: Is set during an attempt.
        final: The common part and the annex, once the script has left its loop and may change anything.
        order, variables, heir: Those of a Replica. A loop of a framework has its seed and its variables in its own state.
        censor: Returns what the annex may have of a description of the state.
    """

    def __init__(self, declared: Declared, buffers: Buffers, progress: Progress, loop: LoopState | None) -> None:
        self.data: Fingerprint | None = None
        self.start: Start | None = None
        self.final: tuple[serial.Pieces, serial.Pieces] | None = None
        self.first_values = ChangedSettings(declared)
        self.order: SeededOrder | None = None
        self.variables: LoopVariables | None = None
        self.heir: Heir | None = None
        self.censor: Callable[[dict[str, Any]], dict[str, Any]] = lambda annex: annex

        self._declared = declared
        self._model = declared.model
        self._buffers = buffers
        self._progress = progress
        self._loop = loop
        self._first_types = [each.entry.tensor.dtype for each in buffers.watched]
        self._hidden: list[tuple[torch.Tensor, torch.Tensor]] = []  # buffers, with their values after the forward pass

    def begin_attempt(self) -> None:
        """Notes the Start."""
        self._buffers.begin_attempt(self._progress.steps)
        self.start = self._capture()

    def undo_attempt(self) -> None:
        """Returns to the Start, unless another state was loaded since."""
        if self.start is not None:
            self._buffers.restore(self.start.buffers)
            self._set_groups(self.start.groups)
        self.start = None

    def make_final(self) -> None:
        """Keeps the present state for the peer. The caller does that for the parameters."""
        self.undo_attempt()
        self._model.stage()
        self.final = serial.pieces_of(self._declared.dump(copies_objects=True)), self.dump_annex()
        for entry in self._model.matrices:
            if entry.tensor.is_cpu and id(entry.tensor) not in self._model.aliased:
                entry.tensor.data = entry.tensor.detach().clone()
        for entry in self._model.vectors + self._model.matrices + self._model.empty:
            entry.final = entry.tensor

    def copy_optimizers(self) -> None:
        """Completes the final state. That takes much memory, so it waits until the script steps an optimizer again."""
        if self.final is not None:
            self.final = [bytes(piece) for piece in self.final[0]], self.final[1]

    def load(self, common: serial.Unpacked | None, annex: bytes | None) -> None:
        """Takes the rest of a state whose weights the peer has loaded."""
        self.start = None
        if annex and annex.startswith(LEGACY):
            if self.heir is None or common is None:
                raise refusal("the checkpoint is of ringrun.join: resume it with a Replica, or use -checkpoint-anew")
            self.heir.inherit(common, annex, self.first_values)
            return

        saved = serial.loads(annex) if annex else {}
        if annex and self.order is not None:  # a declared sampler must begin its first epoch before it is loaded
            self.order.take_seed(saved.get("seed", 0))  # older checkpoints lack it, and their default was 0

        supplement = saved.get("supplement")  # older checkpoints lack it
        if supplement is not None:
            self._declared.supplement.before_load(supplement)
        if common is not None:
            self._declared.load(common, saved.get("on_device"))
        if not annex:  # the peer has undone an update
            return

        if "objects" in saved:  # see CommittedRound
            self.unpack_objects(serial.bytes_of(saved["objects"]))
        self._progress.order = saved.get("order", {})  # older checkpoints lack it
        if self.heir is not None:
            self.heir.course.follow()
        for key, attribute in PROGRESS.items():
            setattr(self._progress, attribute, saved[key])
        self._progress.room_for_sums = saved.get("room_for_sums", 0)  # older checkpoints lack it
        self._load_buffers(BufferValues(*saved["buffers"]), saved.get("retyped", []))
        if supplement is not None:
            has_attributes = self._loop is not None or "variables" in saved
            self._declared.supplement.load(supplement, with_caches=has_attributes, has_trained=saved["steps"] > 0)
        if self.variables is not None and "variables" in saved:
            self.variables.load(bytes(serial.bytes_of(saved["variables"])))
        if self._loop is not None:
            self._loop.load(bytes(serial.bytes_of(saved["loop"])))
        if not self._progress.steps:
            return

        self.first_values.stored = saved.get("first_values", "")  # older checkpoints lack them
        self.compare_data(saved["data"], "the run")
        for p, is_trained in zip(self._model.names, saved["trained"]):
            p.requires_grad_(is_trained)

        # A script may leave its loop directly after an evaluation, and is then resumed in the modes that it starts with.
        modules = list(self._model.modules())
        if not self._progress.has_stopped and len(modules) == len(saved["modes"]):
            for module, is_training in zip(modules, saved["modes"]):
                module.training = is_training

    def unpack_objects(self, packed: bytes | memoryview) -> None:
        """Loads the result of CommittedRound.pack_objects. A run may resume without -local."""
        self._declared.load_objects(serial.receive(io.BytesIO(packed), len(packed)))

    def _load_buffers(self, values: BufferValues, retyped: list[int]) -> None:
        for i in retyped:  # as after self.count = self.count * 0.9
            tensor = self._buffers.watched[i].entry.tensor
            tensor.data = tensor.to(values.watched[i].dtype)
        self._buffers.adopt(values)

    def common(self) -> serial.Unpacked:
        """Returns the declared state, as of the Start. The script must still be in its loop."""
        present = [dict(group) for group in self._declared.groups()]
        self._set_groups(self.start.groups if self.start else present)
        try:
            return self._declared.dump()
        finally:
            self._set_groups(present)

    def compare_data(self, fields: dict[str, Any], whose: str) -> None:
        """Refuses this peer's data set if it differs from the one with these fields of a Fingerprint."""
        assert self.data is not None
        fingerprints.compare(self.data, dataclasses.replace(self.data, fields=fields), whose)

    # For the link.

    def show(self) -> bool:
        if self.final is not None:
            return False

        for tensor, value in self._buffers.earlier(self.start.buffers) if self.start else ():
            if not is_same(tensor, value):
                self._hidden.append((tensor, tensor.detach().clone()))
                assign(tensor, value)
        self._model.stage()
        return True

    def dump_common(self) -> serial.Pieces:
        return serial.pieces_of(self.common()) if self.final is None else self.final[0]

    def dump_annex(self) -> serial.Pieces:
        return [serial.dumps(self._describe())] if self.final is None else self.final[1]

    def _describe(self) -> dict[str, Any]:
        values = (self.start or self._capture()).buffers
        changed = {i: value for i, value in values.watched.items() if self._buffers.watched[i].has_changed}
        annex = {key: getattr(self._progress, attribute) for key, attribute in PROGRESS.items()}
        annex["buffers"] = values.vectors, changed
        annex["room_for_sums"] = self._progress.room_for_sums
        annex["retyped"] = [i for i, value in changed.items() if value.dtype != self._first_types[i]]
        annex["supplement"] = self._declared.supplement.dump(with_caches=True)
        annex["data"] = self.data.fields if self.data else {}
        annex["first_values"] = self.first_values.stored
        annex["order"] = self._progress.order
        annex["trained"] = [p.requires_grad for p in self._model.names]
        annex["modes"] = [module.training for module in self._model.modules()]
        if devices.in_use:  # the common part must equal that of a peer without a device
            annex["on_device"] = serial.numbers_on_device(self._declared.dump().tensors)
        if self._loop is not None:
            annex["loop"] = torch.frombuffer(bytearray(self._loop.dump()), dtype=torch.uint8)
        if self.order is not None:
            annex["seed"] = self.order.seed
        if self.variables is not None and (packed := self.variables.dump()):
            annex["variables"] = torch.frombuffer(bytearray(packed), dtype=torch.uint8)
        return self.censor(annex)

    def before_load(self, common: serial.Unpacked) -> None:
        self.start = None
        self._hidden.clear()

    def resume(self, message: Answer) -> None:
        if "unstage" in message and self.final is None:
            self._model.unstage()
            if self.data is None:
                self._buffers.take_shared()
        while self._hidden:
            assign(*self._hidden.pop())

    def _capture(self) -> Start:
        return Start(self._buffers.capture(thorough=True), [dict(group) for group in self._declared.groups()])

    def _set_groups(self, settings: list[dict[str, Any]]) -> None:
        for group, saved in zip(self._declared.groups(), settings):
            group.clear()
            group.update(saved)


class CommittedRound(Committed):
    """The Committed of local steps, whose attempt is a whole round.

    The peer keeps the agreed weights itself, and the common part as of the last round that has given all peers the same
    moments. That may be long ago, so the rest of the declared state travels in the annex too.

    Attributes:
        annex: As it was at the start of the round in progress.
    """

    def __init__(self, declared: Declared, buffers: Buffers, progress: Progress, loop: LoopState | None) -> None:
        super().__init__(declared, buffers, progress, loop)
        self.annex: bytes | None = None

    def begin_attempt(self) -> None:
        self._buffers.begin_attempt(0)  # rounds are rare enough to compare all buffers in each
        self.start = self._capture()
        self.annex = serial.dumps(self._describe())

    def show_start(self) -> None:
        """Gives the model the buffers that belong to the agreed weights."""
        if self.start is not None:
            self._buffers.restore(self.start.buffers)

    def end_round(self) -> None:
        """Makes the present state the one that the peer sees."""
        self.start = None
        self.annex = None

    def load(self, common: serial.Unpacked | None, annex: bytes | None) -> None:
        self.end_round()
        super().load(common, annex)

    def pack_objects(self) -> bytes:
        """Returns a copy of the declared state without the moments."""
        return b"".join(serial.pieces_of(self._declared.dump_objects()))

    def dump_annex(self) -> serial.Pieces:
        return super().dump_annex() if self.annex is None else [self.annex]

    def before_load(self, common: serial.Unpacked) -> None:
        """Keeps the Start, since the peer may load only the moments."""

    def _describe(self) -> dict[str, Any]:
        annex = super()._describe()
        annex.pop("on_device", None)  # it would not describe the peer's common part
        annex["objects"] = torch.frombuffer(bytearray(self.pack_objects()), dtype=torch.uint8)
        return annex
