"""A new process of a Replica has the script's undeclared variables and the run's seed, or is refused by name."""

import collections
import copy
import dataclasses
import functools
import io
import itertools
import math
import pathlib
import random
import textwrap
import time

import numpy
import pytest
import torch
from harness import assert_refused, assert_same, distance
from memory_run import Run
from torch import nn
from torch.utils.data import DataLoader, Dataset, IterableDataset

import ringrun
from ringrun.core import serial

POINTS = torch.arange(72.0, dtype=torch.float64).view(24, 3).sin()

LOOP = """
torch.manual_seed(3)
model = nn.Sequential(nn.Linear(3, 3), nn.LeakyReLU(0.1), nn.Linear(3, 1)).double()
optimizer = torch.optim.SGD(model.parameters(), 0.05, momentum=0.5)
data = POINTS
{setup}
replica = ringrun.Replica(model, optimizer)
for x in replica.batches(DataLoader(data, 8, shuffle=True), epochs=3):
    loss = (model(x) - 1).square().mean()
    {before}
    if replica.backward(loss):
        replica.step()
        {inside}
result = dict(weights=model[0].weight.detach().clone(), value=torch.as_tensor({result}).double())
"""


class Meter:
    def __init__(self):
        self.total = 0.0
        self.seen = []

    def add(self, value):
        self.total += value
        self.seen.append(value)


@dataclasses.dataclass
class Best:
    loss: float
    weights: dict


class Levels(Dataset):
    """Keeps one shard of its rows at a time, and has a level that training raises."""

    def __init__(self):
        self.level = 1
        self.shard = self.rows = None

    def __len__(self):
        return len(POINTS)

    def __getitem__(self, index):
        if self.shard != index // 12:
            self.shard = index // 12
            self.rows = POINTS[12 * self.shard :][:12].clone()
        return self.rows[index % 12] / self.level


def counter():
    count = 0

    def advance():
        nonlocal count
        count += 1
        return count

    return advance


LIBRARIES = (collections, copy, io, itertools, math, pathlib, random, time, numpy, torch, ringrun)
NAMES = {each.__name__: each for each in (*LIBRARIES, Meter, Best, Levels, counter, DataLoader)}


def script_of(setup="", inside="pass", result="0", before="pass", is_function=False):
    """Returns a script with its own global variables in each process."""
    indent = "\n" + 8 * " "
    source = LOOP.format(setup=setup, before=before, inside=inside.replace("\n", indent), result=result)
    if is_function:
        source = f"def main():{textwrap.indent(source, '    ')}    return result\nresult = main()"

    def script(_):
        names = {**NAMES, "nn": nn, "POINTS": POINTS, "__name__": "__main__"}
        exec(source, names)
        return names["result"]

    return script


def assert_trained(run, want):
    if run.errors:
        raise run.errors[0]
    assert run.results and "diverged" not in run.events
    assert max(distance(each, want) for each in run.results) < 1e-10


def assert_carried(script):
    want = script(0)
    run = Run(script, peers=1, arrivals=[4])
    assert_trained(run, want)
    assert_trained(Run(script, peers=1, checkpoint=run.checkpoints[5]), want)
    assert_trained(Run(script, peers=1, checkpoint=run.checkpoints["last"]), want)


HABITS = {
    "number": ("best = math.inf", "best = min(best, replica.loss)", "best"),
    "first assigned in the loop": ("", "if replica.steps == 2: early = replica.loss", "early"),
    "log under two names": ("log = []; other = {'log': log}", "log.append(replica.loss)", "other['log']"),
    "deleted item": ("due = {2: 1.0, 8: 2.0, 99: 4.0}", "due.pop(replica.steps, None)", "list(due)"),
    "attribute": ("meter = Meter()", "meter.add(replica.loss)", "[meter.total, *meter.seen]"),
    "new object": ("meter = Meter()", "if replica.steps == 2: meter = Meter()\nmeter.add(replica.loss)", "meter.seen"),
    "record": (
        "best = None",
        "if replica.steps == 2: best = Best(replica.loss, copy.deepcopy(model.state_dict()))",
        "best.weights['0.weight'] * best.loss",
    ),
    "average in a list": (
        "average = [p.detach().clone() for p in model.parameters()]",
        "for a, p in zip(average, model.parameters()): a.lerp_(p.detach(), 0.1)",
        "average[0]",
    ),
    "average by parameter": (
        "average = {p: p.detach().clone() for p in model.parameters()}",
        "for p, a in average.items(): a.lerp_(p.detach(), 0.1)",
        "average[model[0].weight]",
    ),
    "large tensor": ("table = torch.zeros(1 << 21)", "table.data += 1", "table[:3]"),
    "array": ("counts = numpy.zeros(3); view = counts[:2]", "counts += replica.steps", "view"),
    "closure": ("advance = counter()", "advance()", "advance()"),
    "generators": (
        "rng = random.Random(1); other = numpy.random.default_rng(1); own = torch.Generator().manual_seed(1)",
        "rng.random(); other.random(); torch.rand(1, generator=own)",
        "[rng.random(), other.random(), torch.rand(1, generator=own).item()]",
    ),
    "option of a layer": ("", "model[1].negative_slope *= 1.3", "0"),
    "choice of an object": (
        "first, second = nn.Tanh(), nn.Sigmoid(); chosen = first",
        "if replica.steps == 2: chosen = second",
        "[chosen is second]",
    ),
    "group of the optimizer": (
        "for group in optimizer.param_groups: pass",
        "for group in optimizer.param_groups: group['lr'] *= 0.9",
        "group['lr']",
    ),
    "curriculum": ("data = Levels()", "data.level += replica.ends_epoch", "data.level"),
    "path": ("path = None", "if replica.steps == 2: path = pathlib.Path('a', 'bc')", "len(path.name)"),
    "temporary object": ("held = None", "held = torch.distributions.Normal(0, 1); mean = held.mean", "mean"),
    "file that opens late": ("log = None", "log = log or io.StringIO(); log.write('a')", "0"),
}


USUAL = ("log under two names", "record", "closure", "generators", "curriculum", "temporary object")  # for the merge tier


@pytest.mark.parametrize("habit", [name if name in USUAL else pytest.param(name, marks=pytest.mark.long) for name in HABITS])
def test_global_variables(habit):
    assert_carried(script_of(*HABITS[habit]))


@pytest.mark.versions
@pytest.mark.parametrize("habit", ["number", "first assigned in the loop", "new object", "average in a list"])
def test_local_variables(habit):
    assert_carried(script_of(*HABITS[habit], is_function=True))


@pytest.mark.versions
def test_the_variables_of_a_caller_with_a_break():
    def updates(model):
        replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), 0.1))
        for x in replica.batches(DataLoader(POINTS, 8), epochs=3):
            if replica.backward(model(x).square().mean()):
                replica.step()
                yield replica.loss

    def script(_, patience=7):
        torch.manual_seed(0)
        losses = []
        for loss in updates(nn.Linear(3, 1).double()):
            losses.append(loss)
            if len(losses) == patience:
                break
        return {"losses": torch.tensor(losses)}

    run = Run(script, peers=1, arrivals=[3])
    assert_trained(run, script(0))
    longer = functools.partial(script, patience=9)
    assert_trained(Run(longer, checkpoint=run.checkpoints["last"]), longer(0))


@pytest.mark.long
def test_faults_leave_the_variables_as_in_one_process():
    script = script_of(*HABITS["attribute"])
    for seed in range(3):
        assert_trained(Run(script, peers=3, faults=0.1, seed=seed), script(0))


def test_a_checkpoint_lacks_the_batch_and_the_caches():
    setup = """
x = logits = POINTS
cache = {}
class Cached(torch.utils.data.Dataset):
    def __len__(self):
        return len(POINTS)
    def __getitem__(self, index):
        return cache.setdefault((index, len(cache)), POINTS[index].repeat(1000))[:3]
data = Cached()
"""
    run = Run(script_of(setup, before="logits = model(x).repeat(1, 10000)"), peers=1, arrivals=[4])
    assert not run.errors and max(len(annex) for *_, annex in run.checkpoints.values()) < 10000


def test_a_timer_stays_with_its_process():
    script = script_of("began = last = time.monotonic()", "last = time.monotonic()", "[last == began]")
    first = Run(script, peers=1)
    assert not first.results[0]["value"] and Run(script, peers=1, checkpoint=first.checkpoints["last"]).results[0]["value"]


@pytest.mark.parametrize(
    "setup, inside, result, name",
    [
        ("best = None", "if replica.steps == 2: best = copy.deepcopy(model)", "best[0].bias", "best"),
        ("other = iter(DataLoader(POINTS, 2))", "next(other)", "0", "other"),
        ("other = itertools.cycle(range(50))", "next(other)", "0", "other"),
        ("other = (i for i in range(50))", "next(other)", "0", "other"),
    ],
)
def test_a_value_that_cannot_be_stored_is_refused_where_it_is_used(setup, inside, result, name):
    script = script_of(setup, inside, result)
    first = Run(script, peers=1)
    assert not first.errors

    (error,) = Run(script, peers=1, checkpoint=first.checkpoints[5]).errors
    assert f"training has changed {name}, but this process has joined or resumed later" in str(error) and error.final


@pytest.mark.parametrize(
    "made, changed",
    [
        ("torch.optim.lr_scheduler.StepLR(optimizer, 100)", "other.step()"),
        ("torch.optim.swa_utils.AveragedModel(model)", "other.update_parameters(model)"),
        ("torch.optim.Adam(model.parameters())", "model[0].bias.grad = model[0].bias.detach() * 0; other.step()"),
    ],
)
def test_an_undeclared_object_is_refused_at_its_first_change(made, changed):
    run = Run(script_of(f"other = {made}", f"if replica.ends_epoch: {changed}"))
    assert len(run.errors) == 2 and max(run.checkpoints) == 2
    assert all("training changes the state_dict of other, which is not declared" in str(each) for each in run.errors)


def test_objects_that_only_show_declared_state_are_accepted():
    setup = "teacher = copy.deepcopy(model); both = nn.ModuleList([model, teacher])"
    assert_carried(script_of(setup, "teacher(x)"))


def test_another_first_value_is_refused_by_name(monkeypatch, capsys):
    def resume(first_value):
        return Run(script_of(f"heat = {first_value}", "heat *= 0.5", "heat"), peers=1, checkpoint=checkpoint)

    checkpoint = Run(script_of("heat = 1.0", "heat *= 0.5"), peers=1).checkpoints[5]
    assert "has changed heat from 1 to 2 since the run began" in str(resume("2.0").errors[0])
    assert resume("1 / 3").results[0]["value"] == 0.5**9  # as a random number is

    monkeypatch.setenv("RINGRUN_CHECKPOINT_ANYWAY", "true")
    assert resume("2.0").results[0]["value"] == 0.5**9
    assert "although the script has changed heat" in capsys.readouterr().err


# The seed.


class Shuffled(IterableDataset):
    def __iter__(self):
        return iter(POINTS[torch.randperm(len(POINTS))])


class Counting:
    """A sampler whose epochs depend on the earlier ones."""

    def __init__(self):
        self.rows = list(range(len(POINTS)))
        self.epochs = 0

    def __iter__(self):
        self.epochs += 1
        random.shuffle(self.rows)
        return iter(self.rows[self.epochs :])


LOADERS = {
    "shuffle": lambda: DataLoader(POINTS, 8, shuffle=True),
    "stream": lambda: DataLoader(Shuffled(), 8),
    "sampler": lambda: DataLoader(POINTS, 8, sampler=Counting()),
}


def seeded(number, torch_seed, loader="shuffle", saves=False, **options):
    """Returns the weights, which begin alike with any seed. torch_seed is a function of the process's number."""
    torch.manual_seed(torch_seed(number))
    model = nn.Linear(3, 1, bias=False).double()
    nn.init.ones_(model.weight)
    replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), 0.1))
    if saves:
        replica.save(lambda: None)

    for x in replica.batches(LOADERS[loader](), epochs=3, micro_batch_size=4, **options):
        if replica.backward(model(nn.functional.dropout(x, 0.2)).square().mean()):
            replica.step()
    return {"weights": model.weight.detach().clone()}


@pytest.mark.parametrize("loader", LOADERS)
def test_all_processes_take_the_seed_of_the_first(loader):
    want = seeded(0, lambda _: 0, loader, seed=7)
    assert distance(seeded(0, lambda _: 7, loader, saves=True), want) == 0
    assert distance(seeded(0, lambda _: 8, loader), want) > 1e-3

    unseeded = functools.partial(seeded, torch_seed=lambda number: (5 << 32) + 7 + number, loader=loader)
    run = Run(unseeded, peers=2, arrivals=[4])
    assert_trained(run, want)
    resumed = functools.partial(seeded, torch_seed=lambda _: torch.seed(), loader=loader)
    assert_trained(Run(resumed, checkpoint=run.checkpoints[2]), want)


@pytest.mark.parametrize("loader", LOADERS)
def test_a_checkpoint_without_a_seed_has_the_seed_0(loader):
    first = Run(functools.partial(seeded, torch_seed=lambda _: 42, loader=loader, seed=0), peers=1)
    *state, annex = first.checkpoints[4]
    older = {key: value for key, value in serial.loads(annex).items() if key not in ("seed", "variables")}

    script = functools.partial(seeded, torch_seed=lambda _: 42, loader=loader)
    assert_trained(Run(script, checkpoint=(*state, serial.dumps(older))), first.results[0])


def test_another_seed_is_refused_by_name():
    first = Run(functools.partial(seeded, torch_seed=lambda _: 1), peers=1)
    second = Run(functools.partial(seeded, torch_seed=lambda _: 2), peers=1, checkpoint=first.checkpoints[3])
    assert "has changed the seed of torch from 1 to 2" in str(second.errors[0])

    timed = functools.partial(seeded, torch_seed=lambda _: int(time.time()))
    assert_trained(Run(timed, peers=1, checkpoint=first.checkpoints[3]), first.results[0])


def test_a_seed_that_has_the_rank_in_it_is_no_change(monkeypatch):
    first = Run(functools.partial(seeded, torch_seed=lambda _: 1337), peers=1)
    monkeypatch.setenv("RANK", "3")
    second = Run(functools.partial(seeded, torch_seed=lambda _: 1340), peers=1, checkpoint=first.checkpoints[3])
    assert_trained(second, first.results[0])


def test_opacus_is_refused():
    model = nn.Linear(3, 1)
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    vars(optimizer).update(noise_multiplier=1.0, max_grad_norm=1.0)
    with pytest.raises(ringrun.Error, match="Opacus .* see docs/run/privacy.md"):
        ringrun.Replica(model, optimizer)


# Real runs.

REAL = """
    import os, ringrun, torch

    def main():
        points = torch.arange(360.0).view(120, 3).sin()
        torch.manual_seed(5 + (int(os.environ.get("RANK", 0)) << 40))
        model = torch.nn.Linear(3, 1)
        torch.nn.init.ones_(model.weight), torch.nn.init.ones_(model.bias)
        optimizer = torch.optim.SGD(model.parameters(), 0.01)
        scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 100)

        count = 0
        steps = []
        replica = ringrun.Replica(model, optimizer)
        for x in replica.batches(torch.utils.data.DataLoader(points, 12, shuffle=True), epochs=3):  # culprit
            if replica.backward(model(x).square().mean()):
                replica.step()
                count += 1
                steps.append(replica.steps)
                # FURTHER
        replica.save(lambda: torch.save(dict(model.state_dict(), count=count, steps=steps), "result.pt"))

    main()
"""


@pytest.mark.parametrize("fault", ["kill 7", pytest.param("stop 15", marks=pytest.mark.long)])
def test_a_real_run(script, fault):
    train = script(REAL)
    want = train.one_process()
    assert_same(train.survive(fault), want)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["kill 7", "stop 15"])
def test_a_repeated_round_counts_once(script, fault):
    outcome = script(REAL).survive(fault, options="-local 4")
    assert outcome.status == 0 and outcome.result["count"] == 30, outcome.output
    assert outcome.result["steps"] == list(range(1, 31))


@pytest.mark.long
def test_a_real_refusal(script):
    train = script(REAL.replace("# FURTHER", "scheduler.step()"))
    assert_refused(train, train.run(), "Replica(model, optimizer, scheduler=")
