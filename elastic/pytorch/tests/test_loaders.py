"""The options and protocols of a DataLoader under Replica, against torch's own loader and against one process."""

import dataclasses
import functools
import itertools
import multiprocessing
import os
import pathlib
import random
import resource
import threading
import types

import launching
import numpy
import pytest
import torch
from memory_run import Run
from torch.utils.data import (
    DataLoader,
    Dataset,
    IterableDataset,
    Subset,
    TensorDataset,
    WeightedRandomSampler,
    default_collate,
    get_worker_info,
)

import ringrun
from ringrun.core import errors, fingerprints, streams
from ringrun.core.order import Order
from ringrun.core.replica import peer_session, training_order

pytestmark = pytest.mark.filterwarnings("ignore:.*(worker processes|pin_memory|fork)")

ROWS = torch.randn(12, 2, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
FORKED = {"num_workers": 1, "multiprocessing_context": "fork"}  # for what cannot be pickled


@pytest.fixture(autouse=True)
def no_earlier_notes(monkeypatch):
    monkeypatch.setattr(errors, "_noted", set())


def train(loader, in_update=lambda _: None, epochs=3, **state):
    """Returns the weights, which depend on every row and its step."""
    torch.manual_seed(0)
    model = torch.nn.Linear(2, 1).double()
    replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), 0.02), **state)
    for x in replica.batches(loader, epochs=epochs):
        if replica.backward((model(x) - 1).square().mean()):
            replica.step()
            in_update(replica)
    return model.weight[0].tolist()


def batches_of(loader, epochs=1):
    """Returns what the loop gets."""
    model = torch.nn.Linear(1, 1)
    replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), 0))
    found = []
    for batch in replica.batches(loader, epochs=epochs):
        found.append(batch)
        replica.backward(model.bias.sum())
    return found


def assert_trained(run, want):
    if run.errors:
        raise run.errors[0]
    assert run.results and "diverged" not in run.events
    assert all(result == pytest.approx(want, abs=1e-12) for result in run.results)


class Stream(IterableDataset):
    def __init__(self, rows):
        self.rows = rows

    def __iter__(self):
        return iter(self.rows())


class Table(Dataset):
    def __init__(self, row):
        self.row = row

    def __len__(self):
        return len(ROWS)

    def __getitem__(self, index):
        return self.row(index)


# Training steers the loader.


def weights_of_each_step(_, **options):
    sampler = WeightedRandomSampler(torch.ones(12), 12)
    loader = DataLoader(ROWS, 4, sampler=sampler)
    return train(loader, lambda _: sampler.weights.uniform_().pow_(3), sampling={"weights": sampler.weights}, **options)


def declared_sampler(_, **options):
    class Rotating:
        def __init__(self):
            self.epochs = self.shift = 0

        def __iter__(self):
            self.epochs += 1
            return iter([(i * self.epochs + self.shift) % 12 for i in range(12)])

        def state_dict(self):
            return dict(vars(self))

        def load_state_dict(self, state):
            vars(self).update(state)

    sampler = Rotating()
    loader = DataLoader(ROWS, 4, sampler=sampler)
    return train(loader, lambda replica: setattr(sampler, "shift", replica.steps), sampler=sampler, **options)


def with_levels(make_loader, **options):
    state = {"level": 0}

    def advance(replica):
        state["level"] += replica.ends_epoch

    return train(make_loader(lambda: state["level"]), advance, state=state, **options)


def curriculum(_, **options):
    own = random.Random(1)
    return with_levels(
        lambda level: DataLoader(ROWS, 2, sampler=Stream(lambda: own.sample(range(12), 12)[: 4 + 2 * level()])), **options
    )


def growing_stream(_, **options):
    return with_levels(lambda level: DataLoader(Stream(lambda: ROWS[: 4 + 2 * level()] + level()), 2), **options)


def stream_with_an_unchanged_batch(_, **options):
    shifts = torch.tensor([1] * 4 + [0] * 4 + [1] * 4)[:, None]
    return with_levels(lambda level: DataLoader(Stream(lambda: ROWS + level() * shifts), 4), **options)


@pytest.mark.parametrize(
    "script",
    [
        weights_of_each_step,
        declared_sampler,
        curriculum,
        stream_with_an_unchanged_batch,
        growing_stream,
    ],
)
@pytest.mark.parametrize("seeds", [[], pytest.param(range(4), marks=pytest.mark.long)])
def test_declared_state_steers_the_loader(script, seeds, monkeypatch):
    monkeypatch.setattr("ringrun.core.replica.peer_session.NOTICE_EVERY", -1)
    monkeypatch.setattr(training_order, "SHORT_TRAIL", 2)
    want = script(0)
    for step in range(1, 9):
        run = Run(script, peers=1, arrivals=[step])
        assert_trained(run, want)
    for checkpoint in [*run.checkpoints.values(), Run(functools.partial(script, epochs=2)).checkpoints["last"]]:
        assert_trained(Run(script, peers=1, checkpoint=checkpoint), want)
    for seed in seeds:
        assert_trained(Run(script, peers=3, faults=0.15, seed=seed), want)


@pytest.mark.versions
@pytest.mark.parametrize("at_once", [False, True])
def test_a_sampler_that_follows_its_state_within_an_epoch_is_refused(at_once):
    class Shifted:
        def __init__(self, state):
            self.state = state
            self.generator = torch.Generator()

        def __iter__(self):
            for i in torch.randperm(12, generator=self.generator):
                yield (i + self.state["shift"]) % 12

    def script(_):
        state = {"shift": 0}
        loader = DataLoader(ROWS, 2, sampler=Shifted(state))
        return train(
            loader, lambda replica: (at_once or replica.ends_epoch) and state.update(shift=replica.steps), state=state
        )

    run = Run(script)
    assert len(run.errors) == 2 * at_once and all("state changes within an epoch" in str(each) for each in run.errors)


class Scaled(Dataset):
    def __init__(self):
        self.options = types.SimpleNamespace(scale=1, unused=0)

    def __len__(self):
        return len(ROWS)

    def __getitem__(self, index):
        return ROWS[index] * self.options.scale


@pytest.mark.parametrize(
    "name, step, persistent, remedy",
    [
        ("scale", 1, False, "when an epoch ends"),
        ("scale", 3, True, "set_epoch"),
        ("scale", 3, False, ""),
        ("unused", 1, True, ""),
    ],
)
def test_a_data_set_that_changes_under_its_workers(name, step, persistent, remedy):
    def script(**options):
        data = Scaled()
        return train(
            DataLoader(data, 4, **options), lambda replica: replica.steps == step and setattr(data.options, name, 2), 2
        )

    if remedy:
        with pytest.raises(ringrun.Error, match=f"dataset.options.scale has changed.*{remedy}"):
            script(persistent_workers=persistent, **FORKED)
    else:
        assert script(persistent_workers=persistent, **FORKED) == script()


GROWING = """
import ringrun
indices = [0]
loader = torch.utils.data.DataLoader(torch.ones(9, 1), sampler=indices)
model = torch.nn.Linear(1, 1)
replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), 0.1), curriculum={"indices": indices})
for x in replica.batches(loader, steps=int(sys.argv[1])):
    if replica.backward(model(x).mean()) and replica.ends_epoch:
        indices += [1, 2]
        print("an epoch ends at", replica.steps)
"""


def test_a_run_resumes_in_an_epoch_that_is_longer_than_the_first(tmp_path):
    script = launching.write_script(tmp_path, GROWING, start="")
    launching.ringrun(tmp_path, "-n 1 -checkpoint saved", script, 3).ends()
    output = launching.ringrun(tmp_path, "-n 1 -checkpoint saved", script, 5).ends().output
    assert "ends at 4" in output and "ends at 1" not in output


# Streams.


@pytest.mark.parametrize("moves_at_the_end", [False, True])
def test_a_stream_with_state_does_not_start_again_unnoticed(moves_at_the_end):
    def script(_):
        place = [0]

        def rows():
            place[0] += not moves_at_the_end
            yield from ROWS + place[0] / 10
            place[0] += moves_at_the_end

        return train(DataLoader(Stream(rows), 4), epochs=4)

    checkpoints = Run(script, peers=1).checkpoints
    assert_trained(Run(script, peers=1, checkpoint=checkpoints[3]), script(0))
    assert "give it a method set_epoch" in str(Run(script, peers=1, checkpoint=checkpoints[9]).errors[0])


def test_a_stream_that_shuffles_in_place_takes_no_newcomer(monkeypatch):
    monkeypatch.setattr(peer_session, "NOTICE_EVERY", -1)

    def script(_):
        rows = list(ROWS)

        def shuffled():
            rows.append(rows.pop(0))
            return rows

        return train(DataLoader(Stream(shuffled), 4), epochs=4)

    assert "cannot continue it" in str(Run(script, peers=2, arrivals=[9]).errors[0])


@pytest.mark.versions
def test_only_a_stream_with_state_in_persistent_workers_is_refused():
    def shuffled_by(generator):
        stream = Stream(lambda: generator.sample(list(ROWS), 12))
        return batches_of(DataLoader(stream, 12, persistent_workers=True, **FORKED), epochs=2)

    first, second = shuffled_by(random)
    assert not torch.equal(first, second)
    with pytest.raises(ringrun.Error, match="even with persistent_workers: give it a method set_epoch"):
        shuffled_by(random.Random(0))


def test_a_stream_needs_no_descriptor_for_each_row():
    loader = DataLoader(Stream(lambda: (torch.full((2,), i) for i in range(900))), 300, timeout=60, **FORKED)
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (len(os.listdir("/dev/fd")) + 100, limits[1]))
    try:
        assert torch.equal(torch.cat(batches_of(loader)), torch.cat(list(loader)))
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


class Tagged(torch.Tensor):
    pass


def unusual_rows():
    """Is not local to its test, because Python 3.14 pickles the data set for a worker."""
    large = torch.arange(10_000.0)
    tagged = large[:3].as_subclass(Tagged)
    tagged.tag = "boxes"
    row = [large[5:11].view(2, 3).T, tagged, large[:9:2].bfloat16(), large[1], large[:0], torch.eye(2).to_sparse()]
    row += [torch.tensor([1j]).conj(), torch.ones(1, requires_grad=True), {"a": numpy.eye(2), "b": ("text", None)}]
    return [row]


@pytest.mark.versions
def test_rows_leave_a_worker_as_they_are_but_without_the_rest_of_their_storage():
    (row,) = unusual_rows()
    ((got,),) = streams.read(DataLoader(Stream(unusual_rows), num_workers=1))
    assert repr(got) == repr(row) and got[0].stride() == (1, 3) and got[1].tag == "boxes"
    assert not got[0].is_shared() and got[0].storage_offset() == 0


def test_a_huge_tensor_in_every_row_is_not_copied(monkeypatch):
    monkeypatch.setattr(streams, "HUGE", ROWS.numel())
    loader = DataLoader(Stream(lambda: [ROWS] * 2), collate_fn=lambda rows: rows[0], **FORKED)
    first, second = batches_of(loader)
    assert torch.equal(first, ROWS) and first.data_ptr() == second.data_ptr()


def test_a_repeated_step_gets_rows_that_collate_fn_has_not_changed():
    def collate(rows):
        return torch.stack([row.pop("x").mul_(2) for row in rows])

    def script(_):
        return train(DataLoader(Stream(lambda: ({"x": x.clone()} for x in ROWS)), 4, collate_fn=collate))

    assert_trained(Run(script, peers=5, faults=0.1), script(0))


def overwriting():
    buffer = torch.zeros(4, 2)
    for rows in ROWS.split(4):
        yield from buffer.copy_(rows)


@pytest.mark.parametrize(
    "loader, remedy",
    [
        (DataLoader(Stream(overwriting), 4), "yield copies"),
        (DataLoader(Stream(lambda: [threading.Lock()]), collate_fn=len, **FORKED), "num_workers=0"),
        (DataLoader(ROWS, batch_size=None, sampler=[[0, 1]]), "pass that as batch_sampler="),
    ],
)
def test_refusals(loader, remedy):
    with pytest.raises(ringrun.Error, match=remedy):
        batches_of(loader)


# Comparing the data.


@dataclasses.dataclass
class Slotted:
    __slots__ = ("text",)
    text: str


def graph(i):
    result = types.SimpleNamespace()
    result._store = types.SimpleNamespace(_parent=result, _mapping={"x": ROWS[i], "nodes": 2})
    return result


class Picture:
    def __init__(self, i):
        self.pixels = lambda: ROWS[i].numpy()

    @property
    def __array_interface__(self):
        return self.pixels().__array_interface__


def difference(first, second):
    found = []
    for loader in first, second:
        order = Order(loader, 0)
        order.first_size()
        found.append(order.fingerprint())
    return fingerprints.difference(*found)


@pytest.mark.parametrize(
    "sample",
    [graph, Picture, bytes, lambda i: Slotted(str(i)), lambda i: pathlib.Path(f"{i}.png"), lambda i: Tagged([i])],
)
@pytest.mark.parametrize("container", [list, lambda rows: Stream(lambda: rows)])
def test_objects_are_compared(sample, container):
    def loader(order):
        return DataLoader(container(list(map(sample, order))), 4)

    assert not difference(loader(range(8)), loader(range(8)))
    assert "the data differ" in difference(loader(range(8)), loader(range(1, 9)))


class Labelled(Dataset):
    def __init__(self, x, y):
        self.x, self.y = x.numpy(), y.tolist()
        self.cache = torch.rand(len(x))

    def __len__(self):
        return len(self.x)

    def __getitem__(self, index):
        return torch.tensor(self.x[index]), self.y[index]


@pytest.mark.versions
@pytest.mark.parametrize(
    "container",
    [TensorDataset, Labelled, lambda x, y: Subset(Labelled(x, y), range(199, -1, -1)), lambda *xy: list(zip(*xy))],
)
def test_all_rows_in_memory_are_compared(container):
    x, y = torch.randn(200, 3, generator=torch.Generator().manual_seed(0)), torch.arange(200) % 5
    is_other = torch.arange(200) == 2
    assert not {2, 199 - 2} & set(fingerprints.spread(200))

    def compare(other_x, other_y):
        return difference(DataLoader(container(x, y), 4), DataLoader(container(other_x, other_y), 4))

    assert not compare(x * (1 + 1e-6), y)
    assert "some rows of sample[0]" in compare(x + is_other[:, None], y)
    assert "some rows of sample[1]" in compare(x, y + is_other)


def test_further_rows_are_compared_after_each_epoch():
    class Loaded(Dataset):
        def __init__(self, odd_row):
            self.odd_row = odd_row

        def __len__(self):
            return 160

        def __getitem__(self, index):
            return ROWS[index % 12] + (index == self.odd_row)

    row = min(set(fingerprints.spread(160, 2)).difference(fingerprints.spread(160), fingerprints.spread(160, 1)))
    run = Run(lambda number: train(DataLoader(Loaded(row if number == 2 else None), 80)), peers=3)
    assert len(run.results) == 2 and "further rows of sample" in str(run.errors[0])


def test_an_attribute_that_differs_alone_gets_a_note(capsys):
    clock = itertools.count()
    assert not difference(*(DataLoader([types.SimpleNamespace(x=x, time=next(clock)) for x in ROWS]) for _ in range(2)))
    assert "sample.time" in capsys.readouterr().err


class InBulk(Dataset):
    def __init__(self, rows):
        self.rows = rows

    def __len__(self):
        return len(self.rows)

    def __getitems__(self, indices):
        return self.rows[indices]


def opened_in_the_worker(rows):
    def init(_):
        get_worker_info().dataset.row = rows.__getitem__

    return DataLoader(Table(None), 4, worker_init_fn=init, **FORKED)


def by_name(rows):
    table = {f"row {i}": row for i, row in enumerate(rows)}
    return DataLoader(table, 4, sampler=list(table))


@pytest.mark.parametrize(
    "loader", [opened_in_the_worker, by_name, lambda rows: DataLoader(InBulk(rows), 4, collate_fn=torch.clone)]
)
def test_other_data_sets_are_read_and_compared(loader):
    assert torch.equal(torch.cat(batches_of(loader(ROWS))), ROWS)
    assert "the data differ" in difference(loader(ROWS), loader(ROWS.flip(0)))


@pytest.mark.parametrize(
    "row, collate, note",
    [
        (lambda i: lambda: ROWS[i], lambda rows: torch.stack([row() for row in rows]), "cannot compare their data"),
        (lambda i: ROWS[i] + random.Random().random(), default_collate, "differs between two readings"),
    ],
)
def test_data_that_cannot_be_compared_get_a_note(capsys, row, collate, note):
    assert not Run(lambda _: train(DataLoader(Table(row), 4, collate_fn=collate), epochs=1)).errors
    assert note in capsys.readouterr().err


# Workers.


def test_the_workers_of_each_peer_and_epoch_have_their_own_seeds():
    def script(_):
        torch.manual_seed(0)
        return batches_of(DataLoader(Table(lambda _: (get_worker_info().seed, torch.initial_seed())), 12, **FORKED), 2)

    first, second = Run(script).results
    assert len({int(seeds[0]) for seeds, _ in first + second}) == 4
    assert len({int(seeds[0]) for _, seeds in first}) == 2


class Shards(IterableDataset):
    def __iter__(self):
        return iter(ROWS[get_worker_info().id :: get_worker_info().num_workers])


@pytest.mark.parametrize("data", [ROWS, Shards()])
@pytest.mark.parametrize(
    "options",
    [
        {"num_workers": 1, "multiprocessing_context": "spawn"},
        {"num_workers": 1, "multiprocessing_context": "forkserver"},
        {"num_workers": 2, "prefetch_factor": 1, "drop_last": True, "pin_memory": True, "generator": torch.Generator()},
    ],
)
def test_options_give_the_batches_of_torch(data, options):
    loader = DataLoader(data, 5, **options)
    want = repr(list(DataLoader(data, 5, **{**options, "multiprocessing_context": "fork"})))
    loader.in_order = False
    assert repr(Run(lambda _: batches_of(loader), peers=1).results[0]) == want


def hang(*_):
    threading.Event().wait()


@pytest.fixture
def end_workers():
    """Torch waits five seconds for each worker that hangs. At the exit pytest-xdist does not, and would leave it behind."""
    earlier = set(multiprocessing.active_children())
    yield
    for worker in set(multiprocessing.active_children()) - earlier:
        worker.terminate()
        worker.join()


@pytest.mark.usefixtures("end_workers")
@pytest.mark.parametrize("data", [Table(hang), Stream(hang)])
def test_timeout(data):
    loader = DataLoader(data, 12, timeout=0.1, **FORKED)
    assert "timed out" in str(Run(lambda _: batches_of(loader), peers=1).errors[0])
