"""The loop for fused Adam has the bits of torch's kernel, and keeps the old values of a block wherever it is interrupted."""

import ctypes
import itertools
import mmap
import os
import random
import signal
import sys

import pytest
import torch

from ringrun.core import pages
from ringrun.core.hosting import adam, avx, fused, team

pytestmark = pytest.mark.skipif(torch.__version__ < "2.4" or not avx.is_supported(), reason="no fused loop here")

OPTIONS = dict(lr=1e-3, beta1=0.9, beta2=0.999, eps=1e-8, weight_decay=0.01, amsgrad=False, maximize=False, fused=True)


def function(name):
    return getattr(sys.modules[f"torch.optim.{name}"], name)


def run_kernel(kernel, weights, gradient, mean, square):
    """Returns what the slot has afterwards."""
    room = torch.empty(team.ARRAYS, team.BLOCK_BYTES // 4)
    slot = team.Slot(room.data_ptr(), ctypes.c_uint64())
    kernel.apply([each.data_ptr() for each in (weights, mean, square)], gradient.data_ptr(), weights.nbytes, slot)
    return room[:3, : slot.saved.value // 4]


@pytest.mark.parametrize("seed", range(40))
def test_generated_updates_have_the_bits_of_torch(seed):
    draw = random.Random(seed)
    torch.manual_seed(seed)
    name = draw.choice(["adam", "adamw"])
    options = {
        **OPTIONS,
        "lr": draw.choice([0, 10 ** draw.uniform(-9, 0)]),
        "beta1": draw.uniform(0.51, 0.99),
        "beta2": 1 - 10 ** draw.uniform(-5, 0),
        "eps": 10 ** draw.uniform(-20, -2),
        "weight_decay": draw.choice([0, draw.random()]) if name == "adamw" else 0,
    }
    counter = torch.tensor(float(draw.choice([0, 1, draw.randrange(10**6)])))
    factor = draw.choice([None, torch.tensor(draw.random()), torch.tensor(draw.random(), dtype=torch.float64)])

    # The magnitudes reach from subnormal numbers to those whose squares overflow.
    shape = 4, 64 * draw.randint(1, team.BLOCK_BYTES // 256)
    before = torch.randn(shape) * 10 ** torch.empty(shape).uniform_(-42, 22) * torch.rand(shape).gt(0.1)
    before[3].abs_()

    expected, computed = before.clone(), before.clone()
    weights, gradient, mean, square = expected
    clipped = gradient if factor is None else gradient * factor
    function(name)([weights], [clipped], [mean], [square], [], [counter.clone()], **options)
    saved = run_kernel(fused.verified_kernel(function(name), options, counter, factor), *computed)

    assert torch.equal(computed.view(torch.int32), expected.view(torch.int32))
    assert torch.equal(saved, before[[0, 2, 3]])


@pytest.mark.parametrize("name, changes", [("adamw", {"maximize": True}), ("adamw", {"beta1": 0.3}), ("adam", {})])
def test_another_formula_is_left_to_torch(name, changes):
    assert fused.verified_kernel(function(name), {**OPTIONS, **changes}, torch.tensor(5.0), None) is None


def test_a_system_without_executable_memory_uses_torch(monkeypatch):
    def forbid(_):
        raise PermissionError

    monkeypatch.setattr(pages, "make_executable", forbid)
    monkeypatch.setattr(fused, "_assemble", fused._assemble.__wrapped__)
    assert fused.verified_kernel(function("adamw"), OPTIONS, torch.tensor(5.0), None) is None


def test_a_member_that_dies_in_a_block_is_replaced_exactly():
    draw = random.Random(0)
    interruptions = (interrupt_update(lifetime=draw.uniform(1e-5, 3e-3)) for _ in range(1000))
    assert len(list(itertools.islice(filter(None, interruptions), 10))) == 10


def test_a_member_that_is_given_up_may_go_on_running():
    for _ in range(20):
        interrupt_update(lifetime=None)


def interrupt_update(lifetime):
    """Lets a forked member update all blocks, and checks that the other can finish alone, after its death or beside it.

    Returns whether it was in the middle of a block.
    """
    count, length = 24, team.BLOCK_BYTES
    scalars = adam.scalars_for(function("adamw"), {**OPTIONS, "fused": None}, torch.tensor(5.0))
    kernel = fused.Kernel(fused._assemble(), scalars, 0.5)

    with pages.memory_file() as file:
        file.truncate((8 + count) * team.SLOT_BYTES)
        ours, theirs = (team.Team(file, member, 2, pages.PAGE, count) for member in range(2))
        ours._barriers = theirs._barriers = 1
        private = mmap.mmap(file.fileno(), 0, flags=mmap.MAP_PRIVATE)
        shared, own = (
            torch.frombuffer(memory, dtype=torch.float32, count=count * length, offset=ours.arrays_at).view(count, 4, -1)
            for memory in (ours.shared, private)
        )

        expected = shared.uniform_().clone()
        for block in expected:
            run_kernel(kernel, *block)
        blocks = [
            team.Block(length, *([memory[i, k].data_ptr() for k in (0, 2, 3)] for memory in (shared, own)), member=1)
            for i in range(count)
        ]
        gradients = [block[1].data_ptr() for block in shared]

        child = os.fork()
        if not child:
            try:
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                signal.setitimer(signal.ITIMER_REAL, lifetime or 0)
                theirs._work(blocks, lambda i, slot: kernel.apply(blocks[i].shared, gradients[i], length, slot))
            finally:
                os._exit(0)

    if lifetime:
        os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
    is_within_block = 0 < ours._slot(1).saved.value < length
    ours._finish_alone(blocks, lambda i, _: run_kernel(kernel, *own[i]))
    os.waitpid(child, 0)

    assert torch.equal(own, expected)
    return is_within_block
