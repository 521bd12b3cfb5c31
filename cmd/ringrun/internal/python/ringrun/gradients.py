"""The way of a gradient from autograd to the peer, and of its mean back into p.grad.

Each trained parameter has two gradient buffers in the shared memory. Autograd's result is written to one, from which
the peers read it. p.grad is then the other one, with the mean. A sparse gradient and its mean pass through a third
place, as rows and their numbers. A parameter that is unfrozen after join has one buffer, which is summed in place.

Sparse tensors are handled through private names of torch, which skip checks and copies. Tried with 1.13 and 2.13.
"""

from __future__ import annotations

import dataclasses
import functools
from typing import Any, Callable, Iterable

import torch

from .model import Model, size_of, travels_as

EARLY_BYTES = 256 << 10  # of gradients, that are worth waking the peer


@dataclasses.dataclass
class Pass:
    """Where the gradients of one backward pass go, and what the peer has yet to learn about them.

    Attributes:
        side: Which of the two buffers gets them.
        weight: The factor for this peer's gradients.
        adds: Whether an earlier pass of the step has written to the buffers.
        by_rows: Whether sparse gradients go to their tables.
        send_ready: Announces complete gradients during the pass, if the peer can use them so early.
    """

    side: int
    weight: float
    adds: bool = False
    by_rows: bool = True
    send_ready: Callable[[list[int]], None] | None = None

    ready: list[int] = dataclasses.field(default_factory=list)
    ready_bytes: int = 0
    rows: dict[int, int] = dataclasses.field(default_factory=dict)
    whole: list[int] = dataclasses.field(default_factory=list)


class Gradients:
    """The gradients of a model. Parameters are numbered: first the trained ones, then the frozen ones.

    Attributes:
        pending: The gradients that a later step will add to, and that so belong to the state.
        uncleared: The parameters whose gradients the script does not clear after an update.
        zeroed: The parameters whose gradient would be zeros in one process, and is None here.
    """

    def __init__(self, model: Model) -> None:
        self.model = model
        self.parameters = model.trained + model.frozen
        self.numbers = {id(p): i for i, p in enumerate(self.parameters)}
        self.pending: dict[int, torch.Tensor] = {}
        self.uncleared: set[int] = set()
        self.zeroed: set[int] = set()
        self.shown = 0  # the side that has the means
        self.buffers_at = [0, 0]  # the offset of each side

        sparse = {id(module.weight) for module in model.embeddings() if module.sparse}
        self._sparse = {i for i, p in enumerate(self.parameters) if id(p) in sparse}
        self._types = list(map(travels_as, self.parameters))
        self._staged: set[int] = set()
        self._homes: list[list[torch.Tensor]] = []
        self._means: list[torch.Tensor] = []  # those of the shown side, or what stands for them in a team
        self._tables: dict[int, tuple[torch.Tensor, torch.Tensor]] = {}
        self._regions: dict[int, dict[str, Any]] = {}  # of frozen parameters: the gradient, and then a 1 if there is one
        self._nodes: list[Any] = []  # of autograd, whose hooks live as long as they do
        self._pass: Pass | None = None
        self._filled: set[int] = set()  # the gradient is in its buffer, in this step
        self._fresh: set[int] = set()  # no optimizer has used the gradient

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

    def attach(self, offsets: list[list[int]]) -> None:
        """Maps the buffers that the peer has allocated, and hooks into autograd."""
        trained = self.model.trained
        for side in (0, 1):
            self._homes.append([self.model.view(at[side], p, travels_as(p)) for p, at in zip(trained, offsets)])
            self.buffers_at[side] = min((at[side] for at in offsets), default=0)

        for i, p in enumerate(trained):
            required = p.requires_grad
            p.requires_grad_(True)  # the script may have frozen it for now
            hook = functools.partial(self._complete, i)
            if hasattr(p, "register_post_accumulate_grad_hook"):  # since torch 2.1
                p.register_post_accumulate_grad_hook(hook)
            else:
                self._nodes.append(p.expand_as(p).grad_fn.next_functions[0][0])  # accumulates p.grad
                self._nodes[-1].register_hook(hook)
            p.requires_grad_(required)

    def find_staged(self) -> None:
        """Notes the parameters whose gradients cannot lie in the buffers. A script may move its model between two loops."""
        pairs = enumerate(zip(self.parameters, self._types))
        self._staged = {i for i, (p, dtype) in pairs if self.model.staging or p.dtype != dtype or not p.is_cpu}

    def current(self) -> dict[int, torch.Tensor]:
        """Returns the gradients that exist."""
        return {i: gradient for i, p in enumerate(self.parameters) if (gradient := p.grad) is not None}

    def show(self, gradients: dict[int, torch.Tensor]) -> None:
        """Makes these the only gradients."""
        for i, p in enumerate(self.parameters):
            p.grad = gradients.get(i)

    def thawed(self) -> list[int]:
        """Returns the parameters that were frozen at join, and are not now."""
        return [i for i, p in enumerate(self.model.frozen, len(self.model.trained)) if p.requires_grad]

    # The backward pass.

    def leave_buffers(self, skipped: bool = False) -> dict[int, torch.Tensor]:
        """Moves the gradients that the script has not cleared out of the buffers, and returns all that remain.

        A script that has skipped its batch may have skipped zero_grad too, so that shows nothing about its habits.
        """
        left = self.current()
        for i, gradient in list(left.items()):
            if i in self.pending:
                continue
            if bool((gradient._values() if gradient.is_sparse else gradient).any()):
                if not skipped:
                    self.uncleared.add(i)
                self.parameters[i].grad = left[i] = gradient.clone()
            else:
                self.zeroed.add(i)
                self.parameters[i].grad = None
                del left[i]
        return left

    def collect(
        self, run: Callable[[], None], target: Pass, before: dict[int, torch.Tensor], thawed: list[int]
    ) -> list[int]:
        """Runs a backward pass whose gradients go to the buffers, and returns the trained parameters that got none.

        before is what p.grad holds now, and afterwards.
        """
        for i in before:
            self.parameters[i].grad = None
        if not target.adds:
            self._filled.clear()

        self._pass = target
        try:
            run()
            for i in thawed:
                self._collect_thawed(i, target)
        finally:
            self._pass = None
            for i, gradient in before.items():
                self.parameters[i].grad = gradient
        return [i for i in range(len(self.model.trained)) if i not in self._filled]

    def claim(self) -> Callable[[], None]:
        """Returns a backward pass that yields the gradients which the script has put into p.grad itself."""
        gradients = self.current()
        self.show({})

        def run() -> None:
            self.show(gradients)
            for i in range(len(self.model.trained)):
                self._complete(i)

        return run

    def discard(self, run: Callable[[], None]) -> None:
        """Runs a backward pass that must not train. It leaves zeros, since the script may read p.grad."""
        self.show({})
        run()
        self.show({i: torch.zeros_like(gradient) for i, gradient in self.current().items()})

    def show_zeros(self, unused: Iterable[int] = ()) -> None:
        """Does the same after collect."""
        unused = set(unused)
        self.show({i: self._zeros(i) for i, p in enumerate(self.parameters) if p.requires_grad and i not in unused})

    def _complete(self, i: int, *_: object) -> None:
        """Moves a gradient from autograd to its buffer."""
        target = self._pass
        if target is None:
            return
        p = self.parameters[i]
        gradient = p.grad
        p.grad = None
        if gradient is None or not target.weight:
            return

        home = self._homes[target.side][i]
        is_table = target.by_rows and i in self._tables
        if not (is_table and self._write_rows(i, gradient, target)):
            if gradient.requires_grad or gradient.is_sparse or i in self._staged:
                gradient = gradient.detach().to(home, copy=True).to_dense()
            if i in self._filled:
                home.add_(gradient, alpha=target.weight)
            else:
                torch.mul(gradient, _as_tensor(target.weight, home.dtype), out=home)
        self._filled.add(i)

        if target.send_ready and not is_table:  # the peer adds rows after the pass
            target.ready.append(i)
            target.ready_bytes += 4 * home.numel()
            if target.ready_bytes >= EARLY_BYTES:
                target.send_ready(target.ready)
                target.ready = []
                target.ready_bytes = 0

    def _write_rows(self, i: int, gradient: torch.Tensor, target: Pass) -> bool:
        numbers, rows = self._tables[i]
        if i in target.rows or not gradient.is_sparse or gradient.sparse_dim() != 1 or gradient._nnz() > len(numbers):
            target.whole.append(i)
            return False

        count = target.rows[i] = gradient._nnz()
        numbers[:count].copy_(gradient._indices()[0])
        torch.mul(gradient.detach()._values().to(rows), target.weight, out=rows[:count])
        return True

    def _collect_thawed(self, i: int, target: Pass) -> None:
        p = self.parameters[i]
        region = self._region(i)
        if not target.adds:
            region.zero_()
        if p.grad is not None and target.weight:
            region[:-1].add_(p.grad.detach().to_dense().flatten().to(region), alpha=target.weight)
            region[-1] = 1
        p.grad = None

    def regions(self, thawed: list[int]) -> list[dict[str, Any]]:
        """Returns the parts of the shared memory that the peers must add up for these parameters."""
        return [self._regions[i] for i in thawed]

    def _region(self, i: int) -> torch.Tensor:
        p = self.parameters[i]
        return self.model.flat(self._regions[i]["at"], p.numel() + 1, travels_as(p))

    # The means.

    def find_means(self, side: int, of_team: list[torch.Tensor] | None = None) -> None:
        """Notes where the means of a step's first backward pass are."""
        self.shown = side
        self._means = of_team or self._homes[side]

    def add_means(self, side: int, means: dict[str, Any], factor: float) -> None:
        """Adds the means, times a factor, to p.grad, as a backward pass would."""
        unused = set(means.get("unused", ()))
        rows = means.get("rows", {})
        for i, (p, mean) in enumerate(zip(self.parameters, self._means if side == self.shown else self._homes[side])):
            if i in unused:
                if i in self.zeroed and p.grad is None:
                    p.grad = self._zeros(i)
                continue

            if rows and str(i) in rows:
                gradient = self._rows_as_gradient(i, rows[str(i)], factor)
            else:
                if factor != 1:
                    mean.mul_(_as_tensor(factor, mean.dtype))
                if side != self.shown and p.grad is None:  # p.grad never lies in the buffer of the next pass
                    mean = self._means[i].copy_(mean)
                gradient = self._as_gradient(i, mean)
            self._add(i, p, gradient)

    def add_thawed(self, thawed: list[int], factor: float) -> None:
        """Does the same with the sums in the regions."""
        for i in thawed:
            p = self.parameters[i]
            region = self._region(i)
            if region[-1]:
                mean = torch.empty_like(p).copy_(region[:-1].mul_(factor).view(p.shape))
                self._add(i, p, self._as_gradient(i, mean))

    def _add(self, i: int, p: torch.Tensor, gradient: torch.Tensor) -> None:
        self._fresh.add(i)
        if p.grad is None:
            p.grad = gradient
        else:
            p.grad.add_(gradient)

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

    def _zeros(self, i: int) -> torch.Tensor:
        if i in self._tables:
            return self._rows_as_gradient(i, 0, 1)
        return self._as_gradient(i, torch.zeros_like(self.parameters[i]))

    # After the update.

    def spend(self, optimizer: torch.optim.Optimizer) -> bool:
        """Notes that an optimizer uses its gradients, and returns whether all its parameters are of the model."""
        numbers: list[int | None] = []
        for group in optimizer.param_groups:
            numbers += map(self.numbers.get, map(id, group["params"]))
        self._fresh.difference_update(numbers)
        return None not in numbers

    def before_zeroing(self, parameters: Iterable[torch.Tensor]) -> None:
        """Drops the gradients that zero_grad is about to fill with zeros. That saves two passes over their memory."""
        for p in parameters:
            if p.grad is not None and id(p) in self.numbers:
                p.grad = None
                self.zeroed.add(self.numbers[id(p)])

    def carry(self) -> None:
        """Finds the pending gradients after a step, and moves them out of the buffers."""
        self.pending = {}
        for i in sorted(self._fresh | self.uncleared):
            p = self.parameters[i]
            if p.grad is not None:
                is_in_buffer = i < len(self._means) and p.grad is self._means[i]
                p.grad = self.pending[i] = p.grad.clone() if is_in_buffer else p.grad

    def adopt(self, pending: dict[int, torch.Tensor]) -> None:
        """Makes copies of some gradients the pending ones, and the only ones."""
        self.pending = {}
        for i, gradient in pending.items():
            p = self.parameters[i]
            self.pending[i] = (
                gradient.clone() if gradient.is_sparse else self._as_gradient(i, torch.empty_like(p).copy_(gradient))
            )
        self._fresh = set(pending)
        self.show(self.pending)


@functools.lru_cache(maxsize=16)
def _as_tensor(factor: float, dtype: torch.dtype) -> torch.Tensor:
    """Returns a factor in the form that torch need not convert. For a small gradient that halves the time of a product."""
    return torch.scalar_tensor(factor, dtype=dtype, device="cpu")
