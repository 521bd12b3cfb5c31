"""Generated scripts for Replica end as a plain loop does, through kills, newcomers and resumes; see replica_trials.py."""

import pytest
import torch
from forked_run import Forks
from replica_habits import CHOICES, REFUSALS, choose
from replica_trials import try_in_forks, try_launched

long = pytest.mark.long
pytestmark = pytest.mark.skipif(torch.__version__.startswith("1."), reason="needs torch 2")

LONG_SEEDS = 1000

# Each of these scripts has several habits that need the work of ringrun. The other habits are chosen by chance.
USUAL = {"term": "none", "inputs": "vectors", "layer": "none", "size": (35, 16, 3), "extra": "none"}
STORIES = {
    "class weights": {"loss": "class weights", "variables": "plain", "in_main": False, "logged": "loss.item()"},
    "tokens": {"loss": "token mean", "variables": "plain", "in_main": True, "extra": "changed rate"},
    "batch norm": {"loss": "mean", "layer": "batch norm", "variables": "attributes", "order": "manual_seed"},
    "late mixing": {"loss": "mean", "term": "late mixing"},
    **{habit: {"loss": "mean", "extra": habit} for habit in REFUSALS},
}


@pytest.fixture(scope="module")
def forks():
    with Forks() as forks:
        yield forks


def assert_right(reports):
    if failures := "\n".join(filter(None, reports)):
        pytest.fail(failures, pytrace=False)


@pytest.mark.parametrize("seed, story", list(enumerate(STORIES)))
def test_story(forks, seed, story):
    assert_right([try_in_forks(choose(seed, **{**USUAL, **STORIES[story]}), forks)])


@long
@pytest.mark.parametrize("first", range(0, LONG_SEEDS, 50))
def test_in_forks(forks, first):
    assert_right(try_in_forks(choose(seed), forks) for seed in range(first, first + 50))


@long
@pytest.mark.parametrize("seed", range(LONG_SEEDS, LONG_SEEDS + 30))
def test_under_the_launcher(seed):
    assert_right([try_launched(choose(seed))])


def test_the_full_tier_has_every_habit():
    scripts = [choose(seed) for seed in range(LONG_SEEDS)]
    for name, choices in CHOICES.items():
        assert set(choices) <= {getattr(habits, name) for habits in scripts}, name
