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
from test_replica_runs import text_of

import ringrun
from ringrun.core import kept_files
from ringrun.core.replica.early_saves import EarlySaves


def two_optimizers(inside, before="", is_plain=False, **state):
    """Runs statements in the loop of a Replica, or with is_plain in that of torch, and returns the weights."""
    torch.manual_seed(0)
    model = torch.nn.Linear(2, 1)
    a, b = both = [torch.optim.SGD([p], 0.1) for p in model.parameters()]
    whole = torch.optim.Adam(model.parameters())
    loader = torch.utils.data.DataLoader(torch.randn(24, 2), 4)
    names = {"math": math, "torch": torch, **state, **locals()}

    if is_plain:
        for names["step"], x in enumerate(loader, 1):
            exec(before, names)
            model(x).square().mean().backward()
            exec(inside, names)
    else:
        names["replica"] = replica = ringrun.Replica(model, [*both, whole], **state)
        for x in replica.batches(loader, epochs=1, micro_batch_size=2):
            names["step"] = replica.steps + 1
            exec(before, names)
            if replica.backward(model(x).square().mean()):
                exec(inside, names)
    return list(model.parameters())


@pytest.mark.versions
@pytest.mark.parametrize(
    "inside, before",
    [
        ("if step % 3 == 0: whole.step(); whole.zero_grad()", ""),
        ("if step % 3 == 0: replica.step()", ""),
        ("if step % 3 == 0: whole.step()", "if step % 3 == 1: model.zero_grad()"),
        ("a.step(); a.zero_grad()\nif step % 3 == 0: b.step(); b.zero_grad()", ""),
    ],
)
def test_own_accumulation_is_refused(inside, before):
    with pytest.raises(ringrun.Error, match="update 1 has ended without a step of .*micro_batch_size="):
        two_optimizers(inside, before)


@pytest.mark.versions
@pytest.mark.parametrize(
    "inside, before",
    [
        ("if step % 2: whole.step()\nwhole.zero_grad(set_to_none=False)", ""),
        ("if step % 2: whole.step()", "model.zero_grad()"),
        ("both[step % 2].step(); model.zero_grad()", ""),
        ("both[step % 3 == 0].step()", "both[step % 3 == 0].zero_grad(set_to_none=False)"),
    ],
)
def test_a_gradient_that_the_script_clears_is_dropped_as_in_torch(inside, before):
    torch.testing.assert_close(two_optimizers(inside, before), two_optimizers(inside, before, is_plain=True))


def test_optimizers_of_the_same_parameters_may_follow_each_other():
    inside = "for each in both if step > 3 else [whole]: each.step()"
    torch.testing.assert_close(two_optimizers(inside), two_optimizers(inside, "model.zero_grad()", is_plain=True))


@pytest.mark.skipif(not hasattr(torch.amp, "GradScaler"), reason="needs torch 2, for a GradScaler without CUDA")
@pytest.mark.parametrize("clip", ["", "torch.nn.utils.clip_grad_value_(model.parameters(), 1)"])
def test_a_grad_scaler_may_skip_a_step(clip):
    scaler = torch.amp.GradScaler("cpu", 1024)
    overflow = "if step == 2: model.bias.grad.fill_(math.inf)"
    two_optimizers(f"{overflow}\nscaler.unscale_(whole)\n{clip}\nscaler.step(whole); scaler.update()", scaler=scaler)
    assert scaler.get_scale() == 512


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
