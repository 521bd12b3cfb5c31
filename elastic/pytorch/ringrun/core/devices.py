"""All that this package knows about accelerators. No other file names one; transfers.py makes the copies.

torch.accelerator exists since torch 2.6. With an earlier torch, only CUDA is found without a tensor that lies on it.
"""

from __future__ import annotations

import contextlib
import functools
import os
from collections.abc import Iterable, Iterator
from typing import Any

import torch

from . import worker
from .errors import note_once

CPU = torch.device("cpu")
GLOO_KINDS = ("cpu", "cuda")  # the kinds of device for which torch registers gloo

# Before torch 2.3 there is only the one for CUDA.
GradScaler = getattr(torch.amp, "GradScaler", None) or torch.cuda.amp.GradScaler

# The devices on which the script trains; see follow. A fork, such as the worker of a DataLoader, cannot use them.
in_use: list[torch.device] = []
os.register_at_fork(after_in_child=in_use.clear)


# The host's accelerator.


def kind() -> str:
    """Returns the kind of accelerator that torch was built for. The host need not have one."""
    found = None
    with contextlib.suppress(AttributeError, RuntimeError):  # torch 2.6 raises if it was built for none
        found = torch.accelerator.current_accelerator()
    return "cuda" if found is None or found.type == "cpu" else str(found.type)


def count() -> int:
    """Returns the number of devices that this process can see."""
    return int(_module(kind()).device_count())


def is_available() -> bool:
    """Returns whether a device can be used. Unlike count, it starts CUDA's driver, which a fork then cannot use."""
    return bool(_module(kind()).is_available())


def is_started() -> bool:
    """Returns whether this process may have state on a device, which a fork would lack."""
    module = _module(kind())
    return bool(module.is_initialized() if hasattr(module, "is_initialized") else in_use)


def model_name(device: torch.device) -> str:
    """Returns the product name of an accelerator, or "" if torch does not know it."""
    lookup = getattr(_module(device.type), "get_device_name", None)
    return "" if lookup is None else str(lookup(device))


def has_nccl() -> bool:
    """Returns whether torch's backend nccl can be used."""
    return bool(torch.distributed.is_nccl_available() and torch.cuda.is_available())


def _module(device_type: str) -> Any:
    return getattr(torch, device_type)


def _runtime() -> Any:
    return getattr(torch, "accelerator", torch.cuda)


# This worker's device.


def own_device() -> torch.device:
    """Returns this worker's accelerator, or the CPU if the host has none, and makes it torch's current device.

    The workers of a host get its devices in turn, and a replacement gets that of the worker that it replaces. If the
    script has selected a device other than the first, that is kept.
    """
    if not is_available():
        return CPU
    if count() == 1:
        return torch.device(kind(), 0)

    index = _own_index()
    (getattr(_runtime(), "set_device_index", None) or _module(kind()).set_device)(index)
    return torch.device(kind(), index)


@functools.cache
def _own_index() -> int:
    selected = _current_index() if is_started() else 0
    return selected or worker.slot() % count()


def _current_index() -> int:
    return int(_module(kind()).current_device()) if count() > 1 else 0


def instead_of_first(device: torch.device) -> torch.device:
    """Returns this worker's device in place of the first, which a framework takes if it believes that it is alone."""
    return own_device() if device.type == kind() and not device.index else device


def hide_other_devices() -> None:
    """Shows this process only its own GPU. That has an effect only before CUDA has started."""
    if kind() != "cuda" or count() < 2:
        return

    variable = "HIP_VISIBLE_DEVICES" if torch.version.hip and "HIP_VISIBLE_DEVICES" in os.environ else "CUDA_VISIBLE_DEVICES"
    visible = os.environ.get(variable)
    index = worker.slot() % count()
    os.environ[variable] = visible.split(",")[index] if visible else str(index)


def device_of(parameters: Iterable[torch.Tensor]) -> torch.device:
    """Returns the accelerator of a model, or own_device if the model is on none."""
    found = next(filter(holds, parameters), None)
    return own_device() if found is None else found.device


def holds(value: object) -> bool:
    """Returns whether a value is a tensor on an accelerator."""
    tensor: Any = value
    return isinstance(value, torch.Tensor) and not tensor.is_cpu and not tensor.is_meta


def follow(parameters: Iterable[torch.Tensor]) -> None:
    """Sets in_use to the devices of a model. A script with its model on the CPU may use the current one for its data."""
    found = list(dict.fromkeys(p.device for p in parameters if holds(p)))
    if not found and is_started():
        found = [torch.device(kind(), _current_index())]
    in_use[:] = found


def note_crowding(parameters: Iterable[torch.Tensor]) -> None:
    """Writes a note if the second worker of a host has its model on the first device, although there is another."""
    if worker.slot() == 1 and {p.device for p in parameters} == {torch.device(kind(), 0)} and count() > 1:
        note_once(
            f"the model is on {kind()}:0, which is the device of another worker, although this host has {count()}: "
            "move the model and its batches to ringrun.device()"
        )


def destination(own: Any, was_on_device: bool | None) -> torch.device:
    """Returns the device for a loaded tensor, which is of the kind that it was saved from.

    own is what this process has in its place. That decides if was_on_device is None, as for a state from a CPU.
    """
    if holds(own) and was_on_device is not False:
        return own.device
    return in_use[0] if was_on_device and in_use else CPU


# The generators of the devices in use.


def random_states() -> dict[str, list[torch.Tensor]]:
    """Returns their states, by the kind of device. Peers use different devices, so a state does not name its index."""
    states: dict[str, list[torch.Tensor]] = {}
    for device in in_use:
        states.setdefault(device.type, []).append(_module(device.type).get_rng_state(device))
    return states


def set_random_states(states: dict[str, list[torch.Tensor]]) -> None:
    """Is the reverse of random_states. It ignores the states of another kind of device."""
    for i, device in enumerate(in_use):
        if i < len(states.get(device.type, ())):
            _module(device.type).set_rng_state(states[device.type][i], device)


def seed(number: int) -> None:
    """Seeds those in use. A module's manual_seed would seed the current device, which need not be the model's."""
    for i, device in enumerate(in_use):
        state = torch.Generator(device).manual_seed(number + i).get_state()
        _module(device.type).set_rng_state(state, device)


# Precision.


@functools.cache
def has_float64(device: torch.device) -> bool:
    """Returns whether a device computes in float64. Apple's GPUs, and some of Intel's, do not."""
    try:
        torch.ones(1, dtype=torch.float64, device=device).sqrt()
    except (RuntimeError, TypeError):
        return False
    return True


def for_float64(tensor: torch.Tensor) -> torch.Tensor:
    """Returns a tensor where it can be converted to float64: on its device if possible, and otherwise on the CPU."""
    return tensor if tensor.is_cpu or has_float64(tensor.device) else tensor.cpu()


def convert_like(tensor: torch.Tensor, like: torch.Tensor) -> torch.Tensor:
    """Is tensor.to(like), but converts before it copies, so that the device never sees the original type."""
    return tensor.to(like.dtype).to(like.device)


# Streams and pinned memory.


def clone_pinned(tensor: torch.Tensor) -> torch.Tensor:
    """Is tensor.clone(), but the copy of a pinned tensor is pinned too, so that it can go to a device without blocking."""
    if in_use and tensor.is_cpu and tensor.layout == torch.strided and tensor.is_pinned():
        return torch.empty_like(tensor, pin_memory=True).copy_(tensor)
    return tensor.clone()


@functools.cache
def copy_stream(device: torch.device) -> Any:
    """Returns a stream for copies beside the computation, or None if copies of this device must block.

    A non-blocking copy needs pinned memory, and events to wait for. Apple's GPUs share the host's memory.
    """
    if device.type != kind() or device.type == "mps":
        return None
    try:
        stream = torch.Stream(device) if hasattr(torch, "accelerator") else torch.cuda.Stream(device)
        with on_stream(stream):
            is_pinned = torch.empty(1, device=CPU, pin_memory=True).is_pinned()
        stream.record_event().synchronize()
    except RuntimeError:
        return None
    return stream if is_pinned else None


def current_stream(device: torch.device) -> Any:
    """Returns the stream on which this thread computes, or None if copies of this device must block."""
    return None if copy_stream(device) is None else _runtime().current_stream(device)


@contextlib.contextmanager
def on_stream(stream: Any) -> Iterator[None]:
    """Makes a stream the current one for a while, unless it is None. torch.Stream can do that only since torch 2.7."""
    if stream is None:
        yield
        return

    # Setting a stream also selects its device.
    runtime = _runtime()
    before = [runtime.current_stream(stream.device), runtime.current_stream()]
    runtime.set_stream(stream)
    try:
        yield
    finally:
        for each in before:
            runtime.set_stream(each)
