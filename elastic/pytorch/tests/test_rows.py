"""Which losses -elastic cuts into rows, and what the record of a step holds."""

import collections
import re

import pytest
import torch
import torch.nn.functional as F
from harness import TESTS
from torch import nn

from ringrun.core.division.weights import weights_of
from ringrun.core.model import Model
from ringrun.core.state.attributes import Root
from ringrun.core.state.carried import Carried
from ringrun.integrations.trainers import merging, rows, wrapping
from ringrun.integrations.trainers.records import Recorder

pytestmark = pytest.mark.skipif(torch.__version__ < "2.2", reason="needs torch 2")

LABELS = torch.tensor([0, 1, 2, 2, 0, 1])
WEIGHTS = torch.tensor([1.0, 2.0, 7.0])


def setup(loss_of, logs_of=lambda *_: {}):
    torch.manual_seed(0)
    net = nn.Sequential(nn.TransformerEncoderLayer(4, 2, 8, dropout=0.3, batch_first=True), nn.Flatten(), nn.Linear(8, 3))
    inputs = torch.randn(6, 2, 4)

    def compute(taken):
        z, y = net(inputs[list(taken)]), LABELS[list(taken)]
        loss = loss_of(z, y)
        return loss, merging.Part(0, taken, loss.item(), logs_of(z.detach(), y), {"rows": len(taken)})

    findings = rows.probe(rows.Findings(), Model([net], [], staging=False), compute, 6, 0)
    net.eval()
    return findings, compute


@pytest.mark.parametrize(
    "loss_of",
    [
        F.cross_entropy,
        lambda z, y: F.cross_entropy(z, y, reduction="sum") / 17,
        lambda z, y: F.cross_entropy(z, y, WEIGHTS),
        lambda z, y: F.cross_entropy(z, y, ignore_index=1),
        lambda z, y: F.mse_loss(z[:, 0], y.float()) - 0.1 * z.abs().mean(),
        lambda z, y: (z.square().sum(1) * (y != 1)).sum() / (y != 1).sum(),
    ],
)
def test_losses_that_add_up(loss_of):
    findings, compute = setup(loss_of)
    assert not findings.verdict.objection

    losses = [rows.read_terms(*compute(taken)) for taken in (range(2), range(2, 3), range(3, 6))]
    weights = weights_of(losses, findings.verdict.kinds[losses[0].pattern])
    total = sum(weight * loss.value for weight, loss in zip(weights, losses))
    assert total == pytest.approx(compute(range(6))[0].item(), rel=1e-5)


@pytest.mark.parametrize(
    "extra",
    [
        lambda z, y: 1e-9 * F.cross_entropy(z @ z.T, torch.arange(len(y))),
        lambda z, y: 1e-9 * z.softmax(1).mean(0).square().sum(),
        lambda z, y: 1e-9 * z.square().mean().sqrt(),
        lambda z, y: 1e-9 * z.sum() / z.abs().sum(),
        lambda z, y: 1e-9 * z.square().sum(),
        lambda z, y: 1e-9 * F.cross_entropy(z, y, WEIGHTS),
        lambda z, y: (z.max() - 100).relu(),
        lambda z, y: 1e-2 * (z - z.mean(0)).square().mean(),
        lambda z, y: z[:, 0].topk(min(3, len(y))).values.mean(),
        lambda z, y: z.view(6, 3).mean(),
        lambda z, y: z[torch.randperm(len(y))].mul(z).mean(),
    ],
)
def test_losses_that_do_not(extra):
    findings, _ = setup(lambda z, y: F.cross_entropy(z, y) + extra(z, y))
    assert findings.verdict.objection and not findings.verdict.kinds


@pytest.mark.parametrize(
    "value_of, merges",
    [
        (lambda z, y: [len(y), 0.1, "name", z.mean(), z.sum(0), z, y.numpy()], True),
        (lambda z, y: z.mean().exp(), False),
        (lambda z, y: y.tolist(), False),
    ],
)
def test_logged_values(value_of, merges):
    findings, compute = setup(F.cross_entropy, lambda z, y: {"value": value_of(z, y)})
    parts = [compute(taken)[1] for taken in (range(2), range(2, 6))]
    for part in parts:
        part.weight = len(part.rows) / 6

    merged = merging.merge(parts, findings.rules, findings.tolerance)
    assert repr(merged) == repr(compute(range(6))[1].record if merges else None)


class Meter:
    def __init__(self):
        self.total = 0.0
        self.seen = torch.zeros(2)
        self.recent = collections.deque([1, 2], maxlen=2)
        self.by_loader = [[], []]
        self.by_name = collections.defaultdict(list)

    def __repr__(self):
        return repr(vars(self))


@pytest.mark.parametrize(
    "statement, has_record",
    [
        ("meter.by_loader[1].append(torch.ones(1)); meter.by_name['a'] += [1, 2]", True),
        ("meter.total += 1", False),
        ("meter.seen.data[0] += 1", False),
        ("meter.recent.append(3)", False),
        ("meter.last = 1", False),
    ],
)
def test_changes_are_undone_repeated_and_carried(statement, has_record):
    wanted, own, newcomer = ({"meter": Meter()} for _ in range(3))
    exec(statement, globals(), wanted)
    carried = Carried({"script": Root(own)}, [])
    recorder = Recorder(nn.Identity(), {"script": Root(own)}, [])

    _, record = recorder.record(lambda: (None, exec(statement, globals(), own)))
    assert repr(own) == repr(newcomer) and (record is not None) == has_record

    if has_record:
        recorder.replay(record)
    else:
        exec(statement, globals(), own)
    Carried({"script": Root(newcomer)}, []).load_state_dict(carried.state_dict())
    assert repr(own) == repr(newcomer) == repr(wanted)


def test_the_tested_versions_are_those_of_ci():
    pins = dict(re.findall(r"(?m)^([\w-]+)==(\d+\.\d+)", (TESTS.parents[2] / ".ci" / "requirements.txt").read_text()))
    assert wrapping.TESTED == {name: pins[name.replace("_", "-")] for name in wrapping.TESTED}
