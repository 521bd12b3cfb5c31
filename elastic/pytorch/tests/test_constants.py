"""A site's own statistics stay at that site, and messages advise only what the run allows."""

import dataclasses
import runpy
import struct

import pytest
import sites
from harness import Script, assert_same

from ringrun.auto.advice import Advice
from ringrun.auto.constants import is_drawn, names_a_set

long = pytest.mark.long

# Each site measures in units of its own, which its buffers undo. So the run learns what the plain script does.
UNITS = """
number = int(os.environ["LOCAL_RANK"]) % 3
offset, gain = 1234.5678 + number, 8.7654321 + number
X = X * gain + offset
model.register_buffer("offset", torch.full((6,), offset))
model.register_buffer("gain", torch.ones(1, 6))
model.register_buffer("unknown", torch.tensor([offset, float("nan")]))
model.register_buffer("projection", torch.randn(2, 2, generator=torch.Generator().manual_seed(os.getpid())))
model.level = nn.Parameter(torch.tensor(offset), requires_grad=False)
model.register_forward_pre_hook(lambda model, inputs: (inputs[0] - model.offset) / model.gain)
"""
AFTER_JOIN = """
model.gain.fill_(gain)
import copy
average, kept = copy.deepcopy(model), ring.keep(copy.deepcopy(model))
"""
CHECKS = """
for each in model, average, kept:
    assert (each.offset == offset).all() and (each.gain == gain).all(), (site, each.offset, each.gain)
    assert each.level == offset, (site, each.level)
print("projection", model.projection.tolist())
"""


def with_units(folder):
    text = sites.text(sites.LOADER + AFTER_JOIN, before=UNITS, mark="; average.load_state_dict(model.state_dict())")
    return Script(folder, text.replace("**model.state_dict()", "**model[:].state_dict()") + CHECKS)


@pytest.mark.parametrize(
    "options, fault",
    [
        ("", "lose 5"),
        pytest.param("-secure 3", "lose 5", marks=long),
        pytest.param("-local 2", "lose 7", marks=long),
        pytest.param("-secure 3 -local 2", "", marks=long),
        pytest.param("", "stop 5", marks=long),
    ],
)
def test_statistics_stay(tmp_path, options, fault):
    script = with_units(tmp_path)
    if fault.startswith("stop"):
        outcome = script.survive(fault, peers=3, then=3)
    else:
        outcome = script.run(peers=3, options=f"{options} -checkpoint saved -on-divergence stop", fault=fault)

    assert outcome.status == 0 and outcome.result["right"] > 70, outcome.output
    if "-local" not in options:
        assert_same(outcome, sites.pooled(script))
    assert "while they are constant: offset, unknown, gain, level." in outcome.output, outcome.output

    projections = [line.partition("projection [")[2] for line in outcome.output.splitlines() if "projection [" in line]
    assert len(projections) == 3 and len(set(projections)) == 1, outcome.output

    saved = b"".join(path.read_bytes() for path in (script.work / "saved").glob("*.ckpt"))
    assert b"gain" in saved
    for number in range(3):
        assert struct.pack("d", 1234.5678 + number) not in saved and struct.pack("d", 8.7654321 + number) not in saved


@long
@pytest.mark.parametrize("options, fault", [("", "lose 7"), ("-local 2", "")])
def test_buffers_that_training_changes_are_common(tmp_path, options, fault):
    before = "model.register_buffer('running', torch.zeros(6)); model.register_buffer('turns', torch.zeros(1, 2))\n"
    before += "model.age = nn.Parameter(torch.zeros(1), requires_grad=False)\n"
    changes = "; model.running.lerp_(x.mean(0), 0.1); model.turns += 1"
    text = sites.text(before=before, loss=sites.MEAN + changes, mark="; model.age += 1")
    script = Script(tmp_path, text + "print('buffers are', model.running.tolist(), model.turns.tolist(), model.age.item())")
    outcome = script.run(peers=3, options=f"{options} -on-divergence stop", fault=fault)

    values = [line.partition("buffers are")[2] for line in outcome.output.splitlines() if "buffers are" in line]
    assert outcome.status == 0 and len(values) == 3 and len(set(values)) == 1, outcome.output
    assert outcome.result["running"].all() and outcome.result["turns"].min() >= 10


@long
def test_secure_run_with_unlike_numbers(tmp_path):
    text = sites.text(before="model.insert(1, nn.BatchNorm1d(8, track_running_stats=False))\n", epochs=1)
    text = text.replace("batch=8", "batch=10")
    text += """
squares, count, tiny = ring.sum(lambda rows: (3e18 * len(rows), len(rows), 1e-30), 400, batch=400, set=site)
assert count == 1200 and abs(squares / 3.6e21 - 1) < 1e-15 and abs(tiny / 3e-30 - 1) < 1e-15, (squares, count, tiny)
"""
    outcome = Script(tmp_path, text).run(peers=3, options="-secure 3")
    assert outcome.status == 0 and "GroupNorm" in outcome.output and "SyncBatchNorm" not in outcome.output, outcome.output


@pytest.mark.parametrize("mode", [field.name for field in dataclasses.fields(Advice)])
def test_advice_fits_the_mode(mode):
    for remedy in Advice.common_values, Advice.common_metrics, Advice.for_pairs:
        assert "ring.gather" in remedy(Advice()) and "ring.gather" not in remedy(Advice(**{mode: True}))
    assert ("SyncBatchNorm" in Advice(**{mode: True}).for_batch_norm()) == (mode == "has_sets")


MODULE = """
import math, torch
X = torch.randn(9, 3)
class Net(torch.nn.Module):
    def __init__(self, scale=2, given=X[0]):
        super().__init__()
        {before}
        self.register_buffer("value", {value})
        {after}
"""


@pytest.mark.parametrize(
    "before, value, after, is_random",
    [
        ("", "torch.randn(3, 3) * scale / math.sqrt(3)", "", True),
        ("", "2 * math.pi * torch.rand(3)", "", True),
        ("", "(torch.rand(3, 3) < 0.5).float()", "", True),
        ("q, _ = torch.linalg.qr(torch.randn(3, 3))", "q.T", "", True),
        ("", "torch.empty(3, 3)", "torch.nn.init.orthogonal_(self.value)", True),
        ("", "X.mean(0)", "", False),
        ("", "torch.as_tensor(given)", "", False),
        ("", "X[torch.randperm(9)[:2]]", "", False),
        ("", "given + torch.randn(3)", "", False),
        ("", "X.std(0) * torch.randn(3)", "", False),
    ],
)
def test_random_buffers_are_recognised(tmp_path, before, value, after, is_random):
    file = tmp_path / "net.py"
    file.write_text(MODULE.format(before=before, value=value, after=after))
    assert is_drawn(runpy.run_path(str(file))["Net"](), "value", set()) == is_random


@pytest.mark.parametrize(
    "text, names",
    [
        ("ring.loader(loader, set=site)", True),
        ("options = {'set': site}; ring.sampler(9, 3, **options)", True),
        ("ring.loader(loader); set(table['set'])", False),
    ],
)
def test_sets_are_foreseen(tmp_path, text, names):
    file = tmp_path / "train.py"
    file.write_text(text)
    assert names_a_set(str(file)) == names
