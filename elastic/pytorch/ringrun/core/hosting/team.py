"""The scripts of one host divide an update by blocks. Go's package host has the protocol, and creates the file.

A member claims a block, and updates it in place. Before it overwrites a value, it copies that to its Slot. So another member
can find the old values of the whole block at any moment, and finish the update alone.

Words are read and written without fences, which relies on the order that x86 gives to loads and to stores.
"""

from __future__ import annotations

import ctypes
import dataclasses
import enum
import fcntl
import mmap
import os
import time
from collections.abc import Iterator, Sequence
from typing import IO, Callable, Optional

from .. import huge, pages

ARRAYS = 4  # of a parameter at most: its weights, and three of the optimizer
BLOCK_BYTES = 512 << 10  # of each array at most; every block costs a call of the optimizer
SLOT_BYTES = ARRAYS * BLOCK_BYTES

PATIENCE = 10.0  # seconds of a wait that no broken ring ends
YIELD_TIME = 0.002  # seconds before a waiter begins to sleep

_ENDED = 0  # the index of that word
_MEMBER_WORDS = 16
_SAVED_BYTES = 3  # the index of Slot.saved among these

_CLAIMED, _DONE = 1, 2
_MEMBER_BITS = 16
_PHASE_BITS = 2


class Outcome(enum.Enum):
    """How a barrier has ended."""

    PASSED = enum.auto()
    ENDED = enum.auto()  # other members may have passed
    UNLIKE = enum.auto()  # no member passes: their signatures differ


@dataclasses.dataclass
class Block:
    """A range of the weights, and the same range of each array of the optimizer's state.

    Attributes:
        shared, own: Their addresses in the file, and where the script reads them.
        member: Who updates it, unless another is free first.
    """

    length: int
    shared: list[int]
    own: list[int]
    member: int


class Slot:
    """The place for the old values of the block that a member is updating.

    Attributes:
        addresses: One for each array.
        saved: How many bytes of each array are here. While it is 0, the block has not changed yet.
    """

    def __init__(self, address: int, saved: ctypes.c_uint64) -> None:
        self.addresses = range(address, address + SLOT_BYTES, BLOCK_BYTES)
        self.saved = saved

    def save(self, block: Block) -> None:
        """Copies a whole block."""
        _copy(self.addresses, block.shared, block.length)
        self.saved.value = block.length


# Updates the block with a number: in the file, saving its old values to a Slot, or with None where the script reads it.
Apply = Callable[[int, Optional[Slot]], None]


def room_for(blocks: int) -> int:
    """Returns the bytes that a team needs for its words, and to align the arrays after them."""
    return pages.round_up(8 * blocks) + huge.BYTES


class Team:
    """One member's handle on the file. Its room has a slot for each member, a word for each block, and then the arrays.

    Attributes:
        number: Tells this team from the earlier ones of the host.
        shared: A mapping of the file.
        arrays_at: Where the model lies, unless the team continues with an earlier Store.
    """

    def __init__(self, file: IO[bytes], member: int, members: int, room_at: int, blocks: int) -> None:
        self.file = file
        self.number = os.fstat(file.fileno()).st_ino
        self.member = member
        self.members = members
        self.shared = mmap.mmap(file.fileno(), 0)

        words_at = room_at + members * SLOT_BYTES
        self.arrays_at = (words_at + room_for(blocks)) // huge.BYTES * huge.BYTES
        self._words = memoryview(self.shared).cast("Q")
        self._progress = self._words[words_at // 8 :]
        self._slots = pages.address_of(self.shared) + room_at
        self._barriers = 0

    @property
    def has_ended(self) -> bool:
        """Whether a member has left, or the ring has broken."""
        return bool(self._words[_ENDED])

    def end(self) -> None:
        """Tells all members to stop waiting."""
        self._words[_ENDED] = 1

    def barrier(self, signature: int) -> Outcome:
        """Waits for all members, and ends the team if their signatures differ."""
        outcome = self.compare(signature)
        if outcome is Outcome.UNLIKE:
            self.end()
        return outcome

    def compare(self, signature: int) -> Outcome:
        """Waits for all members, and compares their signatures."""
        words = self._words
        self._barriers += 1
        place = 1 + self._barriers % 2
        mine = _MEMBER_WORDS * (1 + self.member)
        words[mine + place] = signature
        words[mine] = self._barriers

        outcome = Outcome.PASSED
        for member in range(self.members):
            theirs = _MEMBER_WORDS * (1 + member)
            if not self._await(words, theirs, self._barriers):
                return Outcome.ENDED if outcome is Outcome.PASSED else outcome
            if words[theirs + place] != signature:
                outcome = Outcome.UNLIKE
        return outcome

    def update(self, blocks: Sequence[Block], signature: int, apply: Apply) -> Outcome:
        """Returns when the script sees all blocks updated. Unless the outcome is PASSED, some are in private pages."""
        outcome = self.barrier(signature)
        if outcome is Outcome.PASSED:
            self._work(blocks, apply)
            done = self._word(_DONE)
            if not all(self._await(self._progress, i, done) for i in range(len(blocks))):
                outcome = Outcome.ENDED

        if outcome is not Outcome.PASSED:
            self._finish_alone(blocks, apply)
        return outcome

    def _word(self, phase: int) -> int:
        """Returns the least word of a block that is in a phase of this update. The member is added to it."""
        return (self._barriers << _PHASE_BITS | phase) << _MEMBER_BITS

    def _slot(self, member: int) -> Slot:
        saved = ctypes.c_uint64.from_buffer(self.shared, 8 * (_MEMBER_WORDS * (1 + member) + _SAVED_BYTES))
        return Slot(self._slots + member * SLOT_BYTES, saved)

    def _await(self, words: memoryview, index: int, least: int) -> bool:
        if words[index] >= least:
            return True

        began = time.monotonic()
        while words[index] < least:
            waited = time.monotonic() - began
            if self._words[_ENDED] or waited > PATIENCE:
                self.end()
                return False
            if waited < YIELD_TIME:
                os.sched_yield()
            else:
                time.sleep(min(waited / 16, YIELD_TIME))
        return True

    def _work(self, blocks: Sequence[Block], apply: Apply) -> None:
        # The slot must be empty whenever a block is claimed.
        slot = self._slot(self.member)
        slot.saved.value = 0
        for i in self._claim(blocks):
            apply(i, slot)
            self._progress[i] = self._word(_DONE) + self.member
            slot.saved.value = 0

    def _claim(self, blocks: Sequence[Block]) -> Iterator[int]:
        """Yields this member's blocks, and then the others' from the end, as far as they are free."""
        claimed = self._word(_CLAIMED)
        own = [i for i, block in enumerate(blocks) if block.member == self.member]

        for i in [*own, *reversed(range(len(blocks)))]:
            if self._progress[i] >= claimed:
                continue
            try:  # Python has no compare-and-swap, so a byte of the file is locked
                fcntl.lockf(self.file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, i)
            except OSError:
                continue

            is_free = self._progress[i] < claimed
            if is_free:
                self._progress[i] = claimed + self.member
            fcntl.lockf(self.file, fcntl.LOCK_UN, 1, i)
            if is_free:
                yield i

    def _finish_alone(self, blocks: Sequence[Block], apply: Apply) -> None:
        # A page that becomes private may hold a part of the next block too, so the blocks are chosen first.
        unfinished = [i for i in range(len(blocks)) if self._progress[i] < self._word(_DONE)]
        for i in unfinished:
            if not self._take_copy(i, blocks[i]):
                apply(i, None)

    def _take_copy(self, i: int, block: Block) -> bool:
        """Gives the script the old values of a block or the new ones, and returns whether they are the new ones."""
        while True:
            before = self._progress[i]
            _copy(block.own, block.shared, block.length)

            # The member may still be running. What it has changed by now is in its slot, unless it has finished the block.
            if self._word(_CLAIMED) <= before < self._word(_DONE):
                slot = self._slot(before - self._word(_CLAIMED))
                _copy(block.own, slot.addresses, min(slot.saved.value, block.length))

            if self._progress[i] == before:
                return before >= self._word(_DONE)


def _copy(targets: Sequence[int], sources: Sequence[int], length: int) -> None:
    for target, source in zip(targets, sources):
        ctypes.memmove(target, source, length)
