"""Values as bytes."""

import io
import math

import numpy
import pytest
import torch

from ringrun.core.serial import dumps, loads, pieces_of, receive

pytestmark = pytest.mark.versions


@pytest.mark.parametrize(
    "value",
    [
        {1: (2, [3.5, None]), ("a", True): "é\n", "best": -math.inf, "large": 1 << 70},
        torch.arange(6).view(2, 3).T,
        [torch.tensor(True), torch.ones(3, dtype=torch.bfloat16), torch.empty(0, 4)],
        numpy.eye(2, dtype="float32"),
    ],
)
def test_round_trip(value):
    again = loads(dumps(value))
    assert repr(again) == repr(value)
    assert dumps(again) == dumps(value)

    packed = dumps(value)
    stream = io.BytesIO(packed + b"next")
    assert b"".join(pieces_of(receive(stream, len(packed)))) == packed and stream.read() == b"next"
    for length in (3, len(packed) - 1):
        with pytest.raises(EOFError):
            receive(io.BytesIO(packed[:length]), len(packed))


def test_code_does_not_travel():
    assert loads(dumps({"step": 3, "rule": min}), own={"step": 0, "rule": max}) == {"step": 3, "rule": max}
