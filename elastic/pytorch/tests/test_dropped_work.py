"""A Replica drops no gradient and replaces no saved file without a word."""

import math
import os
import shutil
from pathlib import Path

import pytest
import torch
from harness import assert_same
from replicas import codebook
from test_replica_runs import text_of

import ringrun
from ringrun.core import errors
from ringrun.core.early_saves import EarlySaves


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
    assert "has ended at best.pt" in outcome.output


def by_renaming():
    Path("draft").write_text("new")
    os.replace("draft", "out/best")


def into_a_new_folder():
    shutil.rmtree("out")
    os.mkdir("out")
    Path("out/best").write_text("new")


@pytest.mark.versions
@pytest.mark.parametrize(
    "write", [lambda: Path("out/best").write_text("new"), lambda: torch.save(1, "out/best"), by_renaming, into_a_new_folder]
)
@pytest.mark.parametrize(
    "is_late, has_run_begun, said", [(True, True, "has ended at out"), (False, True, "has replaced out"), (True, False, "")]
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
    assert Path("own").read_text() == "second"
    saves.settle(has_run_begun)

    assert (Path("out/best").read_bytes() == b"old") == (is_late and has_run_begun)
    notes = capsys.readouterr().err
    assert said in notes if said else not notes


def test_a_save_that_only_creates_gets_its_own_error(tmp_path, monkeypatch):
    monkeypatch.setenv("RINGRUN_FOUND", "1")
    monkeypatch.setenv("RINGRUN_NEWCOMER", "1")
    (tmp_path / "best").write_text("old")
    with pytest.raises(FileExistsError):
        EarlySaves().save(lambda: open(tmp_path / "best", "x"))
