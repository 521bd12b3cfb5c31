"""Where the script is: in which functions and loops, and in which turn of each loop."""

from __future__ import annotations

import ast
import contextlib
import ctypes
import dataclasses
import dis
import inspect
import os
import sys
import types
from collections.abc import Iterable, Iterator
from typing import Any

from ..core.errors import STANDARD_LIBRARY, is_our_module, is_script_file
from . import source


class Level:
    """One frame of a Site.

    Attributes:
        depth: Its index among the frames, from the outermost on.
        name: The same for the same call on every peer.
        iterates: Whether its for statement is fetching the next item.
        wraps: Whether it only passes batches on, as a generator or the __next__ of an iterator.
    """

    def __init__(self, depth: int, frame: types.FrameType, outer: Level | None) -> None:
        self.depth = depth
        self.code = code = frame.f_code
        self.line = frame.f_lineno
        self.scope = source.scope_of(code, code.co_filename)
        self.loops = self.scope.loops_around(self.line)
        self.module = str(frame.f_globals.get("__name__"))
        self.is_script = is_script_file(code.co_filename)

        instructions = [each.opname for each in dis.get_instructions(code) if each.offset <= frame.f_lasti]
        self.iterates = instructions[-1:] in (["FOR_ITER"], ["EXTENDED_ARG"])
        is_generator = bool(code.co_flags & inspect.CO_GENERATOR) and code.co_name != "<genexpr>"
        self.wraps = (is_generator and not self.scope.trains) or code.co_name == "__next__"

        self.name: str = self.module
        if outer and code.co_name != "<module>":
            self.name = f"{outer.name}/{code.co_name} {outer.scope.call_number(code.co_name, outer.line)}"

    def where(self, line: int = 0) -> str:
        """Returns its file and a line, for messages."""
        return f"{os.path.basename(self.code.co_filename)}:{line or self.line}"


@dataclasses.dataclass
class Enclosing:
    """A loop that the script is in, and the variables that show its turn."""

    level: Level
    node: source.LoopNode
    name: str
    counters: list[str]

    def carried(self) -> set[str]:
        """Returns the variables that its body sets for the next turn."""
        return source.assigned(self.node.body) & source.read_first(self.node)


class Site:
    """A place in the code, with all calls that lead to it.

    Attributes:
        order: Sorts the sites within one turn of a loop by time.
        wrappers: The levels through which a batch is passed on.
        loops: The enclosing loops outside of these, the outermost first.
        framework_loops: Those of them that belong to a framework, and are within the script's own code.
        header: Whether a for statement is fetching, as in `for x in loader`, and not its body, as in `next(batches)`.
        direct: Whether each batch goes straight to that for statement.
    """

    def __init__(self, frames: list[types.FrameType]) -> None:
        self.codes = [frame.f_code for frame in frames]  # keeps their ids from being used again
        self.levels: list[Level] = []
        for depth, frame in enumerate(frames):
            if not _is_plumbing(frame):
                self.levels.append(Level(depth, frame, self.levels[-1] if self.levels else None))

        self.order = [frames[level.depth].f_lasti for level in self.levels]

        inner = len(self.levels)
        while inner > 1 and any(level.wraps for level in self.levels[1:inner]) and not _consumes(self.levels[inner - 1]):
            inner -= 1
        self.wrappers = self.levels[inner:]
        self.header = bool(self.levels) and self.levels[inner - 1].iterates
        self.direct = self.header and all(level.module.startswith("tqdm") for level in self.wrappers)

        self.loops: list[Enclosing] = []
        for level in self.levels[:inner]:
            for node in level.loops:
                counters = [name for name in source.targets(node) if name not in source.stored(node.body)]
                self.loops.append(Enclosing(level, node, f"{level.name} {level.scope.loop_name(node)}", counters))
        script = next((level.depth for level in self.levels if level.is_script), 0)
        self.framework_loops = [loop for loop in self.loops if not loop.level.is_script and loop.level.depth > script]
        self.loop_names = [loop.name for loop in self.loops]
        self.name = "; ".join(self.loop_names)
        self.in_while = any(isinstance(loop.node, ast.While) for loop in self.loops)

        # A comprehension is a header without a for statement.
        last = self.loops[-1] if self.loops else None
        in_header = last is not None and last.level is self.levels[inner - 1] and last.level.line < last.node.body[0].lineno
        self.fetching = last if self.header and in_header else None
        self.outer_loops = self.loops[:-1] if self.fetching else self.loops

    def where(self) -> str:
        """Returns the innermost loop of the script, for messages."""
        for loop in reversed(self.loops):
            if loop.level.is_script:
                return loop.level.where(loop.node.lineno)
        return next((level.where() for level in reversed(self.levels) if level.is_script), "the script")


def _consumes(level: Level) -> bool:
    return not level.wraps and (level.iterates or level.scope.trains)


def _is_plumbing(frame: types.FrameType) -> bool:
    file = frame.f_code.co_filename
    if str(frame.f_globals.get("__name__")).partition(".")[0] in ("torch", "sitecustomize"):
        return True
    return file.startswith((STANDARD_LIBRARY, "<frozen")) and "-packages" not in file


_sites: dict[tuple[int, ...], Site] = {}
_pretended: list[Site] = []


@contextlib.contextmanager
def pretend(site: Site) -> Iterator[None]:
    """Lets a fetch that this package makes for the script count as one from a site with the same frames."""
    _pretended.append(site)
    try:
        yield
    finally:
        _pretended.pop()


class Here:
    """The site that the script is at, and its frames. It must not be kept: frames hold the script's tensors."""

    def __init__(self) -> None:
        self.frames: list[types.FrameType] = []
        key: list[int] = []
        frame: types.FrameType | None = sys._getframe(1)
        while frame is not None:
            if not is_our_module(frame.f_globals.get("__package__")):
                self.frames.append(frame)
                key += (id(frame.f_code), frame.f_lasti)
            frame = frame.f_back
        self.frames.reverse()

        site = _pretended[-1] if _pretended else _sites.get(tuple(key))
        if site is None:
            site = _sites[tuple(key)] = Site(self.frames)
        self.site = site

    def variables(self, level: Level) -> Any:
        """Returns the local variables of a level."""
        return variables_of(self.frames[level.depth])

    def turns(self) -> list[list[Any]]:
        """Returns the values of the counters of each loop, apart from the one that is fetching."""
        return [self._values(loop.level, loop.counters) for loop in self.site.outer_loops]

    def number(self) -> int | None:
        """Returns the count that enumerate has last given to the loop that is fetching."""
        loop = self.site.fetching
        values = self._values(loop.level, source.counter_of(loop.node)) if loop else []
        return values[0] if values and isinstance(values[0], int) else None

    def first_epoch(self) -> int:
        """Returns the epoch of a script that may resume by itself, with `for epoch in range(start, n)`; otherwise 0."""
        if not self.site.fetching or not self.site.outer_loops:
            return 0
        arguments = source.range_arguments(self.site.outer_loops[0].node)
        values = self.turns()[0]
        resumes = len(arguments) == 2 and not isinstance(arguments[0], ast.Constant)
        return max(values[0], 0) if resumes and len(values) == 1 and isinstance(values[0], int) else 0

    def _values(self, level: Level, names: Iterable[str]) -> list[Any]:
        values = [self.variables(level).get(name) for name in names]
        return [value for value in values if type(value) in (int, float, str)]


def variables_of(frame: types.FrameType) -> Any:
    """Returns the local variables of a running function, or the variables of a running module."""
    # Since Python 3.12, f_locals of a module shows the hidden variables of its comprehensions after a jump.
    return frame.f_globals if _is_module(frame) else frame.f_locals


def _is_module(frame: types.FrameType) -> bool:
    return frame.f_code.co_name == "<module>"


def set_variable(frame: types.FrameType, name: str, value: object) -> None:
    """Sets a local variable of a running function, as a debugger does."""
    variables_of(frame)[name] = value
    if not _is_module(frame) and sys.version_info < (3, 13):  # since then f_locals writes through
        ctypes.pythonapi.PyFrame_LocalsToFast(ctypes.py_object(frame), ctypes.c_int(0))
