"""ringbench report studies a program of every way of training in docs/ways.md."""

import os
import re
import shutil
import subprocess

import preloaded
import pytest
from harness import launcher
from launching import Launch
from test_ways import FIXED_RANKS, ROOT, TABLE, Way

SECRET = "hf_0123456789"
VERDICT = ".*(fastest|faster than one|within the noise)"

# A pass sleeps for each row. The launcher asks a rank for its steps only now and then, so the script must not end.
RANK_SCRIPT = """
import sys, time, torch

library, batch = sys.argv[1:]
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.01)
if library == "horovod":
    import horovod.torch as hvd
    hvd.init()
    size = hvd.size()
    optimizer = hvd.DistributedOptimizer(optimizer, model.named_parameters())
else:
    torch.distributed.init_process_group("gloo")
    size = torch.distributed.get_world_size()
    model = torch.nn.parallel.DistributedDataParallel(model)

rows = 16 // size if batch == "divided" else 16
while True:
    time.sleep(0.005 * rows)
    optimizer.zero_grad()
    model(torch.randn(rows, 4)).square().mean().backward()
    optimizer.step()
"""


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("programs")
    subprocess.run(["go", "build", "-ldflags=-s -w", "-o", folder, "./cmd/ringbench"], cwd=ROOT, check=True)
    shutil.copy(launcher(), folder / "ringrun")
    return folder


def study(programs, folder, *command):
    """Returns what a finished study of one and two peers prints."""
    options = f"report -n 2 -turns 1 -time 1ms -plot plot.svg -- -silence 60s -env TOKEN={SECRET}"
    path = f"{programs}{os.pathsep}{os.environ['PATH']}"
    run = Launch(folder, programs / "ringbench", *options.split(), *command, PATH=path).ends()

    assert re.search(r"^ +2 +\d", run.output, re.MULTILINE), run.output
    assert "UNFINISHED" not in run.output and "Traceback" not in run.output, run.output
    files = run.files()
    assert b"TOKEN=" in files["report.html"] and files["plot.svg"]
    assert not [name for name, contents in files.items() if SECRET in str(contents)]
    return run.output


@pytest.mark.parametrize("name", [name for name in TABLE if name != FIXED_RANKS])
def test_a_way_gets_the_scaling_that_it_supports(programs, tmp_path, name):
    way = Way(name, tmp_path)
    output = study(programs, way.new_folder(), *way.command)

    assert re.search(r"The training of \d+ (epoch|step)s? takes", output), output
    assert re.search("Strong scaling: " + VERDICT, output), output
    weak = {"yes": VERDICT, "no": "not measured.*constant", "refused": "not measured.*refuses -batch-policy"}
    assert re.search("Weak scaling: " + weak[TABLE[name]["-batch-policy"]], output), output


@pytest.mark.parametrize(
    "options, library, batch", [("", "ddp", "divided"), ("", "horovod", "kept"), ("-recover", "ddp", "kept")]
)
def test_fixed_ranks_get_no_speedup_without_its_condition(programs, tmp_path, options, library, batch):
    """Which reading comes first depends on the times, and is tested in Go."""
    script = tmp_path / "train.py"
    script.write_text(RANK_SCRIPT)
    python = "python3" if options else preloaded.python()

    output = study(programs, tmp_path / "run", *options.split(), python, script, library, batch)
    assert "divides one batch among the peers" in output and "global batch grows" not in output, output
