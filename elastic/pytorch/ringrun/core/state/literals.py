"""Tells a value that somebody has written into a script from one that differs in every start.

A resumed script may begin with another patience, and also with another time, process ID or random number. Only the former is
a changed setting. People write few digits, while clocks and generators give many.
"""

from __future__ import annotations

import math
import time
from typing import Any, TypedDict

import torch

from .. import serial
from . import outlines
from .storable import SCALARS

DIGITS = 5
MOST_WRITTEN = 1000  # elements of a tensor
HOUR = 3600.0

CLOCKS = (time.time, time.monotonic, time.perf_counter)


class Sketch(TypedDict):
    """What is stored of a tensor or an array in order to compare it with that of another start."""

    shape: list[int]
    summary: list[float]
    is_written: bool


def is_written(value: Any) -> bool:
    """Returns whether a plain value, a list of them or a Sketch is too simple to come from a clock or a generator."""
    if isinstance(value, dict):
        return bool(value.get("is_written"))
    if isinstance(value, list):
        return all(map(is_written, value))
    if isinstance(value, str):
        return not any(map(str.isdigit, value))
    if value is None or (isinstance(value, int) and abs(value) < 10**6):
        return True
    if isinstance(value, float) and not math.isfinite(value):
        return True

    # The tolerance is that of 32 bits. Within it, the time of day has few digits now and then.
    return not is_time(value, CLOCKS[:1]) and math.isclose(float(f"{value:.{DIGITS}g}"), value, rel_tol=1e-7)


def is_time(value: Any, clocks: Any = CLOCKS) -> bool:
    """Returns whether a number may be a recent reading of a clock, in seconds or in nanoseconds."""
    if type(value) not in (int, float):
        return False
    return any(abs(value / unit - clock()) < HOUR for clock in clocks for unit in (1, 10**9))


class Timers:
    """Recognises the variables that hold the time of the last event in this process."""

    def __init__(self) -> None:
        self._readings = [clock() for clock in CLOCKS]

    def is_timer(self, first: Any, present: Any) -> bool:
        """Returns whether two values are readings of one clock, from before this object was made and from afterwards."""
        if type(first) is not float or type(present) is not float or is_written(first):
            return False
        return any(then - HOUR <= first <= then <= present <= clock() for clock, then in zip(CLOCKS, self._readings))


def sketch(value: Any) -> Any:
    """Returns a plain value itself, a Sketch for a tensor or an array, and None for anything else."""
    if type(value) in SCALARS:
        return value
    if not serial.is_tensor(value) and not serial.is_numpy(value):
        return None
    if not value.shape:
        number = value.item()
        return number if type(number) in SCALARS else None

    shape = list(value.shape)
    if serial.is_numpy(value):
        sample = torch.from_numpy(value.flat[:: value.size // outlines.SAMPLED | 1].astype("float64"))
    else:
        sample = outlines.sample(value).cpu()

    # Random integers, masks and signs have few digits too.
    elements = sample.tolist() if sample.is_floating_point() and math.prod(shape) <= MOST_WRITTEN else []
    is_simple = all(map(is_written, elements)) and any(abs(each) not in (0, 1) for each in elements)
    is_float = serial.is_tensor(value) or value.dtype.kind == "f"
    return Sketch(shape=shape, summary=outlines.summary_of(sample), is_written=is_simple and is_float)


def are_same(a: Any, b: Any) -> bool:
    """Returns whether two results of sketch are equal apart from rounding."""
    if isinstance(a, dict) and isinstance(b, dict):
        return bool(a["shape"] == b["shape"] and outlines.are_close(a["summary"], b["summary"]))
    return outlines.are_close(a, b)
