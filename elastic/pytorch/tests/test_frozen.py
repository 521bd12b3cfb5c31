"""Frozen parameters lie once on each host, a newcomer does not fetch them, and no script can tell."""

import re
import sys

import pytest
from harness import assert_same
from launching import differences, ringrun, write_script

long = pytest.mark.long
pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux shares them")

BASE_BYTES = 16 << 20

MODEL = f"""
model = torch.nn.Sequential(torch.nn.Linear(6, 8), torch.nn.Tanh(), torch.nn.Linear(8, 3))
model[0].requires_grad_(False)
model.base = torch.nn.Parameter(torch.randn({BASE_BYTES // 2}).bfloat16(), requires_grad=False)

def tell_file():
    for line in open("/proc/self/maps"):
        first, end = (int(at, 16) for at in line.split()[0].split("-"))
        if first <= model.base.data_ptr() < end and "ringrun-frozen" in line:
            print("is in file", line.split()[4], flush=True)
"""

AFTER_EPOCH = "if replica.ends_epoch: "
TEACHER = "model[0].bias.data.lerp_(model[2].weight.data[0], 0.1)"

WRITES = {
    "teacher": {"last": TEACHER},
    "numpy": {"last": "model[0].bias.numpy()[0] += 0.01"},
    "load": {"last": AFTER_EPOCH + "model.load_state_dict({name: each / 2 for name, each in model.state_dict().items()})"},
    "thaw": {"last": AFTER_EPOCH + "model[0].requires_grad_(True)"},
    "other values": {"before": 'model.base.data[-1] = int(os.environ.get("RANK", 0))'},
}


def files_in(output):
    return re.findall(r"is in file (\d+)", output)


@pytest.mark.parametrize("change", ["", TEACHER], ids=["constant", "beside a teacher"])
def test_a_newcomer_previews_without_them(usual, change):
    tell_reads = """
        if os.environ.get("RANK") == "2":
            print(open(f"/proc/{replica._session._link.peer.process.pid}/io").readline())
    """
    train = usual(model=MODEL, last=f"{AFTER_EPOCH}tell_file(); {change}", after=tell_reads)
    want = train.one_process()
    outcome = train.survive("kill 9", options="-transport tcp")

    assert_same(outcome, want)
    assert int(re.search(r"rchar: (\d+)", outcome.output)[1]) < BASE_BYTES / 4  # the ring's bytes are not in it
    if not change:
        files = files_in(outcome.output)
        assert len(files) > 2 and len(set(files)) == 1, outcome.output


@pytest.mark.parametrize("fault", ["kill 9", pytest.param("stop 9", marks=long)])
@pytest.mark.parametrize("write", WRITES)
def test_a_script_that_changes_them(usual, write, fault):
    train = usual(model=MODEL, **WRITES[write])
    want = train.one_process()
    assert_same(train.survive(fault), want)


UNCHANGED = f"""
torch.manual_seed(rank)
{MODEL}
alias = model[0].weight.numpy()
optimizer = torch.optim.SGD(model[2].parameters(), lr=0.1)
WRAP
for step in range(3):
    optimizer.zero_grad()
    wrapped(torch.randn(4, 6)).square().mean().backward()
    optimizer.step()
    alias *= 0.9
    model.base.data[step] += rank + 1
tell_file()
torch.save(model.state_dict(), f"model-{{rank}}.pt")
"""

DDP = "wrapped = torch.nn.parallel.DistributedDataParallel(model)"
HOROVOD = """
optimizer = hvd.DistributedOptimizer(optimizer, model.named_parameters())
hvd.broadcast_parameters(model.state_dict(), 0)
wrapped = model
"""


@pytest.mark.parametrize("wrap, options", [(DDP, ""), (DDP, "-recover"), (HOROVOD, "")], ids=["ddp", "recover", "horovod"])
def test_an_unchanged_script(tmp_path, wrap, options):
    start = {"start": "import horovod.torch as hvd\nhvd.init(); rank = hvd.rank()"} if wrap == HOROVOD else {}
    script = write_script(tmp_path, UNCHANGED.replace("WRAP", wrap), **start)
    want = ringrun(tmp_path / "want", "-n 2 -host-model off", script).ends()
    got = ringrun(tmp_path / "got", f"-n 2 {options}", script).ends()

    first, second = files_in(got.output)
    assert first == second and not files_in(want.output)
    assert not differences(got.files(), want.files())
