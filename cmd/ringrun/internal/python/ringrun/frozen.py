"""Frozen parameters lie once on each host.

They are in a sealed memory file, which nobody can change, and which each script maps privately. A script finds the file
among those that the user's other processes have open, and uses it if it has the bytes of its own parameters. So no ring is
needed, and the file lasts as long as any of these scripts.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import glob
import mmap
import os
import socket
import time
import zlib
from typing import IO, Any, Iterable, Iterator, NamedTuple

import torch

from . import pages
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
    with _file_with([Part(region.address, region.length, 0)], region.length) as file:
        if file is None:
            return
        region.cover(file, 0)
    pages.trim_heap()


def share_parameters(parameters: Iterable[torch.Tensor]) -> None:
    """Shares those of some parameters that are frozen, by giving them new memory."""
    if not pages.can_share():
        return
    loaded = _mapped_files()
    movable = [p for p in parameters if not p.requires_grad and _owns_its_memory(p, loaded)]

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


def _mapped_files() -> list[range]:
    """Returns the addresses of the files that this process has mapped privately, as safetensors does."""
    with open("/proc/self/maps", "rb") as maps:
        lines = [line.split() for line in maps]
    return [range(*(int(at, 16) for at in line[0].split(b"-"))) for line in lines if line[1] == b"rw-p" and line[4] != b"0"]


def _owns_its_memory(p: torch.Tensor, loaded: list[range]) -> bool:
    """Returns whether a parameter fills memory that no other tensor or array refers to."""
    if type(p) is not torch.nn.Parameter or not p.is_cpu or p.layout != torch.strided or p.is_quantized or not p.numel():
        return False
    if p.stride() != torch.empty_like(p, device="meta").stride() or p.is_shared():
        return False
    if not _is_of_torch(p) and not any(p.data_ptr() in each for each in loaded):
        return False
    return _users_of(p) == _users_of(torch.empty(1))


def _storage_of(tensor: torch.Tensor) -> Any:
    return tensor.untyped_storage() if hasattr(tensor, "untyped_storage") else tensor.storage().untyped()


def _is_of_torch(tensor: torch.Tensor) -> bool:
    """Returns whether torch has allocated the memory, and not numpy. Only then can it be resized."""
    storage = _storage_of(tensor)
    if hasattr(storage, "resizable"):
        return bool(storage.resizable())
    try:
        storage.resize_(storage.nbytes())
    except RuntimeError:
        return False
    return True


def _users_of(tensor: torch.Tensor) -> int:
    """Returns the reference count of a tensor's storage."""
    storage = _storage_of(tensor)
    if hasattr(torch._C, "_storage_Use_Count"):  # since torch 2.1
        return int(torch._C._storage_Use_Count(storage._cdata))
    return ctypes.c_uint32.from_address(storage._cdata + 8).value  # it follows the pointer to the object's methods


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


def _paths_of(name: str) -> list[str]:
    """Returns a path for each of this user's memory files with a name."""
    paths = {}
    for path in glob.iglob("/proc/[0-9]*/fd/*"):
        with contextlib.suppress(OSError):
            if os.readlink(path) == f"/memfd:{name} (deleted)" and (status := os.stat(path)).st_uid == os.getuid():
                paths[status.st_ino] = path
    return list(paths.values())


def _find(name: str, parts: list[Part], size: int) -> IO[bytes] | None:
    for path in _paths_of(name):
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
        for part in parts:
            file.seek(part.offset)
            file.write((ctypes.c_char * part.length).from_address(part.address))
        file.flush()

        fcntl.fcntl(file, _ADD_SEALS, _ALL_SEALS)
        return open(f"/proc/self/fd/{file.fileno()}", "rb")
