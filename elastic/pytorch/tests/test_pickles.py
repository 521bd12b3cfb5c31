"""A guest's objects are data, or refused."""

import argparse
import collections
import contextlib
import io
import os
import pathlib
import pickle
import random

import numpy
import pytest
import torch

from ringrun import Error
from ringrun.integrations.ranks.pickles import GuestUnpickler

pytestmark = pytest.mark.versions

DATA = [
    {"a": [1, 2.5, None, "é", b"x", 1j], (1, 2): {3}, 4: range(3)},
    [argparse.Namespace(rate=0.1), pathlib.Path("a/b"), collections.Counter("aab"), collections.defaultdict(list, a=[1])],
    [torch.nn.BatchNorm1d(2).state_dict(), torch.nn.Parameter(torch.ones(2)), torch.device("cpu"), torch.float16],
    [torch.arange(12).view(3, 4)[1:, ::2], torch.empty(0, 3), torch.ones(2).bfloat16(), torch.Size([2]), torch.tensor(True)],
    [
        numpy.arange(6.0).reshape(2, 3).T,
        numpy.arange(9)[::2],
        numpy.float32(1.5),
        numpy.array(["ab", "c"]),
        numpy.ones(0, bool),
    ],
]


def loads(data):
    return GuestUnpickler(io.BytesIO(data)).load()


class Calls:
    def __init__(self, *reduced):
        self.reduced = reduced

    def __reduce__(self):
        return self.reduced


@pytest.mark.parametrize("protocol", [4, 5])
def test_data_arrives(protocol):
    assert repr(loads(pickle.dumps(DATA, protocol))) == repr(DATA)


def test_code_does_not(tmp_path):
    command = Calls(os.mkdir, (str(tmp_path / "made"),))
    storage = torch.ones(2).__reduce_ex__(4)[1][0]
    objects = [
        command,
        Calls(eval, ("1",)),
        Calls(getattr, (1, "real")),
        Calls(torch.storage._load_from_bytes, (pickle.dumps(command),)),
        Calls(torch._utils._rebuild_tensor_v2, (storage, 0, (5,), (1 << 62,), False, {})),
        Calls(argparse.Namespace, (), {"__setstate__": list}),
        numpy.array([1, None]),
        torch.nn.Linear(1, 1),
    ]
    changes_a_class = b"cargparse\nNamespace\n(N}Vx\nI1\nstb."
    for data in [*map(pickle.dumps, objects), changes_a_class]:
        with pytest.raises(Error, match="ticket -owner"):
            loads(data)
    assert not os.listdir(tmp_path) and not hasattr(argparse.Namespace, "x")


@pytest.mark.filterwarnings("ignore")
def test_damaged_pickles_leave_the_process_intact():
    chance = random.Random(0)
    whole = pickle.dumps(DATA[2:], 4)
    for _ in range(1000):
        damaged = bytearray(whole)
        damaged[chance.randrange(len(whole))] = chance.randrange(0x96)  # the next opcode allocates what it announces
        with contextlib.suppress(Exception):
            loads(bytes(damaged))
    assert repr(loads(whole)) == repr(DATA[2:])
