"""Brings the loaders of a Replica to the position of ringrun.join, and keeps them in its order.

Progress.order has that order under the key "joined", so that newcomers and later checkpoints get it. It is the fields of
Walks, by the number of each loader. With named sets it has only those that are equal at all sites.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from typing import Any

from torch.utils.data import DataLoader

from ..environment import resumes_anyway
from ..errors import refusal
from ..replica import loaders
from ..replica.seeding import SeededOrder
from ..replica.session import Progress
from ..seeds import mix
from .position import Feed, Position
from .walks import Walks, is_plain, shuffles

KEY = "joined"
MOST_LISTED = 1 << 21  # samples of a data set whose sampler join has run for a whole epoch at once

OTHER_ORDER = (
    "the rest of epoch {} has another order than under join, so it may repeat some samples, and leave out others. "
    "The later epochs are whole"
)


class Course:
    """The order of one Replica."""

    def __init__(self, order: SeededOrder, progress: Progress) -> None:
        self._order = order
        self._progress = progress
        self._site: str = getattr(order, "name", "")
        self._followed: dict[int, dict[str, Any]] | None = None
        self._walks: dict[int, Walks] = {}

    def begin(self, position: Position, has_gradients: bool) -> list[str]:
        """Sets the progress, and returns notes. With has_gradients, some batches of an update have not counted yet."""
        progress, order = self._progress, self._order
        pairs = self._pair(position)
        loader, main = next(iter(pairs.values()))
        size = getattr(loader.batch_sampler, "batch_size", None) or main.batch

        notes = []
        if has_gradients and not position.lacks_end_of_step:
            notes.append(self._rewind(position, size))

        described = {number: self._describe(loader, feed, position.epoch) for number, (loader, feed) in pairs.items()}
        progress.order = {KEY: {number: each for number, each in described.items() if each is not None}}
        self.follow()

        index = _index_of(main, size)
        has_ended = position.ends_walk or (index > 0 and not order.has_batch(position.epoch, index * order.turns))
        progress.epoch, progress.index = (position.epoch + 1, 0) if has_ended else (position.epoch, index * order.turns)

        # The steps of join are batches of its own size, and those of a Replica are updates.
        progress.steps = position.steps * order.turns
        if size != main.batch:
            counted = progress.epoch * order.batches() + progress.index
            progress.steps = max(counted if order.batches() else progress.steps * main.batch // size, 1)

        is_exact = len(self._walks) == len(pairs) and not any(each.has_strayed for each in self._walks.values())
        if progress.index and not (is_exact and _begins_batch(main, size)):
            notes.append(OTHER_ORDER.format(progress.epoch))
        return notes

    def follow(self) -> None:
        """Is called when the progress has been loaded. It does nothing in a run that has not begun under join."""
        described = self._progress.order.get(KEY)
        if described is None or described == self._followed:
            return

        self._followed = described
        self._walks = {number: self._walks_of(fields) for number, fields in described.items()}
        if not self._order.draw_with(self._open):
            self._walks = {}

    def _pair(self, position: Position) -> dict[int, tuple[DataLoader, Feed]]:
        """Returns the loaders of the interrupted epoch by their numbers, each with the one that it was under join."""
        if bool(self._site) == bool(position.feeds[0].count):
            had = "no named sets: remove" if self._site else "named sets: pass"
            raise refusal(f"the run of ringrun.join had {had} set=, or start a new run (-checkpoint-anew)")

        pairs = {}
        free = list(position.feeds)
        for number, loader in loaders.parts_of(self._order.loader, position.epoch).items():
            feed = next((each for each in free if self._site or each.count in _counts_of(loader)), None)
            if feed is None and not resumes_anyway():
                raise refusal(
                    f"the run of ringrun.join has trained on {' and '.join(str(each.count) for each in position.feeds)} "
                    f"samples in epoch {position.epoch}, but this script has a loader of another size: give it the same "
                    "data, or continue at the same batch number (-checkpoint-anyway)"
                )
            pairs[number] = loader, feed or position.feeds[0]
            free = [each for each in free if each is not feed]

        seed = position.feeds[0].seed
        if self._order.script_seed is None and self._order.seed % 2**32 != seed % 2**32 and not resumes_anyway():
            raise refusal(f"the run of ringrun.join has the seed {seed}: pass seed={seed} to replica.batches, or no seed=")
        return pairs

    def _rewind(self, position: Position, size: int) -> str:
        """Goes back to where the update has begun, which is the last multiple of the new batch size. Returns a note."""
        main = position.feeds[0]
        batches = -(-(main.position % size) // main.batch)
        if position.repeats_step and size == main.batch:
            return "join has saved the state before the update of a step, so its batch is computed again"
        if not position.repeats_step and (size <= main.batch or not batches):
            return "the checkpoint has gradients that no update has used yet. They are dropped"

        position.ends_pass = position.ends_walk = False
        for feed in position.feeds:
            feed.index = max(feed.index - batches, 0)
            feed.position = feed.index * feed.batch
        return "join has saved the state within an update of several batches, so these are computed again"

    def _describe(self, loader: DataLoader, feed: Feed, epoch: int) -> dict[str, Any] | None:
        """Returns the fields of the Walks of a loader, or None if it cannot have the order that it had."""
        if self._site:
            return {"seed": feed.seed, "epoch": epoch, "walk": feed.walk}

        if feed.is_custom:
            listed = 2 * feed.count if feed.count <= MOST_LISTED else 0
            return dataclasses.asdict(Walks(0, feed.seed, False, epoch, feed.walk, listed=listed, digest=feed.digest))

        has_size = bool(getattr(loader.batch_sampler, "batch_size", None))
        if not has_size or not hasattr(loader.dataset, "__len__") or len(loader.dataset) != feed.count:
            return None
        walks = Walks(feed.count, feed.seed, bool(feed.shuffles), epoch, feed.walk, feed.position, _used(feed))
        walks.owed = [walks.sample_at(*each) for each in feed.owed]
        return dataclasses.asdict(walks)

    def _walks_of(self, fields: dict[str, Any]) -> Walks:
        if not self._site:
            return Walks(**fields)

        loader = self._order.loader
        count = len(loader.dataset) if is_plain(loader) else 0
        return Walks(count, mix(fields["seed"], self._site), shuffles(loader), fields["epoch"], fields["walk"])

    def _open(self, epoch: int) -> Iterator[Any] | None:
        """Returns the batches of an epoch, or None if the order of the Replica counts."""
        parts = loaders.parts_of(self._order.loader, epoch)
        opened = {number: self._walks[number].open(each, epoch) for number, each in parts.items() if number in self._walks}
        if all(each is None for each in opened.values()):
            return None
        batches = {number: opened.get(number) or each.batch_sampler for number, each in parts.items()}
        return loaders.batches_of(self._order.loader, batches)


def _index_of(feed: Feed, size: int) -> int:
    """Returns how many batches of a size lie before the position of a feed."""
    if feed.is_custom and size == feed.batch:
        return feed.index
    return -(-(_used(feed) if feed.count else feed.position) // size)


def _begins_batch(feed: Feed, size: int) -> bool:
    """Returns whether a batch begins at that position. Walks sees to that where join has ordered the samples."""
    if feed.count and (not feed.is_custom or size == feed.batch):
        return True
    return feed.position % size == 0


def _used(feed: Feed) -> int:
    """Returns how many samples of its walk a feed has trained on."""
    return min(feed.position, feed.count) - sum(walk == feed.walk for walk, _ in feed.owed)


def _counts_of(loader: DataLoader) -> set[int]:
    """Returns the numbers that join may have had as the count of a loader's samples."""
    sized: list[Any] = [loader.dataset, getattr(loader.batch_sampler, "sampler", None)]
    return {len(each) for each in sized if hasattr(each, "__len__")}
