"""What the peers publish for newcomers that are still outside of the run."""

from __future__ import annotations

import dataclasses
from typing import Any

from ..core import fingerprints
from ..core.link import Link
from .sets import Sets


@dataclasses.dataclass
class Facts:
    """What a newcomer must know of the run before it has the state.

    Attributes:
        data: The fingerprint of each feed.
        sums: The last result of each call of Ring.sum. It stands for the results of the epochs that are passed over.
        epochs: The turns of Ring.epochs that cannot be left out, because they create an optimizer or the like.
        last_stage: The steps by which the script had created its last optimizer.
        ends: See Sets.ends.
        every_batch: See Doubts.need_every_batch.
        drawn: For each feed, CustomOrder.drawn. It is None in the runs of releases that have listed every sampler.
    """

    data: dict[str, dict[str, Any]] = dataclasses.field(default_factory=dict)
    sums: dict[str, list[str]] = dataclasses.field(default_factory=dict)
    epochs: list[list[Any]] = dataclasses.field(default_factory=list)
    last_stage: int = 0
    ends: dict[str, int] = dataclasses.field(default_factory=dict)
    every_batch: bool = False
    drawn: dict[str, dict[str, int]] | None = None


class Board:
    """The Facts as this peer knows them.

    Attributes:
        fingerprints: Of this peer's own data, by feed.
    """

    def __init__(self, link: Link, sets: Sets) -> None:
        self.facts = Facts(drawn={})
        self.fingerprints: dict[str, fingerprints.Fingerprint] = {}
        self._link = link
        self._sets = sets

    def learn(self, facts: dict[str, Any]) -> None:
        """Adopts the Facts of the run, and compares the data with this peer's."""
        self.facts = Facts(**facts)
        self._sets.ends.update(self.facts.ends)
        for name, own in self.fingerprints.items():
            if name in self.facts.data:
                fingerprints.compare(own, fingerprints.Fingerprint(**self.facts.data[name]), "the run")
        self.publish()

    def publish(self) -> None:
        """Sends the Facts along with the next request to the peer."""
        self._link.extra["facts"] = vars(self.facts)
