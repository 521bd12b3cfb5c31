"""ringrun check on the right and wrong scripts of cases.txt. The Go programs there have TestCheckCases."""

import json
import shutil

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
    assert [trial["verdict"] for trial in trials.values()] == ["same", "unknown", "different", "different"]
    assert trials["a kill and a newcomer"]["step"] == 30
    assert trials["a stop and a resume"]["step"] == 18


@pytest.mark.long
def test_a_fault_in_a_file_alone(tmp_path):
    (tmp_path / "best.pt").write_text("the user's model")
    _, trials = check_case(tmp_path, "replica_wrong.py", "undeclared-best-loss")
    assert trials["a stop and a resume"]["files"] == ["best.pt"]
    assert "step" not in trials["a stop and a resume"]
    assert (tmp_path / "best.pt").read_text() == "the user's model"


@pytest.mark.long
@pytest.mark.parametrize("command, want", [("mlp.py", 0), ("text.py", 0), ("conv.py", 3), ("sites.py --site north", 0)])
def test_example(tmp_path, command, want):
    assert check(tmp_path, EXAMPLES, *command.split(), options="-steps 100")[0] == want


@pytest.mark.long
def test_privacy_budgets_stay(tmp_path, tmp_path_factory):
    state = tmp_path_factory.mktemp("state")
    arguments = "sites.py --site north --epochs 1 --epsilon 3".split()
    status, trials = check(tmp_path, EXAMPLES, *arguments, XDG_STATE_HOME=str(state), RINGRUN_BUDGETS=str(state))
    assert status == 3
    assert "random numbers" in trials["a stop and a resume"]["detail"]
    assert not list(state.iterdir())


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
