"""A recorded step leaves the objects of libraries as they were, so that each peer can run it for all rows."""

import array
import collections
import sys
import threading
import types

import pytest
import torch

from ringrun.core.state.attributes import Root
from ringrun.integrations.trainers.records import Recorder

# Each metric counts the rows that add gets, and count returns their number.
LIBRARY = """
import collections, functools
import numpy, torch

class Attribute:
    def __init__(self): self.rows = 0
    def add(self, n): self.rows += n
    def count(self): return int(self.rows)

class Slot(Attribute):
    __slots__ = ("rows",)

class Appended(Attribute):
    __slots__ = ("__seen",)
    def __init__(self): self.__seen = []
    def add(self, n): self.__seen.append(n)
    def count(self): return sum(self.__seen)

class Running(Attribute):
    def __init__(self): self.totals = [0]
    def add(self, n): self.totals.append(self.totals[-1] + n)
    def count(self): return self.totals[-1]

class Inference(Attribute):
    @torch.inference_mode()
    def __init__(self): self.rows = torch.zeros(())
    @torch.inference_mode()
    def add(self, n): self.rows += n

class Aliased(Attribute):
    def __init__(self): self.first = self.rows = torch.zeros(())

class Items:
    def __init__(self, items): self.items = items
    def add(self, n): self.items[1][0] += n
    def count(self): return int(self.items[1][0])

class Large:
    def __init__(self, items): self.items = items
    def add(self, n): self.items[7] += n
    def count(self): return int(self.items[7])

class Shared(Attribute):
    def add(self, n): Shared.total += n
    def count(self): return self.total
    total = 0

class Global(Attribute):
    def add(self, n): note(n)
    def count(self): return TOTAL

TOTAL = 0
def note(n):
    global TOTAL
    TOTAL += n

class Mapping(Attribute, dict):
    pass

class Buffered(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("rows", torch.zeros(()), persistent=False)
    add, count = Attribute.add, Attribute.count

Functions = collections.namedtuple("Functions", "add count")

def closure():
    rows = 0
    def add(n):
        nonlocal rows
        rows += n
    return Functions(add, lambda: rows)

def bound():
    seen = []
    return Functions(seen.append, functools.partial(sum, seen))
"""


class SummaryWriter:
    __module__ = "torch"
    points = 0

    def add_scalar(self, value):
        self.points += 1


@pytest.fixture
def library(monkeypatch):
    module = types.ModuleType("scores")
    module.__file__ = "/lib/site-packages/scores.py"
    monkeypatch.setitem(sys.modules, "scores", module)
    exec(LIBRARY, vars(module))
    return module


def recorder_of(kept):
    return Recorder(torch.nn.Linear(1, 1), {"self": Root({"kept": kept})}, [])


@pytest.mark.parametrize("keep", [lambda metric: metric, lambda metric: [{"top": 1, "m": (metric,)}], lambda m: m.add])
@pytest.mark.parametrize(
    "source",
    [
        *(f"{name}()" for name in "Attribute Slot Appended Running Inference Aliased Shared Global".split()),
        "Mapping()",
        "Buffered()",
        "closure()",
        "bound()",
        "Items([{0: 0}, {0: 0}])",
        "Items([torch.zeros(1), torch.zeros(1)])",
        "Items((numpy.zeros(1), numpy.zeros(1)))",
        "Large([0] * 5000)",
        "Large(collections.Counter(dict.fromkeys(range(5000), 0)))",
    ],
)
def test_a_metric_counts_each_row_once(library, source, keep):
    metric = eval(source, vars(library))
    recorder = recorder_of(keep(metric))
    for step in range(2):
        assert recorder.record(lambda: (None, metric.add(3)), is_optional=True)[1] is None
        assert metric.count() == 3 * step and recorder.obstacle.startswith("changes self.kept")

        metric.add(3)
        assert metric.count() == 3 * (step + 1)


@pytest.mark.parametrize("state", [array.array("i"), bytearray(), threading.Thread(), [[0]] * 5000, torch.empty(2**21)])
def test_state_that_cannot_be_watched_is_named(library, state):
    recorder = recorder_of(library.Large(state))
    assert recorder.record(pytest.fail, is_optional=True) == (None, None)
    assert "self.kept" in recorder.obstacle and not recorder.only_writes


def test_an_object_with_a_thread_is_not_undone(library):
    monitor = library.Attribute()
    monitor.thread = threading.Thread()
    assert recorder_of(monitor).record(lambda: (None, monitor.add(3)))[1] is not None
    assert monitor.count() == 3


@pytest.mark.parametrize("read", [len, sum, str, bool, torch.tensor, lambda items: items[-1], lambda items: items + []])
@pytest.mark.parametrize("make", [lambda: {"losses": []}, lambda: collections.defaultdict(list)])
def test_only_a_step_that_reads_its_list_has_no_record(make, read):
    kept = make()
    recorder = recorder_of(kept)

    def step(reads):
        kept["losses"].append(1.5)
        return 7, read(kept["losses"]) if reads else None

    for count, reads in enumerate([True, False, False, True]):
        loss, record = recorder.record(lambda reads=reads: step(reads))
        assert loss == 7 and (record is None) == reads and recorder.obstacle.startswith("reads self.kept")
        recorder.replay(record) if record else step(reads)
        assert kept["losses"] == [1.5] * (count + 1) and type(kept["losses"]) is list


def test_a_list_with_a_hidden_name_may_be_read():
    hidden = []
    recorder = recorder_of(hidden)
    assert recorder.record(lambda: (hidden.append(1), len(hidden)))[1] is None and not hidden


def test_the_error_of_a_step_that_appends_is_its_own():
    kept = {"losses": []}
    recorder = recorder_of(kept)
    recorder.record(lambda: (None, kept["losses"].append(1)))
    with pytest.raises(ZeroDivisionError):
        recorder.record(lambda: (kept["losses"].append(1), 1 / 0))
    assert kept == {"losses": []}


def test_a_writer_gets_nothing_from_a_part():
    writer = SummaryWriter()
    recorder = recorder_of(writer)
    assert recorder.record(lambda: (None, writer.add_scalar(3)))[1] is None and recorder.only_writes
    writer.add_scalar(3)
    assert writer.points == 1
