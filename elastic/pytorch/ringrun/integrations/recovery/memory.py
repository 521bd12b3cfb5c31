"""Deals with the memory that a fork does not copy.

Shared memory can be restored from a copy if only the rank and its workers can reach it. The library datasets keeps the
epoch in such a tensor, and tqdm has such a semaphore. All other writable shared memory is an obstacle.
"""

from __future__ import annotations

import contextlib
import ctypes
import glob
import os
import re

from .notes import Obstacle, own_mappings, warn

MOST_COPIED = 16 << 20  # bytes for each fork

# A mapping that can be written, and that a fork would share: start, end, inode and name.
SHARED_MAPPING = re.compile(rb"([0-9a-f]+)-([0-9a-f]+) rw.s \S+ \S+ (\d+) *(.*)")

# Shared tensors, and the values and arrays of multiprocessing, are named after the process that has made them.
MADE_BY = re.compile(r".*/(?:torch_|pym-)(\d+)[_-][^/]* \(deleted\)")
ANONYMOUS = "/dev/zero (deleted)"
SEMAPHORE = "/dev/shm/sem."
OPENMP_MARK = "/dev/shm/__KMP_"  # holds no state

_processes: set[int] = set()  # this one and its predecessors


def mappings() -> bytes:
    """Returns the list of this process's mappings."""
    with open("/proc/self/maps", "rb") as file:
        return file.read()


def find_shared() -> dict[int, int]:
    """Returns the lengths, by address, of the shared memory that must be copied for a spare, or raises an Obstacle."""
    _processes.add(os.getpid())
    lengths = {}
    for line in mappings().splitlines():
        shared = b"s " in line[:40] and SHARED_MAPPING.match(line)
        if not shared:
            continue
        start, end = int(shared[1], 16), int(shared[2], 16)
        if start not in own_mappings and _needs_copy(os.fsdecode(shared[4]), int(shared[3])):
            lengths[start] = end - start

    total = sum(lengths.values())
    if total > MOST_COPIED:
        raise Obstacle(
            f"it has {total / (1 << 20):.1f} MiB of tensors or arrays in shared memory, and at most {MOST_COPIED >> 20} MiB "
            "are copied for a spare: do not call share_memory_ on data that the workers of a DataLoader only read"
        )
    return lengths


def _needs_copy(name: str, inode: int) -> bool:
    if name.startswith(OPENMP_MARK):
        return False
    if name.startswith(SEMAPHORE):
        return not _is_named_semaphore(inode)

    maker = MADE_BY.fullmatch(name)
    if name == ANONYMOUS or (maker and int(maker[1]) in _processes):
        return True

    what = f"a tensor or array of process {maker[1]}" if maker else name
    raise Obstacle(
        f"it can write to {what} in shared memory, which a fork does not copy: "
        'copy the data, or map it read-only, as numpy.memmap does with mode="r"'
    )


def _is_named_semaphore(inode: int) -> bool:
    """Returns whether other processes can open a semaphore. Its mapping shows only a temporary name."""
    for path in glob.glob(f"{SEMAPHORE}*"):
        with contextlib.suppress(FileNotFoundError):
            if os.stat(path).st_ino == inode:
                return not path.startswith(f"{SEMAPHORE}mp-")  # multiprocessing gives these names only to its children
    return False


def copy(lengths: dict[int, int]) -> dict[int, bytes]:
    """Returns the contents of the memory that find_shared has found."""
    return {address: ctypes.string_at(address, length) for address, length in lengths.items()}


def restore(copies: dict[int, bytes]) -> None:
    """Is the reverse of copy."""
    for address, contents in copies.items():
        ctypes.memmove(address, contents, len(contents))


def check_inherited(child: int) -> None:
    """Warns if a fork lacks some mappings. Their flags are slow to list, so the sizes are compared first."""
    if _mapped_pages(child) >= _mapped_pages(os.getpid()):
        return
    with open("/proc/self/smaps", "rb") as file:
        if re.search(rb"\nVmFlags:.* dc ", file.read()):
            warn("-recover cannot restore memory that is marked with MADV_DONTFORK: a spare would continue without it")


def _mapped_pages(process: int) -> int:
    with open(f"/proc/{process}/statm", "rb") as file:
        return int(file.read().split()[0])
