"""What holds when join returns, and scripts that must not begin to train."""

import json
import os
import shutil
import socket
import subprocess
import sys

import pytest
from harness import HANG_TIME, TESTS, assert_refused, assert_same, launcher

long = pytest.mark.long

TORCHRUN = """RANK WORLD_SIZE LOCAL_RANK LOCAL_WORLD_SIZE GROUP_RANK GROUP_WORLD_SIZE ROLE_NAME ROLE_RANK ROLE_WORLD_SIZE
MASTER_ADDR MASTER_PORT TORCHELASTIC_RUN_ID TORCHELASTIC_RESTART_COUNT TORCHELASTIC_MAX_RESTARTS""".split()


@pytest.mark.cold
def test_join_returns_with_the_run(usual):
    train = usual(
        before="""
            import json
            nn.init.constant_(model[0].bias, os.getpid())
            open("started" + os.environ["RANK"], "w").close()
            while not (os.path.exists("started0") and os.path.exists("started1")):
                time.sleep(0.01)
        """,
        setup="""
            facts = {"size": ring.size, "bias": model[0].bias.tolist(), "hash": hash("cat"), "names": list(os.environ)}
            with open(f"rank{ring.rank}", "w") as file:
                json.dump(facts, file)
        """,
    )
    outcome = train.run()
    assert outcome.status == 0, outcome.output

    first, second = (json.loads((train.work / f"rank{rank}").read_text()) for rank in (0, 1))
    assert set(TORCHRUN) <= set(first.pop("names")) & set(second.pop("names"))
    assert first == second and first["size"] == 2


def test_a_replacement_does_not_open_the_log(usual):
    train = usual(setup='if ring.rank == 0: print("opened", file=open("log", "a"), flush=True)')
    want = train.one_process()
    assert_same(train.survive("kill 9"), want)
    assert (train.work / "log").read_text() == "opened\n"


def test_a_process_group_finds_its_address(usual):
    train = usual(before='torch.distributed.init_process_group("gloo"); torch.distributed.barrier()')
    train.env["GLOO_SOCKET_IFNAME"] = "lo0" if sys.platform == "darwin" else "lo"
    outcome = train.run()
    assert outcome.status == 0 and outcome.result, outcome.output


def test_data_that_differ(usual):
    train = usual(
        before="data, _ = torch.utils.data.random_split(data, [80, 20], torch.Generator().manual_seed(os.getpid()))",
        loader="loader = ring.loader(DataLoader(data, batch_size=16))  # culprit",
    )
    assert_refused(train, train.run(), "random_split")


def test_tensors_that_differ(usual):
    train = usual(
        before='Y = (Y + int(os.environ["RANK"])) % 3',
        loader="batches = ring.sampler(100, 16)  # culprit",
        batches="for rows in batches:",
        first="x, y = X[rows], Y[rows]",
    )
    assert_refused(train, train.run(), "in Y")


AUGMENTED = """
    import numpy
    class Augmented(TensorDataset):
        own = random.Random()
        def __getitem__(self, index):
            return X[index] + 0.1 * ({}), Y[index]
    data = Augmented(X, Y)
"""


@pytest.mark.parametrize("noise", ["torch.randn(6) + random.random() + numpy.random.rand()", "self.own.random()"])
def test_augmentation_is_allowed(usual, noise):
    outcome = usual(before=AUGMENTED.format(noise)).run()
    assert outcome.status == 0 and outcome.result and "differ" not in outcome.output, outcome.output


@pytest.mark.parametrize("imports", ["", "import ringrun"])
@pytest.mark.cold
def test_never_joins(script, imports):
    train = script(f"""
        import torch
        {imports}
        weight = torch.ones(1, requires_grad=True)
        while True:
            weight.sum().backward()  # culprit
    """)
    assert_refused(train, train.run(), "ringrun.join(model, optimizer)")


def test_joins_and_keeps_its_own_loader(usual):
    train = usual(loader="loader = DataLoader(data, batch_size=16)", update="loss.backward()\noptimizer.step()  # culprit")
    assert_refused(train, train.run(), "ring.loader")


@pytest.mark.parametrize(
    "variables",
    [
        {"OMPI_COMM_WORLD_SIZE": "2", "OMPI_COMM_WORLD_RANK": "1"},
        {"PMI_SIZE": "2", "PMI_RANK": "0"},
        {"SLURM_NTASKS": "2", "SLURM_PROCID": "0", "SLURM_STEP_ID": "0"},
    ],
)
def test_another_launcher_without_ringrun(usual, variables):
    train = usual(join="ring = ringrun.join(model, optimizer)  # culprit")
    train.env.update(variables, PATH=str(train.folder))
    assert_refused(train, train.run(peers=0), "no ringrun in PATH")


@long
@pytest.mark.skipif(not shutil.which("mpirun"), reason="needs Open MPI")
def test_mpirun(usual):
    train = usual(after='print("peers:", ring.size)')
    env = {**os.environ, "RINGRUN_EXE": launcher(), "RINGRUN_SECRET": os.urandom(16).hex(), "PYTHONPATH": str(TESTS.parent)}
    with socket.create_server(("127.0.0.1", 0)) as free:
        env.update(MASTER_ADDR="127.0.0.1", MASTER_PORT=str(free.getsockname()[1]))
    command = ["mpirun", "--allow-run-as-root", "--oversubscribe", "-n", "2", sys.executable, train.path]
    done = subprocess.run(command, cwd=train.work, env=env, capture_output=True, text=True, timeout=HANG_TIME)
    assert done.stdout.count("peers: 2") == 2, done.stderr


@long
def test_package(usual):
    train = usual()
    want = train.one_process()
    (train.work / "project").mkdir()
    (train.work / "project" / "__init__.py").touch()
    shutil.copy(train.path, train.work / "project" / "__main__.py")
    assert_same(train.run(program=["-m", "project"], fault="kill 9"), want)
