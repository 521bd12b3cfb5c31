"""Tells the user what join restores, and names the state that it cannot restore."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from ..core.errors import note_once, refusal
from . import opaque
from .advice import advice
from .opaque import Kind
from .variables import Opaque, Path, Roots, Variables, describe

MOST_NAMES = 12  # in one message
MOST_FOLLOWED = 16  # values whose digests are taken in every step


class Doubts:
    """The opaque values that training changes.

    Attributes:
        changed: Their kinds, by path.
    """

    def __init__(self, variables: Variables) -> None:
        self.changed: dict[Path, Kind] = {}
        self._variables = variables
        self._first: dict[Path, int] = {}  # the digest of each value when it was first seen
        self._followed: dict[Path, Opaque] = {}
        self._latest: dict[Path, int] = {}  # at the start of the last step
        self._streaks: dict[Path, int] = {}  # the consecutive steps in which an iterator has advanced
        self._steps = 0

    @property
    def need_every_batch(self) -> bool:
        """Whether a script must pass through all batches, since it may then reproduce a value that it cannot be given."""
        return any(kind is not Kind.OTHER for kind in self.changed.values())

    def look(self) -> None:
        """Is called after a search."""
        found = self._variables.found.opaque
        for path, place in found.items():
            if path not in self.changed:
                now = _digest(place.holder, path, place)
                if now != self._first.setdefault(path, now) or path in self._variables.baselines:
                    self.changed[path] = place.kind

        iterators = [path for path, place in found.items() if place.kind is Kind.ITERATOR]
        self._followed = {path: found[path] for path in iterators[:MOST_FOLLOWED]}

    def positions(self, roots: Roots) -> dict[Path, int]:
        """Returns the present digests of the iterators."""
        found = {}
        for path, place in self._followed.items():
            holder = place.holder if len(path) > 2 else next((each for frame, each in roots if frame.name == path[0]), {})
            found[path] = _digest(holder, path, place)
        return found

    def begin_step(self, positions: dict[Path, int], steps: int) -> None:
        """Finds the iterators that advance from step to step."""
        if steps == self._steps:
            return
        for path, now in positions.items():
            self._streaks[path] = self._streaks.get(path, 0) + 1 if now != self._latest.get(path, now) else 0
            if self._streaks[path] > 2:
                self.changed[path] = Kind.STEPPER
        self._latest = positions
        self._steps = steps

    def check_repeat(self, before: dict[Path, int], roots: Roots) -> None:
        """Names the iterators that have advanced in a pass that does not count."""
        now = self.positions(roots)
        paths = [path for path in before if now.get(path, before[path]) != before[path]]
        if paths:
            note_once(
                f"this step is repeated, but ringrun cannot rewind {names_of(paths)}, so the script skips an item, unlike "
                f"in a single process. {remedy_for(paths[0])}"
            )

    def dump(self, positions: dict[Path, int], is_within_step: bool) -> list[Any]:
        """Returns the path, the kind and the digest of each changed value, for check.

        Within a step an attribute may have a passing value, such as a phase, which is no reason to refuse a script.
        """
        entries = []
        for path, place in self._variables.found.opaque.items():
            if path in self.changed:
                digest = positions[path] if path in positions else _digest(place.holder, path, place)
                is_passing = is_within_step and len(path) > 2 and path not in positions
                kind = Kind.OTHER if is_passing else self.changed[path]
                entries.append([path, kind.value, digest])
        return entries

    def check(self, entries: list[Any], unplaced: list[Path], has_skipped: bool, where: str) -> None:
        """Compares the values of a script that has caught up with those of the run.

        Args:
            entries: From dump.
            unplaced: The plain data of the run for which this script has had no place.
            has_skipped: Whether it has left out some of the finished batches.
            where: The script's loop.
        """
        found = self._variables.found
        differing = list(unplaced)
        for keys, name, theirs in entries:
            path = tuple(keys)
            kind = self.changed[path] = Kind(name)
            place = found.opaque.get(path)
            if place is not None and _digest(place.holder, path, place) == theirs:
                continue
            if path in found.slots and opaque.digest(found.slots[path].value) == theirs:
                continue

            # An iterator that has advanced in every step may differ only by the clock, or by a peer's own random numbers.
            is_wrong = kind is Kind.SETTING or (kind is Kind.STEPPER and has_skipped)
            if place is not None and is_wrong and not advice.is_local:
                raise refusal(
                    f"training has changed {describe(path)}, which ringrun.join cannot restore, and fast-forwarding has "
                    f"not reproduced. {remedy_for(path)}",
                    where,
                )
            differing.append(path)

        if differing:
            note_once(
                f"ringrun.join could not restore {names_of(differing)}. If the script computes with that, its result "
                f"differs from that of a single process. {remedy_for(differing[0])}",
                where,
            )

    def report(self, restored: list[str], where: str) -> None:
        """Prints once what a replacement gets, and what the search has not covered."""
        text = f"a replacement or a resumed run gets {_listed(restored)}, and other numbers and tensors once they change"
        unsearched = sorted(self._variables.found.unsearched)
        if unsearched:
            text += f". It does not get changes within {names_of(unsearched)}, where there are too many objects to search"
        note_once(text, where, topic="restored")

    def warn(self, where: str) -> None:
        """Names the values for which a replacement may be refused, before there is one."""
        for path, kind in self.changed.items():
            if kind in (Kind.STEPPER, Kind.SETTING) and path in self._variables.found.opaque:
                note_once(
                    f"ringrun.join cannot restore {describe(path)}. A replacement or a resumed run passes through every "
                    f"finished batch to reproduce it. {remedy_for(path)}",
                    where,
                    topic=f"opaque {path[:2]}",
                )


def remedy_for(path: Path) -> str:
    """Returns sentences that show how to declare the state at a path."""
    name = str(path[1]) if path[0] != "ringrun" else "state"
    return advice.for_state(name)


def names_of(paths: Iterable[Path]) -> str:
    """Returns some paths for a message, without those that lie within another."""
    known = dict.fromkeys(paths)
    outermost = [path for path in known if not any(path[:end] in known for end in range(2, len(path)))]
    return _listed(list(map(describe, outermost)))


def _listed(names: list[str]) -> str:
    names = list(dict.fromkeys(names))
    more = f" and {len(names) - MOST_NAMES} more" if len(names) > MOST_NAMES else ""
    return ", ".join(names[:MOST_NAMES]) + more


def _digest(holder: Any, path: Path, place: Opaque) -> int:
    key: Any = path[-1]
    if isinstance(holder, (list, tuple)):
        value = holder[key] if key < len(holder) else None
    else:
        value = holder.get(key)

    # The keys of a dict that the search has entered are restored one by one.
    return 0 if issubclass(type(value), dict) and not place.depth else opaque.digest(value, place.depth)
