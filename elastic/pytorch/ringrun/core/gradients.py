"""The way of a gradient from autograd to the peer, and of its mean back into p.grad.

Each trained parameter has two gradient buffers in the shared memory. Autograd's result is written to one, from which
the peers read it. p.grad is then the other one, with the mean. A sparse gradient and its mean pass through a third
place, as rows and their numbers. A parameter that is unfrozen during the run has one buffer, which is summed in place.

A gradient is kept if the script refers to it other than through p.grad. Torch would never replace such a tensor, nor
write to it once it has left p.grad, so this module does neither; see lending.py.

Sparse tensors are handled through private names of torch, which skip checks and copies. Tried with 1.13 and 2.13.
"""

from __future__ import annotations

import dataclasses
import functools
import mmap
import sys
from typing import Any, Callable

import torch

from . import answers, devices, transfers, world
from .aliases import Users
from .hooks import Hooks
from .lending import GradientBuffer, references_to_unkept
from .lookups import Lookups, Rows
from .model import Model, size_of, travels_as
from .offloading import Offloader

EARLY_BYTES = 256 << 10  # of gradients, that are worth waking the peer


@dataclasses.dataclass
class Pass:
    """Where the gradients of one backward pass go, and what the peer has yet to learn about them.

    Attributes:
        side: Which of the two buffers gets them.
        weight: The factor for this peer's gradients.
        adds: Whether an earlier pass of the step has written to the buffers.
        is_last: Whether the peer reads the buffers after this pass.
        by_rows: Whether sparse gradients go to their tables.
        send_ready: Announces complete gradients during the pass, if the peer can use them so early.
    """

    side: int
    weight: float
    adds: bool = False
    is_last: bool = True
    by_rows: bool = True
    send_ready: Callable[[list[int]], None] | None = None

    ready: list[int] = dataclasses.field(default_factory=list)
    ready_bytes: int = 0
    rows: dict[int, int] = dataclasses.field(default_factory=dict)
    whole: list[int] = dataclasses.field(default_factory=list)


class Gradients:
    """The gradients of a model. Parameters are numbered: first the trained ones, then the frozen ones.

    Attributes:
        has_strays: Is set when a backward pass outside of collect reaches a trained parameter.
    """

    def __init__(self, model: Model) -> None:
        self.model = model
        self.parameters = model.trained + model.frozen
        self.hooks = Hooks(model)
        self.has_strays = False
        self.shown = 0  # the side that has the means
        self.buffers_at = [0, 0]  # the offset of each side

        sparse = {id(module.weight) for module in model.embeddings() if module.sparse}
        self._sparse = {i for i, p in enumerate(self.parameters) if id(p) in sparse}
        self._lookups = Lookups(model)
        self._types = list(map(travels_as, self.parameters))
        self._staged: set[int] = set()
        self._offloaded: set[int] = set()  # those of them with dense gradients on an accelerator
        self._offloader = Offloader(model.trained_bytes, self._store)
        self._lends = False  # p.grad may lie in a buffer; a script that has once kept a gradient gets copies
        self._buffers: list[GradientBuffer] = []  # by side
        self._unlent: list[GradientBuffer] = []  # the same, in the mapping that is never given away
        self._means: GradientBuffer | None = None  # the shown side, or what stands for it in a team
        self._tables: dict[int, tuple[torch.Tensor, torch.Tensor]] = {}
        self._regions: dict[int, dict[str, Any]] = {}  # of frozen parameters: the gradient, and then a 1 if there is one
        self._order: list[int] = []  # in which the last pass has completed the gradients
        self._pass: Pass | None = None
        self._filled: set[int] = set()  # the gradient is in its buffer, in this step

    def reserve(self, layout: dict[str, Any]) -> None:
        """Adds tables, and buffers for frozen parameters, to the layout."""
        for i, p in enumerate(self.parameters):
            dtype = travels_as(p)
            size = size_of(dtype)
            if i >= len(self.model.trained):
                offset = self.model.reserve((p.numel() + 1) * size)
                self._regions[i] = {"shape": [p.numel() + 1], "size": size, "at": offset}
            elif i in self._sparse and p.is_contiguous():
                offset = self.model.reserve(8 * len(p) + p.numel() * size)
                layout["trained"][i]["rows"] = offset
                self._tables[i] = (
                    self.model.flat(offset, len(p), torch.int64),
                    self.model.view(offset + 8 * len(p), p, dtype),
                )

    def attach(self, memory: mmap.mmap, lendable: mmap.mmap | None, offsets: list[list[int]]) -> None:
        """Finds the buffers that the peer has allocated, in both mappings of the shared memory, and hooks into autograd."""
        self._lends = lendable is not None
        for side in (0, 1):
            places = [at[side] for at in offsets]
            self.buffers_at[side] = min(places)
            self._buffers.append(GradientBuffer(self.model, lendable or memory, places))
            self._unlent.append(GradientBuffer(self.model, memory, places))

        for i, p in enumerate(self.model.trained):
            self.hooks.after_accumulation(p, functools.partial(self._complete, i))

    def find_staged(self) -> None:
        """Notes the parameters whose gradients cannot lie in the buffers. A script may move its model between two loops."""
        pairs = enumerate(zip(self.parameters, self._types))
        self._staged = {i for i, (p, dtype) in pairs if self.model.staging or p.dtype != dtype or not p.is_cpu}
        self._offloaded = {i for i in self._staged - self._sparse if not self.parameters[i].is_cpu}
        devices.follow(self.parameters)
        devices.note_crowding(self.parameters)

    def current(self) -> dict[int, torch.Tensor]:
        """Returns the gradients that exist. They count as kept for as long as the result lives."""
        return {i: gradient for i, p in enumerate(self.parameters) if (gradient := p.grad) is not None}

    def show(self, gradients: dict[int, torch.Tensor]) -> None:
        """Makes these the only gradients."""
        for i, p in enumerate(self.parameters):
            p.grad = gradients.get(i)

    def thawed(self) -> list[int]:
        """Returns the parameters that were frozen at the start, and are not now."""
        return [i for i, p in enumerate(self.model.frozen, len(self.model.trained)) if p.requires_grad]

    # Gradients that the script keeps.

    def release_kept(self) -> None:
        """Makes sure that no later pass overwrites a mean that the script keeps."""
        means = self._means
        if means is None or not self._lends or not means.is_kept():
            return

        means.give_away()
        self._lends = False
        self._means = None
        self._buffers = self._unlent

    def drop_unkept(self) -> None:
        """Removes the gradients that the script does not keep."""
        for i, p in enumerate(self.parameters):
            if not self._is_kept(i):
                p.grad = None

    def _is_kept(self, i: int) -> bool:
        p = self.parameters[i]
        if p.grad is None or p.grad.is_sparse:
            return False
        if sys.getrefcount(p.grad) > references_to_unkept():
            return True
        if self._means is not None and self._is_in_buffer(i):
            return self._means.aliases(i) > 1
        return Users(p.grad).count() > 1

    def _is_in_buffer(self, i: int) -> bool:
        means = self._means.tensors if self._means is not None else []
        return i < len(means) and _is_alias(self.parameters[i].grad, means[i])

    # The backward pass.

    def collect(
        self,
        run: Callable[[], None],
        target: Pass,
        before: dict[int, torch.Tensor],
        thawed: list[int],
        loss: torch.Tensor | None = None,
    ) -> list[int]:
        """Runs a backward pass whose gradients go to the buffers, and returns the trained parameters that got none.

        before is what p.grad holds now, and afterwards. loss is the tensor of which run is the plain backward pass.
        """
        for i in before:
            self.parameters[i].grad = None
        if not target.adds:
            self._filled.clear()

        self._pass = target
        self._order = []
        if self._offloaded:
            self._offloader.begin_pass(target.adds, target.is_last)
        try:
            with self.hooks.suspended(), self._lookups.diverted(loss if target.weight else None, self._complete_lookups):
                run()
            self._drop_foreign_means()
            self._offloader.end_pass()
            if thawed:
                self._collect_thawed(thawed, target)
        finally:
            self._pass = None
            for i, gradient in before.items():
                self.parameters[i].grad = gradient
        return [i for i in range(len(self.model.trained)) if i not in self._filled and i not in self._offloader.sums]

    def _drop_foreign_means(self) -> None:
        """Removes what DistributedDataParallel leaves in p.grad at the end of a pass.

        Before torch 2.1 it can see each gradient before _complete takes it, so its mean would be added to the peers' mean.
        """
        if world.has_group():
            for i in self._order:
                self.parameters[i].grad = None

    def giving(self, gradients: dict[torch.Tensor, torch.Tensor]) -> Callable[[], None]:
        """Returns a backward pass for collect that yields a given gradient for each trained parameter."""

        def run() -> None:
            assert self._pass is not None
            for i, p in enumerate(self.model.trained):
                self._store(i, gradients[p], self._pass.weight)

        return run

    def discard(self, run: Callable[[], None]) -> None:
        """Runs a backward pass that must not train. It leaves zeros, since the script may read p.grad."""
        kept = self._zero_kept()
        self.show({})
        run()
        for i, p in enumerate(self.parameters):
            if i in kept:
                p.grad = kept[i]
            elif p.grad is not None:
                p.grad = torch.zeros_like(p.grad)

    def _zero_kept(self) -> dict[int, torch.Tensor]:
        """Fills the kept gradients with zeros and returns them. It removes the others."""
        self.release_kept()
        self.drop_unkept()
        kept = self.current()
        for gradient in kept.values():
            gradient.data.zero_()
        return kept

    def _complete(self, i: int, *_: object) -> None:
        """Moves a gradient from autograd to its buffer."""
        target = self._pass
        if target is None:
            self.has_strays |= not self.hooks.is_feeding
            return
        p = self.parameters[i]
        gradient = p.grad
        p.grad = None
        self._order.append(i)
        if gradient is None or not target.weight:
            return

        gradient = self._lookups.complete(i, gradient)
        if not self._offloaded:
            self._store(i, gradient, target.weight)
            return
        with self._offloader.lock:
            if i in self._offloaded:
                self._offloader.add(i, gradient.detach().to_dense(), target.weight)
            else:
                self._store(i, gradient, target.weight)

    def _store(self, i: int, gradient: torch.Tensor, weight: float) -> None:
        target = self._pass
        assert target is not None
        home = self._buffers[target.side].tensors[i]
        is_table = target.by_rows and i in self._tables
        if not (is_table and self._write_rows(i, gradient, target)):
            if gradient.requires_grad or gradient.is_sparse or i in self._staged:
                gradient = gradient.detach().to(home).to_dense()
            if i in self._filled:
                home.add_(gradient, alpha=weight)
            else:
                torch.mul(gradient, _as_tensor(weight, home.dtype), out=home)
        self._filled.add(i)

        if target.send_ready and not is_table:  # the peer adds rows after the pass
            target.ready.append(i)
            target.ready_bytes += 4 * home.numel()
            if target.ready_bytes >= EARLY_BYTES:
                target.send_ready(target.ready)
                target.ready = []
                target.ready_bytes = 0

    def _complete_lookups(self, i: int, rows: Rows) -> None:
        """Is _complete for a table that has no other gradient."""
        target = self._pass
        assert target is not None
        home = self._buffers[target.side].tensors[i]
        if i not in self._filled:
            home.zero_()
        rows.add_to(home, target.weight)
        self._filled.add(i)
        self._order.append(i)

        if target.send_ready:
            target.send_ready([i])

    def _write_rows(self, i: int, gradient: torch.Tensor, target: Pass) -> bool:
        numbers, rows = self._tables[i]
        if i in target.rows or not gradient.is_sparse or gradient.sparse_dim() != 1 or gradient._nnz() > len(numbers):
            target.whole.append(i)
            return False

        count = target.rows[i] = gradient._nnz()
        numbers[:count].copy_(gradient._indices()[0])
        torch.mul(gradient.detach()._values().to(rows), target.weight, out=rows[:count])
        return True

    def _collect_thawed(self, thawed: list[int], target: Pass) -> None:
        def add(region: torch.Tensor, gradient: torch.Tensor) -> None:
            region[:-1].add_(gradient.to_dense().flatten().to(region), alpha=target.weight)
            region[-1] = 1

        download = transfers.Download(self.model.frozen_bytes)
        for i in thawed:
            p = self.parameters[i]
            region = self._region(i)
            if not target.adds:
                region.zero_()
            if p.grad is not None and target.weight:
                download.add(p.grad, functools.partial(add, region))
        download.finish()

        for i in thawed:
            self.parameters[i].grad = None

    def regions(self, thawed: list[int]) -> list[dict[str, Any]]:
        """Returns the parts of the shared memory that the peers must add up for these parameters."""
        return [self._regions[i] for i in thawed]

    def _region(self, i: int) -> torch.Tensor:
        p = self.parameters[i]
        return self.model.flat(self._regions[i]["at"], p.numel() + 1, travels_as(p))

    # The means.

    def find_means(self, side: int, of_team: GradientBuffer | None = None) -> None:
        """Notes where the means of a step's first backward pass are."""
        self.shown = side
        self._means = of_team or self._buffers[side]

    def add_means(
        self, side: int, means: answers.Means, factor: float, thawed: dict[int, torch.Tensor] | None = None
    ) -> None:
        """Adds the means, times a factor, to p.grad, as a backward pass would. thawed is the result of thawed_means."""
        unused = set(means.get("unused", ()))
        rows = means.get("rows", {})
        buffer = self._means if side == self.shown and self._means is not None else self._buffers[side]

        gradients = dict(thawed or {})
        for i, (p, mean) in enumerate(zip(self.parameters, buffer.tensors)):
            if i in unused:
                continue
            if rows and str(i) in rows:
                gradients[i] = self._rows_as_gradient(i, rows[str(i)], factor)
            else:
                if factor != 1:
                    mean.mul_(_as_tensor(factor, mean.dtype))
                if i in self._offloaded:
                    gradients[i] = mean
                else:
                    gradients[i] = self._as_gradient(i, self._lend(i, mean, p.grad is not None))

        if self._offloaded:
            self._upload(gradients)
        self._add(gradients)

    def _upload(self, gradients: dict[int, torch.Tensor]) -> None:
        """Moves means to their devices. One that is only added to p.grad is added at once, to save memory."""
        numbers = sorted(self._offloaded & gradients.keys())

        def receive(k: int, mean: torch.Tensor) -> None:
            i = numbers[k]
            p = self.parameters[i]
            if p.grad is None or i in self.hooks.hooked:
                gradients[i] = torch.empty_like(p).copy_(mean)
            else:
                p.grad.add_(mean)

        transfers.upload([(self.parameters[i], gradients.pop(i)) for i in numbers], receive)

    def thawed_means(self, thawed: list[int], factor: float) -> dict[int, torch.Tensor]:
        """Returns the sums in the regions, times a factor."""
        gradients = {}
        for i in thawed:
            p = self.parameters[i]
            region = self._region(i)
            if region[-1]:
                mean = region[:-1].mul_(factor).view(p.shape)
                gradients[i] = mean if i in self._offloaded else self._as_gradient(i, torch.empty_like(p).copy_(mean))
        return gradients

    def _lend(self, i: int, mean: torch.Tensor, is_added: bool) -> torch.Tensor:
        """Returns a mean in memory that the script may get. With is_added, it is only added to an existing gradient."""
        if i in self._staged or i in self._sparse:  # _as_gradient copies it
            return mean
        if i in self.hooks.hooked:  # a hook may keep or change its argument
            return mean.clone()
        if is_added:
            return mean
        if not self._lends or self._means is None:
            return mean.clone()

        shown = self._means.tensors[i]
        if mean is not shown:  # p.grad never lies in the buffer of the next pass
            shown.copy_(mean)
        return shown.data

    def _add(self, gradients: dict[int, torch.Tensor]) -> None:
        hooked = self.hooks.hooked & gradients.keys()
        for i, gradient in gradients.items():
            if i in hooked:
                continue
            p = self.parameters[i]
            if p.grad is None:
                p.grad = gradient
            else:
                p.grad.add_(gradient)

        if hooked:
            order = self._order + sorted(hooked, reverse=True)  # this peer's pass may not have reached all
            self.hooks.feed({i: gradients[i] for i in order if i in hooked})

    def _as_gradient(self, i: int, mean: torch.Tensor) -> torch.Tensor:
        p = self.parameters[i]
        if i in self._sparse:
            return mean.to(p).to_sparse(1)
        return mean.to(p, copy=True) if i in self._staged else mean

    def _rows_as_gradient(self, i: int, count: int, factor: float) -> torch.Tensor:
        p = self.parameters[i]
        numbers, rows = self._tables[i]
        indices = numbers[None, :count].to(p.device, copy=True)
        values = (rows[:count] * factor).to(p)
        options = {"dtype": p.dtype, "layout": torch.sparse_coo, "device": p.device}
        return torch.ops.aten._sparse_coo_tensor_unsafe(indices, values, p.shape, **options)._coalesced_(True)


def _is_alias(gradient: torch.Tensor | None, other: torch.Tensor) -> bool:
    if gradient is None or gradient.is_sparse or other.is_sparse:
        return gradient is other
    return bool(gradient.data_ptr() == other.data_ptr())


@functools.lru_cache(maxsize=16)
def _as_tensor(factor: float, dtype: torch.dtype) -> torch.Tensor:
    """Returns a factor in the form that torch need not convert. For a small gradient that halves the time of a product."""
    return torch.scalar_tensor(factor, dtype=dtype, device="cpu")
