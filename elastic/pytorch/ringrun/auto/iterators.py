"""The iterators between a sampler and the script's for statement, such as enumerate, zip and generators.

Python does not show the iterator of a running loop, so the garbage collector finds them. That takes some tens of
milliseconds, and is needed only to repeat a batch or to catch up.
"""

from __future__ import annotations

import ast
import ctypes
import dataclasses
import gc
import types
from typing import Any

from . import source
from .holders import is_iterator
from .place import Here, Site
from .samplers import Batches, Feed

BUILT_IN = (enumerate, zip, map, types.GeneratorType)
CONNECTORS = (tuple, list, dict, types.FrameType, types.CellType)


@dataclasses.dataclass
class Iterators:
    """The iterators of one loop.

    Attributes:
        obstacle: What keeps the loop from being moved, for messages; empty if nothing does.
        counters: The enumerate objects that count its batches.
        outermost: The iterator of the for statement, if that is known.
        foreign: The variables of the loop that hold iterators over something else than a sampler of the ring.
    """

    obstacle: str = ""
    counters: list[Any] = dataclasses.field(default_factory=list)
    outermost: Any = None
    foreign: list[str] = dataclasses.field(default_factory=list)

    def counts(self) -> list[int]:
        """Returns the next count of each enumerate."""
        return [counter.__reduce__()[1][1] for counter in self.counters]

    def set_counts(self, counts: list[int]) -> None:
        """Sets them."""
        for counter, count in zip(self.counters, counts):
            _count_field(counter).value = count


def _count_field(counter: object) -> ctypes.c_ssize_t:
    # enumerate has no way to set its count. That is the first field of the object in CPython, as find checks.
    return ctypes.c_ssize_t.from_address(id(counter) + object.__basicsize__)


def find(here: Here, site: Site, feed: Feed | None) -> Iterators:
    """Returns the iterators of a loop that fetches from a feed at a site. The script must be within that loop."""
    if not site.loops:
        return Iterators("its source code is not available")

    everything = _all_iterators()
    sources = {id(each): _sources(each) for each in everything}
    handles = [each for each in everything if isinstance(each, Batches)]
    own: list[Any] = [
        each for each in handles if each.cursor.sampler.feed is feed and each.cursor.sampler.feed.cursor is each.cursor
    ]

    # A generator that is running does not show what it holds.
    running = [here.frames[level.depth] for level in here.site.wrappers]
    own += [each for each in everything if isinstance(each, types.GeneratorType) and each.gi_frame in running]
    chain = _users(own, everything, sources)
    ours = {id(each) for each in _users(handles + own, everything, sources)}

    found = Iterators(counters=[each for each in chain if type(each) is enumerate])
    used = set().union(*(sources[id(each)] for each in chain))
    tops = [each for each in chain if id(each) not in used]
    found.outermost = tops[0] if len(tops) == 1 else None

    loop = site.loops[-1]
    variables = {**here.frames[loop.level.depth].f_globals, **here.variables(loop.level)}
    for name in sorted(_advanced(loop.node)):
        if id(variables.get(name)) not in ours and hasattr(type(variables.get(name)), "__next__"):
            found.foreign.append(name)

    found.obstacle = _obstacle(site, chain, sources, ours)
    if site.direct and feed is not None and feed.looks_ahead:
        found.obstacle = "it stores batches for later iterations"
    if found.foreign:
        found.obstacle = f"it also takes items from {found.foreign[0]}"
    if any(isinstance(each, types.GeneratorType) and each.gi_running and each.gi_frame not in running for each in chain):
        found.obstacle = "it is in a generator"
    if found.counts() != [_count_field(counter).value for counter in found.counters]:
        found.obstacle = "ringrun cannot rewind enumerate in this version of Python"
    return found


def _advanced(loop: source.LoopNode) -> set[str]:
    """Returns the names that a loop gives to next."""
    calls = [node for node in ast.walk(loop) if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "next"]
    return {call.args[0].id for call in calls if call.args and isinstance(call.args[0], ast.Name)}


def _obstacle(site: Site, chain: list[Any], sources: dict[int, set[int]], ours: set[int]) -> str:
    for level in site.wrappers:
        counted = [loop for loop in level.loops if isinstance(loop, ast.For)]
        if len(counted) > level.iterates:
            return f"its batches come through the loop at {level.where(counted[0].lineno)}"

    for each in chain:
        if isinstance(each, (zip, map)) and not sources[id(each)] <= ours:
            return "it zips its batches with something else"
        if site.header and not isinstance(each, (Batches, *BUILT_IN)):
            return f"its batches come through {type(each).__name__}"
    return ""


def is_cached(cursor: object) -> bool:
    """Returns whether itertools.cycle stores the batches of a loop, to repeat them."""
    everything = _all_iterators()
    sources = {id(each): _sources(each) for each in everything}
    own = [each for each in everything if isinstance(each, Batches) and each.cursor is cursor]
    kinds = [type(each) for each in _users(own, everything, sources)]
    return any(kind.__module__ == "itertools" and kind.__name__ == "cycle" for kind in kinds)


def _all_iterators() -> list[Any]:
    objects = gc.get_objects()
    kinds = {kind for kind in set(map(type, objects)) if is_iterator(kind)}
    return [each for each in objects if type(each) in kinds]


def _sources(iterator: object) -> set[int]:
    """Returns the ids of the iterators that an iterator holds, directly or in a container."""
    if isinstance(iterator, Batches):
        return set()

    held = gc.get_referents(iterator)
    for each in list(held):
        is_globals = type(each) is dict and "__builtins__" in each
        if type(each) in CONNECTORS and not is_globals:
            held += gc.get_referents(each)[:256]
    return {id(each) for each in held if is_iterator(type(each))}


def _users(first: list[Any], everything: list[Any], sources: dict[int, set[int]]) -> list[Any]:
    """Returns some iterators, and all that take items from them."""
    found = {id(each): each for each in first}
    while True:
        more = {id(each): each for each in everything if id(each) not in found and not sources[id(each)].isdisjoint(found)}
        if not more:
            return list(found.values())
        found.update(more)
