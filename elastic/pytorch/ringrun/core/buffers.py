"""What a forward pass changes in the model: buffers, and the rows of an embedding with max_norm.

The peers average numbers and vectors in every step; see buffers.go. That is right for the running statistics of batch
norm. All other buffers are watched, and the peers take their means only if the script asks for that.

A withheld vector is blank, which is NaN, wherever the peer reads it. The mean of blanks is a blank.
"""

from __future__ import annotations

import dataclasses
import math
import zlib
from typing import Any

import torch
from torch import nn

from . import transfers
from .model import Entry, Model, is_same, unequal_pairs
from .serial import bytes_of

# A larger buffer is compared only now and then, unless torch has counted a change. Writes through .data are not counted.
ALWAYS_COMPARED = 1 << 14

# A Replica compares all buffers in the first steps of its run, and then at this interval.
THOROUGH_STEPS = 5
THOROUGH_EVERY = 128

# The base of batch norm and instance norm has no public name in torch 1.13 to 2.13.
Norm = nn.modules.batchnorm._NormBase


@dataclasses.dataclass(eq=False)
class Watched:
    """A tensor that a forward pass may change, and the value that all peers had after the last step."""

    entry: Entry
    agreed: torch.Tensor
    stamp: tuple[int, int] = (0, 0)
    has_changed: bool = False
    limited: nn.Module | None = None  # the embedding with max_norm whose weight this is


@dataclasses.dataclass
class BufferValues:
    """A copy of the vectors, and of the watched tensors by their number.

    Attributes:
        assumed: The stamps of the watched tensors that were not compared, and so may not have had these values.
    """

    vectors: torch.Tensor | None
    watched: dict[int, torch.Tensor]
    assumed: dict[int, tuple[int, int]] = dataclasses.field(default_factory=dict)

    def equals(self, other: BufferValues) -> bool:
        """Returns whether another copy has the same values, in the precision that buffers usually have."""
        if self.vectors is not None and other.vectors is not None:
            if not torch.allclose(self.vectors, other.vectors, rtol=1e-6, atol=0, equal_nan=True):
                return False
        return all(value is other.watched[i] or is_same(value, other.watched[i]) for i, value in self.watched.items())


class Buffers:
    """The buffers of a model."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._shared: torch.Tensor | None = None  # the vectors after the last step, in float64
        self._own: torch.Tensor | None = None  # those that this peer sends, and the means that it gets
        self._views: list[tuple[Entry, torch.Tensor]] = []  # into the latter
        self._stamp: int | None = None  # of the vectors, while they equal it
        self._is_thorough = True  # in this attempt
        self._assumed: dict[int, tuple[int, int]] = {}  # in the last comparison

        custom = [entry for entry in model.vectors + model.matrices + model.empty if not isinstance(entry.module, Norm)]
        self.watched = [Watched(entry, entry.tensor.detach().clone()) for entry in custom]
        for module in model.embeddings():
            if module.max_norm is not None and module.weight in model.names:
                entry = Entry(model.names[module.weight], {"": module.weight}, "")
                self.watched.append(Watched(entry, module.weight.detach().clone(), has_changed=True, limited=module))

    def reserve(self, layout: dict[str, Any]) -> None:
        """Adds the vectors to the layout."""
        count = sum(entry.tensor.numel() for entry in self._model.vectors)
        if not count:
            return

        for key in ("buffers", "own"):
            offset = self._model.reserve(8 * count)
            layout[key] = {"name": "buffers, such as running statistics", "shape": [count], "size": 8, "at": offset}
        self._shared = self._model.flat(layout["buffers"]["at"], count, torch.float64)
        self._own = self._model.flat(layout["own"]["at"], count, torch.float64)

        first = 0
        for entry in self._model.vectors:
            shape = entry.tensor.shape
            self._views.append((entry, self._own[first : first + shape.numel()].view(shape)))
            first += shape.numel()
        self.share()

    # Vectors.

    def give(self) -> None:
        """Puts the vectors where the peer reads them."""
        self._stamp = None
        remote = []
        for entry, view in self._views:
            buffer = entry.owner[entry.key]
            if entry in self._model.withheld:
                view.fill_(math.nan)
            elif buffer.shape != view.shape:
                continue
            elif buffer.is_cpu:
                view.copy_(buffer.data)
            else:
                remote.append((view, buffer.data))
        if remote:
            transfers.read(remote)

    def take(self) -> None:
        """Takes the vectors from that place, where the peer has left the means."""
        if self._model.averages_buffers:
            self._take_all()
        else:  # a mean would round equal values, and hide different ones
            self._take([(entry, view) for entry, view in self._views if isinstance(entry.module, Norm)])

    def _take_all(self) -> None:
        self._take(self._views)
        self._stamp = self._versions()

    def _take(self, views: list[tuple[Entry, torch.Tensor]]) -> None:
        remote = []
        for entry, view in views:
            buffer = entry.owner[entry.key]
            if buffer.shape != view.shape or entry in self._model.withheld:
                continue
            values = view if buffer.is_floating_point() else view.round()
            if buffer.is_cpu:
                buffer.data.copy_(values)
            else:
                remote.append((buffer.data, values))
        if remote:
            transfers.write(remote)

    def share(self) -> None:
        """Makes this peer's vectors those of the state. It is for the time before the first step."""
        if self._shared is not None:
            self.give()
            self._shared.copy_(self._own)

    def take_shared(self) -> None:
        """Takes the vectors of the state."""
        if self._own is not None:
            self._own.copy_(self._shared)
            self._take_all()

    def _versions(self) -> int:
        # Tensor._version counts the changes in place. Tried with torch 1.13 and 2.13.
        return sum([entry.owner[entry.key]._version for entry, _ in self._views])

    # Watched tensors.

    def changed(self) -> dict[int, torch.Tensor]:
        """Returns the watched tensors that differ from their agreed values."""
        suspects = {}
        self._assumed = {}
        for i, watched in enumerate(self.watched):
            if watched.entry in self._model.withheld:
                continue
            tensor = watched.entry.tensor
            stamp = _stamp_of(tensor)
            is_small = tensor.numel() <= ALWAYS_COMPARED
            suspect = self._is_thorough or watched.has_changed or stamp != watched.stamp or is_small
            watched.stamp = stamp
            if not tensor.is_cpu:  # the script may have moved its model since it joined
                watched.agreed = watched.agreed.to(tensor.device)
            if suspect:
                suspects[i] = tensor, watched.agreed
            else:
                self._assumed[i] = stamp

        found = {}
        for i in unequal_pairs(suspects) if suspects else ():
            self.watched[i].has_changed = True
            found[i] = self.watched[i].entry.tensor.detach()
        return found

    def agree(self) -> None:
        """Notes that all peers have the present values."""
        for i, tensor in self.changed().items():
            self.watched[i].agreed = tensor.clone()

    def begin_attempt(self, steps: int) -> None:
        """Agrees on what the last update has changed.

        The steps of the run decide whether this attempt compares the large buffers. So all peers notice a write through
        .data at the same time, and none takes one from an earlier update for one of the forward pass.
        """
        self._is_thorough = steps < THOROUGH_STEPS or steps % THOROUGH_EVERY == 0
        self.agree()

    def adopt(self, values: BufferValues) -> None:
        """Takes the buffers of another peer. values has the watched tensors that are known to change there."""
        self.restore(values)
        for i, watched in enumerate(self.watched):
            watched.has_changed = i in values.watched
            if not is_same(watched.entry.tensor, watched.agreed):
                watched.agreed = watched.entry.tensor.detach().clone()

    def contribution(self, changed: dict[int, torch.Tensor]) -> dict[int, torch.Tensor]:
        """Returns what the other peers need for merge: new values, and for an embedding the numbers of the rows."""
        result = dict(changed)
        for i, tensor in changed.items():
            if self.watched[i].limited is not None:
                result[i] = (tensor != self.watched[i].agreed).any(1).nonzero().flatten()
        return result

    def merge(self, contributions: list[dict[int, torch.Tensor]], samples: list[int]) -> None:
        """Sets the changed tensors to the mean over the peers, which have had so many samples."""
        active = [(values, count / sum(samples)) for values, count in zip(contributions, samples) if count]
        for i in sorted(set().union(*contributions)):
            watched = self.watched[i]
            if watched.limited is not None:
                _limit_rows(watched, [values[i] for values, _ in active if i in values])
                continue

            terms = [values.get(i, watched.agreed).cpu() for values, _ in active]
            if all(term.shape != terms[0].shape or is_same(term, terms[0]) for term in terms):
                assign(watched.entry.tensor, terms[0])
                continue
            mean = torch.stack([term.double() * weight for term, (_, weight) in zip(terms, active)]).sum(0)
            assign(watched.entry.tensor, (mean if terms[0].is_floating_point() else mean.round()).to(terms[0].dtype))
        self._stamp = None

    # Copies.

    def capture(self, thorough: bool = False) -> BufferValues:
        """Returns the present values. Unless it is thorough, it may miss a write to a vector through .data."""
        watched = {}
        if self.watched:
            watched = {i: each.agreed for i, each in enumerate(self.watched) if each.entry not in self._model.withheld}
            watched.update((i, tensor.clone()) for i, tensor in self.changed().items())
        if self._own is None:
            return BufferValues(None, watched, self._assumed)

        if thorough or self._stamp != self._versions():
            self.give()
        return BufferValues(self._own.clone(), watched, self._assumed)

    def has_vectors_of(self, values: BufferValues) -> bool:
        """Returns whether the vectors have exactly the captured values."""
        present = self.capture(thorough=True).vectors
        return present is None or values.vectors is None or is_same(present, values.vectors)

    def restore(self, values: BufferValues) -> None:
        """Is the reverse of capture."""
        if self._own is not None and values.vectors is not None:
            self._own.copy_(values.vectors)
            self._take_all()
        for tensor, value in self.earlier(values):
            assign(tensor, value)

    def earlier(self, values: BufferValues) -> list[tuple[torch.Tensor, torch.Tensor]]:
        """Returns watched tensors with their captured values. An assumed value would undo a write of an earlier step."""
        pairs = []
        for i, value in values.watched.items():
            tensor = self.watched[i].entry.tensor
            if values.assumed.get(i) != _stamp_of(tensor):
                pairs.append((tensor, value))
        return pairs


def digest(changed: dict[int, torch.Tensor]) -> int:
    """Returns a number that is equal on peers with the same changes."""
    total = 0
    for i, tensor in zip(changed, transfers.on_host(changed.values())):
        total = zlib.crc32(bytes_of(tensor.contiguous()), total + i + 1)
    return total


def assign(tensor: torch.Tensor, value: torch.Tensor) -> None:
    """Gives a tensor a copy of a value, unseen by autograd, and in its own memory if the shape allows."""
    if tensor.shape != value.shape:
        tensor.data = value.to(tensor, copy=True)
    elif not is_same(tensor, value):
        tensor.data.copy_(value)


def _stamp_of(tensor: torch.Tensor) -> tuple[int, int]:
    return tensor._version, tensor.data_ptr()


def _limit_rows(watched: Watched, rows: list[torch.Tensor]) -> None:
    """Applies max_norm to the rows that any peer has looked up, once and so with the same bits everywhere."""
    weight = watched.entry.tensor.data
    weight.copy_(watched.agreed)
    if rows and watched.limited is not None:
        numbers = torch.cat(rows).to(weight.device)
        torch.embedding_renorm_(weight, numbers, watched.limited.max_norm, watched.limited.norm_type)
