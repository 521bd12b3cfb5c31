"""A framework's files, in folders that only some of the peers share.

A host that joins gets the best checkpoint from the others, and under Lightning also the last, while training waits. A
resumed run with another folder copies these from the earlier folder on the same host. All hosts use Lightning's version_N
of the first host, but a validation before fit may leave a further one for each worker.

If code that only the reporting peer runs saves or evaluates, each peer does the saves and evaluations of that moment itself.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from ...core.errors import Error
from ...core.replica.jobs import Jobs

CHUNK = 16 << 20  # bytes that are sent at once
PREFIX = "_ringrun-"  # of temporary files. Trainer does not upload such names


class Folders:
    """The collectives of an update that concern files."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs

    def is_first(self, folder: str) -> bool | None:
        """Returns whether no peer of a lower rank has the same folder, or None if the ring has broken."""
        sharers = self._sharers(folder)
        return None if sharers is None else sharers[0] == self._jobs.rank

    def copy(self, path: str, is_trusted: bool) -> bool:
        """Gives all peers the file or folder that an older one has at its path. Returns whether the ring has held.

        Unless is_trusted, what this peer has there may be incomplete, or of an earlier run.
        """
        if "://" in path:
            return True
        sharers = self._sharers(os.path.dirname(path))
        holders = self._jobs.exchange("holders", (os.path.exists(path) and is_trusted, os.path.exists(path)))
        if sharers is None or holders is None:
            return False

        rank = self._jobs.rank
        source = holders.index(max(holders))
        is_supplied = source in sharers or any(all(holders[each]) for each in sharers)
        receivers = self._jobs.exchange("receivers", rank == sharers[0] and not is_supplied)
        if receivers is None or not any(receivers) or not any(holders[source]):
            return receivers is not None

        listings = self._jobs.exchange("listing", _listing(Path(path)) if rank == source or receivers[rank] else {})
        if listings is None:
            return False
        for name, entry in listings[source].items():
            lacking = [each for each, listing in enumerate(listings) if receivers[each] and listing.get(name) != entry]
            if lacking and not self._send(Path(within(path, name)), entry[0], source, rank in lacking):
                return False
        return self._jobs.exchange("copied", None) is not None

    def _sharers(self, folder: str) -> list[int] | None:
        """Returns the ranks that see this peer's folder. Neither paths nor the names of hosts would show that."""
        if "://" in folder:
            everybody = self._jobs.exchange("folder", "")
            return None if everybody is None else list(range(len(everybody)))

        marker = Path(folder, PREFIX + secrets.token_hex(8))
        marker.parent.mkdir(parents=True, exist_ok=True)
        marker.touch()
        try:
            names = self._jobs.exchange("folder", marker.name)
            seen = [rank for rank, name in enumerate(names or ()) if marker.with_name(name).exists()]
            return seen if seen and self._jobs.exchange("looked", None) is not None else None
        finally:
            marker.unlink(missing_ok=True)

    def _send(self, file: Path, size: int, source: int, receives: bool) -> bool:
        draft = file.with_name(PREFIX + "draft")
        with contextlib.ExitStack() as stack:
            chunks = _chunks(file) if self._jobs.rank == source else iter(())
            if receives:
                file.parent.mkdir(parents=True, exist_ok=True)
                stack.callback(draft.unlink, missing_ok=True)
                output = stack.enter_context(draft.open("wb"))

            for _ in range(0, size, CHUNK):
                everybody = self._jobs.gather("chunk", next(chunks, b""))
                if everybody is None:
                    return False
                if receives:
                    output.write(everybody[source])

            if receives:
                output.close()
                draft.replace(file)
        return True


def within(folder: str, name: str) -> str:
    """Returns the path for a name that another peer has sent."""
    if Path(name).is_absolute() or ".." in Path(name).parts:
        raise Error(f"another peer has named the file {name!r}, which lies outside of {folder}")
    return os.path.join(folder, name)


def copy_folder(source: str, target: str) -> None:
    """Copies a folder on this host. The target appears only when it is complete; other workers may copy it too."""
    draft = Path(target).with_name(PREFIX + secrets.token_hex(8))
    try:
        shutil.copytree(source, draft)
        draft.rename(target)
    except OSError:
        shutil.rmtree(draft, ignore_errors=True)
        if not os.path.isdir(target):
            raise


def _listing(path: Path) -> dict[str, Any]:
    """Returns the size and a checksum of each file, by its name within the path."""
    found = {}
    for file in filter(Path.is_file, [path, *sorted(path.rglob("*"))]):
        checksum = 0
        for chunk in _chunks(file):
            checksum = zlib.crc32(chunk, checksum)
        found[str(file.relative_to(path))] = file.stat().st_size, checksum
    return found


def _chunks(file: Path) -> Iterator[bytes]:
    with file.open("rb") as opened:
        while chunk := opened.read(CHUNK):
            yield chunk
