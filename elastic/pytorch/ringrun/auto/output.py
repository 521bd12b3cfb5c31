"""What the script prints and saves while it passes through batches that do not count."""

from __future__ import annotations

import ast
import functools
import io
import os
import shutil
import sys
import tempfile
from typing import Any, Callable, TextIO

import torch

from . import source, values
from .holders import script_files
from .place import Here, Site
from .quarantine import Quarantine


class Output:
    """Drops the standard output of such passes, and keeps their torch.save from replacing a file.

    While the script catches up with the run, all else that it writes goes into a Quarantine.
    """

    def __init__(self, is_weight: Callable[[Any], bool]) -> None:
        self.muted = False
        self._is_weight = is_weight
        self._gate: _Gate | None = None
        self._quarantine: Quarantine | None = None
        self._training: set[str] = set()  # the names of the script's functions that train
        self._sites: dict[Site, bool] = {}  # whether each is within a loop that calls one

    def hold_training(self) -> None:
        """Holds back what the script writes within its training loops, as after an evaluation before the first batch."""
        if self._quarantine is None:
            self._training = source.training_functions(script_files())
            self._quarantine = Quarantine(self._is_in_training)

    def hold_all(self) -> None:
        """Holds back all that the script writes, since it has begun to pass through finished batches."""
        self.hold_training()
        assert self._quarantine is not None
        self._quarantine.extend()

    def release(self) -> None:
        """Lets the script write again."""
        if self._quarantine is not None:
            self._quarantine.end()
            self._quarantine = None

    def _is_in_training(self) -> bool:
        here = Here()
        loops = here.site.loops
        if here.site not in self._sites:
            self._sites[here.site] = any(self._trains(loop.node.body) for loop in loops if loop.level.is_script)
        if not self._sites[here.site]:
            return False

        # A script that has resumed by itself may begin at an epoch that the run has not had.
        arguments = source.range_arguments(loops[0].node)
        resumes = len(arguments) == 2 and not isinstance(arguments[0], ast.Constant)
        counters = [here.variables(loops[0].level).get(name) for name in loops[0].counters]
        return not (resumes and any(isinstance(each, int) and each > 1 for each in counters))

    def _is_before_training(self, site: Site) -> bool:
        return any(self._trains(level.scope.node.body, after=level.line) for level in site.levels if level.is_script)

    def _trains(self, block: list[ast.stmt], after: int = 0) -> bool:
        calls = [node for node in source.own_nodes(block) if source.called(node) in self._training]
        return any(getattr(call, "lineno", 0) > after for call in calls)

    def _is_repeated_save(self, saved: object) -> bool:
        """Returns whether the script would save the run's latest weights in the place of its initial ones."""
        if self._quarantine is None:
            return False
        has_weights = isinstance(saved, torch.nn.Module) or any(map(self._is_weight, values.tensors_in(saved)))
        return has_weights and self._is_before_training(Here().site)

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
            if os.path.isfile(path) and (self.muted or self._is_repeated_save(obj)):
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
