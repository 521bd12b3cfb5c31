"""How far a run of ringrun.join had come. A walk is one time through the data of a loader, and a position is a place in it.

A checkpoint has the state after the last step, without the code that follows the loop of an epoch. If the script was left
in the middle of a step, it has that step's updates, but the variables and the positions from before it.
"""

from __future__ import annotations

import dataclasses
import math
from typing import Any

from .stored import Checkpoint


@dataclasses.dataclass
class Feed:
    """A loader in the middle of a walk. With named sets its positions are those of all sets together.

    Attributes:
        count: The samples of its data set; 0 with named sets.
        shuffles, is_custom: Whether join has shuffled them, or the script's sampler has chosen. With sets they are None.
        index: The batches before its position.
        owed: The walks and positions that an earlier step has missed.
        digest: Identifies the batches of a custom sampler in this walk, unless it is 0.
    """

    count: int
    batch: int
    seed: int
    walk: int
    position: int
    index: int
    shuffles: bool | None = None
    is_custom: bool | None = None
    owed: list[tuple[int, int]] = dataclasses.field(default_factory=list)
    digest: int = 0


@dataclasses.dataclass
class Position:
    """The place of the run. Its first feed is the one that the script loops over.

    Attributes:
        steps: The batches that it has trained on.
        passes: The loops over a loader that have ended before the present one.
        ends_pass: Whether the present loop has had all its batches, as far as the checkpoint tells.
        ends_walk: Whether the streams of the present walk have ended. Other loaders show their end themselves.
        repeats_step: Whether a further step had its gradients, but no update yet.
        lacks_end_of_step: Whether the last update was made, and the code after it is missing from the state.
    """

    epoch: int
    steps: int
    passes: int
    feeds: list[Feed]
    ends_pass: bool = False
    ends_walk: bool = False
    repeats_step: bool = False
    lacks_end_of_step: bool = False


def position_of(checkpoint: Checkpoint) -> Position:
    """Returns the Position. Only the peer has counted the samples in the first release, and with local steps."""
    return _counted_by_script(checkpoint) if checkpoint.head and not checkpoint.is_local else _counted_by_peer(checkpoint)


def _counted_by_script(checkpoint: Checkpoint) -> Position:
    place, rest = checkpoint.head["place"], checkpoint.rest
    unfinished = rest.get("unfinished") or {}
    is_done = bool(unfinished.get("updates")) or ("weights",) in map(tuple, unfinished.get("updated", []))

    feeds = {}
    for name, (cursor, held) in rest["feeds"].items():
        if not (held or cursor):
            continue

        # A script that fetches ahead has not trained on the batches that it holds.
        walk, position = (held[0] if held else cursor)[:2]
        kind = name.rpartition(" #")[0]
        feeds[name] = feed = _feed_of(kind, walk, position)
        feed.owed = list(rest["tracks"][kind].get("owed", ()))
        if cursor and not _counts_steps(kind):  # a sampler of the script may have batches of any size
            feed.index = max(cursor[2] - len(held), 0)
        if is_done:
            feed.position += feed.batch
            feed.index += 1
        if name == place["feed"] and walk == place["walk"]:
            feed.digest = place["order"]

    if not feeds:
        return _counted_by_peer(checkpoint)
    main, *others = sorted(feeds, key=lambda name: name != place["feed"])
    walk = feeds[main].walk

    # With steps= a loop is shorter or longer than a walk. The epochs of a Replica are walks.
    epoch = walk if _counts_steps(main.rpartition(" #")[0]) else max(place["passes"] - (place["walk"] - walk), 0)
    end_of_streams = checkpoint.head["notes"]["facts"].get("ends", {}).get(str(walk), math.inf)
    return Position(
        epoch=epoch,
        steps=place["steps"] + is_done,
        passes=place["passes"],
        feeds=[feeds[name] for name in (main, *others)],
        ends_pass=place["ends"],
        ends_walk=feeds[main].position >= end_of_streams,
        repeats_step=bool(unfinished) and not is_done,
        lacks_end_of_step=is_done,
    )


def _counted_by_peer(checkpoint: Checkpoint) -> Position:
    legacy = checkpoint.legacy
    passes = checkpoint.head["place"]["passes"] if checkpoint.head else checkpoint.common.head["epoch"]
    epoch, cursor = legacy["epoch"], legacy["cursor"]

    # The first release has shuffled in any case.
    index = -(-cursor // legacy["batch"])
    feed = Feed(legacy["count"], legacy["batch"], legacy["seed"], epoch, cursor, index, shuffles=True, is_custom=False)
    for kind in checkpoint.rest.get("tracks", ()):
        named = _feed_of(kind, epoch, cursor)
        if (named.count, named.batch, named.seed) == (feed.count, feed.batch, feed.seed):
            feed = named
            break

    feed.owed = [(epoch, position) for position in legacy.get("left", ())]
    return Position(epoch, legacy["steps"], passes, [feed], ends_pass=epoch > passes and not cursor)


def _feed_of(kind: str, walk: int, position: int) -> Feed:
    count, batch, seed, _steps, _shard, *flags = _numbers_of(kind)
    options: dict[str, Any] = {"shuffles": bool(flags[0]), "is_custom": bool(flags[2])} if count else {}
    return Feed(count, batch, seed, walk, position, -(-position // batch), **options)


def _counts_steps(kind: str) -> bool:
    return _numbers_of(kind)[3] > 0


def _numbers_of(kind: str) -> list[int]:
    """Returns the arguments of a sampler, by which the annex names it."""
    return list(map(int, kind.split()))
