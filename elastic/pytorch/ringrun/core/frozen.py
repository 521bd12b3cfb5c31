"""Frozen parameters lie once on each host.

They are in a sealed memory file, which nobody can change, and which each script maps privately. A script finds the file
among those that the user's other processes have open, and uses it if it has the bytes of its own parameters. So no ring is
needed, and the file lasts as long as any of these scripts.

A script may still modify or unfreeze such a parameter, and then gets a private copy. In a script for DDP or Horovod, a
parameter is not shared if another tensor or a numpy array refers to its memory. A newcomer does not download frozen weights
that it has loaded itself.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import mmap
import os
import socket
import time
import zlib
from collections.abc import Iterable, Iterator
from typing import IO, NamedTuple

import torch

from . import huge, pages
from .aliases import find_aliased
from .errors import note_once
from .model import ALIGNMENT
from .regions import Region

LEAST_BYTES = 4 << 20  # that are worth a search
LOCK_TIME = 60.0  # seconds that a script waits for the others, before it goes on regardless

# conda's Python lacks these names.
_ADD_SEALS, _GET_SEALS = 1033, 1034
_ALL_SEALS = 15  # against writing, growing, shrinking and further seals


class Part(NamedTuple):
    """Some bytes of this process, and their offset in the file."""

    address: int
    length: int
    offset: int


def share_region(region: Region) -> None:
    """Shares the frozen parameters of a script that has joined."""
    offset = region.offset % huge.BYTES if region.length >= LEAST_BYTES else 0  # so that huge pages can be mapped
    with _file_with([Part(region.address, region.length, offset)], offset + region.length) as file:
        if file is None:
            return
        region.cover(file, offset)
    pages.trim_heap()


def share_parameters(parameters: Iterable[torch.Tensor]) -> None:
    """Shares those of some parameters that are frozen, by giving them new memory."""
    if not pages.can_share():
        return
    dense = [p for p in parameters if not p.requires_grad and _is_dense(p)]
    aliased = find_aliased(dense)
    movable = [p for p in dense if id(p) not in aliased and not p.is_shared()]

    parts = []
    size = 0
    for p in movable:
        parts.append(Part(p.data_ptr(), p.numel() * p.element_size(), size))
        size += pages.round_up(parts[-1].length, ALIGNMENT)

    with _file_with(parts, size) as file:
        if file is None:
            return
        memory = mmap.mmap(file.fileno(), size, flags=mmap.MAP_PRIVATE)  # it keeps a descriptor, for others to find

    for p, part in zip(movable, parts):
        flat = torch.frombuffer(memory, dtype=p.dtype, count=p.numel(), offset=part.offset)
        p.data = flat.as_strided(p.shape, p.stride())
    pages.trim_heap()


def _is_dense(p: torch.Tensor) -> bool:
    """Returns whether a parameter is an ordinary one on the CPU, without gaps in its memory."""
    if type(p) is not torch.nn.Parameter or not p.is_cpu or p.layout != torch.strided or p.is_quantized or not p.numel():
        return False
    return bool(p.stride() == torch.empty_like(p, device="meta").stride())


@contextlib.contextmanager
def _file_with(parts: list[Part], size: int) -> Iterator[IO[bytes] | None]:
    """Yields a sealed file with these bytes, or None if they are not to be shared. No other script searches meanwhile."""
    mode = os.environ.get("RINGRUN_HOST_MODEL", "").strip().lower()
    if mode == "off" or size < (1 if mode == "always" else LEAST_BYTES) or not pages.can_share():
        yield None
        return

    sample = b"".join(ctypes.string_at(part.address, min(part.length, pages.PAGE)) for part in parts)
    name = f"ringrun-frozen-{os.getuid()}-{size}-{zlib.crc32(sample):08x}"
    with contextlib.ExitStack() as stack:
        file = None
        try:
            stack.enter_context(_lock(name))
            file = stack.enter_context(_find(name, parts, size) or _create(name, parts, size))
        except OSError as error:
            note_once(
                "this script keeps its own copy of the frozen parameters, because it cannot share them on this host: "
                f"{error}"
            )
        yield file


@contextlib.contextmanager
def _lock(name: str) -> Iterator[None]:
    """Holds the name of a socket, which the system frees if the process dies."""
    deadline = time.monotonic() + LOCK_TIME
    with socket.socket(socket.AF_UNIX) as lock:
        while time.monotonic() < deadline:
            try:
                lock.bind("\0" + name)
                break
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                time.sleep(0.01)
        yield


def _find(name: str, parts: list[Part], size: int) -> IO[bytes] | None:
    for path in pages.find_memory_files(name):
        with contextlib.suppress(OSError), open(path, "rb") as file:
            if _holds(file, parts, size):
                return os.fdopen(os.dup(file.fileno()), "rb")
    return None


def _holds(file: IO[bytes], parts: list[Part], size: int) -> bool:
    if fcntl.fcntl(file, _GET_SEALS) & _ALL_SEALS != _ALL_SEALS or os.fstat(file.fileno()).st_size != size:
        return False
    with mmap.mmap(file.fileno(), size, flags=mmap.MAP_PRIVATE) as memory:
        base = pages.address_of(memory)
        return all(pages.are_equal(part.address, base + part.offset, part.length) for part in parts)


def _create(name: str, parts: list[Part], size: int) -> IO[bytes]:
    with pages.memory_file(name) as file:
        file.truncate(size)
        huge.allocate(file, 0, size)
        for part in parts:
            file.seek(part.offset)
            file.write((ctypes.c_char * part.length).from_address(part.address))
        file.flush()

        fcntl.fcntl(file, _ADD_SEALS, _ALL_SEALS)
        return open(f"/proc/self/fd/{file.fileno()}", "rb")
