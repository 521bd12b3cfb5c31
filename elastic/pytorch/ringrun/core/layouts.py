"""How the tensors of a state lie in memory: the order of their elements, and which are views of others.

The bytes of a state have only values, so that they are equal on all peers. But a fused optimizer ignores strides, a sum
rounds by them, and a write to a tensor must reach its views. So the layouts travel in the annex.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TypedDict

import torch

from .aliases import extent

Named = dict[str, torch.Tensor]


class Layout(TypedDict, total=False):
    """A tensor that is not contiguous, or lies within another.

    Attributes:
        base: The name of that other tensor.
        offset: The elements between their beginnings.
    """

    shape: list[int]
    strides: list[int]
    base: str
    offset: int


def describe(tensors: Named) -> dict[str, Layout]:
    """Returns the layouts by name. Of several tensors with the same memory, the first is the base."""
    extents = {name: extent(tensor) for name, tensor in tensors.items() if tensor.numel()}
    layouts = {}
    bases: dict[tuple[torch.device, torch.dtype], str] = {}  # the last of each kind

    for name in sorted(extents, key=lambda name: (extents[name].start, -extents[name].stop)):
        tensor = tensors[name]
        kind = tensor.device, tensor.dtype
        base = bases.get(kind)
        if base is not None and extents[name].stop <= extents[base].stop:
            offset = (extents[name].start - extents[base].start) // tensor.element_size()
            layouts[name] = Layout(shape=list(tensor.shape), strides=list(tensor.stride()), base=base, offset=offset)
            continue

        if has_strides(tensor, dense_strides(tensor)):
            bases[kind] = name
        if not tensor.is_contiguous():
            layouts[name] = Layout(shape=list(tensor.shape), strides=dense_strides(tensor))
    return layouts


def untie(tensors: Named, layouts: dict[str, Layout], names: Iterable[str]) -> None:
    """Gives memory of their own to those named views that the layouts lack. Loading them would overwrite their bases."""
    present = describe(tensors)
    for name in names:
        if "base" in present.get(name, {}) and present[name] != layouts.get(name):
            tensors[name].data = tensors[name].detach().clone()


def restore(tensors: Named, layouts: dict[str, Layout]) -> None:
    """Gives the layouts to tensors that have their values already. One that has its layout stays where it is."""
    views = []
    for name, tensor in tensors.items():
        layout = layouts.get(name)
        if layout is None:
            if not tensor.is_contiguous():
                reorder(tensor, torch.empty(tensor.shape, device="meta").stride())
        elif layout["shape"] != list(tensor.shape):  # a cache of this process
            continue
        elif "base" not in layout:
            reorder(tensor, layout["strides"])
        elif layout["base"] in tensors:
            views.append((tensor, tensors[layout["base"]], layout))

    for tensor, base, layout in views:
        _tie(tensor, base, layout)


def reorder(tensor: torch.Tensor, strides: Sequence[int]) -> None:
    """Moves a tensor into new memory with these dense strides, unless its elements are in that order."""
    if not has_strides(tensor, strides) and not has_strides(torch.empty_like(tensor, device="meta"), strides):
        tensor.data = tensor.new_empty_strided(tensor.shape, strides).copy_(tensor.detach())


def dense_strides(tensor: torch.Tensor) -> list[int]:
    """Returns the strides of a copy that keeps the order of the elements, and has no gaps."""
    return list((tensor if tensor.is_contiguous() else torch.empty_like(tensor, device="meta")).stride())


def has_strides(tensor: torch.Tensor, strides: Sequence[int]) -> bool:
    """Returns whether a tensor has these strides in all dimensions with several elements."""
    return all(length < 2 or own == other for length, own, other in zip(tensor.shape, tensor.stride(), strides))


def _tie(tensor: torch.Tensor, base: torch.Tensor, layout: Layout) -> None:
    offset, strides = layout["offset"], layout["strides"]
    last = offset + sum((length - 1) * stride for length, stride in zip(tensor.shape, strides))
    if (tensor.device, tensor.dtype) != (base.device, base.dtype) or last * base.element_size() >= len(extent(base)):
        return

    view = base.detach().as_strided(tensor.shape, strides, base.storage_offset() + offset)
    if view.data_ptr() != tensor.data_ptr() or not has_strides(tensor, strides):
        tensor.data = view
