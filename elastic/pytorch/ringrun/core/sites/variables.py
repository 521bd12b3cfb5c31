"""The script's variables may hold samples, so none leaves its site, and a new process begins with their first values.

That is right only if training does not depend on their changes. So a variable that existed before the loop must not change,
unless the script has named it in per_site=. One that the loop creates is unbound in a new process until that assigns it.
"""

from __future__ import annotations

import json
from typing import Any

from ..environment import resumes_anyway
from ..errors import refusal
from ..replica.loop_variables import LoopVariables
from ..replica.session import Session
from ..state.attributes import ABSENT, OUTSIDE, Place
from ..state.carried import Carried
from ..state.inventory import listed
from .constants import entries_of, is_named

HEAD = b"changed variables "


class SiteVariables(LoopVariables):
    """LoopVariables of which only names travel."""

    def __init__(self, session: Session, data: list[Any], per_site: list[str]) -> None:
        super().__init__(session, data)
        self._per_site = per_site

    def dump(self) -> bytes:
        if self._carried is None:
            return self._pending

        # The rest of a path may be the key of a dict, and so a sample.
        names = {str(place.path[1]) for place in self._undeclared(self._carried)}
        return HEAD + json.dumps(sorted(names)).encode()

    def load(self, packed: bytes) -> None:
        if not packed.startswith(HEAD):  # of a run without this script's sets, whose other checks refuse it
            return
        lost = [name for name in json.loads(packed[len(HEAD) :]) if not self._has_own_part(name)]
        if lost and not resumes_anyway():
            raise refusal(f"{_describe(lost)}. To resume without it, pass -checkpoint-anyway")

    def _begin(self) -> Carried:
        carried = super()._begin()

        model = self._session.model
        known = [entry.name for entry in entries_of(model)] + [path for path, _ in model.named_modules()]
        known += self._session.declared.supplement.unlisted_buffers()
        known += [str(key) for root in self._roots.values() for key in root.entries]
        for each in self._per_site:
            if each.partition(".")[0] not in known and not any(is_named(name, [each]) for name in known):
                raise refusal(
                    f"per_site= has {each!r}, expected the name of a buffer, a frozen parameter or a submodule of the "
                    "model, or of a variable that exists before the loop"
                )
        return carried

    def _check(self, carried: Carried) -> None:
        super()._check(carried)
        if places := self._undeclared(carried):
            raise refusal(_describe(list(dict.fromkeys(map(_name_of, places)))))

    def _undeclared(self, carried: Carried) -> list[Place]:
        """Returns the changes that a new process would lack without an error."""
        found = []
        for place in carried.changed_places():
            is_new = len(place.path) == 2 and place.value is ABSENT
            within_model = _name_of(place).partition(".")[2]
            if not is_new and not is_named(_name_of(place), self._per_site) and not is_named(within_model, self._per_site):
                found.append(place)
        return found

    def _has_own_part(self, variable: str) -> bool:
        return any(is_named(each, [variable]) for each in self._per_site)


def _name_of(place: Place) -> str:
    return ".".join(str(key) for key in place.path[1:] if key is not OUTSIDE)


def _describe(names: list[str]) -> str:
    return (
        f"training changes {listed(names)}, but with set= no variable leaves its site, so a replacement or a resumed run "
        'would lack that. If it is equal at all sites, keep it in a declared dict, as in Replica(…, progress={"best": 0.0}).'
        " If only this process needs it, as for a log, name it in replica.batches(…, per_site=[…])"
    )
