"""Huge pages for the tensors in memory files. Products of matrices and updates read them faster.

Linux usually gives a memory file only small pages, but since 6.1 it joins them on request. A mapping then has huge pages if
its address and its offset in the file are equal modulo their size. Any failure here only costs time.
"""

from __future__ import annotations

import contextlib
import functools
import mmap
from collections.abc import Iterator
from typing import IO

from . import pages

BYTES = 2 << 20

_MADV_COLLAPSE = 25


def map_file(file: IO[bytes], size: int, private: bool = False) -> mmap.mmap:
    """Returns a mapping of a file. Since Linux 6.7 it begins at a multiple of BYTES, as anonymous memory does."""
    try:
        memory = mmap.mmap(-1, pages.round_up(size, BYTES), flags=mmap.MAP_PRIVATE)
    except OSError:  # a file with holes may be larger than all memory, but anonymous memory may not
        return mmap.mmap(file.fileno(), size, mmap.MAP_PRIVATE if private else mmap.MAP_SHARED)
    pages.map_over(pages.address_of(memory), size, file, 0, private)
    return memory


def allocate(file: IO[bytes], start: int, end: int) -> None:
    """Gives huge pages to the part of a memory file between two offsets, as far as they fit."""
    start = pages.round_up(start, BYTES)
    length = (end - start) // BYTES * BYTES
    if length > 0 and _are_usable():
        with contextlib.suppress(OSError):
            _collapse(file, start, length)


def join_used(memory: mmap.mmap, start: int, length: int) -> None:
    """Gives huge pages to a part of a result of map_file, as far as they fit. A part that was never used gets none."""
    if _are_usable():
        with contextlib.suppress(OSError):
            memory.madvise(_MADV_COLLAPSE, start, length)


def _collapse(file: IO[bytes], offset: int, length: int) -> None:
    with _aligned(file, offset, length, private=False) as (memory, start):
        for at in range(start, start + length, BYTES):  # a range without any page cannot be joined
            pages.populate(pages.address_of(memory) + at, pages.PAGE)
        memory.madvise(_MADV_COLLAPSE, start, length)


@contextlib.contextmanager
def _aligned(file: IO[bytes], offset: int, length: int, private: bool) -> Iterator[tuple[mmap.mmap, int]]:
    """Maps a part of a file at a multiple of BYTES. Yields a larger mapping, and where in it that part begins."""
    with mmap.mmap(-1, length + BYTES, flags=mmap.MAP_PRIVATE) as memory:
        start = -pages.address_of(memory) % BYTES
        pages.map_over(pages.address_of(memory) + start, length, file, offset, private)
        yield memory, start


@functools.cache
def _are_usable() -> bool:
    """Returns whether writes to huge pages are noticed rightly. Some versions of Linux show them all as written."""
    try:
        with pages.memory_file() as file:
            file.truncate(BYTES)
            _collapse(file, 0, BYTES)
            with _aligned(file, 0, BYTES, private=True) as (memory, start):
                watch = pages.Watch(pages.address_of(memory) + start, BYTES)
                is_clean = memory[start] == 0 and not watch.is_written(pages.count_faults())
                memory[start] = 1
                return is_clean and watch.is_written(pages.count_faults())
    except OSError:
        return False
