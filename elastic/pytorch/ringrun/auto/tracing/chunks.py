"""Follows a batch that a script computes in chunks, or sample by sample.

The other samples decide which chunk a sample is in. So the results count only when they are put together again, each sample
is among them once, and all have passed through the same code with the same weights and numbers.
"""

from __future__ import annotations

import dataclasses
import functools
from typing import Any

import torch

from ...core.errors import script_line
from .escapes import script_frames
from .labels import (
    REGROUPED,
    Label,
    Mixed,
    Rows,
    Single,
    Total,
    is_chunk,
    is_secret,
    memory_key,
    nodes_below,
    unfollowed,
)
from .rules import SUM, Call

UNLIKE = "the parts of the batch that this line joins were computed in different ways: treat all samples in the same way"


class Chunks:
    """Records how each part of one batch was computed."""

    def __init__(self) -> None:
        self._histories: dict[int, frozenset[Any]] = {}  # by memory_key

    def revise(self, call: Call, label: Label) -> Label:
        """Returns the label of a result, given the label from rules that take a part for a whole batch."""
        parts = [tensor for tensor in call.tensors if samples_of_part(call.label(tensor))]
        if not parts or not is_secret(label) or call.labels.count == 1:
            return label

        name = call.operation.name
        labels = list(map(call.label, parts))
        histories = {self._history(call, tensor) for tensor in parts}
        self._histories[memory_key(call.results[0])] = _treatment(call).union(*histories)

        groups = set(map(samples_of_part, labels))
        if name == "add" and len(groups) > 1 and call["alpha"] == 1 and all(each.numel() == 1 for each in parts):
            return _add(call, labels) if len(histories) == 1 else unfollowed(UNLIKE)
        if isinstance(label, Total):
            return dataclasses.replace(label, part=groups.pop()) if len(groups) == 1 else unfollowed(REGROUPED)
        if isinstance(label, Mixed) or is_chunk(label) or not any(map(is_chunk, labels)):
            return label
        if name == "cat":
            return label if len(histories) == 1 else unfollowed(UNLIKE)
        return unfollowed(REGROUPED)

    def _history(self, call: Call, tensor: torch.Tensor) -> frozenset[Any]:
        memory = call.labels.of_memory(tensor)
        start = tensor.storage_offset() * tensor.element_size()
        if isinstance(memory, Rows) and not is_chunk(memory):  # it is a view of the whole batch
            return frozenset([(memory_key(tensor), start % memory.run)])
        return self._histories.get(memory_key(tensor), frozenset())


def samples_of_part(label: Label) -> tuple[int, ...]:
    """Returns the samples of a tensor if they were chosen by their position in the batch, and otherwise nothing."""
    if isinstance(label, Total):
        return label.part
    if isinstance(label, Single) and not label.is_selection:
        return (label.sample,)
    return label.owners if isinstance(label, Rows) and is_chunk(label) else ()


def _add(call: Call, labels: list[Label]) -> Label:
    samples = tuple(sorted(samples_of_part(labels[0]) + samples_of_part(labels[1])))
    first, second = (label.divisions if isinstance(label, Total) else SUM for label in labels)
    return Total(first & second, script_line(), part=() if samples == call.labels.batch.owners else samples)


def _treatment(call: Call) -> frozenset[Any]:
    """Returns the place of a call in the script, and its weights and numbers."""
    found: set[Any] = set(call.numbers())
    for tensor in call.tensors:
        if call.label(tensor) is not None:
            continue
        if tensor.requires_grad:
            leaves = [node.variable for node in nodes_below(tensor.grad_fn) if hasattr(node, "variable")]
            found.update(map(id, leaves or [tensor]))
        elif tensor.numel() == 1 and tensor is not call["offsets"]:
            found.add(tensor.item())

    # A sum of parts starts with 0, and whether torch must copy a part depends on its size.
    # The rules give the result of zeros_like no label if the part is a single sample.
    if call.operation.name in ("add", "clone", "zeros_like", "ones_like") and found <= {0}:
        return frozenset()
    place = tuple((id(frame.f_code), _position(frame)) for frame in script_frames())
    return frozenset((place, each) for each in (call.function, *found))


def _position(frame: Any) -> Any:
    """Returns where the running expression is in the source. f_lasti may change when Python optimises a call."""
    if not hasattr(frame.f_code, "co_positions"):
        return frame.f_lasti
    return _positions(frame.f_code)[frame.f_lasti // 2]


@functools.lru_cache(maxsize=256)
def _positions(code: Any) -> list[Any]:
    return list(code.co_positions())
