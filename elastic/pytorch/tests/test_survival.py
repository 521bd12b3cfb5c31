"""What the manual says of unchanged scripts holds for each framework, and the manual's first scripts survive a kill.

For Replica, test_replica_runs.py and test_scripts.py have the kills and the resumed runs.
"""

import importlib.util
import os
import re
import signal
import subprocess
import sys

import pytest
import torch
from harness import TESTS
from launching import UNCHANGED, ringrun

ROOT = TESTS.parents[2]

# Rank 1 is killed in the second epoch. In the third, it dies together with its spare, as when a host is lost.
FAULTS = """
import itertools, os, torch
def backward(*args, plain=torch.autograd.backward, passes=itertools.count(), **kwargs):
    position = divmod(next(passes), {passes})
    if os.environ["RANK"] == "1" and position == (1, 10):
        os.kill(os.getpid(), 9)
    if os.environ["RANK"] == "1" and position == (2, 10):
        os.killpg(0, 9)
    plain(*args, **kwargs)
torch.autograd.backward = backward
"""

COUNT_PASSES = """
import torch
def backward(*args, plain=torch.autograd.backward, **kwargs):
    print("one backward pass")
    plain(*args, **kwargs)
torch.autograd.backward = backward
"""


def with_prelude(folder, prelude, name):
    path = folder / name
    path.write_text(prelude + (UNCHANGED / name).read_text())
    return path


@pytest.mark.parametrize(
    "library, name, arguments, passes",
    [
        pytest.param("torch", "resumable.py", ["ddp"], 20, id="ddp", marks=pytest.mark.versions),
        pytest.param("torch", "resumable.py", ["horovod"], 20, id="horovod"),
        pytest.param("transformers", "trainer.py", [], 30, id="trainer", marks=pytest.mark.long),
        pytest.param("accelerate", "accelerated.py", [], 63, id="accelerate"),
        # When Lightning resumes, the workers of a loader begin before it has told the sampler the epoch.
        pytest.param("lightning", "lit.py", ["--workers=0"], 60, id="lightning", marks=pytest.mark.long),
    ],
)
def test_a_kill_and_a_resume(tmp_path, library, name, arguments, passes):
    """Each script has four epochs of so many backward passes, and saves after each."""
    if not importlib.util.find_spec(library):
        pytest.skip(f"needs {library}")
    want = ringrun(tmp_path / "want", "-n 2", UNCHANGED / name, *arguments).ends()

    # In a forked script the patches of -recover come after the import of torch. One kill has the order that users get.
    python = [sys.executable] if arguments == ["ddp"] else []
    script = with_prelude(tmp_path, FAULTS.format(passes=passes), name)
    struck = ringrun(tmp_path / "got", "-n 2 -recover -max-restarts 0", *python, script, *arguments).ends(1)
    struck.until("rank 1 was killed by SIGKILL; its spare")

    script = with_prelude(tmp_path, COUNT_PASSES, name)
    resumed = ringrun(tmp_path / "got", "-n 2", script, *arguments, "--resume").ends()
    assert resumed.output.count("one backward pass") == 2 * 2 * passes, "two ranks must train the last two epochs"
    torch.testing.assert_close(resumed.model(), want.model(), rtol=0, atol=0)


@pytest.mark.parametrize(
    "page, name, survival",
    [
        ("README.md", "train.py", r"p1 was lost"),
        pytest.param(
            "docs/pytorch/torchrun.md", "ddp.py", r"rank 1 was killed by SIGKILL; its spare", marks=pytest.mark.long
        ),
    ],
    ids=["replica", "ddp"],
)
@pytest.mark.parametrize("shortening, loss_ratio", [(10, 0.9), pytest.param(1, 0.01, marks=pytest.mark.long)])
@pytest.mark.cold
def test_the_first_script_of_a_page(tmp_path, page, name, survival, shortening, loss_ratio):
    text = (ROOT / page).read_text()
    script = re.search(r"(?s)```python\n(.*?)```", text)[1]
    script = re.sub(r"(range\(|epochs=)[\d_]+", rf"\g<0> // {shortening}", script)
    command = re.search(rf"(?m)^ringrun (-.*?{name})", text)[1]
    (tmp_path / name).write_text('import os; print("rank", os.environ["RANK"], "is process", os.getpid())\n' + script)

    run = ringrun(tmp_path, command)
    run.until(r"\[1\] .*: loss")
    os.kill(run.pid_of(1), signal.SIGKILL)

    run.ends().until(survival)
    losses = [float(each) for each in re.findall(r"\[0\] .*: loss (\S+)", run.output)]
    assert len(losses) == 200 // shortening and sum(losses[-5:]) < loss_ratio * sum(losses[:5]), run.output
    assert (tmp_path / "model.pt").exists() == ("model.pt" in script)


@pytest.fixture
def busy_machine():
    spin = f"import os\nwhile os.getppid() == {os.getpid()}: pass"
    spinners = [subprocess.Popen([sys.executable, "-c", spin]) for _ in range(os.cpu_count())]
    yield
    for spinner in spinners:
        spinner.kill()
        spinner.wait()


@pytest.mark.long
@pytest.mark.skipif(not importlib.util.find_spec("lightning"), reason="needs lightning")
@pytest.mark.parametrize("start", range(20 if os.environ.get("TEST_TIER") == "soak" else 2))
@pytest.mark.cold
def test_lightning_starts_on_a_busy_machine(tmp_path, busy_machine, start):
    ringrun(tmp_path, "-n 2", UNCHANGED / "lit.py", "--epochs=1").ends()
    assert list(tmp_path.rglob("epoch=0-step=60.ckpt"))
