"""Scripts in the manner of well-known ones end with the model of one process, through any fault.

The folder replicas has further ones, such as a model of timm with its moving average.
"""

import importlib.util
import re

import pytest
from harness import TESTS, assert_same

FAULTS = ["", "kill 13", "stop 13", "crash 22", "raise 20"]

# Each script with the fault that suits it best, and the library that it needs.
SCRIPTS = {
    "classifier": ("kill 13", "torch"),
    "lstm": ("kill 13", "torch"),
    "dcgan": ("kill 13", "torch"),
    "gpt": ("kill 13", "torch"),
    "lora": (None, "peft"),
    "tagger": ("crash 22", "torch"),
    "two_stages": ("stop 13", "torch"),
}


def text_of(name):
    return (TESTS / "scripts" / f"{name}.py").read_text()


def trials():
    for name, (always, _) in SCRIPTS.items():
        for fault in FAULTS:
            if fault == always and name in ("classifier", "gpt", "tagger"):
                yield pytest.param(name, fault, marks=pytest.mark.versions)
            elif fault == always:
                yield name, fault
            else:
                yield pytest.param(name, fault, marks=pytest.mark.long)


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
