"""Compares parts of the declared state whose digests differ, value by value.

That names the difference. It also lets peers with different versions of torch train together: their optimizers and
schedulers have other sets of options, and they round differently.
"""

from __future__ import annotations

import collections
import math
from typing import Any, Callable, TypedDict

import torch

from .. import fingerprints, serial
from .storable import SCALARS

SAMPLED = 4096  # elements of a tensor that are compared
TOLERANCE = 1e-5  # for a number that two versions of torch have computed


class Outline(TypedDict):
    """One part of the declared state of one peer.

    Attributes:
        digest: The hash of the part; None if its values may differ by rounding on any two peers.
        version: That of torch.
        has_options: Whether the part is an optimizer or a scheduler, whose keys depend on the version of torch.
        values: The plain values in the part, and a fingerprints.summary of each tensor, by their paths.
    """

    digest: int | None
    version: str
    has_options: bool
    values: dict[str, Any]


def outline_of(content: Any, digest: int, has_options: bool) -> Outline:
    """Returns the outline of a part with this content."""
    values: dict[str, Any] = {}
    _collect(content, "", values, fingerprints.summary)
    return Outline(digest=digest, version=str(torch.__version__), has_options=has_options, values=values)


def rough_outline_of(content: Any) -> Outline:
    """Returns an outline that allows for rounding. It is for buffers, which peers compute on different processors."""
    values: dict[str, Any] = {}
    _collect(content, "", values, summary_of)
    return Outline(digest=None, version=str(torch.__version__), has_options=False, values=values)


def difference(first: Outline | None, second: Outline | None) -> str | None:
    """Returns None if two outlines are alike, and otherwise a plain value that differs, if there is one."""
    if first is None or second is None:
        return None if first is second else ""
    is_rough = first["digest"] is None
    if first["digest"] == second["digest"] and not is_rough:
        return None

    ours, theirs = first["values"], second["values"]
    for path in sorted(ours.keys() & theirs.keys()):
        a, b = ours[path], theirs[path]
        is_switched_off = first["has_options"] and not a and not b  # some defaults have changed from False to None
        if is_switched_off or are_close(a, b):
            continue
        if isinstance(a, list) or isinstance(b, list):
            return f"see {path}" if is_rough else ""
        return f"{path or 'it'} is {a!r:.40} instead of {b!r:.40}"

    # A peer keeps the options that it has loaded from another version, so these may differ within one version too.
    if ours.keys() != theirs.keys():
        return None if first["has_options"] else ""
    return None if is_rough or first["version"] != second["version"] else ""


def sample(tensor: torch.Tensor) -> torch.Tensor:
    """Returns the elements of a tensor that are compared."""
    return tensor.detach().reshape(-1)[:: tensor.numel() // SAMPLED | 1].contiguous()


def summary_of(tensor: torch.Tensor) -> list[float]:
    """Returns a fingerprints.summary of a tensor's sample, which allows only for the rounding of its type."""
    number, margin = fingerprints.summary(sample(tensor))
    if tensor.is_floating_point():
        margin *= max(TOLERANCE, 2 * torch.finfo(tensor.dtype).eps) / fingerprints.TOLERANCE
    return [number, margin]


def are_close(a: Any, b: Any) -> bool:
    """Returns whether two plain values, or two summaries, are equal apart from rounding."""
    if isinstance(a, list) and isinstance(b, list):
        return bool(abs(a[0] - b[0]) <= max(a[1], b[1]))
    if isinstance(a, float) and isinstance(b, float):
        return math.isclose(a, b, rel_tol=TOLERANCE) or (math.isnan(a) and math.isnan(b))
    return bool(a == b)


def _collect(value: Any, path: str, values: dict[str, Any], summary: Callable[[torch.Tensor], list[float]]) -> None:
    if type(value) in SCALARS:
        values[path] = value
    elif serial.is_tensor(value):
        values[path] = summary(sample(value))
    elif serial.is_numpy(value):
        elements = value.reshape(-1)[:: value.size // SAMPLED | 1]
        values[path] = summary(torch.from_numpy(elements.astype("float64")))
    elif isinstance(value, dict):
        for key, item in value.items():
            _collect(item, f"{path}[{key!r}]", values, summary)
    elif isinstance(value, (list, tuple, collections.deque)):
        for i, item in enumerate(value):
            _collect(item, f"{path}[{i}]", values, summary)
    elif isinstance(value, (set, frozenset)):
        values[path] = ", ".join(sorted(map(repr, value)))
    elif isinstance(value, (range, bytes)):
        values[path] = repr(value)
    else:  # of a function or a sparse tensor only the presence counts
        values[path] = None
