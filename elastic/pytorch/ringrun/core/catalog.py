"""Where a checkpoint has each tensor of the model's state_dict, so that ringrun model can export it; see catalog.go."""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from typing import Any, TypedDict

import torch

from .buffers import Buffers
from .model import Entry, Model


class View(TypedDict, total=False):
    """An elastic.CatalogView."""

    value: int
    type: str
    offset: int
    strides: list[int]
    may_be_blank: bool


class Item(TypedDict, total=False):
    """An elastic.CatalogEntry."""

    name: str
    type: str
    shape: list[int]
    view: View
    watched: int
    omitted: str


def describe(model: Model, buffers: Buffers) -> list[Item]:
    """Returns the catalog of a model that has just moved into the shared memory."""
    numbers = {each.entry: number for number, each in enumerate(buffers.watched)}
    stored: dict[Hashable, Item] = {}
    for entry, view in _views(model):
        item = _item(entry.name, entry.tensor)
        if view is not None:
            item["view"] = view
            view["may_be_blank"] = entry in model.withheld
        if entry in numbers:
            item["watched"] = numbers[entry]
        stored[_identity(entry.name, entry.tensor)] = item

    try:
        return _match(_state_dict(model), stored)
    except Exception as error:  # state_dict runs the script's own code, which training does not need
        reason = f"it has raised {type(error).__name__}, so these are the parameters and buffers under their first names"
        return [*stored.values(), Item(name="state_dict()", omitted=reason)]


def _views(model: Model) -> Iterator[tuple[Entry, View | None]]:
    """Yields the place of each parameter and buffer among the values of the state; see newModel in model.go."""
    placed = model.placed()
    for number, (entry, shared) in enumerate(placed):
        yield entry, View(value=number, type=_type_of(shared), strides=list(shared.stride()))

    offset = 0
    for entry in model.vectors:
        yield entry, View(value=len(placed), type="float64", offset=offset)
        offset += entry.tensor.numel()

    for entry in model.empty:
        yield entry, None


def _state_dict(model: Model) -> dict[str, Any]:
    found = {}
    for number, module in enumerate(model.models):
        prefix = f"{number}." if len(model.models) > 1 else ""
        for name, value in module.state_dict().items():
            found[prefix + name] = value
    return found


def _match(state_dict: dict[str, Any], stored: dict[Hashable, Item]) -> list[Item]:
    """Returns an item for each name. Memory identifies a tensor, since weights may be tied and hooks may rename them."""
    items = []
    unused = dict(stored)
    for name, value in state_dict.items():
        key = _identity(name, value)
        unused.pop(key, None)
        if key in stored:
            item = stored[key].copy()
            item["name"] = name
        elif isinstance(value, torch.Tensor) and not value.numel():
            item = _item(name, value)
        else:
            item = Item(name=name, omitted="it is neither a parameter nor a buffer, so only the script can compute it")
        items.append(item)

    for item in unused.values():
        items.append(Item(name=item["name"], omitted="it is not in the model's state_dict; -stored shows it"))
    return items


def _identity(name: str, value: Any) -> Hashable:
    """Returns a key that is equal for a tensor and its detached alias. A value without memory has only its name."""
    if not isinstance(value, torch.Tensor) or value.layout != torch.strided or not value.numel() or not value.data_ptr():
        return name
    return value.device, value.data_ptr(), value.dtype, value.shape, value.stride()


def _item(name: str, tensor: torch.Tensor) -> Item:
    return Item(name=name, type=_type_of(tensor), shape=list(tensor.shape))


def _type_of(tensor: torch.Tensor) -> str:
    return str(tensor.dtype)[len("torch.") :]
