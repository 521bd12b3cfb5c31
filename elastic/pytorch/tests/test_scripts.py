"""Scripts in the manner of well-known ones end with the model of one process, through any fault."""

import importlib.util
import re

import pytest
import soak
from harness import TESTS, assert_same

FAULTS = ["", "kill 13", "stop 13", "crash 22", "raise 20", "late 17"]

# Each script with the fault that suits it best, and the library that it needs.
SCRIPTS = {
    "classifier": ("kill 13", "torch"),
    "lstm": ("kill 13", "torch"),
    "dcgan": ("kill 13+2", "torch"),
    "gpt": ("kill 13", "torch"),
    "lora": (None, "peft"),
    "timm_average": (None, "timm"),
    "tagger": ("crash 22", "torch"),
    "two_stages": ("late 17", "torch"),
}


def text_of(name):
    return (TESTS / "scripts" / f"{name}.py").read_text()


def trials():
    for name, (always, _) in SCRIPTS.items():
        for fault in dict.fromkeys([*FAULTS, always or ""]):
            if fault == always and name in ("classifier", "gpt", "tagger"):
                yield pytest.param(name, fault, marks=pytest.mark.versions)
            elif fault == always or name in ("two_stages", "gpt"):  # these are the cheapest
                yield name, fault
            else:
                yield pytest.param(name, fault, marks=pytest.mark.long)


@pytest.mark.parametrize("name", SCRIPTS)
def test_at_most_six_lines_change(name):
    lines = text_of(name).splitlines()
    changed = [line for line in lines if line.endswith("# changed")]
    assert len(changed) <= 6
    assert all(line in changed for line in lines if re.search(r"\bring(run)?\b", line))


@pytest.mark.parametrize("name, fault", list(trials()))
def test_as_one_process(script, name, fault):
    if not importlib.util.find_spec(SCRIPTS[name][1]):
        pytest.skip(f"needs {SCRIPTS[name][1]}")
    train = script(text_of(name))
    want = train.one_process()

    outcome = train.survive(fault)
    assert_same(outcome, want, 1e-4 if name == "lora" else 1e-9)  # transformers computes its loss in float32
    assert "whole batches" not in outcome.output
    if fault.startswith("kill"):
        assert re.search(r"worker 0 was killed", outcome.output), "the result must come from the replacement"
    elif fault:
        assert "goes on from step" in outcome.output


def test_resuming_by_its_own_code_alone(script):
    train = script(text_of("classifier"))
    want = train.one_process()
    assert train.run(fault="crash 25", options="-restart never").status == 1
    assert_same(train.run(), want)


@pytest.mark.parametrize("seed", [0, 11, 18])
def test_generated(tmp_path, seed):
    verdict, description, output = soak.trial(seed, tmp_path)
    assert verdict == soak.RIGHT, f"{description}\n{output}"


@pytest.mark.parametrize("seed", [42, 449])
def test_generated_loops_that_cannot_repeat_a_batch(tmp_path, seed):
    verdict, description, output = soak.trial(seed, tmp_path)
    assert verdict == soak.TOLD and "cannot repeat" in output, f"{description}\n{output}"
