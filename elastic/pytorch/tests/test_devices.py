"""Training on an accelerator, against plain torch on the same one. TEST_DEVICE names its kind, such as cuda.

The default is the simulated one in on_device/simulated.
"""

import json
import os
import re
import sys
from pathlib import Path

import preloaded
import pytest
import torch
from harness import TESTS, assert_same, distance
from launching import Launch, ringrun, write_script
from test_elastic import LIBRARIES

KIND = os.environ.get("TEST_DEVICE", "simulated")
SCRIPTS = TESTS / "on_device"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
ENV = {"TEST_DEVICE": KIND, "TEST_TOOLS": os.environ.get("TEST_TOOLS", str(CACHE / "ringrun-ci")), "DTYPE": "float32"}
SEARCH_PATH = f"{SCRIPTS}:{TESTS}:{TESTS.parent}"
LIKE_APPLE = "float64 pinned_memory"

long = pytest.mark.long
simulated = pytest.mark.skipif(KIND != "simulated", reason="needs the simulated device")
pytestmark = pytest.mark.skipif(not hasattr(torch, "accelerator"), reason="needs torch 2")

# These replace parts of the script in usual.py.
ON_DEVICE = {
    "imports": """
        import copy, math, os, sys, torch, chosen, ringrun
        import torch.nn.functional as F
        from torch import nn
        from torch.utils.data import DataLoader, TensorDataset
        device = ringrun.device()
        extra = {}
    """,
    "model": "model = nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 3)).to(device)",
    "replica": "replica = ringrun.Replica(model, optimizer, extra=extra)",
    "loss": "loss = F.cross_entropy(model(x.to(device)), y.to(device))",
    "update": "replica.step(max_grad_norm=1)",
    "save": """
        result = {name: torch.as_tensor(value).cpu() for name, value in {**model.state_dict(), **extra}.items()}
        replica.save(lambda: torch.save(result, "result.pt"))
    """,
}

# The average is created in the loop, so a newcomer has no tensor in its place.
AVERAGE = 'extra["mean"] = 0.9 * extra.get("mean", 0) + model[0].weight.detach()'

# One sample overflows, and so only one peer's gradient.
SCALER = "scaler = torch.amp.GradScaler(device.type, init_scale=256, growth_interval=3)"
OVERFLOWING = """
    scores = model(x.to(device))
    factors = torch.where(x[:, 0] == X[0, 0], 1e38, 1.0).to(device)
    scores = scores + (scores - scores.detach()) * factors[:, None] * factors[:, None]
    loss = F.cross_entropy(scores, y.to(device))
"""
SCALED = {
    "before": SCALER,
    "loss": OVERFLOWING,
    "replica": "replica = ringrun.Replica(model, optimizer, extra=extra, scaler=scaler)",
    "last": 'extra["losses"] = extra.get("losses", 0) + loss.item()',
    "after": "extra.update(scaler.state_dict())",
}
TRANSFORMER = {
    "model": """
        layer = nn.TransformerEncoderLayer(8, 2, 16, dropout=0, batch_first=True, activation="gelu")
        model = nn.Sequential(nn.Unflatten(1, (3, 2)), nn.Linear(2, 8), layer, nn.Flatten(), nn.Linear(24, 3)).to(device)
    """,
    "optimizer": "optimizer = torch.optim.AdamW(model.parameters(), eps=1e-3, fused=True)",
    "loss": "with torch.autocast(device.type, torch.float16):" + OVERFLOWING,
}


def batches(options):
    return {"batches": f"for x, y in replica.batches(loader, epochs=4, {options}):"}


HABITS = {
    "accumulation": {**batches("micro_batch_size=3"), "last": AVERAGE},
    "a hook and a thaw": {
        "before": "model[0].requires_grad_(False)\nmodel[2].weight.register_hook(lambda g: g.clamp(-0.02, 0.02))",
        "last": f"{AVERAGE}\nif replica.ends_epoch: model.requires_grad_(True)",
    },
    "moved later": {
        "model": "model = nn.Sequential(nn.Linear(6, 3))\nmodel.register_buffer('mask', torch.ones(2, 2))",
        "setup": "model.to(replica.device)",
        "last": AVERAGE,
    },
    "batch norm": {
        "model": "model = nn.Sequential(nn.Linear(6, 8), nn.BatchNorm1d(8), nn.Tanh(), nn.Linear(8, 3)).to(device)"
    },
    "scaler": SCALED,
    "transformer": {**SCALED, **TRANSFORMER},
}


@pytest.fixture
def on_device(usual):
    def write(lacks="", **changes):
        train = usual(**{**ON_DEVICE, **changes})
        train.env.update(ENV, SIMULATED_LACKS=lacks)
        train.search_path = [SCRIPTS, TESTS]
        return train

    return write


def plain(train):
    """Is Script.one_process in a new process, since a fork cannot use a device."""
    train.env["PLAIN"] = "1"
    outcome = train.run(peers=0)
    del train.env["PLAIN"]
    assert outcome.status == 0, outcome.output
    return outcome


def figures(output, name):
    found = list(map(float, re.findall(rf"{name} ([\d.]+)", output)))
    assert found, output
    return found


def assert_own_devices(output, workers):
    reports = re.findall(r"slot (\d+) of (\d+) uses (\S+)", output)
    assert len(reports) >= workers, output
    assert all(device == f"{KIND}:{int(slot) % int(count)}" for slot, count, device in reports), reports


def test_only_one_module_names_cuda():
    sources = (TESTS.parent / "ringrun").rglob("*.py")
    assert [file.name for file in sources if re.search(r'torch\.cuda|"cuda|CUDA_', file.read_text())] == ["devices.py"]


@pytest.mark.parametrize("lacks", ["", pytest.param(LIKE_APPLE, marks=long)])
def test_copies_and_their_waits(tmp_path, lacks):
    variables = {**ENV, "PYTHONPATH": SEARCH_PATH, "SIMULATED_LACKS": lacks}
    run = Launch(tmp_path, preloaded.python(), SCRIPTS / "copies.py", **variables).ends()
    assert ("noticed without" in run.output) == (KIND == "simulated" and not lacks)


@pytest.mark.parametrize(
    "habit, fault, lacks",
    [
        *((habit, "kill 9", "") for habit in HABITS),
        *((habit, "kill 9", LIKE_APPLE) for habit in ("accumulation", "batch norm")),
        ("transformer", "crash 11", ""),
    ],
)
def test_the_model_is_that_of_one_process(on_device, habit, fault, lacks):
    setup = HABITS[habit].get("setup", "") + "\nchosen.report(model)"
    train = on_device(lacks, **{**HABITS[habit], "setup": setup})
    want = plain(train).result
    outcome = train.survive(fault)
    assert_same(outcome, want, 2e-3 if habit == "transformer" else 1e-5)
    assert not re.search("cannot be restored|whole batch", outcome.output), outcome.output
    assert_own_devices(outcome.output, 3)


@pytest.mark.parametrize("options", ["-codec int8", "-codec topk:0.5", "-local 2"])
def test_overflows_leave_no_trace(on_device, options):
    wide = "model = nn.Sequential(nn.Linear(6, 300), nn.Tanh(), nn.Linear(300, 300), nn.Linear(300, 3)).to(device)"
    score = "extra['right'] = (model(X.to(device)).argmax(1).cpu() == Y).sum()\nextra['scale'] = scaler.get_scale()"
    changes = {"model": wide, "optimizer": "optimizer = torch.optim.SGD(model.parameters(), 0.1)", "after": score}
    train = on_device(**{**SCALED, **changes, "last": "", "before": SCALER.replace("256", "2**24")})
    outcome = train.run(options=f"-transport tcp {options}")
    assert outcome.status == 0 and outcome.result["right"] > 80 and outcome.result["scale"] >= 2**20, outcome.output


def test_peers_draw_different_noise_but_the_same_in_an_update(on_device):
    draw = "torch.rand((), device=device).item()"
    outcome = on_device(first=f"own = {draw}", last=f"print('own', own, 'common', {draw})").run(options="-shares even")
    assert len(set(figures(outcome.output, "own"))) == 2 * 28
    assert len(set(figures(outcome.output, "common"))) == 28


@pytest.mark.parametrize("habit", ["accumulation", "a hook and a thaw"])
def test_a_cpu_trains_beside_a_device(on_device, habit):
    imports = ON_DEVICE["imports"].replace("device()", "device() if os.environ.get('LOCAL_RANK') == '1' else 'cpu'")
    train = on_device(LIKE_APPLE, **{**HABITS[habit], "imports": imports})
    assert_same(train.run(), plain(train).result, 1e-5)


def test_a_shared_device_is_noted(on_device):
    train = on_device(imports=ON_DEVICE["imports"].replace("ringrun.device()", "chosen.KIND"), setup="chosen.report(model)")
    output = train.run().output
    assert output.count("to ringrun.device()") == ("of 1 uses" not in output)


PRIVATE = {**batches("set='north', epsilon=50, clip=1"), "update": "replica.step()"}


def test_private_training(on_device):
    score = "extra['right'] = (model(X.to(device)).argmax(1).cpu() == Y).sum()"
    outcome = on_device(LIKE_APPLE, **PRIVATE, after=score).run(options="-budgets budgets -secure off")
    assert outcome.status == 0 and outcome.result["right"] > 60, outcome.output


@long
def test_a_fault_takes_little_memory(on_device):
    train = on_device(
        **batches("micro_batch_size=4"),
        model="model = nn.Sequential(nn.Linear(6, 256), *(nn.Linear(256, 256) for _ in range(8))).to(device)",
        optimizer="optimizer = torch.optim.Adam(model.parameters(), eps=1e-3, fused=True)",
        first="print('peak', chosen.peak_bytes() / sum(p.nbytes for p in model.parameters()))",
    )
    alone = plain(train)
    outcome = train.survive("kill 9", options="-transport tcp -checkpoint saved -checkpoint-every 5")
    assert_same(outcome, alone.result, 1e-4)

    peaks = [max(figures(each.output, "peak")) for each in (alone, outcome)]
    print("peak", *peaks)
    assert peaks[1] <= peaks[0] + 1


@long
@simulated
@pytest.mark.parametrize("loop", ["lightning", "ddp", "horovod", "replica"])
def test_resnet(tmp_path, loop):
    options = "-n 2 -silence 60s -shares even" + " -elastic" * (loop == "lightning")
    command = [preloaded.python(*LIBRARIES), SCRIPTS / "resnet.py", loop]
    output = ringrun(tmp_path, options, *command, **ENV, PYTHONPATH=SEARCH_PATH).ends().output
    print(output)

    # One process needs the weights, their gradients and Adam's two moments. DDP adds its own buckets.
    least = 5 if loop == "ddp" else 4
    assert max(figures(output, "stalls")) <= 8
    assert max(figures(output, "peak")) <= least + 1


@long
@pytest.mark.parametrize("framework", ["trainer", "lightning"])
@pytest.mark.parametrize("precision, lacks", [("fp16", ""), ("fp32", LIKE_APPLE)])
def test_elastic(tmp_path, framework, precision, lacks):
    command = [preloaded.python(*LIBRARIES), SCRIPTS / "frameworks.py", framework, precision]
    variables = {**ENV, "PYTHONPATH": f"{TESTS / 'trainers'}:{SEARCH_PATH}", "SIMULATED_LACKS": lacks}
    alone = Launch(tmp_path / "alone", *command, **variables).ends()

    variables.update(PEERS="2", FAULTS="7:1:backward 15:0:backward")
    run = ringrun(tmp_path / "run", "-n 2 -elastic -silence 60s", *command, **variables).ends()
    got, want = (torch.load(each.folder / "result.pt") for each in (run, alone))
    assert distance(got, want) <= (1e-3 if precision == "fp16" else 1e-5), run.output
    assert "diverged" not in run.output
    assert_own_devices(run.output, 4)


def test_ddp_with_a_device_id_and_a_codec(tmp_path):
    body = """
        device = torch.device(chosen.KIND, int(os.environ["LOCAL_RANK"]) % torch.accelerator.device_count())
        dist.init_process_group("gloo", device_id=device)
        dist.new_group([0])
        dist.barrier()
        torch.manual_seed(0)
        model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(100_000, 1).to(device))
        for rows in torch.randn(5, 2, 100_000):
            model.zero_grad()
            model(rows[dist.get_rank()].to(device)).backward()
        assert 1e-4 < (model.module.weight.grad.cpu() - rows.mean(0)).abs().max() < 0.3
    """
    script = write_script(tmp_path, body, "import chosen")
    ringrun(tmp_path, "-n 2 -transport tcp -codec int8", script, **ENV, PYTHONPATH=SEARCH_PATH).ends()


def test_a_backend_that_bypasses_ringrun(tmp_path):
    """Gloo under another name stands for NCCL."""
    start = 'dist.Backend.register_backend("vendor", dist.ProcessGroupGloo, devices=["cpu"])'
    body = """
        dist.init_process_group("vendor")
        optimizers = [torch.optim.SGD([torch.zeros(1)], 1) for _ in range(2)]
        for optimizer in optimizers * 7:
            optimizer.step()
        dist.barrier()
        print("trained")
        while not os.path.exists("seen"):
            time.sleep(0.01)
    """
    script = write_script(tmp_path, body, start)
    ringrun(tmp_path, "-n 2 -codec int8 -tls always", script).ends(1).until("-codec and -tls would have no effect")

    run = ringrun(tmp_path, "-n 2 -codec int8", script)
    run.until("-codec will have no effect")
    run.until("trained")
    status = ringrun(tmp_path, "status -json").ends().output
    (tmp_path / "seen").touch()
    assert run.ends().output.count("bypass ringrun") == 1
    assert re.search(r'"steps": ?7\b', status), status


def test_nccl_on_only_one_rank(tmp_path):
    start = 'torch.cuda.is_available = dist.is_nccl_available = lambda: os.environ["RANK"] == "0"'
    body = 'dist.init_process_group("nccl")\nones = torch.ones(1)\ndist.all_reduce(ones)\nassert ones == 2'
    ringrun(tmp_path, "-n 2", write_script(tmp_path, body, start)).ends().until("not available on every rank")


@long
def test_the_doctor(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("import chosen")
    run = ringrun(
        tmp_path, "doctor -json -devices -python", sys.executable, **ENV, PYTHONPATH=f"{tmp_path}:{SCRIPTS}"
    ).ends()
    findings = {each["check"]: each for each in json.loads(run.output[run.output.index("{") :])["findings"]}
    assert findings["copies"]["status"] == findings["training"]["status"] == "ok"
    assert "GB/s" in findings["copies"]["found"] and f"{KIND}:0" in findings["training"]["found"]
