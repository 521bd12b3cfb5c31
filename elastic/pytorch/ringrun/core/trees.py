"""Values in nested tuples, lists and mappings, such as the tensors of a collated batch."""

from __future__ import annotations

import copy
from collections.abc import Iterable, MutableMapping
from typing import Any, Callable

import torch

PLAIN = (int, float, str, type(None), torch.Tensor)  # the usual values, for which the test for a mapping would be slow


def leaves_of(tree: Any) -> list[Any]:
    """Returns the values that are not such containers."""
    if isinstance(tree, PLAIN):
        return [tree]
    if isinstance(tree, MutableMapping):
        tree = list(tree.values())
    if not isinstance(tree, (tuple, list)):
        return [tree]
    return [leaf for item in tree for leaf in leaves_of(item)]


def with_leaves(tree: Any, leaves: Iterable[Any]) -> Any:
    """Returns a copy of the containers with other values, in the order of leaves_of."""
    remaining = iter(leaves)
    return map_leaves(lambda _: next(remaining), tree)


def map_leaves(function: Callable[[Any], Any], tree: Any) -> Any:
    """Returns a copy of the containers with the result of a function for each value."""
    if isinstance(tree, PLAIN):
        return function(tree)
    if isinstance(tree, MutableMapping):
        result = copy.copy(tree)
        result.update({key: map_leaves(function, item) for key, item in tree.items()})
        return result
    if not isinstance(tree, (tuple, list)):
        return function(tree)

    items = [map_leaves(function, item) for item in tree]
    return type(tree)(*items) if hasattr(tree, "_fields") else type(tree)(items)
