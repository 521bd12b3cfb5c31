"""Scripts for torchrun run as they do there."""

import importlib.util
import os
import re
import shutil
import signal
import sys

import pytest
import torch
from harness import TESTS, launcher
from launching import UNCHANGED, Launch, differences, free_port, ringrun, torchrun, write_script

long = pytest.mark.long


def needs(library, script):
    missing = importlib.util.find_spec(library) is None
    return pytest.param(script, marks=[long, pytest.mark.skipif(missing, reason=f"needs {library}")])


SCRIPTS = [
    pytest.param("ddp.py", marks=long),
    needs("transformers", "trainer.py"),
    needs("accelerate", "accelerated.py"),
    needs("lightning", "lit.py"),
]


@pytest.mark.parametrize("transport", ["auto", "tcp", "rtc"])
@pytest.mark.versions
def test_collectives(tmp_path, transport):
    run = ringrun(tmp_path, f"-n 3 -transport {transport}", UNCHANGED / "collectives.py").ends()
    assert run.output.count("again is right") == 3


@pytest.mark.parametrize("name", SCRIPTS)
@pytest.mark.cold
def test_the_files_of_torchrun(tmp_path, name):
    want = torchrun(tmp_path, 2, UNCHANGED / name).ends().files()
    shutil.rmtree(tmp_path)
    assert not differences(ringrun(tmp_path, "--standalone --nproc_per_node=2", UNCHANGED / name).ends().files(), want)

    shutil.rmtree(tmp_path)
    run = ringrun(tmp_path, "-n 2 -recover --max-restarts 0", UNCHANGED / name)
    os.kill(run.pid_of(0), signal.SIGKILL)
    assert not differences(run.ends().files(), want)


@long
@pytest.mark.parametrize("name", SCRIPTS)
def test_three_ranks(tmp_path, name):
    want = torchrun(tmp_path / "gloo", 3, UNCHANGED / name, "--epochs=1").ends().model()
    got = ringrun(tmp_path / "ours", "-n 3", UNCHANGED / name, "--epochs=1").ends().model()
    torch.testing.assert_close(got, want, rtol=0, atol=1e-5)


@pytest.mark.parametrize("codec", ["int8", "zstd", "onebit", "topk:0.1", "powersgd:4"])
def test_codecs_apply_to_gradients_alone(tmp_path, codec):
    body = """
        model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(100, 100, bias=False))
        torch.manual_seed(rank)
        x, y = torch.randn(2, 3, 100)
        total = 0
        for _ in range(50):
            model.zero_grad()
            model(x).backward(y)
            total = total + model.module.weight.grad
        exact = 25 * y.T @ x
        dist.all_reduce(exact)
        print("error", ((total - exact).norm() / exact.norm()).item())

        counts = torch.arange(10000.0)
        dist.all_reduce(counts)
        assert counts.equal(2 * torch.arange(10000.0))
    """
    run = ringrun(tmp_path, f"-n 2 -transport tcp -codec {codec}", write_script(tmp_path, body)).ends()
    first, second = map(float, re.findall(r"error (\S+)", run.output))
    assert first == second and (first < 1e-5 if codec == "zstd" else 1e-5 < first < 0.3)


@pytest.mark.parametrize(
    "first, second, error",
    [
        (
            "dist.all_reduce(x)",
            "dist.broadcast(x, 0)",
            "rank 0 is at all_reduce of 3 float32 at train.py:5, and rank 1 at broadcast.*:6",
        ),
        (
            "dist.recv(x, 1)",
            "dist.barrier()",
            "rank 0 is at recv from rank 1.*train.py:5, and rank 1 is at barrier at train.py:6",
        ),
        ("pass", "dist.barrier()", "rank 0 is at the end of the script, and rank 1 at barrier at train.py:6"),
        ("dist.all_reduce(x)", "dist.all_reduce(x[1:])", "of 3 float32 at train.py:5.* 2 float32"),
        ("dist.barrier(group)", "dist.barrier()", "wait for each other.*:5.*:6"),
        ("dist.send(x, 1)", "dist.send(x, 0)", "send to rank 1.*:5.*send to rank 0.*:6"),
        ("dist.send(x, 1)", "dist.recv(x[1:], 0)", "train.py:6 has room for 8 bytes"),
        ("dist.monitored_barrier(timeout=0.1)", "time.sleep(999)", "train.py:5 has timed out.*rank 1"),
        (
            "import datetime; group.set_timeout(datetime.timedelta(seconds=0.1)); dist.barrier(group)",
            "time.sleep(999)",
            "train.py:5 has timed out",
        ),
        ("sys.exit(3)", "time.sleep(999)", "status 3: sys.exit.3. at train.py:5"),
        ("dist.distributed_c10d._get_default_store().set('n', 'x' * 300_000)", "pass", "train.py:5: .*256 KiB"),
    ],
)
def test_ranks_that_disagree(tmp_path, first, second, error):
    body = f"x = torch.ones(3); group = dist.new_group()\nif rank == 0: {first}\nif rank == 1: {second}"
    ringrun(tmp_path, "-n 2", write_script(tmp_path, body)).ends(1).until(error)


DIES_ONCE = """
    attempt = os.environ["TORCHELASTIC_RESTART_COUNT"]
    dist.barrier()
    if rank == 1 and attempt == "0":
        os.kill(os.getpid(), 9)
    total = torch.tensor(rank)
    dist.all_reduce(total)
    print(f"attempt {attempt}: rank {rank} of node {os.environ['GROUP_RANK']} has {total}")
"""


def test_a_death_ends_all(tmp_path):
    script = write_script(tmp_path, "os.kill(os.getpid(), 9) if rank else time.sleep(999)")
    run = ringrun(tmp_path, "-n 2", script).ends(1)
    run.until("rank 1 has ended, so all ranks end.*-recover")
    ringrun(tmp_path, run.until(r"ringrun (autopsy \w+)")[1]).ends().until("p1.*SIGKILL")


@long
def test_max_restarts_with_a_module(tmp_path):
    write_script(tmp_path, DIES_ONCE)
    ringrun(tmp_path, "--nnodes=1 --nproc-per-node 2 --max-restarts 1 -m train").ends().until(
        "attempt 1: rank 0 of node 0 has 1"
    )


@pytest.mark.parametrize(
    "how",
    [
        "--rdzv_backend c10d --rdzv_id 7 --rdzv_endpoint localhost:{port}",
        "--node-rank {node} --master-port {port}",
    ],
)
def test_nodes_meet_and_restart(tmp_path, how):
    script = write_script(tmp_path, DIES_ONCE)
    port = free_port()
    options = "--nnodes 2 --nproc-per-node 2 --max-restarts 1 " + how
    nodes = [ringrun(tmp_path, options.format(node=node, port=port), script) for node in (1, 0)]

    output = "".join(node.ends().output for node in nodes)
    assert all(f"attempt 1: rank {rank} of node {rank // 2} has 6" in output for rank in range(4))


@long
def test_a_node_restarts_while_the_other_still_computes(tmp_path):
    body = """
        dist.barrier()
        if os.environ["TORCHELASTIC_RESTART_COUNT"] == "0":
            os.kill(os.getpid(), 9) if rank else time.sleep(15)
        dist.barrier()
    """
    options = f"--nnodes 2 --max-restarts 1 --master-port {free_port()} --node-rank"
    for node in [ringrun(tmp_path, options, node, write_script(tmp_path, body)) for node in range(2)]:
        node.ends().until("restart 1 of 1")


@long
def test_the_benchmark(tmp_path):
    benchmark = TESTS.parents[2] / "bench" / "versus" / "unchanged.py"
    run = Launch(tmp_path, sys.executable, benchmark, "gloo", "--turns=1", "--count=2", "--ringrun", launcher())
    run.ends().until(r"all_reduce of 4 bytes( +[\d.]+){5}")


@pytest.mark.parametrize("kind", ["", "-owner"])
def test_objects_of_a_guest(tmp_path, kind):
    body = """
        class Command:
            def __reduce__(self):
                return os.mkdir, ("made",)
        gathered = [None, None]
        dist.all_gather_object(gathered, {"rank": torch.tensor(rank)})
        print("got", gathered)
        dist.broadcast_object_list([Command()], 1)
    """
    script = write_script(tmp_path, body)
    owner = ringrun(tmp_path / "owner", "--nnodes 2", script)
    address = owner.until(r"listening at (\S+)")[1]
    ticket = ringrun(tmp_path, f"ticket {kind} {address}").ends().until(r"ringrun-ticket-\S+")[0]
    ringrun(tmp_path, f"-n 2 -join {ticket}", script).ends(1).until("fixed number of ranks")
    ringrun(tmp_path / "guest", f"-join {ticket}", script).ends(0 if kind else 1)

    owner.ends(0 if kind else 1).until(r"got .*tensor\(1\)")
    assert (owner.folder / "made").exists() == bool(kind)
    assert kind or owner.until("train.py:10: .*posix.mkdir.*ticket -owner")


@pytest.mark.long
def test_status_counts_updates_and_stop_reaches_the_script(tmp_path):
    body = """
        import signal
        model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 2))
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        for _ in range(7):
            for _ in range(2):
                model(torch.ones(2)).sum().backward()
            optimizer.step()
            dist.barrier()

        def save(*_):
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            dist.barrier()
            print("saved")
            sys.exit()

        signal.signal(signal.SIGTERM, save)
        print(f"rank {rank} is process {os.getpid()}")
        time.sleep(999)
    """
    address = f"127.0.0.1:{free_port()}"
    run = ringrun(tmp_path, f"-n 2 -grace 1m -recover -port {address.split(':')[1]}", write_script(tmp_path, body))
    pids = [run.pid_of(rank) for rank in range(2)]

    status = ringrun(tmp_path, f"status -json {address}").ends().output
    assert set(re.findall(r'"steps?": ?(\d+)', status)) == {"7"} and all(str(pid) in status for pid in pids), status
    ringrun(tmp_path, f"stop {address}").ends()
    assert run.ends(1).output.count("saved") == 2 and "unfinished" in run.output and "restart" not in run.output


@pytest.mark.parametrize(
    "options, start, error",
    [
        ("-checkpoint saved", 'dist.init_process_group("gloo")', "-checkpoint does not apply"),
        ("", 'dist.init_process_group("gloo", rank=0, world_size=4)', "train.py:2: .*ringrun -n 4"),
        ("", 'dist.init_process_group("gloo", rank=0, world_size=2)', "two have rank 0"),
        ("", 'os.environ["RANK"] == "0" and dist.init_process_group("gloo")', "rank 1 has ended"),
    ],
)
def test_what_cannot_start(tmp_path, options, start, error):
    ringrun(tmp_path, f"-n 2 {options}", write_script(tmp_path, "", start)).ends(1).until(error)


def test_nccl_stays_where_it_is_available(tmp_path):
    """There is no GPU, so torch is told that it has one, and then fails to make the backend that it was asked for."""
    start = 'torch.cuda.is_available = dist.is_nccl_available = lambda: True\ndist.init_process_group("nccl")'
    ringrun(tmp_path, "-n 1", write_script(tmp_path, "", start)).ends(1).until(
        "have NCCL built in|Error: .*(?i:nccl).*(GPU|CUDA)"
    )


@pytest.mark.parametrize("option", ["", "-recover --max-restarts 0"])
def test_the_rank_that_fails_first_is_blamed_even_if_it_exits_last(tmp_path, option):
    body = """
        class SlowToFree:
            def __del__(self, sleep=time.sleep):
                sleep(999)
        if rank == 1:
            slow = SlowToFree()
            raise ValueError("a bad sample")
        dist.barrier()
    """
    run = ringrun(tmp_path, f"-n 2 {option}", write_script(tmp_path, body)).ends(1)
    run.until("ringrun: rank 1 has ended, .*so all ranks end")
    assert ("rank 1 cannot be recovered: the script has ended with an error" in run.output) == bool(option)
