"""Evaluation over the ring."""

import pytest
import torch
from harness import assert_same

from ringrun import Error
from ringrun.core.sums import Task

SCORE = """
    def score(rows):
        if os.environ.get("RANK") == "1" and replica.epoch == 1:
            os.kill(os.getpid(), signal.SIGKILL)
        seen = torch.zeros(100).index_fill(0, rows, 1)
        return {"seen": seen, "loss": F.cross_entropy(model(X[rows]), Y[rows], reduction="sum").item()}
"""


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
        setup=SCORE,
        last="""
            if replica.ends_epoch:
                total = replica.sum(score, DataLoader(range(100), 7))
                optimizer.param_groups[0]["lr"] = total["loss"] / 500
        """,
        save='replica.save(lambda: torch.save(total, "result.pt"))',
    )
    want = train.one_process()
    outcome = train.run(options="-restart never")
    assert_same(outcome, want)
    assert "worker 1 was killed" in outcome.output
