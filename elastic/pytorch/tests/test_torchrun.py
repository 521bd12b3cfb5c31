"""The launcher gives a script the variables, options and time that torchrun gives it, also through a wrapper."""

import json
import os
import re
import signal
import sys

import pytest
from launching import Launch, free_port, ringrun, write_script
from torch.distributed.run import get_args_parser

long = pytest.mark.long

# These variables of torchrun have other values under ringrun, or none.
OTHER_VARIABLES = {
    "TORCHELASTIC_USE_AGENT_STORE",  # the launcher serves no store at MASTER_PORT
    "TORCHELASTIC_ERROR_FILE",  # without it @record logs the error, and ringrun autopsy shows the traceback
    "TORCHELASTIC_SIGNALS_TO_HANDLE",  # only torchrun itself reads it
    "NCCL_ASYNC_ERROR_HANDLING",  # of torch 1.13; later versions warn about this name
}


@long
@pytest.mark.cold
@pytest.mark.parametrize("more", ["", "--role trainer --max_restarts 2"])
def test_the_variables(tmp_path, more):
    script = tmp_path / "variables.py"
    script.write_text(
        "import json, os\n"
        "with open(os.environ['RANK'], 'w') as file: json.dump(dict(os.environ), file)\n"
        "import torch\n"
        "torch.distributed.init_process_group('gloo')\n"
        "torch.distributed.barrier()\n"
    )
    options = f"--nproc_per_node 2 --rdzv_id job7 --master_addr 127.0.0.1 --master_port {free_port()} {more}"
    theirs = Launch(tmp_path / "theirs", sys.executable, *f"-m torch.distributed.run -r 1 -t 1 {options}".split(), script)
    want = theirs.ends().files()
    got = ringrun(tmp_path / "ours", options, script).ends().files()

    for rank in "01":
        missing = json.loads(want[rank]).items() - json.loads(got[rank]).items() - os.environ.items()
        assert {name for name, _ in missing} <= OTHER_VARIABLES, missing


def test_every_option_is_accepted_or_has_a_remedy(tmp_path):
    accepted = ringrun(tmp_path, "help all").ends().output
    for action in get_args_parser()._actions:
        name = action.dest.replace("_", "-")
        if action.option_strings and name != "help" and not re.search(rf"-{name}(?![\w-])", accepted):
            refusal = ringrun(tmp_path, f"--{name} 1 train.py").ends(2).output
            assert re.search("leave it out|-output|-network|-log-format|LOCAL_RANK|SHELL", refusal), refusal


@long
@pytest.mark.cold
@pytest.mark.parametrize("receiver", ["launcher", "agent", "stop"])
def test_a_rank_has_more_time_to_save_than_a_peer_to_leave(tmp_path, receiver):
    body = """
        import signal
        asked = []
        signal.signal(signal.SIGTERM, lambda *_: asked.append(True))
        dist.barrier()
        print("the agent is", os.getppid())
        while not asked:
            time.sleep(0.01)
        time.sleep(8)
        dist.barrier()
        print("has saved")
    """
    port = free_port()
    run = ringrun(tmp_path, f"-n 2 -port {port}", write_script(tmp_path, body))
    agent = int(run.until(r"the agent is (\d+)")[1])
    if receiver == "stop":
        ringrun(tmp_path, f"stop 127.0.0.1:{port}").ends()
    else:
        os.kill(agent if receiver == "agent" else run.process.pid, signal.SIGTERM)
    assert run.wait() != 0 and run.output.count("has saved") == 2, run.output


def write_wrapper(folder, text):
    path = folder / "start.sh"
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return path


@pytest.mark.cold
@pytest.mark.parametrize(
    "command, cause",
    [
        ("PYTHONPATH=src python3 train.py", 'PYTHONPATH was changed to "src"'),
        ("exec python3 -E train.py", "with the option -E"),
    ],
)
def test_a_python_without_the_hook_is_named(tmp_path, command, cause):
    write_script(tmp_path, "")
    run = ringrun(tmp_path, f"-n 2 --master-port {free_port()}", write_wrapper(tmp_path, command))
    run.ends(1).until(f"worker 0 cannot join the run, because {cause}")


@long
@pytest.mark.cold
def test_a_wrapper_prepares_without_the_hook_and_its_ranks_meet_in_their_own_store(tmp_path):
    start = """rank = int(os.environ["RANK"])
store = dist.TCPStore("127.0.0.1", int(os.environ["MASTER_PORT"]), 2, rank == 0)
dist.init_process_group("gloo", store=store, rank=rank, world_size=2)"""
    write_script(tmp_path, "dist.barrier(); print('has met')", start)
    wrapper = write_wrapper(tmp_path, "PYTHONPATH=src python3 -c 'import time, torch; time.sleep(2)'\npython3 train.py")
    assert ringrun(tmp_path, f"-n 2 --master-port {free_port()}", wrapper).ends().output.count("has met") == 2


def test_a_late_worker_makes_a_group_of_its_own(tmp_path):
    body = """
        os.environ.update(RINGRUN_JOINED="1", RINGRUN_EXPECT="1", HOROVOD_RANK="2")  # as in a replacement
        os.environ.update(RANK="0", WORLD_SIZE="1")
        dist.init_process_group("gloo")
    """
    ringrun(tmp_path, f"-n 1 --master-port {free_port()}", write_script(tmp_path, body, "")).ends()


def test_the_steps_are_counted_for_ringbench(tmp_path):
    body = """
        optimizer = torch.optim.SGD([torch.zeros(1)], 1)
        while '"unit":"batches"' not in open("totals").read():
            optimizer.step()
            dist.barrier()
            time.sleep(0.01)
    """
    (tmp_path / "totals").touch()
    ringrun(tmp_path, "-n 1", write_script(tmp_path, body), RINGRUN_TOTALS_FILE="totals").ends()


@pytest.mark.versions
@pytest.mark.parametrize("ranks", [1, 2])
def test_a_step_is_the_same_with_any_number_of_ranks(tmp_path, ranks):
    body = """
        optimizers = [kind([torch.zeros(1)], 1) for kind in (torch.optim.SGD, torch.optim.Adam)]
        for optimizer in optimizers * 7:
            if dist.get_world_size() > 1:
                dist.all_reduce(torch.zeros(1))
            optimizer.step()
        print("trained")
        while not os.path.exists("seen"):
            time.sleep(0.01)
    """
    run = ringrun(tmp_path, f"-n {ranks}", write_script(tmp_path, body))
    run.until("trained")

    steps = 0
    while steps < 7:  # the count is on its way; status fails once a run that hangs was ended
        steps = int(re.search(r'"steps": ?(\d+)', ringrun(tmp_path, "status -json").ends().output)[1])
    (tmp_path / "seen").touch()
    run.ends()
    assert steps == 7
