"""ringrun check on the right and wrong scripts of cases.txt. The Go programs there have TestCheckCases."""

import json
import shutil
import subprocess
import sys

import preloaded
import pytest
from harness import TESTS
from launching import ringrun
from test_elastic import LIBRARIES

CASES = TESTS.parents[2] / "cmd/ringrun/internal/check/testdata"
EXAMPLES = TESTS.parents[2] / "docs/examples/pytorch"
STATUSES = {"manual": {1}, "wrong": {1}, "right": {0}, "random": {0, 3}}
FRAMEWORKS = {"trainer.py": "transformers", "lit.py": "lightning"}
MERGE_TIER = {"replica.py bf16-autocast", "joined.py best-model-with-tensorboard", "lit.py checkpoints"}


def cases():
    for line in (CASES / "cases.txt").read_text().splitlines():
        if ".py " in line and not line.startswith("#"):
            kind, script, case = line.split()
            marks = () if f"{script} {case}" in MERGE_TIER else pytest.mark.long
            yield pytest.param(kind, script, case, marks=marks)


def check(folder, source, script, *arguments, options="", **variables):
    """Returns the exit status and the trials by name, and asserts that the folder has stayed as it was."""
    for each in source.glob("*.py"):
        shutil.copy(each, folder)
    before = sorted(folder.iterdir())

    python = preloaded.python()
    if script in FRAMEWORKS:
        pytest.importorskip(FRAMEWORKS[script], reason=f"needs {FRAMEWORKS[script]}")
        python = preloaded.python(*LIBRARIES)
        options += " -elastic"
    run = ringrun(folder, f"check -json {options}", python, script, *arguments, **variables)
    status = run.wait()
    print(run.output)

    assert sorted(folder.iterdir()) == before
    report = json.loads(run.output[run.output.rindex("\n{") :])
    return status, {trial["name"]: trial for trial in report["trials"]}


def check_case(folder, script, case):
    return check(folder, CASES, script, case, options="-steps 1000")


@pytest.mark.parametrize("kind, script, case", list(cases()))
def test_case(tmp_path, kind, script, case):
    if "tensorboard" in case:
        pytest.importorskip("tensorboard", reason="needs tensorboard")
    status, trials = check_case(tmp_path, script, case)
    assert status in STATUSES[kind]
    assert len(trials) == 4


def test_faults_are_exact_in_spite_of_dropout(tmp_path):
    status, trials = check_case(tmp_path, "replica_wrong.py", "schedule-with-dropout")
    assert status == 1
    assert [trial["verdict"] for trial in trials.values()] == ["same", "same", "different", "different"]
    assert "dropout switched off" in trials["two peers"]["detail"]
    assert trials["a kill and a newcomer"]["step"] == 30
    assert trials["a stop and a resume"]["step"] == 18


def test_micro_batches_are_not_compared_with_whole_batches(tmp_path, capsys):
    assert check(tmp_path, CASES, "replica.py", "contrastive-in-micro-batches", options="-steps 4")[0] == 0
    assert "micro-batches against whole batches" in capsys.readouterr().out


@pytest.mark.long
def test_batch_norm_passes_with_the_workers_note(tmp_path, capsys):
    assert check(tmp_path, CASES, "joined.py", "batch-norm", options="-steps 6")[0] == 0
    output = capsys.readouterr().out
    assert "convert_sync_batchnorm" in output
    assert "one peer against two with batch norm" in output


@pytest.mark.long
def test_a_fault_in_a_file_alone(tmp_path):
    (tmp_path / "best.pt").write_text("the user's model")
    _, trials = check_case(tmp_path, "replica_wrong.py", "hidden-best-loss")
    assert trials["a stop and a resume"]["files"] == ["best.pt"]
    assert "step" not in trials["a stop and a resume"]
    assert (tmp_path / "best.pt").read_text() == "the user's model"


@pytest.mark.long
@pytest.mark.parametrize("command", ["mlp.py", "text.py", "conv.py", "sites.py --site north"])
def test_example(tmp_path, command):
    assert check(tmp_path, EXAMPLES, *command.split(), options="-steps 100")[0] == 0


@pytest.mark.long
def test_privacy_budgets_stay(tmp_path, tmp_path_factory):
    state = tmp_path_factory.mktemp("state")
    arguments = "sites.py --site north --epochs 1 --epsilon 3".split()
    status, trials = check(tmp_path, EXAMPLES, *arguments, XDG_STATE_HOME=str(state), RINGRUN_BUDGETS=str(state))
    assert status == 3
    assert "random numbers" in trials["a stop and a resume"]["detail"]
    assert not list(state.iterdir())


# As with setuptools, this finder knows a package whose folder is not on sys.path.
FINDER = """
import importlib.util, sys
class Finder:
    def find_spec(name, path, target=None):
        if name == "library":
            return importlib.util.spec_from_file_location(name, {source!r} + "/library/__init__.py")
sys.meta_path.append(Finder)
"""


@pytest.mark.parametrize("has_finder", [True, False])
@pytest.mark.parametrize("installed", ["project", "elsewhere"])
def test_editable_installs_are_protected(tmp_path, installed, has_finder):
    project = tmp_path / "project"
    project.mkdir()
    source = tmp_path / installed / "src"
    (source / "library").mkdir(parents=True)
    (source / "library/__init__.py").write_text("import pathlib\nMODEL = pathlib.Path(__file__).parents[2] / 'model'\n")
    (source.parent / "pyproject.toml").touch()
    model = source.parent / "model"
    model.write_text("trained")

    subprocess.run([sys.executable, "-m", "venv", "--without-pip", project / ".venv"], check=True)
    (site,) = project.glob(".venv/lib/*/site-packages")
    (site / "finder.py").write_text(FINDER.format(source=str(source)))
    (site / "library.pth").write_text("import finder" if has_finder else str(source))

    # The script fails at its end, so that the check prints its output.
    script = "from library import MODEL\nMODEL.write_text(MODEL.read_text() + ' again')\nexit(MODEL.read_text())\n"
    (project / "train.py").write_text(script)
    run = ringrun(project, "check", ".venv/bin/python", "train.py")
    assert run.wait() == 3
    assert "trained again" in run.output
    assert model.read_text() == "trained"


def test_a_script_for_torchrun_is_not_judged(tmp_path):
    (tmp_path / "ddp.py").write_text("import time, torch\ntorch.distributed.init_process_group('gloo')\ntime.sleep(600)\n")
    status, trials = check(tmp_path, CASES, "ddp.py")
    assert status == 3
    assert "torch.distributed" in trials["one peer"]["detail"]


@pytest.mark.cold
def test_a_script_without_ringrun_ends_at_once(tmp_path, capsys):
    (tmp_path / "alone.py").write_text("import torch\nwhile True: torch.ones(1, requires_grad=True).sum().backward()\n")
    assert check(tmp_path, CASES, "alone.py")[0] == 3
    assert "would train alone" in capsys.readouterr().out
