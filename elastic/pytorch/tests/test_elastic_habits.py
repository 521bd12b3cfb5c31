"""What surrounds the update under -elastic: code for rank zero, metrics, the rest of the script, and resuming."""

import os
import signal

import pytest
import test_elastic
from test_elastic import assert_as_plain, elastic, long, work_of

pytestmark = test_elastic.pytestmark


def assert_rest_ran_once(run):
    assert run.output.count("the finally clause runs") == run.output.count("the exit handler runs") == 1, run.output
    assert not list(run.folder.rglob("_ringrun*"))


def test_code_for_rank_zero_saves_logs_and_stops(tmp_path):
    line = "lit_habits.py zero,spread"
    run = elastic(tmp_path, line, "-shares 1,1", peers=2).ends()
    assert "the logged value 'spread'" in run.output
    assert "each peer evaluates everything" not in run.output and sum(work_of(run, "evaluate")) < 2 * 3 * 5

    run.output = run.output.replace("the peers do different things", "")  # as this script makes them
    assert_as_plain(run, line)
    assert_rest_ran_once(run)


@long
def test_the_main_process_of_trainer_evaluates_other_rows(tmp_path):
    run = elastic(tmp_path, "tune_habits.py", peers=2, FAULTS="6:0:backward 12:1:backward").ends()
    run.output = run.output.replace("the peers do different things", "")
    assert_as_plain(run, "tune_habits.py")


def test_a_newcomer_reports_with_all_metrics_and_broadcasts(tmp_path):
    line = "lit_habits.py metrics,cli"
    run = elastic(tmp_path, line, peers=2, FAULTS="6:0:backward 12:1:backward")
    assert_as_plain(run, line)
    assert run.output.count("was killed by SIGKILL") >= 2


@pytest.mark.parametrize(
    "line",
    [
        "scored.py lightning attribute",
        *(pytest.param(f"scored.py lightning {place}", marks=long) for place in ("submodule", "callback", "closure")),
        *(pytest.param(f"scored.py trainer {place}", marks=long) for place in ("attribute", "preprocess")),
    ],
)
def test_the_metric_of_a_library_sees_all_rows(tmp_path, line):
    run = elastic(tmp_path, line, "-shares 1,1", peers=2)
    assert_as_plain(run, line)
    assert "each peer evaluates everything" in run.output


def test_the_replacement_of_the_chosen_worker_skips_the_rest(tmp_path):
    run = elastic(tmp_path, "lit_habits.py slow", peers=2, FAULTS="0:0:rest")
    assert_as_plain(run, "lit_habits.py slow")
    assert_rest_ran_once(run)


@long
def test_a_failure_in_the_rest_is_not_repeated(tmp_path):
    assert_rest_ran_once(elastic(tmp_path, "lit_habits.py crash", "-restart never", peers=2).ends(1))


@long
def test_a_worker_that_returns_after_the_end_skips_the_rest(tmp_path):
    run = elastic(tmp_path, "lit_habits.py frozen", "-silence 3s -restart never", PEERS="0")
    group = int(run.until(r"suspending the group (\d+)")[1])
    run.until("the exit handler runs")
    os.killpg(group, signal.SIGCONT)
    assert_rest_ran_once(run.ends())


@long
def test_a_peer_that_stops_alone_has_no_result(tmp_path):
    run = elastic(tmp_path, "lit_habits.py alone", "-restart never", peers=2, PEERS="0")
    run.ends(1)
    assert "stopped training after step 7 while others go on" in run.output
    assert run.output.count("the script has ended") == 1


@long
@pytest.mark.parametrize("habits", ["usual", "dated,worse", "last"])
def test_resuming_behind_the_checkpoints_of_lightning(tmp_path, habits):
    line = f"lit_habits.py {habits}"
    options = "-restart never -checkpoint saved -checkpoint-every 9"
    assert elastic(tmp_path, line, options, peers=2, FAULTS="16:all:backward").wait() != 0

    run = elastic(tmp_path, line, options, peers=2)
    assert_as_plain(run, line)
    assert "goes on from step" in run.output


@long
def test_resuming_when_lightning_has_saved_its_last_step(tmp_path):
    options = "-restart never -checkpoint saved -checkpoint-every 13"
    assert elastic(tmp_path, "lit_habits.py last", options, peers=1, FAULTS="0:all:rest").wait() != 0
    assert_as_plain(elastic(tmp_path, "lit_habits.py last", options, peers=2), "lit_habits.py last")


@long
def test_dated_folders_with_kills(tmp_path):
    line = "lit_habits.py dated,worse,cli"
    assert_as_plain(elastic(tmp_path, line, peers=2, FAULTS="6:0:backward 12:1:backward"), line)


@long
def test_a_refusal_names_the_tuner(tmp_path):
    assert "Tuner.lr_find" in elastic(tmp_path, "lit_habits.py tuner", peers=1).ends(1).output


@pytest.mark.parametrize("line", ["line.py centres", pytest.param("lit_habits.py centres", marks=long)])
def test_rows_that_affect_each_other_only_near_the_end(tmp_path, line):
    run = elastic(tmp_path, line, "-shares 1,1", peers=2).ends(1)
    assert "now affect each other's loss" in run.output and not (tmp_path / "result.pt").exists(), run.output
