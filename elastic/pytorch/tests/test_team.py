"""A member of a team can finish an update alone, wherever another is interrupted."""

import itertools
import mmap
import os
import random
import signal

import torch

from ringrun.core import pages
from ringrun.core.hosting import team


def test_a_member_that_dies_in_a_block_is_replaced_exactly():
    for parts in range(0, 40, 3):
        assert interrupt_update(dies_at_part=parts)


def test_a_member_may_die_at_any_moment():
    draw = random.Random(0)
    for _ in range(20):
        interrupt_update(lifetime=draw.uniform(1e-5, 3e-3))


def test_a_member_that_is_given_up_may_go_on_running():
    for _ in range(20):
        interrupt_update()


def update(block, before_part=lambda: None):
    """Changes a block so that doing it twice, or by half, would show. A forked child must not use torch's threads."""
    for part in block.view(-1).split(1 << 14):
        before_part()
        part.mul_(3)


def interrupt_update(lifetime=0, dies_at_part=None):
    """Lets a forked member update all blocks, and checks that the other can finish alone, after its death or beside it.

    Returns whether it was in the middle of a block.
    """
    count, length = 24, team.BLOCK_BYTES

    with pages.memory_file() as file:
        file.truncate((8 + count) * team.SLOT_BYTES)
        ours, theirs = (team.Team(file, member, 2, pages.PAGE, count) for member in range(2))
        ours._barriers = theirs._barriers = 1
        private = mmap.mmap(file.fileno(), 0, flags=mmap.MAP_PRIVATE)
        shared, own = (
            torch.frombuffer(memory, dtype=torch.float32, count=count * length, offset=ours.arrays_at).view(count, 4, -1)
            for memory in (ours.shared, private)
        )

        expected = shared.uniform_() * 3
        blocks = [
            team.Block(length, *([array.data_ptr() for array in memory[i]] for memory in (shared, own)), member=1)
            for i in range(count)
        ]

        parts = itertools.count()

        def die_if_due():
            if next(parts) == dies_at_part:
                os._exit(1)

        def save_and_update(i, slot):
            slot.save(blocks[i])
            update(shared[i], die_if_due)

        child = os.fork()
        if not child:
            try:
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                signal.setitimer(signal.ITIMER_REAL, lifetime)
                theirs._work(blocks, save_and_update)
            finally:
                os._exit(0)

    if lifetime or dies_at_part is not None:
        os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
    is_within_block = ours._slot(1).saved.value > 0
    ours._finish_alone(blocks, lambda i, _: update(own[i]))
    os.waitpid(child, 0)

    assert torch.equal(own, expected)
    return is_within_block
