"""What the script prints and saves while it passes through batches that do not count."""

from __future__ import annotations

import functools
import io
import os
import shutil
import sys
import tempfile
from typing import Any, TextIO

import torch


class Output:
    """Drops the standard output of such passes, and keeps their torch.save from replacing a file."""

    def __init__(self) -> None:
        self.muted = False
        self._gate: _Gate | None = None

    def mute(self, muted: bool) -> None:
        """Begins or ends such a time."""
        if muted == self.muted:
            return
        self.muted = muted

        if muted and self._gate is None:
            self._gate = _Gate(self, sys.stdout)
            sys.stdout = self._gate
        elif not muted and self._gate is not None and sys.stdout is self._gate:
            sys.stdout = self._gate.stream
            self._gate = None

    def patch_save(self) -> None:
        """Wraps torch.save. Several peers may write one file at once, and any may die, so it is written by renaming."""
        plain = torch.save

        @functools.wraps(plain)
        def save(obj: object, f: Any, *args: Any, **kwargs: Any) -> None:
            path = os.path.realpath(f) if isinstance(f, (str, os.PathLike)) else ""
            if self.muted and os.path.isfile(path):
                return
            if not _is_replaceable(path):
                plain(obj, f, *args, **kwargs)
                return

            # The file contains its own name, so the temporary one has the same.
            with tempfile.TemporaryDirectory(prefix=".ringrun-", dir=os.path.dirname(path)) as folder:
                temporary = os.path.join(folder, os.path.basename(f))
                plain(obj, temporary, *args, **kwargs)
                if os.path.exists(path):
                    shutil.copymode(path, temporary)
                shutil.move(temporary, path)

        torch.save = save


def _is_replaceable(path: str) -> bool:
    if not path or not os.access(os.path.dirname(path), os.W_OK):
        return False
    return not os.path.exists(path) or (os.path.isfile(path) and os.access(path, os.W_OK))


class _Gate(io.TextIOBase):
    """Stands for sys.stdout. A logger that the script creates meanwhile keeps it, and must work afterwards."""

    def __init__(self, output: Output, stream: TextIO) -> None:
        self.output = output
        self.stream = stream

    def write(self, text: str) -> int:
        return len(text) if self.output.muted else self.stream.write(text)

    def flush(self) -> None:
        self.stream.flush()

    def fileno(self) -> int:
        return self.stream.fileno()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.stream, name)
