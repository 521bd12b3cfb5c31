"""A Replica drops no gradient and replaces no saved file without a word."""

import math
import multiprocessing
import os
import shutil
import signal
import threading
import time
from pathlib import Path

import pytest
import torch
from harness import assert_same
from replicas import codebook
from test_replica_runs import text_of

import ringrun
from ringrun.core import errors, kept_files
from ringrun.core.replica.early_saves import EarlySaves


@pytest.mark.skipif(not hasattr(torch.optim.Optimizer, "register_step_pre_hook"), reason="needs torch 2, for its hooks")
@pytest.mark.parametrize(
    "instead, is_noted",
    [
        (lambda model, optimizer: None, True),
        (lambda model, optimizer: optimizer.step(), False),
        (lambda model, optimizer: optimizer.zero_grad(set_to_none=False), False),
        (lambda model, optimizer: model.head.bias.grad.fill_(math.inf), False),
    ],
)
def test_an_update_without_a_step(instead, is_noted, capsys, monkeypatch):
    monkeypatch.setattr(errors, "_noted", set())
    model, optimizer, loader = codebook.parts()
    replica = ringrun.Replica(model, optimizer)
    for x, y in replica.batches(loader, epochs=2, micro_batch_size=4):
        if not replica.backward(model(x, y)[0]):
            continue
        if replica.steps % 2:
            replica.step()
        else:
            instead(model, optimizer)

    assert capsys.readouterr().err.count("without a step of Adam, so its gradient is dropped") == is_noted


@pytest.mark.parametrize("fault", ["kill 15", "stop 15"])
def test_a_save_before_the_loop_leaves_the_best_model(script, fault):
    early = 'replica.save(lambda: torch.save(model.state_dict(), "best.pt"))\nfor window in'
    script = script(text_of("gpt").replace("for window in", early).replace("replica.steps % 6 == 0", "replica.steps == 6"))
    want = script.one_process()
    outcome = script.survive(fault)
    assert_same(outcome, want)
    assert "has no effect on best.pt" in outcome.output


def by_renaming():
    Path("draft").write_text("new")
    os.replace("draft", "out/best")


def into_a_new_folder():
    shutil.rmtree("out")
    os.mkdir("out")
    Path("out/best").write_text("new")


def by_writing():
    Path("out/best").write_text("new")


def after_moving_it_away():
    os.replace("out/best", "previous")
    by_writing()


@pytest.mark.versions
@pytest.mark.parametrize(
    "write", [by_writing, lambda: torch.save(1, "out/best"), by_renaming, into_a_new_folder, after_moving_it_away]
)
@pytest.mark.parametrize(
    "is_late, has_run_begun, said",
    [(True, True, "has no effect on out"), (False, True, "has replaced out"), (True, False, "")],
)
def test_ways_to_replace_a_file(write, is_late, has_run_begun, said, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RINGRUN_FOUND", "1")
    if is_late:
        monkeypatch.setenv("RINGRUN_NEWCOMER", "1")
    os.mkdir("out")
    Path("out/best").write_text("old")

    saves = EarlySaves()
    saves.save(lambda: [Path("own").write_text(text) for text in ("first", "second")])
    saves.save(write)
    saves.save(write)
    assert Path("own").read_text() == "second"
    saves.settle(has_run_begun)

    assert (Path("out/best").read_bytes() == b"old") == (is_late and has_run_begun)
    notes = capsys.readouterr().err
    assert said in notes if said else not notes
    assert not list(tmp_path.rglob(".*"))


@pytest.fixture
def replacement(tmp_path, monkeypatch):
    """Makes this process a replacement in a run that has saved out/best."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RINGRUN_FOUND", "1")
    monkeypatch.setenv("RINGRUN_NEWCOMER", "1")
    os.mkdir("out")
    Path("out/best").write_text("old")


@pytest.mark.parametrize("write", [by_writing, into_a_new_folder])
def test_an_early_save_goes_on_to_its_end(replacement, write):
    def prepare():
        write()
        os.mkdir("out/" + Path("out/best").read_text())
        raise ValueError

    with pytest.raises(ValueError):
        EarlySaves().save(prepare)
    assert sorted(os.listdir("out")) == ["best", "new"]
    assert Path("out/best").read_text() == "old"


def test_an_early_save_leaves_links(replacement):
    os.symlink("out/best", "latest")
    os.link("out/best", "twin")

    def write():
        Path("latest").write_text("new")
        os.remove("latest")
        os.symlink("first", "latest")

    EarlySaves().save(write)
    assert Path("latest").read_text() == "old" and os.path.samefile("latest", "twin")


def die_in_an_early_save(write):
    def write_and_die():
        write()
        os.kill(os.getpid(), signal.SIGKILL)

    victim = multiprocessing.get_context("fork").Process(target=EarlySaves().save, args=[write_and_die])
    victim.start()
    victim.join()
    assert victim.exitcode == -signal.SIGKILL


@pytest.mark.filterwarnings("ignore:.*fork")
@pytest.mark.parametrize("write", [by_writing, into_a_new_folder, after_moving_it_away])
def test_files_come_back_when_their_process_dies(replacement, write):
    die_in_an_early_save(write)
    deadline = time.monotonic() + 60
    while os.path.exists(kept_files.LIST) and time.monotonic() < deadline:
        time.sleep(0.01)
    assert Path("out/best").read_text() == "old"


@pytest.mark.filterwarnings("ignore:.*fork")
@pytest.mark.parametrize("next_save", [kept_files.recover, lambda: EarlySaves().save(by_writing)])
def test_files_come_back_after_a_loss_of_power(replacement, next_save, monkeypatch):
    monkeypatch.setattr(kept_files.KeptFiles, "_start_guard", lambda _: None)
    die_in_an_early_save(by_writing)
    assert Path("out/best").read_text() == "new"

    next_save()
    assert Path("out/best").read_text() == "old"


def test_an_early_save_does_not_undo_a_later_one(replacement):
    def save_for_the_run():
        kept_files.recover()
        Path("out/best").write_text("later")

    other = threading.Thread(target=save_for_the_run)
    EarlySaves().save(lambda: (by_writing(), other.start()))
    other.join()
    assert Path("out/best").read_text() == "later"


def test_a_save_that_only_creates_gets_its_own_error(replacement):
    with pytest.raises(FileExistsError):
        EarlySaves().save(lambda: open("out/best", "x"))
