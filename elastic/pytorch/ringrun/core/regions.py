"""The trained or the frozen weights, as a range of the file that script and peer keep them in.

A region can be covered by a file of the host that has the same bytes. Its own pages are freed then. No address changes,
so every tensor, view and array of the script stays what it was. weights.go is the peer's side.
"""

from __future__ import annotations

import ctypes
import mmap
import os
from typing import IO, Callable

from . import pages
from .answers import Answer
from .peer import Peer


class Region:
    """Whole pages of Peer.weights."""

    def __init__(self, peer: Peer, ask: Callable[..., Answer], offset: int, length: int) -> None:
        self.address = pages.address_of(peer.weights) + offset
        self.offset = offset
        self.length = length

        self._peer = peer
        self._ask = ask
        self._watch = pages.Watch(self.address, length)
        self._cover: mmap.mmap | None = None  # the covering file, as the other scripts see it
        self._taken: tuple[IO[bytes], int] | None = None  # that file and the offset in it, after take_over

    def cover(self, file: IO[bytes], offset: int) -> None:
        """Lets script and peer read the region from a file."""
        self._peer.send_file(file)
        self._peer.remapped.append({"at": self.offset, "bytes": self.length, "isCovered": True, "offset": offset})

        # The peer may be sending the old pages to a newcomer. During an order it is a newcomer itself.
        if not self._peer.waiting:
            self._ask("remap")

        self._cover = mmap.mmap(file.fileno(), self.length, flags=mmap.MAP_PRIVATE, offset=offset)
        pages.map_over(self.address, self.length, file, offset, private=True)
        with self._own_pages() as own:
            own.madvise(mmap.MADV_REMOVE)

        if self._taken is not None:
            with mmap.mmap(self._taken[0].fileno(), self.length, offset=self._taken[1]) as old:
                old.madvise(mmap.MADV_REMOVE)
            self._drop_taken()

    def take_over(self, file: IO[bytes], offset: int) -> None:
        """Lets the script write to the covering file, which no other script uses any more. Private pages are lost."""
        pages.map_over(self.address, self.length, file, offset, private=False)
        self._taken = os.fdopen(os.dup(file.fileno()), "r+b"), offset

    def give_back(self) -> None:
        """Is the reverse of take_over."""
        assert self._taken is not None
        pages.map_over(self.address, self.length, *self._taken, private=True)
        self._drop_taken()

    def _drop_taken(self) -> None:
        if self._taken is not None:
            self._taken[0].close()
            self._taken = None

    def is_written(self, faults: int) -> bool:
        """Returns whether the script has written to the covered region."""
        return self._cover is not None and self._watch.is_written(faults)

    def forgive(self) -> bool:
        """Returns whether the script has put the old values back, as after an evaluation, and then drops its copies."""
        if self._cover is None or not pages.are_equal(self.address, pages.address_of(self._cover), self.length):
            return False
        self._watch.forget_writes()
        return True

    @property
    def is_covered(self) -> bool:
        """Whether the region is read from a file of the host."""
        return self._cover is not None

    def uncover(self) -> None:
        """Moves what the script sees into the region's own pages. The peer learns that with the next message."""
        if self._cover is None:
            return
        with self._own_pages() as own:
            pages.populate(pages.address_of(own), self.length)
            ctypes.memmove(pages.address_of(own), self.address, self.length)

        peer = self._peer
        pages.map_over(self.address, self.length, peer.weights_file, self.offset, private=False)
        peer.remapped.append({"at": self.offset, "bytes": self.length})
        self._cover = None
        self._drop_taken()

    def stage(self) -> None:
        """Makes the peer see what the script sees."""
        if self.is_written(pages.count_faults()):
            self.uncover()

    def separate(self) -> None:
        """Leaves the present values to the peer. A page is copied only if the script writes to it later."""
        self.stage()
        if self._taken is not None:
            self.give_back()
        elif self._cover is None and self.length:
            pages.map_over(self.address, self.length, self._peer.weights_file, self.offset, private=True)

    def _own_pages(self) -> mmap.mmap:
        return mmap.mmap(self._peer.weights_file.fileno(), self.length, offset=self.offset)
