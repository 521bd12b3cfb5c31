"""Tells a setting that the user has changed from a value that differs in every start, such as a time or a random tensor.

Nothing records where a value came from, so its form decides: people write round numbers and plain words.
"""

from __future__ import annotations

import itertools
import math
import re
from typing import Any, TypedDict

import torch

from .. import fingerprints
from . import outlines

MOST_ELEMENTS = 16  # of a vector or a list that are stored
MOST_SUMMED = 1 << 20  # elements of a vector that count in its sum; of other tensors a sample does


class Summary(TypedDict):
    """A tensor. Only a number or a vector of floats has its first elements here."""

    size: int
    sum: list[float]
    elements: list[float]


def summary_of(tensor: torch.Tensor) -> Summary:
    """Returns what is stored of a tensor."""
    if tensor.dim() > 1 or not tensor.is_floating_point():
        return Summary(size=tensor.numel(), sum=outlines.summary_of(tensor), elements=[])

    vector = tensor.detach().reshape(-1)[:MOST_SUMMED].cpu()
    elements = [float(f"{x:.7g}") for x in vector[:MOST_ELEMENTS].tolist()]  # in 32 bits, 0.1 is not round
    return Summary(size=tensor.numel(), sum=fingerprints.summary(vector), elements=elements)


def are_alike(a: Any, b: Any) -> bool:
    """Returns whether two plain values, lists of them or Summaries are equal apart from rounding."""
    if isinstance(a, dict) and isinstance(b, dict):
        return bool(a["size"] == b["size"] and outlines.are_close(a["sum"], b["sum"]))
    if isinstance(a, list) and isinstance(b, list):
        return len(a) == len(b) and all(map(are_alike, a, b))
    if isinstance(a, float) and isinstance(b, float):  # a tolerance for computed values would hide 0.99999 for 0.999999
        return math.isclose(a, b, rel_tol=1e-9) or (math.isnan(a) and math.isnan(b))
    return bool(a == b or not (a or b))  # some defaults of torch have changed from False to None


def is_deliberate(own: Any, old: Any, has_same_draws: bool, is_buffer: bool) -> bool:
    """Returns whether the difference between two values is unlikely to come from the clock, the host or chance."""
    if isinstance(own, dict) and isinstance(old, dict):
        if has_same_draws:
            return True
        own, old = own["elements"], old["elements"]
        if not own or not old:
            return False
        if is_buffer and _are_weighted_alike(own, old):
            return True
    return _is_written(own) or _is_written(old)


def _is_written(value: Any) -> bool:
    if isinstance(value, list):
        return all(map(_is_written, value))
    if isinstance(value, str):  # paths and the names of runs have digits or separators
        return re.fullmatch(r"[A-Za-z_]*", value) is not None
    if isinstance(value, int):
        return abs(value) < 100_000 or len(str(abs(value)).rstrip("0")) <= 4
    if isinstance(value, float):
        return math.isclose(value, float(f"{value:.4g}"), rel_tol=1e-14) or (value.is_integer() and _is_written(int(value)))
    return True


def _are_weighted_alike(first: list[float], second: list[float]) -> bool:
    """Returns whether two vectors are positive and in the same order, as class weights from two formulas are."""
    pairs = itertools.combinations(zip(first, second), 2)
    return min(first + second) > 0 and all((a - b) * (c - d) >= 0 for (a, c), (b, d) in pairs)
