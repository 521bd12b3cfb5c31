"""Memory files, and private mappings of them.

On Linux a private mapping shows its file as that changes. A write gives the process a copy of the page, so scripts can
read one model without being able to harm each other.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import glob
import mmap
import os
import re
import resource
import sys
import tempfile
from typing import IO, NamedTuple

PAGE = mmap.PAGESIZE

_LIBC = ctypes.CDLL(None, use_errno=True)
_MAP_FIXED = 0x10
_MADV_HUGEPAGE = 14
_MADV_POPULATE_READ, _MADV_POPULATE_WRITE = 22, 23  # since Linux 5.14
_COPY_BYTES = 4 << 20  # that detach holds twice at a time

# The last byte of a word of /proc/self/pagemap says whether the page is in memory, swapped, and of a file.
_IS_OWN = bytes(bool(byte & 0xC0) and not byte & 0x20 for byte in range(256))


class Mapping(NamedTuple):
    """A line of /proc/self/maps. The path ends at its first space."""

    addresses: range
    access: bytes
    offset: int
    inode: int
    path: bytes


def memory_file(name: str = "ringrun") -> IO[bytes]:
    """Returns a file that is never written to a disk, if the system has such. conda's Python lacks os.memfd_create."""
    close_on_exec = 1
    allow_sealing = 2
    create = getattr(_LIBC, "memfd_create", None)
    descriptor = create(name.encode(), close_on_exec | allow_sealing) if create else -1
    return os.fdopen(descriptor, "r+b") if descriptor >= 0 else tempfile.TemporaryFile()


def find_memory_files(name: str) -> list[str]:
    """Returns a path for each of this user's memory files with a name."""
    paths = {}
    for path in glob.iglob("/proc/[0-9]*/fd/*"):
        with contextlib.suppress(OSError):
            if os.readlink(path) == f"/memfd:{name} (deleted)" and (status := os.stat(path)).st_uid == os.getuid():
                paths[status.st_ino] = path
    return list(paths.values())


def round_up(length: int, unit: int = PAGE) -> int:
    """Returns the next multiple of a unit."""
    return -(-length // unit) * unit


def address_of(memory: mmap.mmap) -> int:
    """Returns where a mapping begins."""
    return ctypes.addressof(ctypes.c_char.from_buffer(memory))


def zeros(length: int) -> mmap.mmap:
    """Returns private memory that costs nothing until it is written, and that returns to the system when it is freed."""
    memory = mmap.mmap(-1, length, flags=mmap.MAP_PRIVATE)
    _advise(address_of(memory), length, _MADV_HUGEPAGE)
    return memory


def populate(address: int, length: int) -> None:
    """Creates the pages of a range at once, which is cheaper than a fault for each."""
    _advise(address - address % PAGE, length + address % PAGE, _MADV_POPULATE_WRITE)


def prefault(address: int, length: int) -> None:
    """Maps the existing pages of a memory file at once, without making them private."""
    _advise(address - address % PAGE, length + address % PAGE, _MADV_POPULATE_READ)


def remove(address: int, length: int) -> None:
    """Frees the whole pages within a range of a shared mapping of a memory file."""
    start = round_up(address)
    _advise(start, max(address + length - start, 0) // PAGE * PAGE, mmap.MADV_REMOVE)


def _advise(address: int, length: int, advice: int) -> None:
    """Gives the system a hint, which it may reject."""
    if sys.platform == "linux":
        _LIBC.madvise(ctypes.c_void_p(address), ctypes.c_size_t(length), advice)


def map_over(address: int, length: int, file: IO[bytes], offset: int, private: bool) -> None:
    """Replaces some pages of a mapping, so that all tensors in them see a part of a file."""
    _map_at(address, length, mmap.MAP_PRIVATE if private else mmap.MAP_SHARED, file.fileno(), offset)


def detach(addresses: range) -> None:
    """Replaces the pages that hold some addresses of a mapping by copies, which no longer follow its file."""
    end = round_up(addresses.stop)
    for start in range(addresses.start // PAGE * PAGE, end, _COPY_BYTES):
        contents = ctypes.string_at(start, min(_COPY_BYTES, end - start))
        _map_at(start, len(contents), mmap.MAP_PRIVATE | mmap.MAP_ANON, -1, 0)
        ctypes.memmove(start, contents, len(contents))


def _map_at(address: int, length: int, flags: int, descriptor: int, offset: int) -> None:
    call = _LIBC.mmap
    call.restype = ctypes.c_void_p
    call.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]

    if call(address, length, mmap.PROT_READ | mmap.PROT_WRITE, _MAP_FIXED | flags, descriptor, offset) != address:
        raise OSError(ctypes.get_errno(), f"cannot map {length} bytes of weights or gradients")


def mapped_files() -> list[Mapping]:
    """Returns the mappings of files that this process has. It needs Linux."""
    if not os.path.exists("/proc/self/maps"):
        return []
    with open("/proc/self/maps", "rb") as maps:
        lines = [line.split() for line in maps]

    mappings = []
    for ends, access, offset, _, inode, *path in lines:
        if inode != b"0" and path:
            addresses = range(*(int(at, 16) for at in ends.split(b"-")))
            mappings.append(Mapping(addresses, access, int(offset, 16), int(inode), path[0]))
    return mappings


def privately_mapped_files() -> list[range]:
    """Returns the addresses of the files that this process has mapped privately, as safetensors does."""
    return [each.addresses for each in mapped_files() if each.access == b"rw-p"]


def are_equal(first: int, second: int, length: int) -> bool:
    """Compares the bytes at two addresses."""
    return not _LIBC.memcmp(ctypes.c_void_p(first), ctypes.c_void_p(second), ctypes.c_size_t(length))


def trim_heap() -> None:
    """Returns freed memory to the system."""
    getattr(_LIBC, "malloc_trim", lambda _: None)(0)


def private_bytes() -> int:
    """Returns the memory of this process that belongs to no file. It needs Linux."""
    with open("/proc/self/statm", "rb") as file:
        resident, shared = map(int, file.read().split()[1:3])
    return (resident - shared) * PAGE


def has_address_space() -> bool:
    """Returns whether further mappings are free of cost, because no ulimit -v counts them."""
    return resource.getrlimit(resource.RLIMIT_AS)[0] == resource.RLIM_INFINITY


def count_faults() -> int:
    """Returns the page faults of all threads so far."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_minflt + usage.ru_majflt


class Watch:
    """Notices writes to a range of a private mapping."""

    def __init__(self, address: int, length: int) -> None:
        self.address = address
        self.length = length
        self._faults = -1  # before the range was last found unwritten

    def is_written(self, faults: int) -> bool:
        """Returns whether the range has a page of its own. That takes a page fault, and most steps have none."""
        if faults == self._faults:
            return False

        if 1 in self._own_pages():
            return True
        self._faults = faults
        return False

    def write_back(self, target: int) -> None:
        """Copies the written pages to the same places in another range, such as a shared mapping of the file."""
        for run in re.finditer(b"\1+", self._own_pages()):
            offset = run.start() * PAGE
            ctypes.memmove(target + offset, self.address + offset, len(run[0]) * PAGE)

    def _own_pages(self) -> bytes:
        """Returns a 1 for each page that was written, and a 0 for each other page."""
        with open("/proc/self/pagemap", "rb", buffering=0) as table:  # an open one would be of no use to a fork
            words = os.pread(table.fileno(), self.length // PAGE * 8, self.address // PAGE * 8)
        return words[7::8].translate(_IS_OWN)

    def forget_writes(self) -> None:
        """Makes the range show its file again."""
        if _LIBC.madvise(ctypes.c_void_p(self.address), ctypes.c_size_t(self.length), mmap.MADV_DONTNEED):
            raise OSError(ctypes.get_errno(), "cannot drop private pages: start ringrun with -host-model off")


@functools.cache
def can_share() -> bool:
    """Returns whether all this works here. Sandboxes imitate Linux only in part."""
    if sys.platform != "linux" or sys.byteorder != "little":
        return False
    if not has_address_space():  # sharing maps a model several times
        return False

    try:
        with memory_file() as file:
            file.truncate(PAGE)
            with mmap.mmap(file.fileno(), PAGE, flags=mmap.MAP_PRIVATE) as page:
                watch = Watch(address_of(page), PAGE)
                os.pwrite(file.fileno(), bytes([page[0] + 1]), 0)
                follows = page[0] == 1 and not watch.is_written(count_faults())
                page[0] = 2
                return follows and watch.is_written(count_faults())
    except OSError:
        return False
