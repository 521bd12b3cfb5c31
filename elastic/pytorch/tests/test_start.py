"""What holds when a script has joined the run, and scripts that must not begin to train."""

import json
import os
import shutil
import socket
import subprocess
import sys

import pytest
from harness import HANG_TIME, TESTS, assert_refused, assert_same, launcher

long = pytest.mark.long

CULPRIT = "for x, y in replica.batches(loader, epochs=4):  # culprit"

TORCHRUN = """RANK WORLD_SIZE LOCAL_RANK LOCAL_WORLD_SIZE GROUP_RANK GROUP_WORLD_SIZE ROLE_NAME ROLE_RANK ROLE_WORLD_SIZE
MASTER_ADDR MASTER_PORT TORCHELASTIC_RUN_ID TORCHELASTIC_RESTART_COUNT TORCHELASTIC_MAX_RESTARTS""".split()


@pytest.mark.cold
def test_the_workers_begin_alike(usual):
    train = usual(
        before="""
            import json
            nn.init.constant_(model[0].bias, os.getpid())
            open("started" + os.environ["RANK"], "w").close()
            while not (os.path.exists("started0") and os.path.exists("started1")):
                time.sleep(0.01)
        """,
        setup="""
            batches = replica.batches(loader, epochs=1)
            facts = {"bias": model[0].bias.tolist(), "hash": hash("cat"), "names": list(os.environ)}
            with open("rank" + os.environ["RANK"], "w") as file:
                json.dump(facts, file)
        """,
        batches="for x, y in batches:",
    )
    outcome = train.run()
    assert outcome.status == 0, outcome.output

    first, second = (json.loads((train.work / f"rank{rank}").read_text()) for rank in (0, 1))
    assert set(TORCHRUN) <= set(first.pop("names")) & set(second.pop("names"))
    assert first == second


def test_data_that_differ(usual):
    train = usual(
        before="data, _ = torch.utils.data.random_split(data, [80, 20], torch.Generator().manual_seed(os.getpid()))",
        batches=CULPRIT,
    )
    assert_refused(train, train.run(), "random_split")


AUGMENTED = """
    import numpy
    class Augmented(TensorDataset):
        own = random.Random()
        def __getitem__(self, index):
            return X[index] + 0.1 * ({}), Y[index]
    data = Augmented(X, Y)
"""


def test_augmentation_from_a_generator_of_the_data_set_is_allowed(usual):
    outcome = usual(before=AUGMENTED.format("self.own.random()")).run()
    assert outcome.status == 0 and outcome.result and "data differ" not in outcome.output, outcome.output


@pytest.mark.parametrize(
    "imports, loop", [("", "while True:"), ("import ringrun", "for _ in range(200):")], ids=["endless", "at its end"]
)
@pytest.mark.cold
def test_a_script_that_never_joins_fails(script, imports, loop):
    train = script(f"""
        import torch
        {imports}
        weight = torch.ones(1, requires_grad=True)
        {loop}
            weight.sum().backward()  # culprit
    """)
    assert_refused(train, train.run(), "ringrun.Replica")


def test_a_script_may_train_by_itself_before_its_replica(usual):
    train = usual(before="for _ in range(200):\n    model(X).sum().backward()\nmodel.zero_grad()")
    want = train.one_process()
    assert_same(train.run(), want)


def test_a_script_may_try_its_model_before_its_process_group(script):
    train = script("""
        import torch
        torch.ones(1, requires_grad=True).sum().backward()
        torch.distributed.init_process_group("gloo")
        for _ in range(200):
            torch.ones(1, requires_grad=True).sum().backward()
    """)
    outcome = train.run()
    assert outcome.status == 0, outcome.output


@pytest.mark.parametrize(
    "line, peers", [("ringrun.join(model, optimizer)", 1), ("from ringrun import Ring", 2), ("ringrun.Sampler", 0)]
)
def test_a_script_for_join_is_led_to_the_guide(usual, line, peers):
    train = usual(replica=f"{line}  # culprit")
    outcome = train.run(peers=peers)
    assert_refused(train, outcome, "docs/upgrading.md#converting-a-script-from-join")
    assert "starts again" not in outcome.output and "Traceback" not in outcome.output, outcome.output


@pytest.mark.parametrize(
    "variables",
    [
        {"OMPI_COMM_WORLD_SIZE": "2", "OMPI_COMM_WORLD_RANK": "1"},
        {"PMI_SIZE": "2", "PMI_RANK": "0"},
        {"SLURM_NTASKS": "2", "SLURM_PROCID": "0", "SLURM_STEP_ID": "0"},
    ],
)
def test_another_launcher_without_ringrun(usual, variables):
    train = usual(batches=CULPRIT)
    train.env.update(variables, PATH=str(train.folder))
    assert_refused(train, train.run(peers=0), "no ringrun in PATH")


@long
@pytest.mark.skipif(not shutil.which("mpirun"), reason="needs Open MPI")
def test_mpirun(usual):
    train = usual(backward="if replica.backward(loss, sums=1):", last='print("parts:", replica.sums)')
    env = {**os.environ, "RINGRUN_EXE": launcher(), "RINGRUN_SECRET": os.urandom(16).hex(), "PYTHONPATH": str(TESTS.parent)}
    with socket.create_server(("127.0.0.1", 0)) as free:
        env.update(MASTER_ADDR="127.0.0.1", MASTER_PORT=str(free.getsockname()[1]))
    command = ["mpirun", "--allow-run-as-root", "--oversubscribe", "-n", "2", sys.executable, train.path]
    done = subprocess.run(command, cwd=train.work, env=env, capture_output=True, text=True, timeout=HANG_TIME)
    assert done.returncode == 0 and "parts: 2" in done.stdout, done.stderr


@long
def test_package(usual):
    train = usual()
    want = train.one_process()
    (train.work / "project").mkdir()
    (train.work / "project" / "__init__.py").touch()
    shutil.copy(train.path, train.work / "project" / "__main__.py")
    assert_same(train.run(program=["-m", "project"], fault="kill 9"), want)
