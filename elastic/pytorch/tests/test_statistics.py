"""Sums over the training batch, and gathered predictions, against plain torch."""

import collections
import math

import numpy
import pytest
import torch
from harness import assert_same, distance
from memory_run import Run
from replicas import codebook
from test_replica import SEEDS, assert_trained
from test_replica_runs import text_of

import ringrun
from ringrun.core.replica.jobs import Jobs


@pytest.mark.versions
@pytest.mark.parametrize("micro_batch_size", [None, 3])
def test_accuracy_and_codebook_through_faults(micro_batch_size):
    def script(_):
        return codebook.with_replica(micro_batch_size=micro_batch_size)

    want = codebook.with_torch()
    assert distance(script(0), want) < 1e-10

    events = set()
    for seed in range(8 * SEEDS):
        run = Run(script, 1 + seed % 4, faults=0.1, seed=seed)
        assert_trained(run, want)
        events |= run.events
    assert events >= {"kill in step", "kill in gather", "newcomer", "overtaken"}
    assert_trained(Run(script, checkpoint=run.checkpoints[6]), want)


@pytest.mark.parametrize(
    "peers, fault, options",
    [
        (2, "kill 7", "-transport tcp"),
        (3, "kill 7", "-host-model always"),
        (1, "crash 7", ""),
        (4, "kill 7", ""),
        (2, "lose 7", "-transport tcp -codec zstd"),
    ],
)
def test_with_real_peers(script, peers, fault, options):
    outcome = script(text_of("codebook")).survive(fault, peers, options)
    assert_same(outcome, codebook.with_torch())
    assert "SIGKILL" in outcome.output and "do different things" not in outcome.output, outcome.output


@pytest.mark.parametrize("codec", ["int8", "topk:0.1", "powersgd:1"])
def test_a_lossy_codec_leaves_the_sums_exact(script, codec):
    text = text_of("codebook").replace("(logits.argmax(1) == y).sum().item()", "len(y) * 1000003")
    outcome = script(text).run(options=f"-transport tcp -codec {codec}")
    assert outcome.result["right"].tolist() == [rows * 1000003 for rows in (10, 10, 10, 2)] * codebook.EPOCHS


@pytest.mark.parametrize("peers", [2, 3])
def test_a_peer_dies_in_a_gather_after_the_loop(script, peers):
    dying = """
    def predict(batch):
        if os.environ["LOCAL_RANK"] == "0" and "RINGRUN_NEWCOMER" not in os.environ:
            os.kill(os.getpid(), 9)
        return model.predict(batch)

    last = replica.gather(predict,"""
    text = "import os\n" + text_of("codebook").replace("    last = replica.gather(model.predict,", dying)
    outcome = script(text).run(peers=peers)
    assert_same(outcome, codebook.with_torch())
    assert "SIGKILL" in outcome.output


def totals(sums, weight=None, **options):
    """Returns replica.sums of each update of an epoch, whose batches have 10, 10, 10 and 2 rows."""
    model, optimizer, loader = codebook.parts()
    replica = ringrun.Replica(model, optimizer)
    found = []
    for x, y in replica.batches(loader, epochs=1, **options):
        if replica.backward(model(x, y)[0], weight, sums=sums(replica, len(x))):
            replica.step()
            found.append(replica.sums)
    return found


def test_only_longer_sums_take_an_exchange(monkeypatch):
    topics = collections.Counter()
    gather = Jobs.gather
    monkeypatch.setattr(Jobs, "gather", lambda jobs, topic, *rest: topics.update([topic]) or gather(jobs, topic, *rest))

    def sums(replica, rows):
        return [(rows, rows / 2), None, [math.inf], {"a": rows, "b": 0}][replica.steps]

    run = Run(lambda _: totals(sums, weight=0), peers=3)
    assert repr(run.results) == repr([[(10, 5.0), None, [math.inf], {"a": 2, "b": 0}]] * 3)
    assert topics["sums"] == 3


@pytest.mark.parametrize("options", [{}, {"micro_batch_size": 3}])
def test_a_value_for_each_row_is_refused(options):
    def script(_):
        return totals(lambda _, rows: torch.ones(rows), **options)

    run = Run(script, peers=1 if options else 4)
    assert not run.results and all("sums= has different shapes" in str(error) for error in run.errors)


def test_sums_are_not_read_outside_of_an_update():
    with pytest.raises(ringrun.Error, match="replica.sums belongs inside"):
        totals(lambda replica, _: replica.sums)


def test_gather_keeps_types_and_computes_each_batch_once():
    calls = []

    def describe(batch):
        x, y = batch
        calls.append(len(y))
        return {"text": [f"ü\n{each}" for each in y], "some": (x[y == 1].bfloat16().T, numpy.uint8(y)), "large": 2**70}

    def script(_):
        model, optimizer, loader = codebook.parts()
        replica = ringrun.Replica(model, optimizer)
        for x, y in replica.batches(loader, steps=1):
            if replica.backward(model(x, y)[0]):
                replica.step()
        return replica.gather(describe, loader)

    run = Run(script, peers=3)
    assert sorted(calls) == [2, 10, 10, 10]
    assert repr(run.results) == repr([list(map(describe, codebook.parts()[2]))] * 3)
