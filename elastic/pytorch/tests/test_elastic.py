"""-elastic with the real frameworks and real peers, against plain python. The scripts are in the folder trainers."""

import collections
import functools
import importlib.util
import re
import tempfile
from pathlib import Path

import preloaded
import pytest
import torch
from harness import TESTS, distance
from launching import Launch, ringrun

long = pytest.mark.long
pytestmark = pytest.mark.skipif(not importlib.util.find_spec("transformers"), reason="needs transformers")

SCRIPTS = TESTS / "trainers"
LIBRARIES = ("trl.trainer.sft_trainer", "transformers.models.gpt2.modeling_gpt2", "lightning")
SEARCH_PATH = f"{SCRIPTS}:{TESTS.parent}"
ALL_REPLACED = "9:0:backward 15:1:evaluation 21:2:_forward"


def command(line):
    name, *arguments = line.split()
    return [preloaded.python(*LIBRARIES), SCRIPTS / name, *arguments]


@functools.cache
def plain(line):
    with tempfile.TemporaryDirectory() as folder:
        Launch(folder, *command(line), PYTHONPATH=SEARCH_PATH).ends()
        return torch.load(Path(folder, "result.pt"))


def elastic(folder, line, options="", peers=3, **variables):
    options = f"-n {peers} -elastic {options}"
    options += "".join(f" {name} 60s" for name in ("-grace", "-silence") if name not in options)
    return ringrun(folder, options, *command(line), **{"PYTHONPATH": SEARCH_PATH, "PEERS": str(peers), **variables})


def assert_as_plain(run, line, folders=1):
    want = plain(line)
    run.ends()
    print(run.output)
    assert not re.search("diverged|different things|Traceback|cannot be restored", run.output)

    files = list(run.folder.rglob("result.pt"))
    assert len(files) == run.output.count("the script has ended") == folders
    for got in map(torch.load, files):
        assert got.keys() == want.keys()
        apart, key = max((distance({key: got[key]}, {key: want[key]}), key) for key in want)
        assert apart <= 1e-4, key


def work_of(run, what):
    """Returns the rows or batches that each worker has computed."""
    counts = collections.Counter()
    for kind, pid, count in map(str.split, (run.folder / "work").read_text().splitlines()):
        counts[pid] += int(count) * (kind == what)
    return list(counts.values())


FRAMEWORKS = ["tune.py full", "tune.py lora", "tune.py sft", "lit.py usual"]


@long
@pytest.mark.parametrize("line", [*FRAMEWORKS, "tune.py seq2seq", "tune.py classifier"])
def test_the_work_is_divided(tmp_path, line):
    run = elastic(tmp_path, line, "-audit audit.jsonl -shares 1,1,1")
    assert_as_plain(run, line)
    ringrun(tmp_path, "audit", "audit.jsonl").ends()

    assert all(100 < rows < 200 for rows in work_of(run, "train")) and len(work_of(run, "train")) == 3
    repeats = 3 * (line in ("lit.py usual", "tune.py sft"))  # each peer runs its first step that appends to a list twice
    assert sum(work_of(run, "evaluate")) == repeats + (4 * 7 if line.startswith("lit") else 9 * 6)
    assert run.output.count("'grad_norm'") == sum("grad_norm" in key for key in plain(line))
    assert not list(tmp_path.rglob("_ringrun*"))


@pytest.mark.parametrize(
    "line",
    [
        "tune.py classifier num_train_epochs=9 gradient_accumulation_steps=1",
        "lit.py usual",
        *(pytest.param(line, marks=long) for line in FRAMEWORKS[:3]),
    ],
)
def test_all_first_hosts_are_replaced(tmp_path, line):
    run = elastic(tmp_path, line, "-audit audit.jsonl", FAULTS=ALL_REPLACED, HOSTS="1")
    assert_as_plain(run, line, folders=3)
    ringrun(tmp_path, "audit", "audit.jsonl").ends()
    assert len(list(tmp_path.glob("host*"))) == 6


@pytest.mark.parametrize("line", FRAMEWORKS)
def test_the_writer_is_lost_for_good(tmp_path, line):
    run = elastic(tmp_path, line, "-restart never -transport tcp", FAULTS="7:0:save_by", PEERS="0")
    assert_as_plain(run, line)
    assert "SIGKILL" in run.output


@pytest.mark.parametrize("line", FRAMEWORKS)
def test_resuming_with_two(tmp_path, line):
    first = elastic(tmp_path, line, "-checkpoint saved", FAULTS="13:all:stop")
    first.wait()
    assert "the script has ended" not in first.output

    for _ in range(2):  # the second time nothing is left to train
        run = elastic(tmp_path, line, "-checkpoint saved", peers=2)
        assert_as_plain(run, line)
        assert "goes on from step" in run.output and "the optimizer keeps" not in run.output


@long
@pytest.mark.parametrize(
    "line",
    [
        "tune.py stream max_steps=30",
        "tune.py full train_sampling_strategy='group_by_length' eval_strategy='epoch' save_strategy='epoch'",
        "tune.py seq2seq disable_tqdm=False report_to='tensorboard' dataloader_num_workers=1 save_total_limit=1",
        "tune.py custom gradient_accumulation_steps=1 num_train_epochs=3 eval_on_start=True",
        "lit_text.py usual",
        "lit_text.py stream accumulate_grad_batches=3",
        "lit_text.py scaler accumulate_grad_batches=2",
        "lit.py norm,plateau,generator max_epochs=9",
        "lit.py contrast,average,workers limit_train_batches=15",
        "lit.py counter max_steps=31 val_check_interval=11",
        "lit.py counter,annealing accumulate_grad_batches=1 reload_dataloaders_every_n_epochs=1 max_epochs=2",
    ],
)
def test_a_newcomer_finishes(tmp_path, line):
    run = elastic(tmp_path, line, "-host-model always", peers=2, FAULTS="10:0:backward 17:1:backward")
    assert_as_plain(run, line)
    assert run.output.count("was killed by SIGKILL") >= 2


@long
@pytest.mark.parametrize("line", ["tune.py full", "lit.py usual"])
def test_a_frozen_reporter_returns(tmp_path, line):
    assert_as_plain(elastic(tmp_path, line, "-silence 3s", FAULTS="7:0:freeze"), line)
    assert (tmp_path / "missed").exists()


@long
@pytest.mark.parametrize("hosts", ["", "1"])
@pytest.mark.parametrize("line", ["tune.py full num_train_epochs=6", "lit.py usual max_epochs=5"])
def test_kills_at_random_moments(tmp_path, line, hosts):
    run = elastic(tmp_path, line, "-audit audit.jsonl", FAULTS="8:0:soon 17:1:soon 26:2:soon", HOSTS=hosts)
    assert_as_plain(run, line, folders=3 if hosts else 1)
    ringrun(tmp_path, "audit", "audit.jsonl").ends()


def test_a_step_asks_to_stop(tmp_path):
    assert_as_plain(elastic(tmp_path, "lit.py stop", peers=2), "lit.py stop")


@long
def test_the_logs_of_a_validation_before_fit_stay(tmp_path):
    assert_as_plain(elastic(tmp_path, "lit.py baseline", peers=2, HOSTS="1"), "lit.py baseline", folders=2)


def test_another_worker_takes_over_the_rest_of_the_script(tmp_path):
    run = elastic(tmp_path, "tune.py full", FAULTS="0:0:rest")
    assert_as_plain(run, "tune.py full")
    assert "SIGKILL" in run.output


@long
def test_a_run_without_the_rest_of_its_script_has_failed(tmp_path):
    assert elastic(tmp_path, "tune.py full", "-restart never", FAULTS="0:all:rest").wait() != 0


@long
@pytest.mark.parametrize("line", ["tune.py full gradient_accumulation_steps=1", "lit.py usual accumulate_grad_batches=1"])
def test_accumulate(tmp_path, line):
    assert_as_plain(elastic(tmp_path, line, "-accumulate 2 -checkpoint saved", peers=2), line.rpartition(" ")[0])
    assert "-accumulate 2: pass that value" in elastic(tmp_path, line, "-checkpoint saved", peers=1).ends(1).output


@long
def test_a_checkpoint_of_trainer_itself(tmp_path):
    Launch(tmp_path / "first", *command("tune.py full save_total_limit=None")).ends()
    line = f"tune.py full resume_from_checkpoint='{tmp_path}/first/out/checkpoint-12'"
    assert_as_plain(elastic(tmp_path / "second", line, FAULTS="3:0:backward"), line)


def test_a_checkpoint_of_lightning_itself(tmp_path):
    Launch(tmp_path / "first", *command("lit_text.py usual")).ends()
    line = f"lit_text.py usual ckpt_path='{tmp_path}/first/kept/step=12.ckpt'"
    assert_as_plain(elastic(tmp_path / "second", line, peers=2, FAULTS="3:0:backward"), line)


def test_a_finished_run_gets_more_steps(tmp_path):
    elastic(tmp_path, "lit_text.py usual max_steps=15", "-checkpoint saved", peers=2).ends()
    assert_as_plain(elastic(tmp_path, "lit_text.py usual", "-checkpoint saved", peers=2), "lit_text.py usual")


def test_an_evaluation_outlasts_the_grace_period(tmp_path):
    options = "-checkpoint saved -checkpoint-every 3"
    first = elastic(tmp_path, "tune.py full", options + " -grace 1s", FAULTS="16:1:linger")
    first.until("this evaluation does not end")
    first.process.terminate()
    assert first.wait() != 0

    second = elastic(tmp_path, "tune.py full", options, peers=2)
    assert_as_plain(second, "tune.py full")
    assert "goes on from step" in second.output


@long
@pytest.mark.cold
def test_an_unseeded_script(tmp_path):
    run = elastic(tmp_path, "lit_text.py unseeded precision='bf16-mixed'", "-audit audit.jsonl -shares 1,1", peers=2).ends()
    ringrun(tmp_path, "audit", "audit.jsonl").ends()
    assert "diverged" not in run.output and min(work_of(run, "train")) > 60 and len(work_of(run, "train")) == 2


@long
def test_a_script_names_the_integration(tmp_path):
    text = (SCRIPTS / "tune.py").read_text().replace("trainer.train(", "elastic(trainer).train(")
    (tmp_path / "named.py").write_text("from ringrun.transformers import elastic\n" + text)
    for i, line in enumerate([f"{tmp_path}/named.py full", "lit.py named strategy='ringrun'"]):
        assert_as_plain(ringrun(tmp_path / str(i), "-n 2", *command(line)), line)


LOOP = "import torch, accelerate\nloss = torch.ones(1, requires_grad=True).sum()\n"


@pytest.mark.parametrize(
    "line, cause",
    [
        ("tune.py full deepspeed='zero.json'", "does not support DeepSpeed"),
        ("tune.py full fsdp=True", "docs/pytorch/sharding.md"),
        ("tune.py full auto_find_batch_size=True", "a batch size that fits"),
        ("lit.py manual gradient_clip_val=None accumulate_grad_batches=1", "manual optimization"),
        ("lit.py usual strategy='deepspeed_stage_2'", "strategy=deepspeed_stage_2"),
        ("lit.py usual strategy='ddp' devices=2", "-accumulate 2"),
        ("lit.py counter,annealing", "the loss depends on Classifier.seen"),
        (LOOP + "loss.backward()", "a loop of its own"),
        (LOOP + "accelerate.Accelerator().backward(loss)", "in place of accelerator.backward"),
        (LOOP + "torch.distributed.init_process_group('gloo')", "remove init_process_group"),
        ("from transformers import Trainer\ndel Trainer._run_epoch\nTrainer.__new__(Trainer).train()", "'transformers==5."),
    ],
)
def test_refusals(tmp_path, line, cause):
    if "\n" in line:
        (tmp_path / "own.py").write_text(line)
        line = f"{tmp_path}/own.py"
    output = elastic(tmp_path, line, peers=2).ends(1).output
    assert cause in output and "the script has ended" not in output, output


@long
def test_the_advice_in_place_of_local_steps(tmp_path):
    assert "use -codec int8" in elastic(tmp_path, "tune.py full", "-local 4", peers=2).ends(1).output
    for i, line in enumerate(["tune.py full gradient_accumulation_steps=6", "lit.py usual accumulate_grad_batches=6"]):
        assert "diverged" not in elastic(tmp_path / str(i), line, "-transport tcp -codec int8", peers=2).ends().output
