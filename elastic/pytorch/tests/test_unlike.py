"""A newcomer or a minority whose script differs leaves alone, and a peer with another torch stays."""

import functools
import os
import re
import subprocess

import preloaded
import pytest
import torch
from harness import Script, assert_same, distance, wait_for
from memory_run import Run
from test_replica import loss_of, parts, tokens
from torch.utils.data import DataLoader
from usual import write

import ringrun


def train(number, unlike=(), setup="", before="", inside=""):
    """Runs a loop. The peers in unlike also run statements before it, before each pass, and in each update."""
    model, optimizer, scheduler, _ = parts()
    model.register_buffer("table", torch.zeros(2, 2))
    state = {"count": 0, "rows": 0}
    names = {"loader": DataLoader(tokens(), 8), "metric": lambda batch: len(batch[0]), **globals(), **locals()}

    def deviate(statement):
        exec(statement if number in unlike else "", names)

    deviate(setup)
    names["replica"] = replica = ringrun.Replica(model, optimizer, scheduler=scheduler, state=state)
    for x, y in replica.batches(names["loader"], steps=9):
        deviate(before)
        if replica.backward(loss_of(model, x, y), weight=(y != -100).sum()):
            replica.step()
            scheduler.step()
            deviate(inside)
            state["rows"] += replica.sum(names["metric"], DataLoader(tokens(), 8))
    return {**state, **model.state_dict()}


def assert_leave_alone(cause, changes, unlike, **group):
    (want,) = Run(train, peers=1).results
    run = Run(functools.partial(train, unlike=unlike, **changes), **group)

    assert len(run.errors) == len(unlike) and all(cause in str(each) and each.final for each in run.errors), run.errors
    assert run.results and all(distance(each, want) < 1e-9 for each in run.results)


@pytest.mark.parametrize(
    "group",
    [dict(peers=3, unlike=[0]), dict(peers=1, arrivals=[2], unlike=[1]), dict(peers=1, arrivals=[2, 2], unlike=[1, 2])],
)
@pytest.mark.parametrize(
    "cause, changes",
    [
        ("differs between the peers after step 8 (it is 2 instead of 0)", {"inside": "state['count'] += replica.steps > 6"}),
        ("the buffer table differs", {"before": "model.table += replica.steps > 5"}),
        ("different shapes", {"setup": "metric = lambda _: (1, 2)"}),
        ("different batches", {"setup": "loader = DataLoader(tokens(), 8, sampler=[*range(26), 0])"}),
    ],
)
def test_only_unlike_peers_leave(cause, changes, group):
    assert_leave_alone(cause, changes, **group)


@pytest.mark.parametrize("number", [0, 2])
@pytest.mark.parametrize(
    "cause, setup",
    [
        ("['weight_decay'] is 0.5 instead of 0.01", "optimizer.param_groups[0]['weight_decay'] = 0.5"),
        ("the data differ", "loader = DataLoader(list(tokens())[::-1], 8)"),
    ],
)
def test_a_minority_leaves_no_trace_at_the_start(cause, setup, number):
    assert_leave_alone(cause, {"setup": setup}, [number], peers=3)


def test_state_that_differs_on_every_peer_is_refused():
    run = Run(functools.partial(train, unlike=range(3), inside="state['count'] += number"), peers=3)
    assert len(run.errors) == 3 and not run.results


@pytest.mark.versions
@pytest.mark.parametrize("number", [0, 1])
@pytest.mark.parametrize("group", [dict(peers=2), dict(peers=1, arrivals=[2])])
def test_options_that_only_one_torch_has_are_ignored(group, number):
    setup = "optimizer.param_groups[0]['novel'] = False; scheduler.novel = True; scheduler.function = max"
    run = Run(functools.partial(train, unlike=[number], setup=setup), **group)
    assert not run.errors and len(run.results) == 2


# Real runs. All peers have the same script, and an argument makes one differ.


# The first peer is slow until it has shared a batch.
PACE = """
    STEPS = 210
    state = {"count": 0}
    scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.01, total_steps=2 * STEPS)
    def pace(x):
        if 4 < len(x) < 16:
            open("joined", "w").close()
        if "waits" in sys.argv and not os.path.exists("joined"):
            print("waiting", flush=True)
            time.sleep(0.5)
"""


def paced(folder, **changes):
    text = write(
        before=PACE,
        replica="replica = ringrun.Replica(model, optimizer, scheduler=scheduler, state=state)",
        batches="for x, y in replica.batches(loader, steps=STEPS):",
        first="pace(x)",
        last='scheduler.step()\nstate["count"] += 1 + ("unlike" in sys.argv)',
        **changes,
    )
    return Script(folder, text)


def with_newcomer(script, argument="like"):
    """Returns the outcomes of a run with one peer, and of a second launcher that joins it."""
    first = script.start("waits", peers=1)
    address = next(filter(None, map(re.compile(r"127\.0\.0\.1:\d+").search, first.stdout)))[0]
    wait_for(first, "waiting", 5)

    second = script.start(argument, peers=1, options=f"-join {address}")
    return script.finish(first), script.finish(second)


@pytest.mark.long
def test_a_real_run_outlasts_an_unlike_newcomer(tmp_path):
    script = paced(tmp_path)
    want = script.run(peers=1).result
    run, newcomer = with_newcomer(script, "unlike")

    assert newcomer.status == 1 and "state['count'] differs" in newcomer.output, newcomer.output + run.output
    assert "The run continues without" in run.output, run.output
    assert_same(run, want)


@pytest.mark.long
@pytest.mark.cold
@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("optimizer", ["AdamW", "RMSprop"])
def test_another_torch_gives_a_warning(tmp_path, monkeypatch, optimizer, order):
    other = "/usr/bin/python3"
    found = os.path.exists(other) and subprocess.getoutput(f"{other} -c 'import torch; print(torch.__version__)'")
    if not found or not found[0].isdigit() or found == torch.__version__:
        pytest.skip("the system's Python has no other torch")

    script = paced(tmp_path, optimizer=f"optimizer = torch.optim.{optimizer}(model.parameters())")
    pythons = iter([other, preloaded.python()][::order])
    monkeypatch.setattr(preloaded, "python", lambda: next(pythons))
    run, newcomer = with_newcomer(script)

    assert run.status == newcomer.status == 0 and (script.work / "joined").exists(), run.output + newcomer.output
    assert f"torch {found}" in newcomer.output and f"torch {torch.__version__}" in newcomer.output, newcomer.output
