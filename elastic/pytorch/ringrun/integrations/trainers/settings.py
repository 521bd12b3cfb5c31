"""Compares the arguments and hyperparameters of the workers, before the first update in which each takes part.

Every worker runs the script up to its training by itself, and may choose other values, as in a search without a seed. Only
live peers are compared, so a resumed run may have other settings than its checkpoint.
"""

from __future__ import annotations

import argparse
import dataclasses
import enum
import math
import numbers
import platform
import re
import zlib
from collections.abc import Mapping
from typing import Any, Callable

import torch

from ...core import devices, serial
from ...core.division.steady import WatchingPrecision
from ...core.replica.peer_session import PeerSession
from .values import dumps, leaves

SAME_VALUES = "give all workers the same options, and seed any search or other random choice, since each makes its own"

DEPTH = 6
MOST_ITEMS = 1000  # a larger container holds data, and is not compared
MOST_NAMED = 5  # differences in one message
TOLERANCE = 1e-5  # for a number that two hosts have computed

# Values with such names are neither sent nor printed.
SECRET = re.compile(r"(token|key|secret|password)$", re.IGNORECASE)

# Numbers with such names describe the host, and not the training.
OF_HOST = re.compile(r"(workers|threads|num_proc|pin_memory|prefetch_factor|local_rank)$")

Values = dict[str, Any]  # numbers, texts and None, by their paths


class Settings:
    """The settings of one worker. The arguments may be nested.

    Attributes:
        binding: The values that are known to change the training. A worker with others is refused.
        others: The values that may rightly differ, such as a name with the time. They are named in a note, and a worker
            is refused only if it also computes another loss. If the losses cannot be compared, all numbers are binding.
        initial: The values that go into the optimizer's state. They are binding only before the first update, since a
            later peer takes that state from the run.
    """

    def __init__(self, binding: Mapping[str, Any], others: Mapping[str, Any], initial: Values | None = None) -> None:
        self.binding = flatten(binding)
        self.others = flatten(others)
        self.initial = flatten(initial or {})


@dataclasses.dataclass
class Sample:
    """The loss of one batch. Peers with equal conditions have the same data and random numbers, and round alike."""

    conditions: str
    loss: float


def take_sample(batch: Any, compute: Callable[[], float]) -> Sample | None:
    """Returns the loss that compute gives for a batch, or None if another peer could rightly get a different one."""
    if devices.in_use:  # an accelerator's random numbers depend on its model
        return None
    try:
        with WatchingPrecision() as mode:
            loss = compute()
    except Exception:  # some operations refuse such a mode; if the step itself fails, the update reports that
        return None

    # A step may have a random generator of its own.
    if mode.is_coarse or not math.isclose(loss, compute(), rel_tol=TOLERANCE / 10):
        return None

    # So may a data set, whose augmentation then differs between the peers.
    tensors = [leaf for leaf in leaves(batch) if serial.is_tensor(leaf)]
    return Sample(f"{torch.__version__} {platform.machine()} {zlib.crc32(dumps(tensors))}", loss)


def compare(
    session: PeerSession, own: Settings, sample: Callable[[], Sample | None], tell: Callable[[str, str], None]
) -> bool:
    """Returns whether all peers stay. They all call it in the same attempt. tell gets a note and its topic.

    Raises:
        Error: If this peer has to leave.
    """
    mine = own.binding if session.progress.steps else {**own.initial, **own.binding}
    everybody = session.jobs.exchange("settings", (mine, own.initial, own.others))
    if everybody is None:
        return False
    binding, initial, others = map(list, zip(*everybody))
    if session.dismiss(binding, _other_binding):
        return False

    for values in initial:
        if text := describe(values, initial[0]):
            tell(f"the workers differ: {text}. All of them keep the optimizer's settings that the run has", "")

    unlike = [values for values in others if differing(values, others[0])]
    if not unlike:
        return True

    taken = sample()
    samples = session.jobs.exchange("loss", taken and vars(taken))
    if samples is None:
        return False
    if session.dismiss([(fields and Sample(**fields), values) for fields, values in zip(samples, others)], _other_loss):
        return False

    for values in unlike:
        text = f"the workers differ: {describe(values, others[0])}. If training depends on that, the run mixes these values"
        tell(f"{text}: {SAME_VALUES}", " ".join(differing(values, others[0])))
    return True


def flatten(nested: Mapping[Any, Any], prefix: str = "", depth: int = DEPTH) -> Values:
    """Returns the plain values within mappings, sequences and records. Any other object is left out."""
    found: Values = {}
    for key, value in _items(nested):
        path = f"{prefix}{key}"
        if SECRET.search(path):
            continue
        if isinstance(value, enum.Enum):
            value = value.value

        if value is None or isinstance(value, bool):
            found[path] = value
        elif isinstance(value, str):
            found[path] = str(value)
        elif isinstance(value, numbers.Real):
            found[path] = int(value) if isinstance(value, numbers.Integral) else float(value)
        elif depth:
            found.update(flatten(_contents(value), f"{path}.", depth - 1))
    return found


def differing(first: Values, second: Values) -> list[str]:
    """Returns the paths with different values. A path that one side lacks may come from another version of a library."""
    return [path for path in first if path in second and not _are_alike(first[path], second[path])]


def describe(first: Values, second: Values) -> str:
    """Returns how the first values differ from the second, or nothing."""
    paths = differing(first, second)
    texts = [f"{path} is {first[path]!r:.80} instead of {second[path]!r:.80}" for path in paths[:MOST_NAMED]]
    if len(paths) > MOST_NAMED:
        texts.append(f"and {len(paths) - MOST_NAMED} more")
    return ", ".join(texts)


def _other_binding(first: Values, second: Values) -> str:
    text = describe(first, second)
    return text and f"the workers differ ({text}): {SAME_VALUES}"


def _other_loss(first: tuple[Sample | None, Values], second: tuple[Sample | None, Values]) -> str:
    (ours, our_values), (theirs, their_values) = first, second
    if ours is None or theirs is None or ours.conditions != theirs.conditions:
        return _other_numbers(our_values, their_values)
    if math.isclose(ours.loss, theirs.loss, rel_tol=10 * TOLERANCE, abs_tol=TOLERANCE):
        return ""
    text = describe(our_values, their_values)
    return text and f"the workers compute different losses for the same batch ({text}): {SAME_VALUES}"


def _other_numbers(first: Values, second: Values) -> str:
    """Stands for _other_loss where no loss can show that a difference is harmless. Texts are mostly names and paths."""
    paths = [path for path in differing(first, second) if not OF_HOST.search(path)]
    unequal = {path: first[path] for path in paths if not isinstance(first[path], str) and not isinstance(second[path], str)}
    return _other_binding(unequal, second)


def _items(mapping: Mapping[Any, Any]) -> list[tuple[Any, Any]]:
    found = []
    for key in mapping if len(mapping) <= MOST_ITEMS else ():
        try:
            found.append((key, mapping[key]))
        except Exception:  # a configuration such as OmegaConf's raises for a value that is missing
            continue
    return found


def _contents(value: Any) -> Mapping[Any, Any]:
    if isinstance(value, Mapping):
        return value
    if isinstance(value, argparse.Namespace) or dataclasses.is_dataclass(type(value)):
        return getattr(value, "__dict__", {})
    if isinstance(value, (list, tuple)) and len(value) <= MOST_ITEMS:
        return {"length": len(value), **dict(enumerate(value))}
    return {}


def _are_alike(first: Any, second: Any) -> bool:
    if isinstance(first, float) and isinstance(second, float):
        return math.isclose(first, second, rel_tol=TOLERANCE) or (math.isnan(first) and math.isnan(second))
    return bool(first == second)
