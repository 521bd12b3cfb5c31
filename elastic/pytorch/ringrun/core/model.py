"""The tensors of the models, in the memory that script and peer share. model.go has the layout."""

from __future__ import annotations

import dataclasses
import mmap
from collections.abc import Iterator
from typing import Any, Callable

import torch
from torch import nn
from torch.multiprocessing.reductions import StorageWeakRef

from . import devices, transfers
from .aliases import evict, find_aliased, weak_storage
from .errors import refusal
from .layouts import has_strides
from .pages import PAGE, are_equal, round_up

ALIGNMENT = 64  # of each tensor
CONVERTED = 128 << 10  # elements at a time, which stay in the cache
BLANK = 0xFF  # each byte of a withheld matrix or parameter in the state

# The base of all kinds of batch norm has no public name in torch 1.13 to 2.13.
BatchNorm = nn.modules.batchnorm._BatchNorm


@dataclasses.dataclass(eq=False)
class Entry:
    """A parameter or a buffer. It is looked up each time, since a module may replace a buffer."""

    name: str
    owner: dict[str, Any]
    key: str
    module: nn.Module | None = None
    final: torch.Tensor | None = None  # at the end of training, after which the script may remove it, as prune.remove does

    @property
    def tensor(self) -> torch.Tensor:
        if self.key in self.owner:  # the buffers of a TorchScript module have no method get
            return self.owner[self.key]
        return self.final


class Model:
    """The parameters and buffers of some models.

    Weights on the CPU move into the shared memory. Others, on a GPU or in 16 bits, are staged: they are copied there when
    the peer needs them, and back. So are weights of which the script has views, since these could not move along.

    Attributes:
        trained: The parameters that required a gradient at the start.
        frozen: The other parameters.
        vectors: The buffers that are numbers or vectors. The peers average them in every step.
        matrices: The buffers of other shapes, which usually are constant.
        empty: The buffers that had no elements at the start.
        averages_buffers: Whether the peers take the means of all vectors, and not only of the statistics of batch norm.
        withheld: The constants that stay in this process. The state has a blank for them.
        aliased: The ids of the tensors that stay in their memory because something else refers to it.
        offsets: Those of the trained parameters in the weights' memory, by id. Their gradients have the same in a buffer.
        trained_bytes, frozen_bytes: The two parts of that memory.
    """

    def __init__(self, models: list[nn.Module], optimizers: list[torch.optim.Optimizer], staging: bool) -> None:
        self.models = models
        self.optimizers = optimizers
        self.staging = staging
        self.names = _name_parameters(models, optimizers)
        self.trained = [p for p in self.names if p.requires_grad and p.numel()]
        self.frozen = [p for p in self.names if not p.requires_grad and p.numel()]
        devices.follow(self.names)

        self.frozen_entries = [Entry(self.names[p], {"": p}, "") for p in self.frozen]
        self.vectors: list[Entry] = []
        self.matrices: list[Entry] = []
        self.empty: list[Entry] = []
        for entry in _persistent_buffers(models):
            buffer = entry.tensor
            if not buffer.numel():
                self.empty.append(entry)
            elif buffer.dim() == 0 or (buffer.dim() == 1 and buffer.is_floating_point()):
                self.vectors.append(entry)
            else:
                self.matrices.append(entry)

        self.averages_buffers = True
        self.has_batch_norm = any(isinstance(module, BatchNorm) for module in self.modules())
        self.offsets, self.trained_bytes = _lay_out([(p, travels_as(p)) for p in reversed(self.trained)])
        self._frozen_offsets, self.frozen_bytes = _lay_out([(p, p.dtype) for p in self.frozen])

        self.withheld: set[Entry] = set()
        self.aliased: set[int] = set()
        self.weights_memory: mmap.mmap | None = None
        self._memory: mmap.mmap | None = None
        self._used = 0
        self._placed: list[tuple[Entry, torch.Tensor]] = []
        self._storages: dict[Entry, StorageWeakRef] = {}  # by which the script's tensors may refer to their places

    def modules(self) -> Iterator[nn.Module]:
        """Yields the models and all their submodules."""
        for model in self.models:
            yield from model.modules()

    def named_modules(self) -> Iterator[tuple[str, nn.Module]]:
        """Yields the same with their paths."""
        for prefix, model in _prefixed(self.models):
            yield from model.named_modules(prefix=prefix.rstrip("."))

    def embeddings(self) -> list[nn.Module]:
        """Returns the modules that look up rows."""
        return [module for module in self.modules() if isinstance(module, (nn.Embedding, nn.EmbeddingBag))]

    def weights(self) -> list[torch.Tensor]:
        """Returns all parameters and buffers."""
        return [*self.names, *(entry.tensor for entry in self.vectors + self.matrices + self.empty)]

    def memory_needed(self) -> int:
        """Returns room for buffers, two gradients, the sum of a round of local steps, and rows. Unused pages are free."""

        def size(tensor: torch.Tensor) -> int:
            return int(tensor.numel() * max(tensor.element_size(), 4)) + ALIGNMENT

        total = 3 * sum(map(size, self.trained)) + sum(map(size, self.frozen))
        total += 4 * sum(size(entry.tensor) for entry in self.vectors) + sum(size(entry.tensor) for entry in self.matrices)
        total += 3 * sum(size(module.weight) for module in self.embeddings() if module.sparse)
        return (total + (2 << 20)) >> 20 << 20

    def weights_needed(self) -> int:
        """Returns room for the parameters."""
        return max(self.trained_bytes + self.frozen_bytes, PAGE)

    def move_to(self, memory: mmap.mmap, weights: mmap.mmap) -> dict[str, Any]:
        """Puts matrices into the first memory and parameters into the second, and returns their part of the layout."""
        self._memory = memory
        self.weights_memory = weights
        tensors = self.trained + self.frozen + [entry.tensor for entry in self.matrices]
        self.aliased = find_aliased(tensor for tensor in tensors if tensor.is_cpu and not _is_expanded(tensor))

        trained = []
        for p in self.trained:
            dtype = travels_as(p)
            place = self._place(Entry(self.names[p], {"": p}, ""), dtype, self.offsets[id(p)])
            trained.append({"name": self.names[p], "shape": list(p.shape) or [1], "size": size_of(dtype), **place})

        frozen = []
        for entry in self.matrices + self.frozen_entries:
            tensor = entry.tensor
            name = f"{entry.name} {tuple(tensor.shape)} {str(tensor.dtype)[len('torch.') :]}, frozen"
            words = -(-tensor.numel() * tensor.element_size() // 4)
            is_buffer = entry.module is not None
            offset = self.reserve(4 * words) if is_buffer else self.trained_bytes + self._frozen_offsets[id(tensor)]
            frozen.append({"name": name, "shape": [words], "size": 4, **self._place(entry, tensor.dtype, offset)})
        return {"trained": trained, "frozen": frozen}

    def placed(self) -> list[tuple[Entry, torch.Tensor]]:
        """Returns the parameters and matrices in the order of the layout, each with its tensor in the shared memory."""
        return self._placed

    def reserve(self, length: int) -> int:
        """Returns the offset of so many unused bytes."""
        offset = self._used
        self._used += round_up(length, ALIGNMENT)
        return offset

    def flat(self, offset: int, count: int, dtype: torch.dtype) -> torch.Tensor:
        """Returns a vector in the shared memory."""
        return torch.frombuffer(self._memory, dtype=dtype, count=count, offset=offset)

    def view(self, offset: int, like: torch.Tensor, dtype: torch.dtype, memory: mmap.mmap | None = None) -> torch.Tensor:
        """Returns a tensor with the shape and the order of elements of another; by default in the shared memory."""
        strides = torch.empty_like(like, device="meta").stride()
        flat = torch.frombuffer(memory or self._memory, dtype=dtype, count=like.numel(), offset=offset)
        return flat.as_strided(like.shape, strides).data  # the only user of its storage

    def stage(self) -> None:
        """Copies the tensors that lie elsewhere into the shared memory."""
        staged = list(self._staged())
        self._vacate(staged)
        _update([(shared, entry.tensor.data) for entry, shared in staged], transfers.read)

    def _vacate(self, staged: list[tuple[Entry, torch.Tensor]]) -> None:
        """Frees the places that staging will change. After p.data = other, the script may still hold the earlier tensor."""
        places = {}
        names = {}
        for entry, shared in staged:
            is_in_use = entry in self._storages and not self._storages[entry].expired()
            if is_in_use and not has_bytes_of(shared, entry.tensor):
                storage = self._storages.pop(entry).cdata
                places[storage] = shared
                names[storage] = entry.name

        if places and (stuck := evict(places)):
            raise refusal(
                f"the script has replaced the memory of {names[stuck[0]]}, but keeps a numpy array of the earlier memory, "
                "which ringrun needs: keep a copy of the array, or assign the new values with copy_"
            )

    def unstage(self) -> None:
        """Copies them back."""
        pairs = []
        for entry, shared in self._staged():
            if not _is_rounded(shared, entry.tensor.data):
                pairs.append((entry.tensor.data, shared))
        _update(pairs, transfers.write)

    def _place(self, entry: Entry, dtype: torch.dtype, offset: int) -> dict[str, Any]:
        tensor = entry.tensor
        is_parameter = entry.module is None
        memory = self.weights_memory if is_parameter else None
        shared = self.view(offset, tensor, dtype, memory)
        self._placed.append((entry, shared))

        if entry in self.withheld:
            _bytes_of(shared).fill_(BLANK)
        else:
            shared.copy_(tensor.detach())

        may_grow = entry.module is not None and tensor.numel() == 1  # as the zero point of a quantizer does
        must_stay = self.staging or may_grow or id(tensor) in self.aliased or entry in self.withheld
        if tensor.is_cpu and tensor.dtype == dtype and not must_stay:
            tensor.data = self.view(offset, tensor, dtype, memory)  # not shared itself, which would count as a view
            self._storages[entry] = weak_storage(tensor)
        elif _is_expanded(tensor):
            tensor.data = tensor.contiguous()
        return {"at": offset, "parameter": is_parameter}

    def _staged(self) -> Iterator[tuple[Entry, torch.Tensor]]:
        for entry, shared in self._placed:
            tensor = entry.tensor
            if entry in self.withheld:
                continue
            if tensor.data_ptr() == shared.data_ptr() and (
                tensor.shape != shared.shape or has_strides(tensor, shared.stride())
            ):
                continue
            if tensor.shape == shared.shape:
                yield entry, shared
            elif entry.module is None:  # a buffer that has changed is in the annex
                raise refusal(
                    f"{entry.name} has changed its shape since the script joined the run: change the model earlier"
                )


def travels_as(parameter: torch.Tensor) -> torch.dtype:
    """Returns the type of a parameter and its gradient in the shared memory."""
    return torch.float64 if parameter.dtype == torch.float64 else torch.float32


def size_of(dtype: torch.dtype) -> int:
    """Returns the bytes of one element."""
    return int(torch.empty(0, dtype=dtype).element_size())


def parameters_of(optimizer: torch.optim.Optimizer) -> Iterator[torch.Tensor]:
    """Yields the parameters of all groups."""
    for group in optimizer.param_groups:
        yield from group["params"]


def is_same(a: torch.Tensor, b: torch.Tensor) -> bool:
    """Returns whether two tensors have the same type and elements. NaN counts as equal to NaN."""
    if a.dtype != b.dtype or a.shape != b.shape:
        return False
    if a.device != b.device:
        a, b = a.cpu(), b.cpu()
    if torch.equal(a, b):
        return True
    return bool(a.is_floating_point() and a.sum().isnan() and ((a == b) | (a.isnan() & b.isnan())).all())


def unequal_pairs(pairs: dict[int, tuple[torch.Tensor, torch.Tensor]]) -> Iterator[int]:
    """Yields the keys of the pairs for which is_same is false. It waits for a device once, and not for each pair."""
    verdicts = []
    for a, b in pairs.values():
        if a.is_cpu or (a.device, a.dtype, a.shape) != (b.device, b.dtype, b.shape):
            verdicts.append(is_same(a, b))
        else:
            verdicts.append(((a == b) | (a.isnan() & b.isnan())).all())
    return (i for i, is_equal in zip(pairs, transfers.on_host(verdicts)) if not is_equal)


def has_bytes_of(target: torch.Tensor, source: torch.Tensor) -> bool:
    """Returns whether target.copy_(source) is known to change nothing. One of them must be dense, without gaps."""
    if not (target.is_cpu and source.is_cpu and (target.shape, target.stride()) == (source.shape, source.stride())):
        return False
    if target.dtype == source.dtype:
        return are_equal(target.data_ptr(), source.data_ptr(), target.numel() * target.element_size())

    parts = [each.as_strided((each.numel(),), (1,)).split(CONVERTED) for each in (target, source)]
    return all(has_bytes_of(own, other.to(own.dtype)) for own, other in zip(*parts))


def _bytes_of(shared: torch.Tensor) -> torch.Tensor:
    return shared.as_strided((shared.numel(),), (1,)).view(torch.uint8)


def _is_rounded(shared: torch.Tensor, tensor: torch.Tensor) -> bool:
    """Returns whether the script has given a tensor a wider type, and the shared memory has merely its rounded values."""
    is_exact = shared.dtype == tensor.dtype or (shared.is_floating_point() and shared.element_size() > tensor.element_size())
    return not is_exact and is_same(shared, tensor.to(shared.dtype))


def _is_expanded(tensor: torch.Tensor) -> bool:
    """Returns whether several elements have one address, so that nothing can be copied into the tensor."""
    return any(length > 1 and not stride for length, stride in zip(tensor.shape, tensor.stride()))


def _update(pairs: transfers.Pairs, transfer: Callable[[transfers.Pairs], None]) -> None:
    """Copies tensors, unless the target has their bytes. A write would end the sharing of pages with other scripts."""
    remote = []
    for target, source in pairs:
        if not (target.is_cpu and source.is_cpu):
            remote.append((target, source))
        elif not has_bytes_of(target, source):
            target.copy_(source)
    transfer(remote)


def _lay_out(tensors: list[tuple[torch.Tensor, torch.dtype]]) -> tuple[dict[int, int], int]:
    """Returns the offset of each tensor by its id, and the bytes of all, in whole pages."""
    offsets = {}
    used = 0
    for tensor, dtype in tensors:
        offsets[id(tensor)] = used
        used += round_up(tensor.numel() * size_of(dtype), ALIGNMENT)
    return offsets, round_up(used)


def _prefixed(models: list[nn.Module]) -> list[tuple[str, nn.Module]]:
    return [(f"{i}." if len(models) > 1 else "", model) for i, model in enumerate(models)]


def _name_parameters(models: list[nn.Module], optimizers: list[torch.optim.Optimizer]) -> dict[torch.Tensor, str]:
    names: dict[torch.Tensor, str] = {}
    for prefix, model in _prefixed(models):
        for name, p in model.named_parameters():
            names.setdefault(p, prefix + name)
    for optimizer in optimizers:
        for p in parameters_of(optimizer):
            names.setdefault(p, f"parameter {len(names)}")

    for p, name in names.items():
        if isinstance(p, nn.parameter.UninitializedParameter):
            raise refusal(f"{name} has no shape yet: run the model once before replica.batches")
        if p.layout != torch.strided or (p.requires_grad and not p.is_floating_point()):
            raise refusal(f"{name} is {p.dtype}, {p.layout}: only dense tensors of real numbers can be trained")
    return names


def _persistent_buffers(models: list[nn.Module]) -> Iterator[Entry]:
    # named_buffers shows neither the owner of a buffer nor whether it is saved. Tried with torch 1.13 and 2.13.
    for prefix, model in _prefixed(models):
        for path, module in model.named_modules():
            for key, buffer in module._buffers.items():
                if buffer is not None and key not in module._non_persistent_buffers_set:
                    yield Entry(f"{prefix}{path}.{key}".lstrip("."), module._buffers, key, module)
