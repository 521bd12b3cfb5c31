"""Few, large copies between accelerators and the host. Tensors of one type travel together, in a flat bucket.

    the tensors' stream:  compute ─▶ concatenate ─▶ event ─▶ compute on
    the copy stream:                                  └─▶ copy to pinned memory ─▶ event
    the host:                                                                        └─▶ read it, and free the bucket

The order rests on these rules of torch; see its notes "CUDA semantics", and Tensor.record_stream:

- Autograd runs each node and its hooks on the stream of its forward pass. When backward returns, the caller's stream
  waits for all those streams.
- Freed device memory is reused only by its own stream. So a tensor may be freed as soon as its last use on that stream is
  queued, but a bucket must outlive its copy on another stream.
- Freed pinned memory is not reused before its copies have ended. So each bucket takes new pinned memory from torch's
  cache, and nothing waits for a copy to a device.

What is copied, always in buckets:

- Gradients go to pinned memory beside the backward pass, which waits only if MOST_BYTES_UNDER_WAY are being copied. The
  micro-batches of a step add up on the device, and are copied once. Their means return without a wait.
- Running statistics are copied in every step.
- The weights and the optimizer's state are copied for comparisons, newcomers, checkpoints and overflows.

Weights and gradients of 16 bits go through a float32 buffer in main memory. A restored tensor returns to the kind of device
that it was on. Without pinned memory, and on Apple's GPUs, each bucket blocks. On a device without float64, ringrun computes
on the CPU where it needs that type.

To count the waits, the copies and the device's memory for ResNet-18, run this in elastic/pytorch:

    python3 -m pytest --long -s tests/test_devices.py -k resnet
"""

from __future__ import annotations

import collections
import dataclasses
import functools
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Callable

import torch

from . import devices

LEAST_BUCKET_BYTES = 64 << 10
MOST_BUCKET_BYTES = 32 << 20  # a power of two, to which torch rounds pinned memory up
MOST_BYTES_UNDER_WAY = 256 << 20

Receiver = Callable[[torch.Tensor], object]
Pairs = Sequence[tuple[torch.Tensor, torch.Tensor]]


@dataclasses.dataclass
class _Bucket:
    """Dense tensors of one device, type and stream, which wait for their copy."""

    stream: Any
    tensors: list[torch.Tensor] = dataclasses.field(default_factory=list)
    receivers: list[Receiver] = dataclasses.field(default_factory=list)
    size: int = 0


@dataclasses.dataclass
class _Copy:
    """A bucket on its way to the host.

    Attributes:
        parts: The views of the host's memory, with their receivers.
        event: Marks the end of the copy; None if that has blocked.
        source: Keeps the device's memory from being reused meanwhile.
    """

    parts: list[tuple[Receiver, torch.Tensor]]
    size: int
    event: Any
    source: torch.Tensor | None


class Download:
    """Copies tensors to the host, as they become available. It must not be used by two threads at once.

    Args:
        total_bytes: About how much will be copied.
        overlaps: Whether the copies run beside the computation. The tensors then must not change before finish.
    """

    def __init__(self, total_bytes: int, overlaps: bool = False) -> None:
        self._limit = _bucket_bytes(total_bytes)
        self._overlaps = overlaps
        self._buckets: dict[tuple[Any, Any], _Bucket] = {}
        self._copies: collections.deque[_Copy] = collections.deque()

    def add(self, tensor: torch.Tensor, receive: Receiver) -> None:
        """Has a function called with a tensor's values on the host, in this or a later call. It must copy what it keeps."""
        if not _fits_bucket(tensor):
            receive(tensor.detach().cpu())
            return

        key = tensor.device, tensor.dtype
        stream = devices.current_stream(tensor.device)
        bucket = self._buckets.get(key)
        if bucket is not None and (bucket.stream != stream or bucket.size + _bytes_of([tensor]) > self._limit):
            self._send(self._buckets.pop(key))

        bucket = self._buckets.setdefault(key, _Bucket(stream))
        bucket.tensors.append(tensor.detach() if _is_dense(tensor) else tensor.detach().contiguous())
        bucket.receivers.append(receive)
        bucket.size += _bytes_of([tensor])

        while self._copies and (self._copies[0].event is None or self._copies[0].event.query()):
            _deliver(self._copies.popleft())

    def finish(self) -> None:
        """Returns when all tensors have been received."""
        while self._buckets:
            self._send(self._buckets.popitem()[1])
        while self._copies:
            self._await_oldest()

    def _send(self, bucket: _Bucket) -> None:
        while sum(copy.size for copy in self._copies) >= MOST_BYTES_UNDER_WAY:
            self._await_oldest()

        stream = bucket.stream
        with devices.on_stream(stream):
            vectors = [tensor.as_strided((tensor.numel(),), (1,)) for tensor in bucket.tensors]
            flat = torch.cat(vectors) if len(vectors) > 1 else vectors[0]

        is_asynchronous = stream is not None
        if is_asynchronous and self._overlaps:
            stream = devices.copy_stream(flat.device)
            stream.wait_event(bucket.stream.record_event())
        with devices.on_stream(stream):
            host = torch.empty(len(flat), dtype=flat.dtype, device="cpu", pin_memory=is_asynchronous)
            host.copy_(flat, non_blocking=is_asynchronous)

        parts = list(zip(bucket.receivers, _cut(host, bucket.tensors)))
        event = stream.record_event() if is_asynchronous else None
        self._copies.append(_Copy(parts, bucket.size, event, flat if self._overlaps else None))

    def _await_oldest(self) -> None:
        """Delivers about one large bucket. Waiting for the youngest of several small ones first stalls only once."""
        due: list[_Copy] = []
        while self._copies and sum(copy.size for copy in due) < MOST_BUCKET_BYTES:
            due.append(self._copies.popleft())

        for copy in reversed(due):
            if copy.event is not None:
                copy.event.synchronize()
        for copy in due:
            _deliver(copy)


def read(pairs: Pairs) -> None:
    """Copies the second tensor of each pair into the first, which is on the host."""
    download = Download(_bytes_of(source for _, source in pairs))
    for target, source in pairs:
        download.add(source, target.copy_)
    download.finish()


def on_host(tensors: Iterable[Any]) -> list[Any]:
    """Returns some values, with a copy on the host in place of each tensor on an accelerator."""
    results = list(tensors)
    remote = {i: tensor for i, tensor in enumerate(results) if devices.holds(tensor)}
    if not remote:
        return results

    def keep(i: int, values: torch.Tensor) -> None:
        results[i] = values.clone()

    download = Download(_bytes_of(remote.values()))
    for i, tensor in remote.items():
        download.add(tensor, functools.partial(keep, i))
    download.finish()
    return results


def upload(pairs: Pairs, receive: Callable[[int, torch.Tensor], object]) -> None:
    """Brings the second tensor of each pair from the host to the device, type and layout of the first, without waiting.

    receive gets the number of each pair, and the values in a bucket. It must copy what it keeps.
    """
    for numbers in _buckets_of([like for like, _ in pairs]):
        likes = [pairs[i][0] for i in numbers]
        device = likes[0].device
        is_asynchronous = devices.copy_stream(device) is not None

        count = sum(like.numel() for like in likes)
        host = torch.empty(count, dtype=likes[0].dtype, device="cpu", pin_memory=is_asynchronous)
        for i, part in zip(numbers, _cut(host, likes)):
            part.copy_(pairs[i][1])
        for i, part in zip(numbers, _cut(host.to(device, non_blocking=is_asynchronous), likes)):
            receive(i, part)


def write(pairs: Pairs) -> None:
    """Copies the second tensor of each pair, which is on the host, into the first."""
    upload(pairs, lambda i, values: pairs[i][0].copy_(values))


def _buckets_of(tensors: list[torch.Tensor]) -> Iterator[list[int]]:
    """Yields the numbers of the tensors of each bucket."""
    limit = _bucket_bytes(_bytes_of(tensors))
    numbers: dict[tuple[Any, Any], list[int]] = {}
    sizes: dict[tuple[Any, Any], int] = collections.Counter()
    for i, tensor in enumerate(tensors):
        key = tensor.device, tensor.dtype
        if key in numbers and sizes[key] + _bytes_of([tensor]) > limit:
            yield numbers.pop(key)
            sizes[key] = 0
        numbers.setdefault(key, []).append(i)
        sizes[key] += _bytes_of([tensor])
    yield from numbers.values()


def _bucket_bytes(total: int) -> int:
    """A bucket takes memory on the device besides its tensors, so it is only a part of the whole."""
    return min(max(total // 4, LEAST_BUCKET_BYTES), MOST_BUCKET_BYTES)


def _bytes_of(tensors: Iterable[torch.Tensor]) -> int:
    return sum(tensor.numel() * tensor.element_size() for tensor in tensors)


def _fits_bucket(tensor: torch.Tensor) -> bool:
    is_plain = type(tensor) in (torch.Tensor, torch.nn.Parameter) and tensor.layout == torch.strided
    return is_plain and devices.holds(tensor) and not tensor.is_quantized


def _is_dense(tensor: torch.Tensor) -> bool:
    return bool(tensor.is_contiguous() or tensor.is_contiguous(memory_format=torch.channels_last))


def _cut(flat: torch.Tensor, likes: list[torch.Tensor]) -> Iterator[torch.Tensor]:
    """Yields views of a bucket with the shapes of some tensors, and with the strides of the dense ones."""
    for part, like in zip(flat.split([like.numel() for like in likes]), likes):
        yield part.as_strided(like.shape, like.stride()) if _is_dense(like) else part.view(like.shape)


def _deliver(copy: _Copy) -> None:
    for receive, values in copy.parts:
        receive(values)
