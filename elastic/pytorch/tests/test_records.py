"""A recorded step leaves the objects of libraries as they were, so that each peer can run it for all rows."""

import pytest
import torch

from ringrun.integrations.trainers.attributes import Root
from ringrun.integrations.trainers.records import Recorder


class Meter:
    __module__ = "torch"  # as if it were installed

    def __init__(self):
        self.reset()

    def reset(self):
        self.values = []
        self.total = 0

    def update(self, value):
        self.values.append(value)
        self.total += value


class SummaryWriter:
    __module__ = "torch"
    points = 0

    def add_scalar(self, value):
        self.points += 1


def record(kept, step):
    recorder = Recorder(torch.nn.Linear(1, 1), {"self": Root({"kept": kept})}, [])
    assert recorder.record(lambda: (None, step()))[1] is None
    return recorder


@pytest.mark.parametrize("keep", [lambda meter: meter, lambda meter: [{"top": meter}], lambda meter: (1, meter)])
def test_the_meter_of_a_library(keep):
    meter = Meter()
    assert "total" in record(keep(meter), lambda: meter.update(3)).obstacle
    assert (meter.values, meter.total) == ([], 0)


def test_a_writer_gets_nothing_from_a_part():
    writer = SummaryWriter()
    assert record(writer, lambda: writer.add_scalar(3)).only_writes
    writer.add_scalar(3)
    assert writer.points == 1
