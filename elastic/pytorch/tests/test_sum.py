"""Evaluation and prediction over the ring."""

import pytest
import torch
from harness import assert_refused, assert_same

from ringrun import Error
from ringrun.core.sums import Task

SCORE = """
    def score(rows):
        if os.environ.get("RANK") == "1" and {}:
            os.kill(os.getpid(), signal.SIGKILL)
        seen = torch.zeros(100).index_fill(0, torch.tensor(rows), 1)
        return {{"seen": seen, "loss": F.cross_entropy(model(X[rows]), Y[rows], reduction="sum").item()}}
"""

SAVE = 'ring.save(lambda: torch.save(total, "result.pt"))'


def test_structure_and_types():
    total = Task(lambda rows: (len(rows), {"half": 0.5, "rows": torch.tensor([sum(rows)])}, None), 10, 4).compute_all()
    count, others, nothing = total.value()
    assert (count, type(count), nothing) == (10, int, None)
    assert others == {"half": 1.5, "rows": 45} and others["rows"].dtype == torch.int64


@pytest.mark.parametrize("function, cause", [(torch.tensor, "sum over the samples"), (str, "cannot add up a str")])
def test_results_that_have_no_sum(function, cause):
    with pytest.raises(Error, match=cause):
        Task(function, 10, 4).compute_all()


def test_death_in_an_evaluation(usual):
    train = usual(
        setup=SCORE.format("epoch == 1"),
        evaluate='total = ring.sum(score, 100, batch=7)\noptimizer.param_groups[0]["lr"] = total["loss"] / 500',
        save=SAVE,
    )
    want = train.one_process()
    outcome = train.run(options="-restart never")
    assert_same(outcome, want)
    assert "worker 1 was killed" in outcome.output


@pytest.mark.parametrize("before", ["model.requires_grad_(False)", "model.eval()"])
def test_death_in_a_run_that_never_trains(usual, before):
    train = usual(
        before=before,
        join="ring = ringrun.join(model)",
        loader="",
        setup=SCORE.format("rows[0] > 30"),
        loop="total = ring.sum(score, 100, batch=7)",
        save=SAVE,
    )
    want = train.one_process()
    outcome = train.run()
    assert_same(outcome, want)
    assert "worker 1 was killed" in outcome.output


def test_with_local_steps(usual):
    outcome = usual(setup=SCORE.format("False"), evaluate="total = ring.sum(score, 100, 7)", save=SAVE).run(
        options="-local 2"
    )
    assert outcome.status == 0 and outcome.result["seen"].eq(1).all(), outcome.output


def test_on_one_peer_only(usual):
    evaluate = 'if ring.rank == 0: torch.save(ring.sum(score, 100, 7), "result.pt")'
    train = usual(setup=SCORE.format("False"), evaluate=evaluate, save="")
    want = train.one_process()
    assert_same(train.run(), want)


def test_predictions_in_place_of_sums(usual):
    train = usual(evaluate="ring.sum(lambda rows: model(X[rows]), 100, 7)  # culprit")
    assert_refused(train, train.run(), "sum over the samples")
