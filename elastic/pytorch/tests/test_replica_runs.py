"""Replica with the real launcher and real peers. The scripts are in the folder replicas."""

import contextlib
import importlib.util
import os
import random
import re
import signal
import subprocess
import threading
import time
from pathlib import Path

import pytest
from harness import HANG_TIME, TESTS, assert_refused, assert_same, distance, launcher

long = pytest.mark.long
with_timm = pytest.mark.skipif(not importlib.util.find_spec("timm"), reason="needs timm")


def text_of(name):
    return (TESTS / "replicas" / f"{name}.py").read_text()


def assert_audit(script):
    done = subprocess.run([launcher(), "audit", "audit.jsonl"], cwd=script.work, text=True, capture_output=True)
    print(done.stdout)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    "name, peers, fault, options",
    [
        pytest.param("gpt", 2, "kill 7", "-transport tcp", marks=pytest.mark.versions),
        ("gpt", 2, "stop 15", ""),
        ("gpt", 4, "crash 17", ""),
        ("gpt", 1, "raise 14", ""),
        ("gpt", 3, "lose 11", "-host-model always"),
        pytest.param("vision", 3, "kill 7", "", marks=with_timm),
        pytest.param("vision", 1, "stop 14", "", marks=with_timm),
        pytest.param("tagger", 2, "kill 12", "", marks=long),
        pytest.param("tagger", 4, "crash 25", "", marks=long),
    ],
)
def test_as_one_process(script, name, peers, fault, options):
    script = script(text_of(name))
    want = script.one_process()
    outcome = script.survive(fault, peers, options + " -audit audit.jsonl")
    print(outcome.output)

    assert_same(outcome, want)
    assert_audit(script)
    assert re.search("was killed by SIGKILL|the run goes on from step", outcome.output)
    assert "step 0 waits" not in outcome.output


@long
@pytest.mark.parametrize("codec", ["half", "int8"])
def test_codecs(script, codec):
    script = script(text_of("gpt"))
    script.env["DTYPE"] = "float32"
    want = script.one_process()
    outcome = script.survive("kill 7", options=f"-transport tcp -codec {codec}")

    assert outcome.status == 0 and "diverged" not in outcome.output, outcome.output
    assert distance(outcome.result, want) > 1e-6
    assert outcome.result["loss"] == pytest.approx(want["loss"], rel=0.03)


@long
@pytest.mark.parametrize("options", ["", "-host-model always"])
def test_the_last_checkpoint_lacks_what_follows_the_loop(script, options):
    text = text_of("gpt").replace("steps=STEPS", "steps=int(sys.argv[1])").replace("max_grad_norm=1.0", "")
    script = script("import sys\n" + text)
    want = script.one_process("24")

    assert script.run("10", options=f"-checkpoint saved {options}").status == 0
    for _ in range(2):  # the second time nothing is left to train
        assert_same(script.run("24", options=f"-checkpoint saved {options}"), want)


@pytest.mark.parametrize(
    "statement, options, cause",
    [
        ("best['pid'] = os.getpid()", "", "best['pid'] differs between the peers after step 1"),
        ("best['file'] = open(os.devnull)", "", "best['file'] has the type TextIOWrapper"),
        ("pass", "-batch-policy scale", "Replica does not support -batch-policy scale"),
    ],
)
def test_refusals(script, statement, options, cause):
    outcome = script("import os\n" + text_of("gpt").replace("1.0)\n", f"1.0); {statement}\n")).run(options=options)
    assert outcome.status == 1 and cause in outcome.output and "starts again" not in outcome.output, outcome.output


@long
def test_a_sharded_model_is_refused(script):
    text = """
        import ringrun
        import torch
        from torch.distributed.fsdp import fully_shard

        torch.distributed.init_process_group("gloo")
        model = fully_shard(torch.nn.Linear(4, 4), mesh=torch.distributed.init_device_mesh("cpu", (2,)))
        ringrun.Replica(model, torch.optim.SGD(model.parameters()))  # culprit
    """
    script = script(text)
    assert_refused(script, script.run(), "docs/pytorch/sharding.md")


def test_an_exception_in_an_update_is_not_saved(script):
    script = script("import os\n" + text_of("gpt").replace("1.0)\n", "1.0); assert str(replica.steps) != os.getenv('AT')\n"))
    want = script.one_process()
    options = "-restart never -checkpoint saved -checkpoint-every 5"

    script.env["AT"] = "36"
    assert script.run(options=options).status == 1
    script.env.clear()
    assert_same(script.run(options=options), want)


class Watch:
    """Reads the output of a run of struck.py."""

    def __init__(self, process):
        self.process = process
        self.lines = []
        self.steps = 0

    def until(self, pattern):
        limit = threading.Timer(HANG_TIME, self.process.kill)
        limit.start()
        try:
            for line in self.process.stdout:
                if found := re.search(r"update by \d peers in step (\d+)", line):
                    self.steps = max(self.steps, int(found[1]))
                else:
                    self.lines.append(line)
                if found := re.search(pattern, line):
                    return found
        finally:
            limit.cancel()
        pytest.fail("".join(self.lines[-100:]))

    def until_complete(self):
        """Waits for a step of three peers that has begun after the last strike."""
        later = self.steps + 8
        while int(self.until(r"update by 3 peers in step (\d+)")[1]) <= later:
            pass


STRIKES = int(os.environ.get("TEST_STRIKES", {"full": 12, "soak": 100}.get(os.environ.get("TEST_TIER"), 3)))


@pytest.mark.parametrize(
    "options", ["", *(pytest.param(each, marks=long) for each in ("-transport tcp", "-host-model always", "-local 3"))]
)
def test_strikes_at_random_moments(script, options):
    script = script(text_of("struck"))
    choices = random.Random(options)
    process = script.start("1000000", peers=3, options=f"-silence 1s -restart 1000 -audit audit.jsonl {options}")
    watch = Watch(process)

    for count in range(STRIKES):
        watch.until_complete()
        number = choices.choice([signal.SIGKILL, signal.SIGSTOP])
        (script.work / "order").write_text(f"{int(number)} {choices.uniform(0, 0.1)}")
        (script.work / "order").rename(script.work / f"strike-{['step', 'sum', 'save', 'step'][count % 4]}")

        pids = watch.until(r"strike \d+ in \w+: (\d+) (\d+)").groups()
        if number == signal.SIGSTOP:
            continue_later(list(map(int, pids)), choices.uniform(0, 3))

    watch.until_complete()
    (script.work / "enough").touch()
    outcome = script.finish(process)
    outcome.output = "".join(watch.lines) + outcome.output
    print(outcome.output)
    assert outcome.status == 0
    assert_audit(script)

    steps = outcome.result["steps"]
    assert set(map(int, (script.work / "saves").read_text().split())) == set(range(4, steps + 1, 4))
    assert outcome.result["n_averaged"] == steps and "diverged" not in outcome.output
    if "-local" not in options:
        script.clean()
        assert_same(outcome, script.one_process(str(steps)), 1e-9)


def continue_later(pids, seconds):
    """Lets a peer and its script go on, when they have been stopped for some time."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        while "T (stopped)" not in Path(f"/proc/{pids[-1]}/status").read_text():
            time.sleep(0.01)
        time.sleep(seconds)
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
