"""Joins the records of a batch's parts into that of the whole batch.

A probe shows for each number in a record by which rules it follows from the parts. An accuracy of 0 fits all rules, so
several may remain. If they disagree later, there is no record.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any

import torch

from ...core import devices, serial
from . import values
from .records import Record

IGNORED_LABEL = -100
AGREEMENT = 1e-3  # among the remaining rules. A probe cannot tell them apart for a value that hardly varies

Rules = list[list[str]]  # for each number, the best first


@dataclasses.dataclass
class Part:
    """Some rows of a batch that a peer has computed.

    Attributes:
        batch: The number of that batch in its update.
        weight: That of its loss in the loss of the batch.
        counts: Its rows and its labels, over which the step may have taken means.
    """

    batch: int
    rows: range
    loss: float
    record: Record
    counts: dict[str, int]
    weight: float = 1.0


def counts_of(batch: Any, rows: range) -> dict[str, int]:
    """Returns the counts of a Part."""
    labels: Any = batch.get("labels") if isinstance(batch, Mapping) else None
    if not serial.is_tensor(labels) or labels.dim() < 2:
        return {"rows": len(rows)}
    counted = labels[rows.start : rows.stop] != IGNORED_LABEL
    return {"shifted labels": int(counted[:, 1:].sum()), "labels": int(counted.sum()), "rows": len(rows)}


def shape_of(record: Record) -> str:
    """Returns a text that is equal for records that differ only in their numbers."""
    return repr(values.map_leaves(record, lambda leaf: 0 if _is_number(leaf) else leaf))


def fitting_rules(whole: Part, parts: list[Part], tolerance: float) -> Rules | None:
    """Returns the rules that give the record of a whole batch."""
    if whole.record is None or any(shape_of(part.record) != shape_of(whole.record) for part in parts):
        return None

    found = []
    for wanted, *numbers in _columns([whole, *parts]):
        results = _results(numbers, parts)
        rules = [rule for rule, result in results.items() if _is_close(result, wanted, tolerance)]
        is_loss = "loss" in rules and _is_close(whole.loss, wanted, 0)
        found.append(["loss"] if is_loss else rules)
    return found


def merge(parts: list[Part], known: dict[str, Rules], tolerance: float) -> Record:
    """Returns the record of the whole batch, if the rules for its shape determine it."""
    first = parts[0].record
    if len(parts) == 1:
        return first
    shape = shape_of(first)
    if shape not in known or any(shape_of(part.record) != shape for part in parts):
        return None

    merged = [_join(numbers, rules, parts, tolerance) for numbers, rules in zip(_columns(parts), known[shape])]
    if any(number is None for number in merged):
        return None

    remaining = iter(merged)
    record: Record = values.map_leaves(first, lambda leaf: next(remaining) if _is_number(leaf) else leaf)
    return record


def name_unmerged(parts: list[Part], known: dict[str, Rules], tolerance: float) -> str:
    """Names the value for which merge has found no record, for a note. All parts must have records."""
    shapes = {shape_of(part.record) for part in parts}
    rules = known.get(shapes.pop(), []) if len(shapes) == 1 else []
    for name, numbers, fitting in zip(_names_of_numbers(parts[0].record or {}), _columns(parts), rules):
        if _join(numbers, fitting, parts, tolerance) is None:
            return name
    return "what a step logs or returns"


def _join(numbers: list[Any], rules: list[str], parts: list[Part], tolerance: float) -> Any:
    """Returns one number of the whole batch, or None if the rules do not determine it."""
    results = _results(numbers, parts)
    if not rules or not results.keys() >= set(rules):
        return None
    best = results[rules[0]]
    if not all(_is_close(results[rule], best, max(tolerance, AGREEMENT)) for rule in rules):
        return None
    return _like(best, numbers[0])


def _names_of_numbers(record: dict[str, Any]) -> list[str]:
    """Returns a name for each number of a record, in their order."""
    named = [("what the step returns", record["result"])]
    for method, arguments, options in record["calls"]:
        first = arguments[0] if arguments else options.get("name")
        if not method.startswith("logger "):
            named.append((f"an argument of {method}", [arguments, options]))
        elif isinstance(first, Mapping):
            named += [(f"the logged value {key!r}", value) for key, value in first.items()]
            named.append(("the step of a log", [arguments[1:], options]))
        else:
            named.append((f"the logged value {first!r}", [arguments, options]))
    named += [(f"what the step appends to {path[-1]}", items) for path, items in record["appended"].items()]

    names = []
    for name, value in named:
        names += [name] * sum(map(_is_number, values.leaves(value)))
    return names


def _columns(parts: list[Part]) -> list[Any]:
    return list(zip(*(filter(_is_number, values.leaves(part.record)) for part in parts)))


def _results(numbers: list[Any], parts: list[Part]) -> dict[str, torch.Tensor]:
    """Returns what each rule that applies makes of one number of the parts."""
    tensors = list(map(_as_tensor, numbers))
    first = tensors[0]
    results = {}
    if first.dim() and all(each.dim() and each.shape[1:] == first.shape[1:] for each in tensors):
        results["concatenation"] = torch.cat(tensors)
    if any(each.shape != first.shape for each in tensors):
        return results

    stacked = torch.stack(tensors, -1)
    if all(torch.equal(each, first) for each in tensors):
        results["same"] = first
    results["sum"] = stacked.sum(-1)
    if not first.is_floating_point():
        return results

    results["loss"] = (stacked * stacked.new_tensor([part.weight for part in parts])).sum(-1)
    for name in parts[0].counts:
        counts = stacked.new_tensor([part.counts[name] for part in parts])
        results[f"mean over {name}"] = (stacked * counts).sum(-1) / counts.sum()
    return results


def _is_number(leaf: Any) -> bool:
    return type(leaf) in (int, float) or serial.is_tensor(leaf) or serial.is_numpy(leaf)


def _as_tensor(number: Any) -> torch.Tensor:
    tensor = torch.as_tensor(number, dtype=torch.float64 if type(number) is float else None, device="cpu")
    return tensor.double() if tensor.is_floating_point() else tensor


def _like(result: torch.Tensor, example: Any) -> Any:
    if torch.is_tensor(example):
        return devices.convert_like(result, example)
    return result.numpy().astype(example.dtype)[()] if serial.is_numpy(example) else result.item()


def _is_close(first: Any, second: Any, tolerance: float) -> bool:
    a, b = _as_tensor(first), _as_tensor(second)
    if a.shape != b.shape:
        return False
    if not (a.is_floating_point() and b.is_floating_point()):
        return bool((a == b).all())
    return bool((a - b).norm() <= tolerance * b.norm())
