"""Finds out whether a step reads a list to which steps append, such as its module's list of losses.

A recorded step runs ahead of the framework, so such a list lacks the items of the earlier batches. While the step runs, a
stand-in takes the place of the list, and allows nothing but appending.
"""

from __future__ import annotations

import collections
import contextlib
import functools
from collections.abc import Collection, Iterable, Iterator
from typing import Any, NoReturn

from ...core.state.attributes import SEQUENCES, Path, Place


class ReadError(Exception):
    """Ends a step that reads such a list."""


class Outputs:
    """The stand-ins of one step, for the lists with some paths.

    Attributes:
        names: Those of the lists that have had a stand-in.
        read: The name of one that the step has tried to read.
    """

    def __init__(self, paths: Collection[Path]) -> None:
        self.names: list[str] = []
        self.read = ""
        self._paths = paths
        self._appended: collections.Counter[int] = collections.Counter()  # through the stand-ins, by the id of the list

    @contextlib.contextmanager
    def standing_in(self, places: list[Place]) -> Iterator[None]:
        """Surrounds the step. places are those of a Snapshot from before it."""
        lists = {id(each.value) for each in places if each.path in self._paths and isinstance(each.value, SEQUENCES)}
        parents = {path[:-1] for path in self._paths}
        with contextlib.ExitStack() as stack:
            for place in places if self._paths else ():
                if id(place.value) in lists and isinstance(place.holder, (dict, list)):
                    place.holder[place.path[-1]] = self._stand_in(place.value, place.name)
                    stack.callback(_put_back, place.holder)
                elif isinstance(place.value, collections.defaultdict) and place.path in parents:
                    self._stand_in_for_new_lists(place, stack)
            yield

    def has_seen(self, place: Place) -> bool:
        """Returns whether all new items of a list have come through a stand-in. A step may have another name for it."""
        return self._appended[id(place.present())] == len(place.appended() or ())

    def _stand_in_for_new_lists(self, place: Place, stack: contextlib.ExitStack) -> None:
        holder = place.value
        if holder.default_factory is list:
            holder.default_factory = lambda: self._stand_in([], place.name)
            stack.callback(setattr, holder, "default_factory", list)
            stack.callback(_put_back, holder)

    def _stand_in(self, items: Any, name: str) -> _StandIn:
        def extend(new: Iterable[Any]) -> None:
            new = list(new)
            items.extend(new)
            self._appended[id(items)] += len(new)

        self.names.append(name)
        return _StandIn(items, extend, functools.partial(self._refuse, name))

    def _refuse(self, name: str) -> NoReturn:
        self.read = name  # the step may catch the error
        raise ReadError(name)


class _StandIn:
    """Is not a subclass of list, since functions such as torch.stack would read that without calling its methods."""

    def __init__(self, items: Any, extend: Any, refuse: Any) -> None:
        self.original = items
        self.extend = extend
        self._refuse = refuse

    def append(self, item: Any) -> None:
        self.extend([item])

    def __iadd__(self, items: Iterable[Any]) -> _StandIn:
        self.extend(items)
        return self

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__") or not hasattr(self.original, name):
            raise AttributeError(name)
        return self._refuse()

    def _read(self, *_: Any) -> Any:
        return self._refuse()

    # Any other operation raises a TypeError, which ends the step too.
    __len__ = __iter__ = __getitem__ = __contains__ = __eq__ = __repr__ = __reduce_ex__ = _read


def _put_back(holder: Any) -> None:
    for key, value in list(holder.items() if isinstance(holder, dict) else enumerate(holder)):
        if type(value) is _StandIn:
            holder[key] = value.original
