"""What surrounds the update of Hugging Face's Trainer under -elastic: clipping, resuming, settings and refusals."""

import argparse
import importlib.util
import re
import shutil

import pytest
import torch
from launching import ringrun, write_script
from test_elastic import LOOP, SCRIPTS, assert_as_plain, command, elastic, plain, work_of

from ringrun.integrations.trainers import settings

long = pytest.mark.long
pytestmark = pytest.mark.skipif(not importlib.util.find_spec("transformers"), reason="needs transformers")

BOTH_REPLACED = "3:0:backward 9:1:backward"
SHORT = "num_train_epochs=2 eval_steps=8 save_steps=8 load_best_model_at_end=False"
NO_ACCUMULATION = "gradient_accumulation_steps=1 per_device_train_batch_size=12"


def assert_refused_once(run, cause):
    output = run.ends(1).output
    assert output.count(cause) == 1 and "Traceback" not in output and "the script has ended" not in output, output
    print(output)


@pytest.mark.parametrize(
    "line",
    [
        "dpo sync_ref_model=True ref_model_sync_steps=2",
        f"reward {NO_ACCUMULATION}",
        pytest.param("reward center_rewards_coefficient=0.1", marks=long),
        pytest.param(f"dpo {NO_ACCUMULATION} loss_type=['aot','sft']", marks=long),
        pytest.param("dpo precompute_ref_log_probs=True", marks=long),
        pytest.param("dpo-lora", marks=long),
        pytest.param(f"dpo-lora {NO_ACCUMULATION}", marks=long),
    ],
)
def test_training_on_pairs(tmp_path, line):
    line = f"tune.py {line} {SHORT}"
    run = elastic(tmp_path, line, "-shares even", peers=2, FAULTS="5:0:backward")
    assert_as_plain(run, line)
    assert "SIGKILL" in run.output and "each peer" not in run.output and "differ" not in run.output
    if NO_ACCUMULATION in line:
        assert "chosen and rejected texts stays whole" in run.output and "changes the training" in run.output
    else:
        assert len(list(filter(None, work_of(run, "train")))) == 3


@long
def test_dpo_resumes_with_its_synchronised_reference(tmp_path):
    line = f"tune.py dpo sync_ref_model=True ref_model_sync_steps=2 {SHORT}"
    elastic(tmp_path, line, "-checkpoint saved", peers=2, FAULTS="6:all:stop").wait()
    run = elastic(tmp_path, line, "-checkpoint saved -host-model always", peers=2)
    assert_as_plain(run, line)
    assert "goes on from step" in run.output


@long
def test_references_that_differ(tmp_path):
    (tmp_path / "own.py").write_text((SCRIPTS / "tune.py").read_text().replace("hf.set_seed(1)", "random.seed(1)"))
    assert_refused_once(elastic(tmp_path, f"{tmp_path}/own.py dpo", peers=2), "the checksum of ref_model")


@pytest.mark.parametrize("line", ["line.py head", pytest.param("line.py head,clears", marks=long)])
def test_parameters_outside_of_the_model(tmp_path, line):
    run = elastic(tmp_path, line, "-host-model always", peers=2, FAULTS=BOTH_REPLACED)
    assert_as_plain(run, line)
    assert run.output.count("was killed by SIGKILL") == 2


def test_each_start_has_another_output_folder(tmp_path):
    line = "line.py usual output_dir=f'out-{pid}' run_name=str(pid) load_best_model_at_end=True"
    elastic(tmp_path, line, "-checkpoint saved", peers=2, FAULTS="12:all:stop").wait()
    run = elastic(tmp_path, line, "-checkpoint saved", peers=2)
    assert_as_plain(run, line)
    assert "goes on from step" in run.output and "the script goes on with out-" in run.output


@long
def test_the_remedy_for_a_lost_best_checkpoint(tmp_path):
    line = "line.py usual output_dir=f'out-{pid}' load_best_model_at_end=True"
    elastic(tmp_path, line, "-checkpoint saved", peers=1, FAULTS="12:all:stop").wait()
    [best] = tmp_path.glob("out-*/checkpoint-5")
    shutil.move(best, tmp_path / "away")
    assert_refused_once(elastic(tmp_path, line, "-checkpoint saved", peers=1), f"copy it to {best}")

    shutil.move(tmp_path / "away", best)
    assert_as_plain(elastic(tmp_path, line, "-checkpoint saved", peers=1), line)


def test_the_checkpoint_of_trainer_is_ahead(tmp_path):
    line = "line.py resumes"
    elastic(tmp_path, line, "-checkpoint saved", peers=1, FAULTS="2:all:stop").wait()
    elastic(tmp_path, line, peers=1).ends()
    assert_as_plain(elastic(tmp_path, line, "-checkpoint saved", peers=2), line)


@long
@pytest.mark.parametrize("faults", ["1:0:backward", "2:all:stop"])
def test_a_value_of_the_epoch_in_which_trainer_has_resumed(tmp_path, faults):
    line = "line.py resumes,anneals"
    elastic(tmp_path, line, peers=1, FAULTS="12:all:stop").wait()
    run = elastic(tmp_path, line, "-checkpoint saved", peers=2, FAULTS=faults)
    if "stop" in faults:
        run.wait()
        run = elastic(tmp_path, line, "-checkpoint saved", peers=2)
    assert_as_plain(run, line)


@long
def test_a_value_from_the_step_at_which_trainer_has_resumed(tmp_path):
    line = "line.py resumes,continues"
    elastic(tmp_path, line, peers=1, FAULTS="12:all:stop").wait()
    elastic(tmp_path, line, "-checkpoint saved", peers=2, FAULTS="2:all:stop").wait()
    run = elastic(tmp_path, line, "-checkpoint saved", peers=2).ends()
    assert "resume_from_checkpoint is ignored" in run.output and "began at step 10" in run.output, run.output


@long
def test_starting_anew_keeps_the_checkpoint_of_trainer(tmp_path):
    elastic(tmp_path, "line.py resumes", "-checkpoint saved", peers=1, FAULTS="12:all:stop").wait()
    run = elastic(tmp_path, "line.py resumes", "-checkpoint saved -checkpoint-anew", peers=1)
    assert_as_plain(run, "line.py resumes")
    assert run.output.count("'grad_norm'") == 10


@pytest.mark.parametrize(
    "argument, cause",
    [
        ("learning_rate=0.1+slot", "learning_rate is 1.1 instead of 0.1"),
        ("scale=1+slot", "model.config.scale is 2 instead of 1"),
        ("auto_find_batch_size=True", "a batch size that fits"),
        pytest.param("max_grad_norm=1+slot", "max_grad_norm is 2 instead of 1", marks=long),
        pytest.param("seed=slot", "seed is 1 instead of 0", marks=long),
    ],
)
def test_a_refusal_appears_once(tmp_path, argument, cause):
    run = elastic(tmp_path, f"line.py usual {argument}", peers=2, PEERS="0")
    assert_refused_once(run, cause)
    assert "replica" not in run.output.lower()


def test_the_example_in_a_refusal_appears_once(tmp_path):
    (tmp_path / "own.py").write_text(LOOP + "loss.backward()")
    assert_refused_once(elastic(tmp_path, f"{tmp_path}/own.py", peers=2), "scheduler.step()")


@long
def test_the_hyperparameters_of_lightning(tmp_path):
    (tmp_path / "own.py").write_text(
        """
import os, lightning, torch
class Module(lightning.LightningModule):
    def __init__(self, rate):
        super().__init__()
        self.save_hyperparameters()
        self.net = torch.nn.Sequential(torch.nn.Dropout(rate), torch.nn.Linear(8, 1))
    def training_step(self, x):
        return self.net(x).square().mean()
    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)
module = Module(int(os.environ["RINGRUN_SLOT"]) / 2)
lightning.Trainer(max_epochs=1).fit(module, torch.utils.data.DataLoader(torch.ones(16, 8), 8))
"""
    )
    assert_refused_once(elastic(tmp_path, f"{tmp_path}/own.py", peers=2), "hparams.rate is 0.5 instead of 0.0")


@pytest.mark.parametrize(
    "argument, peers, faults",
    [("max_grad_norm=1+is_new", 2, "3:1:backward"), pytest.param("learning_rate=0.1+(slot==0)", 3, "", marks=long)],
)
def test_the_run_continues_without_a_worker_that_differs(tmp_path, argument, peers, faults):
    run = elastic(tmp_path, f"line.py usual {argument}", peers=peers, FAULTS=faults, PEERS="2")
    run.wait()
    assert f"({argument.partition('=')[0]} is " in run.output, run.output
    torch.testing.assert_close(torch.load(tmp_path / "result.pt"), plain("line.py usual"), rtol=1e-4, atol=1e-5)


def test_harmless_differences_are_only_named(tmp_path):
    run = elastic(tmp_path, "line.py usual label=pid learning_rate=0.1+is_new", peers=2, FAULTS="3:0:backward")
    assert_as_plain(run, "line.py usual")
    assert "model.config.label is" in run.output and "learning_rate is 1.1" in run.output


def test_a_resumed_run_follows_another_learning_rate(tmp_path):
    elastic(tmp_path, "line.py usual", "-checkpoint saved", peers=1, FAULTS="3:all:stop").wait()
    run = elastic(tmp_path, "line.py usual learning_rate=0.5", "-checkpoint saved", peers=1).ends()
    assert "the learning rate goes from 0.085 to 0.425" in run.output, run.output
    assert re.findall(r"'learning_rate': '(.*?)'", run.output)[:3] == ["0.425", "0.4", "0.375"], run.output


@long
def test_random_data_are_not_blamed_on_a_setting(tmp_path):
    elastic(tmp_path, "line.py noise label=str(pid) max_steps=2", peers=2).ends()


def test_numbers_are_binding_if_the_losses_cannot_be_compared(tmp_path):
    run = elastic(tmp_path, "line.py noise scale=1+slot max_steps=2", peers=2)
    run.ends(1).until(r"ringrun.Error.*model.config.scale is \d instead of \d")


@long
def test_a_loss_that_depends_on_the_list_of_an_accumulated_step(tmp_path):
    elastic(tmp_path, "lit.py reads,follows", peers=2).ends(1).until("the loss depends on .*losses")


@long
def test_a_step_that_reads_its_list(tmp_path):
    run = elastic(tmp_path, "lit.py reads", peers=2)
    assert_as_plain(run, "lit.py reads")
    assert "reads __main__.losses" in run.output


@long
def test_resuming_with_other_arguments(tmp_path):
    line = "line.py usual lr_scheduler_type='constant'"
    elastic(tmp_path, f"{line} num_train_epochs=2", "-checkpoint saved", peers=2).ends()
    assert_as_plain(elastic(tmp_path, line, "-checkpoint saved", peers=2, FAULTS="12:0:backward"), line)


def test_which_values_are_compared():
    def of_worker(i):
        options = argparse.Namespace(sizes=[4] * (i + 1), api_key=str(i), rate=0.1 + i * 1e-12, limit=float("nan"))
        return settings.flatten({"options": options, "object": object(), f"only on {i}": 1})

    assert settings.describe(of_worker(1), of_worker(0)) == "options.sizes.length is 2 instead of 1"


@long
def test_reentrant_checkpoints_are_divided(tmp_path):
    run = elastic(tmp_path, "line.py reentrant", peers=2)
    assert_as_plain(run, "line.py usual")
    assert "peers can work" not in run.output


@long
def test_fixed_ranks_on_cpus(tmp_path):
    output = ringrun(tmp_path, "-n 2", *command("line.py usual save_strategy='no'"), CUDA_VISIBLE_DEVICES="").ends().output
    assert output.count("'grad_norm'") == 12


def test_a_trainer_whose_ranks_would_train_alone(tmp_path):
    run = ringrun(tmp_path, "-n 2", *command("line.py usual use_cpu=False save_strategy='no'"), CUDA_VISIBLE_DEVICES="")
    run.ends(1).until(r"ringrun.Error: line.py:\d+: .*set use_cpu=True")


LONE_LIGHTNING = """
    import lightning
    class Module(lightning.LightningModule):
        def training_step(self, x):
            return self.net(x).mean()
        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.1)
    module = Module()
    module.net = torch.nn.Linear(1, 1)
    if rank == 0 or "all" in sys.argv:
        lightning.Trainer(max_epochs=1, barebones=True).fit(module, torch.utils.data.DataLoader(torch.ones(2, 1)))
"""
LONE_ACCELERATE = """
    import accelerate
    if rank == 0 or "all" in sys.argv:
        accelerate.Accelerator().backward(torch.ones((), requires_grad=True))
"""


@long
@pytest.mark.parametrize("body, remedy", [(LONE_LIGHTNING, 'strategy="ddp"'), (LONE_ACCELERATE, "cpu=True")], ids=["L", "A"])
def test_only_rank_0_may_train_alone(tmp_path, body, remedy):
    script = write_script(tmp_path, body)
    ringrun(tmp_path, "-n 2", *command(str(script)), CUDA_VISIBLE_DEVICES="").ends()
    ringrun(tmp_path, "-n 2", *command(f"{script} all"), CUDA_VISIBLE_DEVICES="").ends(1).until(f"ringrun.Error.*{remedy}")
