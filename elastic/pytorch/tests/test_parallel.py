"""Tensor parallelism, pipelines and experts on four ranks learn the same bits as under torchrun with gloo."""

import pytest
import torch
from launching import UNCHANGED, ringrun, torchrun

SCRIPT = UNCHANGED / "parallel.py"

pytestmark = [pytest.mark.long, pytest.mark.skipif(torch.__version__.startswith("1."), reason="needs torch 2")]


@pytest.fixture(scope="module")
def with_gloo(tmp_path_factory):
    return torchrun(tmp_path_factory.mktemp("gloo"), 4, SCRIPT).ends()


def assert_same_training(got, want):
    for rank in range(4):
        assert all(change.any() for change in want.model(rank).values())
        torch.testing.assert_close(got.model(rank), want.model(rank), rtol=0, atol=0)


@pytest.mark.parametrize("options", ["", "-transport tcp -tls always", "-transport rtc"])
def test_the_bits_of_gloo(tmp_path, with_gloo, options):
    assert_same_training(ringrun(tmp_path, f"-n 4 {options}", SCRIPT).ends(), with_gloo)


@pytest.mark.parametrize("model", ["pipeline", "experts"])
def test_a_killed_rank_is_recovered(tmp_path, with_gloo, model):
    run = ringrun(tmp_path, "-n 4 -transport tcp -recover --max-restarts 0", SCRIPT, DIES_IN=model).ends()
    assert "its spare" in run.output, run.output
    assert_same_training(run, with_gloo)
