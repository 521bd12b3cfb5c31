"""Makes the tensors in ringrun's memory files behave like private memory when the script forks.

No write of a child reaches these files. And a child keeps the values of the time of the fork, as it needs to save or to
evaluate a model in the background. The kernel cannot do that for a file, so the parent makes a snapshot before it forks.
The workers of a DataLoader get none: they would cost a copy of the state in every epoch.
"""

from __future__ import annotations

import ctypes
import inspect
import mmap
import os
import threading
import traceback
import weakref
from typing import IO, Callable, NamedTuple

from torch.utils.data import DataLoader

from .. import capacity, optimizers, pages, serial, worker
from ..aliases import Addresses, extent
from ..errors import note_once
from ..model import Model
from ..peer import Peer

MEMORY_SHARE = 0.25  # of a host, which the snapshots of its workers may take

# The files whose contents change. Those with frozen parameters are sealed.
_NAMES = (b"/memfd:ringrun", b"/memfd:ringrun-model")


class Part(NamedTuple):
    """Some pages of this process, and the place in a file that a child maps privately in their stead."""

    addresses: range
    file: IO[bytes]
    offset: int


class Forks:
    """The forks of one script. stores returns the files of the host that the script has open."""

    def __init__(self, model: Model, peer: Peer, stores: Callable[[], list[IO[bytes]]]) -> None:
        self._model = model
        self._peer = peer
        self._stores = stores
        self._snapshot: list[Part] = []  # the children of a pool share it
        _scripts.add(self)

    def drop_snapshot(self) -> None:
        """Leaves the snapshot to the children, so that its memory is freed when they end."""
        if self._snapshot:
            self._snapshot[0].file.close()
            self._snapshot = []

    def prepare(self, takes_snapshot: bool) -> list[Part]:
        """Returns what the next child must map."""
        peer = self._peer
        if not peer.is_open():
            return []

        files = {os.fstat(file.fileno()).st_ino: file for file in (peer.weights_file, peer.memory_file, *self._stores())}
        mappings = [each for each in pages.mapped_files() if each.path in _NAMES]
        shared = [each for each in mappings if each.access == b"rw-s" and each.inode in files]
        parts = [Part(each.addresses, files[each.inode], each.offset) for each in shared]
        if not takes_snapshot:
            return parts

        changing = [each.addresses for each in mappings]
        for memory in (peer.weights, peer.memory, peer.lendable) if not mappings else ():  # as without /proc
            if memory is not None:
                changing.append(range(pages.address_of(memory), pages.address_of(memory) + len(memory)))
        self._take_snapshot(self._pages_within(Addresses(changing)))
        return parts + self._snapshot

    def _pages_within(self, changing: Addresses) -> list[range]:
        """Returns the pages of the weights, the gradients and the optimizers' state that lie in some mappings."""
        model = self._model
        tensors = [*model.weights(), *(p.grad for p in model.names)]
        for optimizer in model.optimizers:
            tensors += optimizers.state_tensors(optimizer).values()
        extents = [extent(each) for each in tensors if serial.is_tensor(each) and each.is_cpu]

        joined: list[range] = []
        for each in sorted(filter(changing.overlaps, extents), key=lambda each: each.start):
            start, stop = each.start // pages.PAGE * pages.PAGE, pages.round_up(each.stop)
            if joined and start <= joined[-1].stop:
                last = joined.pop()
                start, stop = last.start, max(stop, last.stop)
            joined.append(range(start, stop))
        return joined

    def _take_snapshot(self, ranges: list[range]) -> None:
        if ranges == [part.addresses for part in self._snapshot] and all(map(_is_current, self._snapshot)):
            return
        self.drop_snapshot()

        if sum(map(len, ranges)) * worker.slots() > MEMORY_SHARE * capacity.host_bytes():
            _note_missing_snapshot("the host has too little memory")
        elif ranges:
            try:
                self._snapshot = _copy(ranges)
            except OSError as error:
                _note_missing_snapshot(str(error))


def _copy(ranges: list[range]) -> list[Part]:
    file = pages.memory_file("ringrun-snapshot")
    parts = []
    for addresses in ranges:
        parts.append(Part(addresses, file, file.tell()))
        file.write((ctypes.c_char * len(addresses)).from_address(addresses.start))
    file.flush()
    return parts


def _is_current(part: Part) -> bool:
    with mmap.mmap(part.file.fileno(), len(part.addresses), offset=part.offset) as copy:
        return pages.are_equal(part.addresses.start, pages.address_of(copy), len(copy))


def _note_missing_snapshot(why: str) -> None:
    note_once(
        f"a forked child will see later updates of the model, which cannot be copied for it ({why}): "
        "if the child reads the model, wait for it before the next step"
    )


def _before_fork() -> None:
    _fork.parts = []
    if not _scripts:
        return

    callers = (frame.f_globals.get("__name__") for frame, _ in traceback.walk_stack(inspect.currentframe()))
    is_for_loader = DataLoader.__module__ in callers
    for script in list(_scripts):
        _fork.parts += script.prepare(takes_snapshot=not is_for_loader)


def _in_child() -> None:
    _scripts.clear()
    for part in vars(_fork).pop("parts"):
        pages.map_over(part.addresses.start, len(part.addresses), part.file, part.offset, private=True)


_scripts: weakref.WeakSet[Forks] = weakref.WeakSet()
_fork = threading.local()  # its parts are for the child that this thread is about to have
os.register_at_fork(before=_before_fork, after_in_child=_in_child)
