"""Usual ways to write a step whose single operations mix the samples, although their result does not.

Each is either computed in an equivalent form that the rules then check, or gives a padded batch that padding.py checks. A
call that does not fit exactly runs unchanged, under the rules.
"""

from __future__ import annotations

import contextlib
from typing import Any, Callable, ClassVar

import torch
import torch.nn.functional as F

from .collation import Padding
from .escapes import Escapes, Origin
from .labels import Labels, Rows, Single, is_chunk, is_rows, memory_key, tensors_in
from .padding import PaddingCheck

Function = Callable[..., Any]

BASIC_INDICES = (int, slice, type(None), type(...))


class Idioms:
    """Recognises them in one batch."""

    def __init__(
        self,
        labels: Labels,
        padding: PaddingCheck,
        escapes: Escapes,
        paused: Callable[[], contextlib.AbstractContextManager[bool]],
    ) -> None:
        self._labels = labels
        self._padding = padding
        self._escapes = escapes
        self._paused = paused
        self._lengths: dict[int, list[int]] = {}  # of each sample, by their maximum
        self._masks: dict[int, torch.Tensor] = {}  # by the memory_key of their indices

    def call(self, func: Function, name: str, args: Any, kwargs: dict[str, Any]) -> Any:
        """Returns the result of a Python function of torch."""
        handler = self.HANDLERS.get(name)
        return handler(self, func, *args, **kwargs) if handler else func(*args, **kwargs)

    def _owners(self, tensor: Any) -> list[int] | None:
        """Returns the sample of each element of a vector, unless that is only a part of the batch."""
        if not isinstance(tensor, torch.Tensor) or tensor.dim() != 1:
            return None
        label = self._labels.of(tensor)
        if isinstance(label, Single) and self._labels.count == 1:
            return [0] * len(tensor)
        return label.listed(len(tensor)) if isinstance(label, Rows) and not is_chunk(label) else None

    def _mark(self, tensor: torch.Tensor, dim: int, lengths: list[int]) -> None:
        width = tensor.shape[dim]
        if min(lengths) < width:
            self._padding.mark(tensor, dim, Padding(width, tuple(min(length, width) for length in lengths)))

    # Padding and cutting to the longest sample. It must come before the weights, or padding.py could not check it.

    def _pad_sequence(self, func: Function, sequences: Any, *options: Any) -> Any:
        """Pads each sample by itself, and stacks them."""
        is_batch = list(map(self._labels.of, sequences)) == list(map(Single, range(self._labels.count)))
        pads_end = len(options) == 2 or options[2:] == ("right",)
        if not is_batch or not pads_end or any(each.requires_grad for each in sequences):
            return func(sequences, *options)

        batch_first, value = options[:2]
        lengths = list(map(len, sequences))
        rows = [F.pad(each, [0] * (2 * each.dim() - 1) + [max(lengths) - len(each)], value=value) for each in sequences]
        padded = torch.stack(rows, 0 if batch_first else 1)
        self._mark(padded, 1 if batch_first else 0, lengths)
        return padded

    def _max(self, func: Function, *args: Any, **kwargs: Any) -> Any:
        """Remembers a vector that may hold the lengths of the samples."""
        owners = self._owners(args[0]) or []
        if sorted(owners) == list(self._labels.batch.owners) and args[0].dtype in (torch.int32, torch.int64):
            with self._paused():
                lengths = [length for _, length in sorted(zip(owners, args[0].tolist()))]
            earlier = self._lengths.get(max(lengths), lengths)
            self._lengths[max(lengths)] = list(map(max, lengths, earlier))
        return func(*args, **kwargs)

    def _cut(self, func: Function, tensor: torch.Tensor, index: Any) -> torch.Tensor | None:
        """Returns x[:, : lengths.max()], which is a batch that is padded to its longest sample. None is another index."""
        items = index if isinstance(index, tuple) else (index,)
        if not all(isinstance(item, slice) and item.start is None and item.step is None for item in items):
            return None
        dims = [dim for dim, item in enumerate(items) if item.stop is not None]
        label = self._labels.of(tensor)
        is_batch = isinstance(label, Rows) or (is_rows(label) and self._labels.count == 1)
        if len(dims) != 1 or not is_batch or is_chunk(label) or dims[0] == getattr(label, "dim", None):
            return None

        stop = items[dims[0]].stop
        is_from_samples = isinstance(stop, torch.Tensor) or Origin.VALUES in (self._escapes.of_operation() or Origin.NOTHING)
        if not is_from_samples or self._labels.is_pinned(tensor) or not self._escapes.depends_only_on(2):
            return None

        with self._paused():
            lengths = self._lengths.get(int(stop))
            if lengths is None or min(lengths) < 0 or tensor.requires_grad or self._padding.dims_of(tensor):
                return None
            result = func(tensor, index)
        self._mark(result, dims[0], lengths)
        return result

    # Indices of the samples that a mask selects, as in routing to experts.

    def _nonzero(self, func: Function, *args: Any, **kwargs: Any) -> Any:
        result = func(*args, **kwargs)
        if len(args) == 1 and set(kwargs) <= {"as_tuple"} and self._owners(args[0]):
            self._masks[memory_key(tensors_in([result])[0])] = args[0] != 0
        return result

    def _as_mask(self, index: Any, tensor: torch.Tensor) -> Any:
        """Returns the mask that selects the same rows of a tensor as an index, or else that index."""
        if isinstance(index, tuple) and index and all(isinstance(item, BASIC_INDICES) for item in index[1:]):
            return self._as_mask(index[0], tensor), *index[1:]

        mask = self._masks.get(memory_key(index)) if self._masks and isinstance(index, torch.Tensor) else None
        if mask is None or mask.shape != tensor.shape[:1] or self._labels.is_pinned(index):
            return index
        with self._paused():
            return mask if torch.equal(index, mask.nonzero()[:, 0]) else index

    def _get_item(self, func: Function, tensor: torch.Tensor, index: Any) -> Any:
        cut = self._cut(func, tensor, index) if self._lengths else None
        return func(tensor, self._as_mask(index, tensor)) if cut is None else cut

    def _set_item(self, func: Function, tensor: torch.Tensor, index: Any, value: Any) -> Any:
        return func(tensor, self._as_mask(index, tensor), value)

    def _index_add(self, func: Function, tensor: torch.Tensor, *args: Any, **kwargs: Any) -> Any:
        """Writes out.index_add_(0, rows, values) as out[mask] += values."""
        if kwargs or len(args) != 3 or args[0] != 0 or (mask := self._as_mask(args[1], tensor)) is args[1]:
            return func(tensor, *args, **kwargs)

        result = tensor if func.__name__.endswith("_") else tensor.clone()
        result[mask] = result[mask] + args[2]
        return result

    # Targets that follow each other.

    def _ctc_loss(self, func: Function, *args: Any, **kwargs: Any) -> Any:
        """Gives each sample a row of targets. The loss does not read beyond a sample's length."""
        batch = self._labels.batch
        if len(args) < 4 or self._labels.count == 1 or self._owners(args[3]) != list(batch.owners):
            return func(*args, **kwargs)

        scores, targets, *rest = args
        with self._paused():
            lengths = args[3].tolist()
            owners = torch.repeat_interleave(args[3].long()).tolist()
            if self._owners(targets) == owners:
                targets = torch.nn.utils.rnn.pad_sequence(list(targets.split(lengths)), batch_first=True)
                self._labels.set(targets, batch)
        return func(scores, targets, *rest, **kwargs)

    HANDLERS: ClassVar[dict[str, Function]] = {
        "pad_sequence": _pad_sequence,
        "max": _max,
        "nonzero": _nonzero,
        "where": _nonzero,
        "__getitem__": _get_item,
        "__setitem__": _set_item,
        "index_add": _index_add,
        "index_add_": _index_add,
        "ctc_loss": _ctc_loss,
    }
