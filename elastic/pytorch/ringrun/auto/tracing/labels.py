"""Labels that say how a tensor depends on the samples of a batch. A tensor without one does not depend on them."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator
from typing import Any, Union

import torch
from torch.multiprocessing.reductions import StorageWeakRef

from ...core.errors import script_line

KEPT = "the loss depends on a tensor from an earlier batch: compute it from this batch, or use constants"
REGROUPED = "this line takes a part of the batch, or reshapes it across samples: treat all samples in the same way"

# Torch 1.13 has only the private name.
storage_of = getattr(torch.Tensor, "untyped_storage", None) or vars(torch.Tensor.__base__)["_storage"]


class Chunk(tuple[int, ...]):
    """The owners of some consecutive rows of a batch, as in x[4:8]."""


@dataclasses.dataclass(frozen=True)
class Rows:
    """The elements with index i in dimension dim depend only on the sample owners[i // run % len(owners)]."""

    dim: int
    run: int
    owners: tuple[int, ...]

    def along(self, dim: int) -> Rows:
        """Returns the same order of samples in another dimension."""
        return self if dim == self.dim else Rows(dim, self.run, self.owners)

    def listed(self, size: int) -> list[int]:
        """Returns the sample of each index, for a dimension of the given size."""
        return [self.owners[i // self.run % len(self.owners)] for i in range(size)]


@dataclasses.dataclass(frozen=True)
class Single:
    """All elements depend on one sample. is_selection says that a mask over the whole batch has selected nothing else."""

    sample: int
    is_selection: bool = False


@dataclasses.dataclass(frozen=True)
class Total:
    """Each element is a sum of terms that depend on one sample each.

    Attributes:
        divisions: How often the sum was divided by the number of samples. A factor of unknown origin that happens to
            equal that number allows two answers, and terms that were divided differently allow none.
        line: Where the samples were added up.
        widths: The number of terms for each sample, in each mean that is part of the sum.
        part: The samples that the sum has so far, if the script adds up chunks. It is empty for a complete sum.
    """

    divisions: frozenset[int]
    line: str
    widths: tuple[int, ...] = ()
    part: tuple[int, ...] = ()


@dataclasses.dataclass(frozen=True)
class Noise:
    """Random numbers of this step. Unlike constants, they may differ from sample to sample."""


@dataclasses.dataclass(frozen=True)
class Mixed:
    """An element may depend on several samples. cause includes the remedy.

    Attributes:
        signs: The label that the memory would have if it held only the signs, where the other samples contribute
            just a positive factor.
        is_shown: Whether the samples were seen to affect each other. Otherwise they could only not be followed.
    """

    cause: str
    line: str = dataclasses.field(default_factory=script_line)
    signs: Rows | None = None
    is_shown: bool = True

    def without_signs(self) -> Mixed:
        """Returns the label of what is computed from a tensor with this one."""
        return dataclasses.replace(self, signs=None)


def unfollowed(cause: str, line: str | None = None) -> Mixed:
    """Returns the label for the result of code that may well keep the samples apart."""
    return Mixed(cause, script_line() if line is None else line, is_shown=False)


Label = Union[Rows, Single, Total, Noise, Mixed, None]


class Labels:
    """The labels of all tensors.

    A label belongs to memory, and the label of a tensor follows from its strides. So views need no rules, and a write
    through one view changes the labels of all others.

    Attributes:
        batch: The label of a tensor that has the samples in its first dimension.
        allows_parts: Whether a view of some consecutive rows keeps a label, as recurrent layers need for packed sequences.
    """

    def __init__(self) -> None:
        self.count = 0
        self.batch = Rows(0, 1, ())
        self.allows_parts = False

        # The keys are the addresses of storages. The weak references keep torch from reusing those addresses.
        self._current: dict[int, tuple[StorageWeakRef, Label]] = {}
        self._earlier: dict[int, tuple[StorageWeakRef, bool]] = {}  # with Mixed.is_shown
        self._prune_at = 0
        self._pinned: dict[int, tuple[torch.Tensor, Label]] = {}

    def begin_batch(self, count: int) -> None:
        """Starts a batch of so many samples. All tensors that have a label are now of an earlier batch."""
        self.count = count
        self.batch = Rows(0, 1, tuple(range(count)))
        self._pinned.clear()

        for key, (storage, label) in self._current.items():
            if is_secret(label) and not storage.expired():
                self._earlier[key] = storage, not is_unfollowed(label)
        self._current.clear()

        if len(self._earlier) > self._prune_at:
            self._earlier = {key: kept for key, kept in self._earlier.items() if not kept[0].expired()}
            self._prune_at = 2 * len(self._earlier)

    def of(self, tensor: torch.Tensor) -> Label:
        """Returns the label of a tensor."""
        label = self.of_memory(tensor)
        return self._of_view(tensor, label) if isinstance(label, Rows) else label

    def of_signs(self, tensor: torch.Tensor) -> Label:
        """Returns the label for the signs of a tensor's elements."""
        label = self.of(tensor)
        return self._of_view(tensor, label.signs) if isinstance(label, Mixed) and label.signs else label

    def of_memory(self, tensor: torch.Tensor) -> Label:
        """Returns the label of a tensor's whole storage, as a vector of bytes."""
        if id(tensor) in self._pinned:
            return self._pinned[id(tensor)][1]
        try:
            key = storage_of(tensor)._cdata
        except RuntimeError:  # a sparse tensor has no storage
            return None

        if key in self._current:
            return self._current[key][1]
        return Mixed(KEPT, is_shown=self._earlier[key][1]) if key in self._earlier else None

    def set(self, tensor: torch.Tensor, label: Label) -> None:
        """Labels a tensor, and with it its whole storage."""
        if tensor.layout != torch.strided or tensor.is_nested:
            self.pin(tensor, unfollowed("this line puts samples into a sparse or nested tensor: use a dense one"))
            return

        if isinstance(label, Rows):
            label = Rows(0, max(label.run * tensor.stride(label.dim), 1) * tensor.element_size(), label.owners)
        storage = StorageWeakRef(storage_of(tensor))
        self._current[storage.cdata] = storage, label
        self._earlier.pop(storage.cdata, None)

    def pin(self, tensor: torch.Tensor, label: Label) -> None:
        """Labels one tensor for this batch, but not the others that share its memory."""
        self._pinned[id(tensor)] = tensor, label

    def is_pinned(self, tensor: torch.Tensor) -> bool:
        """Returns whether a tensor has its label from pin."""
        return id(tensor) in self._pinned

    def rows(self, dim: int, owners: list[int]) -> Rows:
        """Returns the simplest label for a dimension whose indices belong to these samples."""
        run = next((i for i, owner in enumerate(owners) if owner), 0)
        regular = Rows(dim, run, self.batch.owners)
        if run and len(owners) % (run * self.count) == 0 and regular.listed(len(owners)) == owners:
            return regular
        return Rows(dim, 1, tuple(owners))

    def _of_view(self, tensor: torch.Tensor, memory: Rows) -> Label:
        if not tensor.numel():
            return None

        # Most tensors are a whole batch with the samples in front.
        if memory.owners is self.batch.owners and self.count > 1 and tensor.shape[:1] == (self.count,):
            is_whole = tensor.is_contiguous() and not tensor.storage_offset()
            if is_whole and tensor.stride(0) * tensor.element_size() == memory.run:
                return self.batch

        run, rest = divmod(memory.run, tensor.element_size())
        if rest:
            return unfollowed(REGROUPED)
        period = run * len(memory.owners)
        first, reach = divmod(tensor.storage_offset() % period, run)

        # At most one dimension may lead from sample to sample. Together, the others must stay within a sample's run.
        found: Label = Single(memory.owners[first])
        for dim, (size, stride) in enumerate(zip(tensor.shape, tensor.stride())):
            if size == 1 or stride % period == 0:
                continue
            if isinstance(found, Single) and first == 0 and run % stride == 0 and size * stride % period == 0:
                found = Rows(dim, run // stride, memory.owners)
                reach += run - stride
            elif isinstance(found, Single) and self.allows_parts and stride == run:
                found = Rows(dim, 1, tuple(memory.owners[(first + i) % len(memory.owners)] for i in range(size)))
            elif (
                isinstance(found, Single)
                and run % stride == 0
                and (chunk := self._chunk(memory, first, size * stride / run))
            ):
                found = Rows(dim, run // stride, chunk)
                reach += run - stride
            else:
                reach += (size - 1) * stride
        return found if reach < run else unfollowed(REGROUPED)

    def _chunk(self, memory: Rows, first: int, count: float) -> Chunk | None:
        if count < 2 or count % 1 or first + count > self.count or memory.owners != self.batch.owners:
            return None
        return Chunk(range(first, first + int(count)))


def is_secret(label: Label) -> bool:
    """Returns whether a tensor with this label depends on any sample."""
    return label is not None and not isinstance(label, Noise)


def is_shown_mixed(label: Label) -> bool:
    """Returns whether an element of a tensor with this label was seen to depend on several samples."""
    return isinstance(label, Mixed) and label.is_shown


def is_unfollowed(label: Label) -> bool:
    """Returns whether it is unknown how a tensor with this label depends on the samples."""
    return isinstance(label, Mixed) and not label.is_shown


def gravest(labels: Iterable[Label]) -> Mixed | None:
    """Returns the first label that shows mixed samples, or else the first unfollowed one."""
    return max((label for label in labels if isinstance(label, Mixed)), key=is_shown_mixed, default=None)


def is_rows(label: Label) -> bool:
    """Returns whether each element of a tensor with this label belongs to one sample."""
    return isinstance(label, (Rows, Single))


def is_chunk(label: Label) -> bool:
    """Returns whether a tensor with this label has the rows of a Chunk."""
    return isinstance(label, Rows) and isinstance(label.owners, Chunk)


def memory_key(tensor: torch.Tensor) -> int:
    """Returns a number that all views of a labelled tensor share, and that no other tensor gets during the batch."""
    return int(storage_of(tensor)._cdata) if tensor.layout == torch.strided and not tensor.is_nested else id(tensor)


def nodes_below(root: Any) -> Iterator[Any]:
    """Yields each node of autograd's graph once."""
    seen = {None}
    stack = [root]
    while stack:
        node = stack.pop()
        if node not in seen:
            seen.add(node)
            stack += [each for each, _ in node.next_functions]
            yield node


def tensors_in(values: Iterable[Any]) -> list[torch.Tensor]:
    """Returns the tensors among some values, and in their lists and tuples."""
    found = []
    for value in values:
        if isinstance(value, torch.Tensor):
            found.append(value)
        elif isinstance(value, (list, tuple)):
            found += tensors_in(value)
    return found
