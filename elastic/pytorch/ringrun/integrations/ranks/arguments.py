"""Reads the arguments of a ProcessGroup's collectives as torch's bindings do, which a subclass in Python hides.

Each collective has a full form, which torch itself calls, and some have a short form for one tensor:

    group.reduce([tensor], opts)
    group.reduce(tensor, root, op, timeout)
"""

from __future__ import annotations

import dataclasses
import datetime
from typing import Any

import torch

from ...core.errors import script_line

_BLOCKS = ("output_tensors", "input_tensors", "opts")
_SPLITS = ("output", "input", "output_split_sizes", "input_split_sizes")

FULL_FORMS = {
    "all_gather_single": ("output", "input", "opts"),
    "all_gather_single_coalesced": ("outputs", "inputs", "opts"),
    "all_to_all_single": (*_SPLITS, "opts"),
    "allgather": _BLOCKS,
    "allgather_coalesced": ("output_lists", "input_list", "opts"),
    "allreduce": ("tensors", "opts"),
    "allreduce_coalesced": ("tensors", "opts"),
    "alltoall": _BLOCKS,
    "barrier": ("opts",),
    "broadcast": ("tensors", "opts"),
    "gather": _BLOCKS,
    "gather_single": ("output", "input", "opts"),
    "recv": ("tensors", "srcRank", "tag"),
    "recv_anysource": ("tensors", "tag"),
    "reduce": ("tensors", "opts"),
    "reduce_scatter": _BLOCKS,
    "reduce_scatter_single": ("outputTensor", "inputTensor", "opts"),
    "reduce_scatter_single_coalesced": ("outputs", "inputs", "opts"),
    "scatter": _BLOCKS,
    "send": ("tensors", "dstRank", "tag"),
}

# The forms with other names, including those of a Backend and of torch 1.13.
OTHER_FORMS: dict[str, list[tuple[str, ...]]] = {
    "all_to_all_single": [(*_SPLITS, "timeout"), ("output_tensor", "input_tensor", *_SPLITS[2:], "opts")],
    "allgather": [("output_tensors", "input_tensor", "timeout")],
    "allreduce": [("tensor", "op", "timeout"), ("tensors", "op", "timeout")],
    "alltoall": [("output", "input"), ("output_tensor", "input_tensor", "opts")],
    "barrier": [("timeout",)],
    "broadcast": [("tensor", "root", "timeout")],
    "gather": [("output_tensors", "input_tensor", "root", "timeout")],
    "reduce": [("tensor", "root", "op", "timeout")],
    "reduce_scatter": [("output", "input", "op", "timeout"), ("output_tensors", "input_tensor", "op", "timeout")],
    "scatter": [("output_tensor", "input_tensors", "root", "timeout")],
}

_OPTIONAL = ("opts", "root", "op", "timeout", "tag")

# These classes have no common base.
_TORCH_OPTIONS = {cls for name, cls in vars(torch._C._distributed_c10d).items() if name.endswith("Options")}


@dataclasses.dataclass
class Options:
    """The options of a short form, with the names that they have in torch's options."""

    rootRank: int = 0
    reduceOp: Any = None
    timeout: datetime.timedelta | None = None


def is_torch_options(value: object) -> bool:
    """Returns whether a value is an AllreduceOptions or the like."""
    return type(value) in _TORCH_OPTIONS


def in_full_form(name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, ...]:
    """Returns the arguments of a call of a collective, in the order of its full form."""
    if args and type(args[-1]) in _TORCH_OPTIONS and not kwargs:
        if type(args[0]) is list or name == "barrier" or name.endswith("_single"):
            return args

    given = _bind(name, args, kwargs)
    values = [value for parameter, value in given.items() if parameter not in _OPTIONAL]
    if "tag" in FULL_FORMS[name]:
        return (*values, given.get("tag", 0))

    if not name.endswith("_single") and any(isinstance(value, torch.Tensor) for value in values):
        values = [[value] for value in values]
    return (*values, given.get("opts") or Options(given.get("root", 0), given.get("op"), given.get("timeout")))


def _bind(name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
    """Returns the arguments by name, in the order of the first form that they fit."""
    forms = [FULL_FORMS[name], *OTHER_FORMS.get(name, [])]
    for form in forms:
        given = dict(zip(form, args), **kwargs)
        bound = {parameter: given[parameter] for parameter in form if parameter in given}
        is_complete = all(parameter in bound or parameter in _OPTIONAL for parameter in form)
        options_fit = bound.get("opts") is None or is_torch_options(bound["opts"])
        if len(bound) == len(args) + len(kwargs) and is_complete and options_fit:
            return bound

    expected = " or ".join(f"({', '.join(form)})" for form in forms)
    raise TypeError(f"{script_line()}: {name} takes the arguments {expected}")
