"""A script behaves as it does under python, or ringrun says what differs."""

import os

import pytest
from harness import assert_refused, assert_same

from ringrun.core import worker

long = pytest.mark.long

GROUP = 'if "RANK" in os.environ: torch.distributed.init_process_group("gloo")'


@pytest.fixture(autouse=True)
def loopback(monkeypatch):
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")


@pytest.mark.parametrize(
    "before, status, text",
    [
        (GROUP, 1, "init_process_group"),
        ('name = "WORLD_SIZE"\nsize = lambda: os.getenv(name)\nsize()', 1, "reads WORLD_SIZE"),
        ('dict(os.environ), os.environ.copy(), os.environ["RANK"], "WORLD_SIZE" in os.environ', 0, ""),
    ],
)
def test_a_replica_beside_other_ranks(usual, before, status, text):
    outcome = usual(before=before).run()
    assert outcome.status == status and text in outcome.output, outcome.output


def test_a_replica_whose_script_has_read_the_ranks_before_its_imports(script):
    train = script("""
        import os
        batch = 16 // int(os.environ["WORLD_SIZE"])  # culprit
        import torch, ringrun
        model = torch.nn.Linear(1, 1)
        replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), 0.1))
        replica.batches(torch.utils.data.DataLoader(torch.ones(32, 1), batch), epochs=1)
    """)
    assert_refused(train, train.run(), "global batch size")


LATE = """
    import atexit
    def await_file(name):
        while not os.path.exists(name): time.sleep(0.05)
    if os.environ["RANK"] == "0":
        atexit.register(lambda: (open("ended", "w"), await_file("failed")))
    if os.environ["RANK"] == "2":
        atexit.register(open, "failed", "w")
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        open("started", "w")
        await_file("ended")
"""
LOSES_A_WORKER = """
    if os.environ["RANK"] == "1": os.kill(os.getpid(), 9)
    if replica.epoch: await_file("started")
"""


@long
@pytest.mark.cold
def test_a_replacement_that_comes_after_the_end(usual):
    train = usual(before=LATE, last=LOSES_A_WORKER)
    outcome = train.run()
    assert outcome.status == 0 and "Traceback" not in outcome.output, outcome.output


def test_another_pipe_is_not_taken_for_that_of_the_launcher(monkeypatch, capsys):
    pipes = [*os.pipe(), *os.pipe()]
    monkeypatch.setattr(os, "environ", {"RINGRUN_REPORT": str(pipes[1])})
    pipes.append(worker.open_report_pipe())
    assert os.path.sameopenfile(pipes[-1], pipes[1])

    os.dup2(pipes[3], pipes[1])
    assert worker.open_report_pipe() is None
    assert "launcher cannot see it" in capsys.readouterr().err
    for descriptor in pipes:
        os.close(descriptor)


@long
@pytest.mark.cold
@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_a_child_process_joins(usual, method):
    train = usual()
    parent = train.folder / "parent.py"
    parent.write_text(
        "import multiprocessing, runpy\n"
        "if __name__ == '__main__':\n"
        f"    multiprocessing.get_context({method!r}).Process(target=runpy.run_path, args=[{str(train.path)!r}]).start()\n"
    )
    outcome = train.run(program=[str(parent)])
    assert_same(outcome, train.one_process())
    assert "view 2: 2 peers" in outcome.output and "cannot see" not in outcome.output, outcome.output


@pytest.mark.parametrize(
    "line, is_explained",
    [
        ('rows, columns = os.popen("stty size").read().split()', True),
        ("os.get_terminal_size()", True),
        ('input("overwrite? ")', True),
        ("import sys; int(sys.stdin.readline())", True),
        ("int(os.sep)", False),
    ],
)
def test_the_lack_of_a_terminal(script, line, is_explained):
    outcome = script(f"import os\n{line}").run(peers=1, options="-restart never")
    assert outcome.status == 1 and ("uses the terminal" in outcome.output) == is_explained, outcome.output
