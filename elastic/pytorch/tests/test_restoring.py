"""join restores a script's state wherever that lies, or names it. Looking for it has no side effects."""

import ast
import collections
import itertools
import random
import textwrap

import pytest
import torch
from harness import assert_refused, assert_same

from ringrun.auto import samplers, source, values
from ringrun.auto.snapshots import Snapshot, Targets
from ringrun.auto.variables import Frame, Search
from ringrun.core.seeds import mix, seeded

long = pytest.mark.long

LIBRARY = """
    import logging, random

    class Warmup:
        def __init__(self):
            self.log = logging.getLogger("warmup")
            self.steps = 0
            self.jitter = random.Random(1)
        def __call__(self):
            self.steps += 1
            return self.steps + self.jitter.random()

    def counter():
        count = 0
        def advance():
            nonlocal count
            count += 1
            return count
        return advance

    def fit(learn, loader, updates):
        batches = iter(loader)
        done, smooth = 0, 1.0
        while done < updates:
            loss = learn(next(batches), smooth)
            smooth = 0.9 * smooth + 0.1 * loss
            done += 1

    def fit_epochs(learn, loader, epochs):
        global made
        made = 0
        for _ in range(epochs):
            for batch in loader:
                made += 1
                learn(batch, 1 / made)
"""

INSTALLED = 'sys.path.append("../site-packages")\nimport kit\n'

# Each of these holds a number that changes in every step.
HIDING_PLACES = """
    import copy, functools, types
    class Slotted:
        __slots__ = ("count",)
    class Tagged(list):
        count = 0
    def by_default(memory=[0]):
        memory[0] += 1
        return memory[0]
    def innermost(chain):
        return innermost(chain.inner) if hasattr(chain, "inner") else chain
    def advance(holder):
        holder.count = getattr(holder, "count", 0) + 1
        return holder.count

    chain = functools.reduce(lambda inner, _: types.SimpleNamespace(inner=inner), range(20), types.SimpleNamespace())
    crowd = [types.SimpleNamespace(count=0) for _ in range(300)]
    by_layer = {model[0]: types.SimpleNamespace(count=0)}
    slotted, tagged, table = Slotted(), Tagged(), torch.zeros(5000).numpy()
    slotted.count = tagged.count = 0
    calls = [kit.Warmup(), kit.Warmup().__call__, kit.counter(), functools.partial(by_default, [0]), by_default]
    average = torch.optim.swa_utils.AveragedModel(model)
    history = []
"""


def with_library(train):
    (train.folder / "site-packages").mkdir()
    (train.folder / "site-packages" / "kit.py").write_text(textwrap.dedent(LIBRARY))
    return train


@pytest.mark.parametrize("fault", [pytest.param("crash 17", marks=pytest.mark.versions), "kill 9"])
def test_state_in_hiding_places(usual, fault):
    train = usual(
        before=INSTALLED + "for _ in range(9): model = nn.Sequential(model)",
        setup=HIDING_PLACES,
        last="""
            table[3] += 1
            counts = [advance(each) for each in (innermost(chain), crowd[7], by_layer[model[0]], slotted, tagged)]
            counts += [call() for call in calls] + [float(table[3])]
            average.update_parameters(model)
            history.append(loss.item())
        """,
        after='print(f"mean loss {sum(history) / 28:.6f} of {len(history)}")',
        save='ring.save(lambda: torch.save({**average.state_dict(), "counts": counts}, "result.pt"))',
    )
    want = with_library(train).one_process()
    outcome = train.survive(fault)

    assert_same(outcome, want)
    assert " of 28\n" in outcome.output and "not restore" not in outcome.output, outcome.output
    assert outcome.output.count("a resumed run gets model, optimizer") == 1 + ("crash" in fault), outcome.output


@pytest.mark.parametrize("fault", ["stop 12", "crash 13"])
@pytest.mark.parametrize(
    "call", ["kit.fit(learn, ring.sampler(100, 16, steps=99), 20)", "kit.fit_epochs(learn, ring.sampler(100, 16), 3)"]
)
def test_the_loop_of_a_framework(usual, call, fault):
    learn = """
        def learn(rows, factor):
            optimizer.param_groups[0]["lr"] = 0.1 * factor
            optimizer.zero_grad()
            loss = F.cross_entropy(model(X[rows]), Y[rows])
            loss.backward()
            optimizer.step()
            return loss.item()
    """
    train = with_library(usual(before=INSTALLED, loader="", setup=learn, loop=call))
    want = train.one_process()
    assert_same(train.survive(fault), want)


def scheduled(iterator):
    return dict(
        setup=f"schedule = {iterator}\ndef rate(): return 0.1 / next(schedule)",
        batches="for x, y in loader:  # culprit",
        last='optimizer.param_groups[0]["lr"] = rate()',
    )


@pytest.mark.parametrize("iterator", ["itertools.count(1)", "itertools.cycle([1, 2, 3])", "(k for k in range(1, 99))"])
def test_an_iterator_is_reproduced(usual, iterator):
    train = usual(**scheduled(iterator))
    want = train.one_process()
    outcome = train.survive("raise 17")
    assert_same(outcome, want)
    assert "cannot restore schedule" in outcome.output and "could not" not in outcome.output, outcome.output


def test_an_iterator_that_cannot_be_reproduced(usual):
    train = usual(**scheduled("itertools.count(1)"), epochs="for epoch in ring.epochs(4):")
    assert_refused(train, train.survive("raise 17"), "ringrun.Replica(model, optimizer, schedule=schedule)")
    assert "cannot rewind schedule" in train.survive("lose 9").output


def test_a_choice_that_cannot_be_reproduced(usual):
    train = usual(
        setup="activation = torch.tanh",
        batches="for x, y in loader:  # culprit",
        first="x = activation(x)",
        last="if ring.steps == 3: activation = torch.sin",
    )
    assert_refused(train, train.survive("raise 17", peers=1, then=1), "changed activation")


def test_records_are_named_and_not_refused(usual):
    train = usual(
        setup="import types\nrecords = []\nlatest = ''",
        last='records.append(types.SimpleNamespace(loss=loss.item()))\nif ring.steps < 9: latest = f"{ring.steps}.pt"',
        after="sys.getsizeof((records, latest))",
    )
    want = train.run(peers=0).result
    outcome = train.survive("raise 17")
    assert_same(outcome, want)
    assert "could not restore records, latest" in outcome.output, outcome.output


@pytest.mark.parametrize(
    "line, names", [("a += learn(next(it))", {"a"}), ("a = 0.9 * a + learn(next(it))", {"a"}), ("a = learn(a, it)", set())]
)
def test_variables_that_are_read_before_the_fetch(line, names):
    assert source.Scope(ast.parse(line)).pending_at(1) == names


def untouchable(base, *arguments):
    def fail(*_):
        pytest.fail(f"the code of a subclass of {base.__name__} has run")

    value = type("Lazy", (base,), {})(*arguments)
    for name in (*values.READERS, "__reduce_ex__", "__bool__", "__eq__", "clear"):
        setattr(type(value), name, fail)
    return value


@pytest.mark.versions
def test_the_search_runs_no_code_of_what_it_finds():
    lazy = [untouchable(object), untouchable(list, [1, len]), untouchable(set, [1]), untouchable(tuple, [1])]
    for base in (dict, collections.OrderedDict):
        lazy += [untouchable(base), untouchable(base, {"count": 1, "other": len}), untouchable(base, {(1, 2): 3})]
    frame = Frame("main", 0, True, source.module_scope(""), set(), set(), set())
    found = Search([(frame, {"lazy": lazy})], set(), ())
    assert found.slots["main", "lazy", 5, "count"].value == 1

    targets = Targets(mappings=list(found.holders.values()))
    for slot in found.slots.values():
        values.fingerprint(slot.value)
        values.export(slot.value, lambda tensor: tensor)
        targets.add(slot.value, cheaply=False)
    Snapshot(targets).restore()


def test_an_endless_sampler_runs_little_ahead():
    counter = itertools.count()

    def batches():
        for _ in counter:
            yield [random.randrange(50), int(torch.randint(50, ()))]

    order = samplers.CustomOrder(samplers.Spec(50, 2, custom=True), samplers.shuffled, batches(), 0)
    got = []
    for position in range(0, 6000, 2):
        order.draw_ahead(0, position, 1)
        got.append(order.samples(0, position, order.batch_end(0, position, 1), False))

    assert next(counter) <= 3000 + 2 * samplers.AHEAD
    assert len(order._walk(0).ends) <= samplers.BEHIND + 2 * samplers.AHEAD
    with seeded(mix(0, 0)):
        assert got == list(itertools.islice(batches(), 3000))


ENDLESS = """
    class Endless:
        generator = random.Random(0)
        def __iter__(self):
            while True:
                yield self.generator.randrange(100)
"""


@long
@pytest.mark.parametrize("fault", ["kill 215", "crash 290"])
@pytest.mark.parametrize("sampler", ["Endless()", "torch.utils.data.RandomSampler(data, True, 10**10)"])
def test_an_endless_sampler_survives(usual, sampler, fault):
    train = usual(
        before=ENDLESS,
        loader=f"loader = ring.loader(DataLoader(data, 16, sampler={sampler}))",
        epochs="for epoch in range(3):",
        last="if i == 149:\n    break",
    )
    want = train.run(peers=0).result
    assert_same(train.survive(fault), want)


def test_a_sampler_that_reacts_within_an_epoch_is_named(usual):
    train = usual(
        before="""
            class Hardest:
                offset = 0
                def __iter__(self):
                    return ((k + self.offset) % 100 for k in range(100))
            hardest = Hardest()
        """,
        loader="loader = ring.loader(DataLoader(data, 16, sampler=hardest))",
        last="hardest.offset += 1",
    )
    assert "the Hardest has changed during the epoch" in train.run(peers=1).output
