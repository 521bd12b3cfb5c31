"""Copies the pages that a rank shares with its spare, before the rank writes to them.

Otherwise the first step after a fork takes a page fault for every 4 KiB of the weights, the gradients and the optimizer's
state, which lasts longer than the step itself, and the rank loses its huge pages. The kernel makes the copies. It changes no
value, so a wrong address costs only time.
"""

from __future__ import annotations

import ctypes
from collections.abc import Iterable

from torch.optim import Optimizer

from ...core import pages
from ...core.model import parameters_of
from ...core.optimizers import state_tensors
from ...core.serial import is_tensor
from ..ranks.channel import Span

HUGE_PAGE = 2 << 20

_MADV_COLLAPSE = 25  # since Linux 6.1
_LIBC = ctypes.CDLL(None)


def written_by(optimizer: Optimizer) -> list[Span]:
    """Returns the memory of the parameters that have dense gradients, of these gradients, and of their state."""
    trained = {id(p): p for p in parameters_of(optimizer) if is_tensor(p.grad)}
    tensors = [*trained.values(), *(p.grad for p in trained.values())]
    tensors += [tensor for (p, _), tensor in state_tensors(optimizer).items() if id(p) in trained]
    return [(each.data_ptr(), each.numel() * each.element_size()) for each in tensors if is_tensor(each) and each.is_cpu]


def unshare(spans: Iterable[Span]) -> None:
    """Gives this process pages of its own for some memory, and huge ones if possible."""
    collapsed = set()
    for address, length in spans:
        end = address + length
        for page in range(address - address % HUGE_PAGE, end, HUGE_PAGE):
            start = max(page, address)
            covered = min(page + HUGE_PAGE, end) - start
            if page in collapsed or not covered:
                continue

            # The first write splits a shared huge page. Joining its parts again copies them all at once.
            pages.populate(start, 1)
            if covered >= HUGE_PAGE // 4 and _collapse(page):
                collapsed.add(page)
            else:
                pages.populate(start, covered)


def _collapse(page: int) -> bool:
    return not _LIBC.madvise(ctypes.c_void_p(page), ctypes.c_size_t(HUGE_PAGE), _MADV_COLLAPSE)
