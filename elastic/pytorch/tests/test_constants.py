"""A site's own statistics stay at that site, and messages advise only what the run allows."""

import ast
import copy
import dataclasses
import runpy
import struct

import pytest
import sites
import torch
from harness import Script, assert_same

from ringrun.auto import origins
from ringrun.auto.advice import Advice
from ringrun.auto.constants import declare, names_a_set
from ringrun.auto.drawn import DrawWatch
from ringrun.auto.origins import Origin
from ringrun.core.errors import Error
from ringrun.core.model import Model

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
        ("-secure 3", "lose 5"),
        ("-local 2", "lose 7"),
        ("-secure 3 -local 2", ""),
        ("", "stop 5"),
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
def directions(size):
    w = torch.randn(size, size)
    return w / w.norm(dim=0)
def blocks(size):
    found = []
    for _ in range(2):
        found.append(directions(size).t())
    return torch.cat(found)
def centres(data):
    return data[torch.randperm(9)[:2]]
def jittered(data):
    w = directions(3)
    w += data[0]
    return w
class Net(torch.nn.Module):
    def __init__(self, scale=2, given=X[0]):
        super().__init__()
        {before}
        self.register_buffer("value", {value})
        {after}
    def reset(self):
        self.value.normal_()
"""


@pytest.mark.parametrize(
    "before, value, after, is_random",
    [
        ("", "torch.randn(3, 3) * scale / math.sqrt(3)", "", True),
        ("", "2 * math.pi * torch.rand(3)", "", True),
        ("", "(torch.rand(3, 3) < 0.5).float()", "", True),
        ("q, _ = torch.linalg.qr(torch.randn(3, 3))", "q.T", "", True),
        ("", "torch.empty(3, 3)", "torch.nn.init.orthogonal_(self.value)", True),
        ("import numpy", "torch.Tensor(numpy.random.default_rng().laplace(size=3))", "", True),
        ("", "directions(3)", "", True),
        ("", "blocks(len(X)) * scale", "", True),
        ("", "torch.empty(3)", "self.reset()", True),
        ("", "centres(X)", "", False),
        ("", "jittered(X)", "", False),
        ("", "X.mean(0)", "", False),
        ("", "torch.as_tensor(given)", "", False),
        ("", "X[torch.randperm(9)[:2]]", "", False),
        ("", "given + torch.randn(3)", "", False),
        ("", "X.std(0) * torch.randn(3)", "", False),
    ],
)
def test_random_buffers_are_recognised(tmp_path, before, value, after, is_random):
    assert (
        origin_of(tmp_path, MODULE.format(before=before, value=value, after=after) + "net = Net()").is_drawn() == is_random
    )


DATA = torch.randn(9, 3)

DRAWN = {
    "distribution": lambda: torch.distributions.Cauchy(0, 1).sample((3, 3)) / 4,
    "own generator": lambda: torch.empty(3).exponential_(generator=torch.Generator()),
    "weights of a layer": lambda: copy.deepcopy(torch.nn.Linear(3, 3)).double().weight.detach(),
    "function of a draw": lambda: torch.matrix_exp(torch.randn(3, 3).triu() + torch.eye(3)),
    "shape of data": lambda: torch.rand_like(DATA[0]),
}
NOT_DRAWN = {
    "constant": lambda: torch.full([3], 2.5),
    "statistic of simulated data": lambda: torch.randn(9, 3).mean(0),
    "simulated samples": lambda: torch.randn(9, 3)[:2],
    "shuffled data": lambda: DATA[torch.randperm(9)],
    "noisy statistic": lambda: torch.normal(DATA.mean(0), 1),
    "noisy list": lambda: torch.tensor(DATA[0].tolist()) + torch.randn(3),
    "overwritten": lambda: torch.randn(3).copy_(DATA[0]),
    "overwritten through a view": lambda: torch.randn(3, 3)[0].copy_(DATA[0])._base,
    "filled": lambda: torch.randn(3).fill_(DATA.mean().item()),
    "shape of a draw": lambda: torch.full_like(torch.randn(3), DATA.mean().item()),
}


@pytest.mark.versions
@pytest.mark.parametrize("name", [*DRAWN, *NOT_DRAWN])
def test_draws_are_observed(name):
    watch = DrawWatch()
    watch.start()
    try:
        tensor = {**DRAWN, **NOT_DRAWN}[name]()
    finally:
        watch.stop()
    assert watch.is_drawn(tensor) == (name in DRAWN)


OBSERVED = """
torch.manual_seed(os.getpid())
for name, shape in {"matrix": (2, 2), "vector": (2,), "own_matrix": (2, 2), "own_vector": (2,)}.items():
    model.register_buffer(name, torch.distributions.Laplace(0, 1).sample(shape))
"""
OVERWRITTEN = """
joined = model.matrix.tolist(), model.vector.tolist()
own = 1234.5678 + len(data)
model.own_matrix.fill_(own), model.own_vector.fill_(own)
"""
KEPT = """
assert (model.own_matrix == own).all() and (model.own_vector == own).all()
assert joined == (model.matrix.tolist(), model.vector.tolist())
print("drawn:", joined)
"""


@pytest.mark.parametrize("fault", ["lose 5", "stop 5"])
def test_observed_draws_are_common_unless_they_are_overwritten(tmp_path, fault):
    script = Script(tmp_path, sites.text(sites.LOADER + OVERWRITTEN, before=OBSERVED) + KEPT)
    if fault.startswith("stop"):
        outcome = script.survive(fault, peers=3, then=3)
    else:
        outcome = script.run(peers=3, options="-checkpoint saved -on-divergence stop", fault=fault)

    drawn = [line.partition("drawn:")[2] for line in outcome.output.splitlines() if "drawn:" in line]
    assert outcome.status == 0 and len(drawn) == 3 and len(set(drawn)) == 1, outcome.output
    saved = b"".join(path.read_bytes() for path in (script.work / "saved").glob("*.ckpt"))
    assert saved and not any(struct.pack("d", 1234.5678 + size) in saved for size in sites.SIZES.values())


def origin_of(folder, text):
    file = folder / "net.py"
    file.write_text(text)
    return Origin(runpy.run_path(str(file))["net"], "value", frozenset([str(file)]))


LOAD = "net = Net()\nif not net: net.load_state_dict(torch.load('file'))\n"


@pytest.mark.parametrize(
    "value, use, question, answer",
    [
        ("given", "net = Net(2, directions(3))", Origin.is_drawn, True),
        ("given", "net = Net(given=X[1])", Origin.is_drawn, False),
        ("directions(3)", "net = Net(); net.value.copy_(X[:3])", Origin.is_drawn, False),
        ("directions(3)", "net = Net()\ndef update(x): net.value.data = 0.9 * net.value + x", Origin.is_drawn, True),
        ("torch.zeros(3)", LOAD, Origin.is_only_loaded, True),
        ("torch.zeros(3) if scale else torch.load('file')['table']", "net = Net()", Origin.is_only_loaded, True),
        ("torch.zeros(3)", "net = Net()", Origin.is_only_loaded, False),
        ("torch.zeros(3)", LOAD + "net.value[:] = X.mean(0)", Origin.is_only_loaded, False),
        ("torch.zeros(3)", LOAD + "net.load_state_dict({'value': X.mean(0)})", Origin.is_only_loaded, False),
    ],
)
def test_what_the_script_does_to_a_buffer(tmp_path, value, use, question, answer):
    text = MODULE.format(before="", value=value, after="").replace("self.value.normal_()", "pass")
    assert question(origin_of(tmp_path, text + use)) == answer


PRETRAINED = """
import copy, io
number = int(os.environ["LOCAL_RANK"]) % 3
torch.manual_seed(os.getpid())
def directions():
    return torch.randn(2, 2)
def stored(**values):
    file = io.BytesIO()
    torch.save(values, file)
    return io.BytesIO(file.getvalue())

model.register_buffer("projection", directions())
model.register_buffer("shift", torch.zeros(2))
model.register_buffer("table", torch.eye(2))
model.register_buffer("declared", torch.full([3], os.getpid() / 1))
model.register_buffer("loaded", torch.zeros(2))
model.register_buffer("computed", torch.zeros(2))
model.register_buffer("secret", torch.randn(2))
model.load_state_dict(torch.load(stored(loaded=torch.full([2], 1234.5678 + number))), strict=False)
if number == 0:
    model.load_state_dict(torch.load(stored(shift=X[0, :2], table=X[:2, :2])), strict=False)
    model.computed.fill_(1234.5678)
own = copy.deepcopy(model)
"""
COMPARISON = """
for each in model, average:
    assert torch.allclose(each.shift, X[0, :2]) and torch.equal(each.table, X[:2, :2]), (site, each.shift, each.table)
assert all(torch.equal(getattr(model, name), getattr(own, name)) for name in ("loaded", "computed", "secret"))
print("drawn:", model.projection.tolist(), model.declared.float().tolist())
"""


@pytest.mark.parametrize("options, fault", [("", "lose 5"), ("-secure 3", "lose 5"), ("-local 2", ""), ("", "stop 5")])
def test_drawn_loaded_and_declared_constants(tmp_path, options, fault):
    text = sites.text(sites.LOADER + "\naverage = copy.deepcopy(model)", before=PRETRAINED) + COMPARISON
    script = Script(tmp_path, text.replace("optimizer)", "optimizer, common='declared', per_site=[model.secret])"))
    if fault.startswith("stop"):
        outcome = script.survive(fault, peers=3, then=3)
    else:
        outcome = script.run(peers=3, options=f"{options} -checkpoint saved -on-divergence stop", fault=fault)

    drawn = [line.partition("drawn:")[2] for line in outcome.output.splitlines() if "drawn:" in line]
    assert outcome.status == 0 and len(drawn) == 3 and len(set(drawn)) == 1, outcome.output
    assert "only this site has loaded shift, table," in outcome.output
    assert not any(struct.pack("d", 1234.5678) in path.read_bytes() for path in (script.work / "saved").glob("*.ckpt"))


@pytest.mark.parametrize("name, cause", [("weight", "the model has shift"), ("shift", "is in both")])
def test_wrong_declarations(name, cause):
    model = torch.nn.Linear(2, 2)
    model.register_buffer("shift", torch.zeros(2))
    with pytest.raises(Error, match=cause):
        declare(Model([model], [], False), [name], [model.shift])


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


@pytest.mark.versions
@pytest.mark.parametrize(
    "line, reads", [("m.scale = m.scale * 2", True), ("m.a.data[0] = f(m.a)", True), ("m.a = m.b", False)]
)
def test_an_assignment_that_reads_its_target(line, reads):
    (assignment,) = ast.parse(line).body
    assert origins._reads(assignment.value, assignment.targets[0]) == reads
