"""The scripts of a host keep one model, with the bits of torch's own optimizers, or one line says why they do not."""

import os
import re
import signal

import pytest
import torch
from harness import TESTS, assert_same, wait_for

from ringrun.core import huge, pages
from ringrun.core.hosting.store import Store

pytestmark = pytest.mark.skipif(os.uname().sysname != "Linux" or os.uname().machine != "x86_64", reason="not shared here")

ALWAYS = "-host-model always -on-divergence stop"
STEPS = 28
long = pytest.mark.long

PARTS = {
    "model": "model = nn.Sequential(nn.Linear(6, 64), nn.Tanh(), nn.Linear(64, 67), nn.Tanh(), nn.Linear(67, 3))",
    "optimizer": "optimizer = torch.optim.AdamW(model.parameters(), lr=0.01)",
    "before": "if 'RANK' in os.environ: import hosting",
}


def shared_updates(outcome):
    return max(map(int, re.findall(r"(\d+) shared updates", outcome.output)))


def steps_with_copies(outcome):
    return set(re.findall(r"copied in step (\d+)", outcome.output))


def reasons(outcome):
    return re.findall(r"a model of its own, because (.*)", outcome.output)


@pytest.mark.parametrize("dtype", ["float32", "float64"])
@pytest.mark.versions
def test_bits_of_torch(usual, dtype):
    fused = "fused=True" if torch.__version__ >= "2.4" else "foreach=True"
    changes = {
        "model": """
            widths = [6, 64, 67, 64, 61, 64, 64]
            model = nn.Sequential(*map(nn.Linear, widths, widths[1:]), nn.Linear(64, 3))
        """,
        "optimizer": f"""
            groups = [{{"params": model[0].parameters(), "weight_decay": 0}}, {{"params": model[5:].parameters()}}]
            optimizer = [
                torch.optim.AdamW(groups, lr=0.001),
                torch.optim.Adam(model[1].parameters(), amsgrad=True, weight_decay=0.1),
                torch.optim.Adam(model[2].parameters(), {fused}),
                torch.optim.SGD(model[3].parameters(), lr=0.01, momentum=0.9, nesterov=True),
                torch.optim.SGD(model[4].parameters(), lr=0.01),
            ]
            schedule = torch.optim.lr_scheduler.ExponentialLR(optimizer[0], 0.99)
        """,
        # A layer is used only now and then, and the loss divides by a count that differs from batch to batch.
        "loss": """
            hidden = model[:5](x)
            loss = F.cross_entropy(model[6](model[5](hidden) if replica.steps % 3 == 2 else hidden), y, ignore_index=0)
        """,
        "update": """
            replica.step()
            schedule.step()
        """,
        "replica": "replica = ringrun.Replica(model, optimizer, schedule=schedule)",
    }
    train = usual(**{**PARTS, **changes})
    train.env["DTYPE"] = dtype
    want = train.one_process()

    outcome = train.run(options=ALWAYS)
    assert_same(outcome, want, 1e-3 if dtype == "float32" else 1e-6)
    assert shared_updates(outcome) == 6 * STEPS and not reasons(outcome), outcome.output


@pytest.mark.parametrize("peers", [3, 2])
def test_killed_in_a_block(usual, peers):
    train = usual(**PARTS)
    want = train.one_process()
    train.env["STRIKE"] = "kill 10"

    outcome = train.run(peers=peers, options=f"{ALWAYS} -restart never")
    assert_same(outcome, want)
    assert "struck" in outcome.output and shared_updates(outcome) == (STEPS if peers == 3 else 10), outcome.output


@long
def test_stopped_in_a_block(usual):
    train = usual(**PARTS, last="print('updated', replica.steps, flush=True)")
    want = train.one_process()
    train.env["STRIKE"] = "stop 10"

    process = train.start(options=ALWAYS)
    victim = next(int(line.split()[-1]) for line in process.stdout if "struck" in line)
    wait_for(process, "updated 10")
    os.kill(victim, signal.SIGCONT)
    assert_same(train.finish(process), want)


@pytest.mark.parametrize("options", ["-codec zstd", "-H 127.0.0.1:2,127.0.0.2:2"])
def test_means_from_an_all_reduce(usual, options):
    train = usual(**PARTS, loss="loss = F.cross_entropy(model(x), y, ignore_index=0)")
    want = train.one_process()

    outcome = train.run(peers=4, options=f"{ALWAYS} {options}")
    assert_same(outcome, want)
    assert shared_updates(outcome) == STEPS, outcome.output


HOSTED = (TESTS / "replicas" / "hosted.py").read_text()


def tolerance_of(types):
    """Peers add the gradients of micro-batches in 32 bits. hosting.py checks the updates bit for bit."""
    return 0.02 if "bfloat16" in types else 1e-9


@pytest.mark.parametrize(
    "types",
    [
        pytest.param("bfloat16 float32", marks=pytest.mark.versions),
        "bfloat16 bfloat16",
        "float64 float64",
    ],
)
def test_replica_shares_with_clipping_and_accumulation(script, types):
    train = script(HOSTED)
    want = train.one_process(*types.split())

    outcome = train.run(*types.split(), options=f"{ALWAYS} -checkpoint saved -checkpoint-every 2")
    assert_same(outcome, want, tolerance_of(types))
    assert shared_updates(outcome) == 2 * STEPS and not reasons(outcome), outcome.output


@pytest.mark.parametrize("types", ["float64 float64", "bfloat16 float32"])
@pytest.mark.parametrize("peers, strike, fault", [(3, "kill 10", ""), (2, "kill 10", ""), (2, "none -1", "lose 20")])
def test_replica_outlives_its_team(script, types, peers, strike, fault):
    train = script(HOSTED)
    want = train.one_process(*types.split())
    train.env["STRIKE"] = strike
    options = f"{ALWAYS} -restart never -checkpoint saved"

    outcome = train.run(*types.split(), peers=peers, options=options, fault=fault)
    assert_same(outcome, want, tolerance_of(types))
    assert "SIGKILL" in outcome.output and not reasons(outcome), outcome.output
    assert_same(train.run(*types.split(), peers=1, options=options), outcome.result, 0)


@pytest.mark.skipif(torch.__version__ < "2.4", reason="fused Adam is not computed here")
@pytest.mark.parametrize("peers", [3, 2])
def test_killed_in_the_fused_kernel(script, peers):
    """hosting.py compares every update with torch's, also the one that the survivors finish."""
    text = HOSTED.replace("lr=0.003", "lr=0.003, fused=True").replace("67", "64")
    train = script(text)
    want = train.one_process("float32", "float32")
    train.env["STRIKE"] = "kill 10"

    outcome = train.run("float32", "float32", peers=peers, options=f"{ALWAYS} -restart never")
    assert_same(outcome, want, 1e-3)
    assert "struck in torch" in outcome.output and not reasons(outcome), outcome.output


@pytest.mark.parametrize(
    "types, peers",
    [
        ("float64 float64", 2),
        ("float64 float64", 3),
        ("bfloat16 float32", 2),
    ],
)
def test_a_replacement_maps_the_model(script, types, peers):
    """The replacement outlives the peers from which it has borrowed, and finishes the run."""
    train = script(HOSTED)
    want = train.one_process(*types.split())

    outcome = train.run(*types.split(), peers=peers, options=f"{ALWAYS} -log info", fault="kill 4")
    assert_same(outcome, want, tolerance_of(types))
    assert "mapped the state of this host" in outcome.output, outcome.output
    if torch.__version__ >= "2.1" and peers == 2:  # an earlier optimizer copies the state that it loads
        assert steps_with_copies(outcome) == {"1"}, outcome.output


def test_a_replacement_gets_the_state_beside_the_model(script):
    """Frozen weights, the statistics of batch norm and a declared average are not in the host's file."""
    text = HOSTED.replace("nn.Linear(6, 64),", "nn.Linear(6, 64).requires_grad_(False), nn.BatchNorm1d(64),")
    text = text.replace("replica = ", "average = torch.optim.swa_utils.AveragedModel(head)\nreplica = ")
    text = text.replace("schedule=schedule", "schedule=schedule, average=average")
    text = text.replace("schedule.step()", "schedule.step(); average.update_parameters(head)")
    train = script(text.replace("model.state_dict()", "average.state_dict()"))
    want = train.run("float64", "float64", peers=0).result  # batch norm needs the same micro-batches

    outcome = train.run("float64", "float64", options=f"{ALWAYS} -log info", fault="kill 4")
    assert_same(outcome, want)
    assert "mapped the state of this host" in outcome.output, outcome.output


def test_a_write_to_a_huge_page_copies_only_a_small_one():
    with pages.memory_file() as file:
        file.truncate(2 * huge.BYTES)
        huge.allocate(file, 0, 2 * huge.BYTES)
        shared, private = (huge.map_file(file, 2 * huge.BYTES) for _ in range(2))
        pages.map_over(pages.address_of(private), len(private), file, 0, private=True)
    watch = pages.Watch(pages.address_of(private), len(private))
    assert private[0] == 0 and not watch.is_written(pages.count_faults())

    private[0] = 1
    shared[pages.PAGE] = 2
    assert (shared[0], private[pages.PAGE]) == (0, 2) and watch.is_written(pages.count_faults())

    watch.write_back(pages.address_of(shared))
    assert shared[:] == private[:]


def test_a_store_knows_who_else_maps_it():
    with pages.memory_file() as file:
        file.truncate(pages.PAGE)
        first, second, suspended = (Store(f"/proc/self/fd/{file.fileno()}", 0) for _ in range(3))
    first.enlist(7)
    second.enlist(7)
    assert not first.has_only_team()
    for team in (6, 8):
        suspended.enlist(team)
        assert not first.has_only_team()

    suspended.file.close()
    assert not first.has_only_team()
    del suspended
    assert first.has_only_team() and not first.is_deserted()

    second.file.close()
    del second
    assert first.is_deserted()


def test_a_survivor_waits_for_the_lock_of_a_dying_script(monkeypatch):
    with pages.memory_file() as file:
        file.truncate(pages.PAGE)
        survivor, *dying = (Store(f"/proc/self/fd/{file.fileno()}", 0) for _ in range(2))
    assert not survivor.becomes_deserted()

    monkeypatch.setattr("ringrun.core.hosting.store.EXIT_TIME", 60)
    monkeypatch.setattr("time.sleep", lambda _: dying and dying.pop().file.close())
    assert survivor.becomes_deserted()


def test_a_wrapper_of_the_step_sees_clipped_gradients(script):
    wrapper = """
def step(plain=optimizers[1].step):
    with torch.no_grad():
        head[2].bias -= 0.1 * head[2].bias.grad
    plain()

optimizers[1].step = step
replica = """
    train = script(HOSTED.replace("replica = ", wrapper).replace("import hosting", "pass"))
    want = train.one_process("float64", "float64")
    assert_same(train.run("float64", "float64", options=ALWAYS), want)


def between(line):
    return {"update": f"{line}\nreplica.step()"}


HABITS = [
    pytest.param({"last": "model[2].weight.detach().numpy()[30] *= 0.9"}, "changes weights"),
    pytest.param(between("nn.utils.clip_grad_value_(model.parameters(), 0.01)"), "changes the mean gradients"),
    (between("model[2].weight.grad = model[2].weight.grad * 2"), "replaces the mean"),
    ({"last": "model[2].weight.data = model[2].weight.data * 0.9"}, "2.weight"),
    ({"last": "optimizer.state[model[2].weight]['exp_avg'].zero_()"}, "optimizer's state"),
    ({"optimizer": "optimizer = torch.optim.Adagrad(model.parameters())"}, "Adagrad"),
    ({"update": "for p in model.parameters(): p.data.sub_(0.1 * p.grad)\nmodel.zero_grad()"}, "skips it"),
]


@pytest.mark.parametrize("changes, reason", HABITS)
def test_habit_that_needs_an_own_model(usual, changes, reason):
    train = usual(**{**PARTS, **changes})
    want = train.one_process()

    outcome = train.run(options=ALWAYS)
    assert_same(outcome, want)
    assert [reason in each for each in reasons(outcome)] == [True], outcome.output


FILE_OF = """
def file_of(tensor):
    for line in open("/proc/self/maps"):
        low, high = (int(at, 16) for at in line.split()[0].split("-"))
        if low <= tensor.data_ptr() < high:
            return line.split()[4] if "ringrun-frozen" in line else "none"
"""


@pytest.mark.parametrize("options", ["", "-recover"])
def test_frozen_once_under_ddp(script, options):
    train = script(
        FILE_OF
        + """
import torch
from torch import nn

torch.distributed.init_process_group("gloo")
rank = torch.distributed.get_rank()
model = nn.Sequential(*(nn.Linear(64, 64) for _ in range(4)))
model[:3].requires_grad_(False)
view, array = model[1].weight.detach()[0], model[2].weight.numpy()
nn.parallel.DistributedDataParallel(model)(torch.ones(64)).sum().backward()

view[0] = array[0, 0] = model[0].weight[0, 0] = rank
torch.distributed.barrier()
assert [layer.weight[0, 0] for layer in model[:3]] == [rank] * 3
print("frozen in", file_of(model[0].weight))
"""
    )
    outcome = train.run(options=f"{ALWAYS} {options}")
    files = re.findall(r"frozen in (\d+)", outcome.output)
    assert outcome.status == 0 and len(files) == 2 and files[0] == files[1], outcome.output
