"""Differential privacy under the launcher: the noise, the budget, and the scripts that try to mix records."""

import json

import pytest
import sites
import torch
from harness import Script, assert_refused
from sites import CULPRIT

PRIVATE = "epsilon=40, clip=1"
long = pytest.mark.long


def history(script, name):
    (path,) = (script.work / "budgets").glob(f"{name}-*")
    record = json.loads(path.read_text().splitlines()[-1])
    assert not record.get("unverified")
    return record["history"]


def text(**changes):
    """Returns the script of sites.py with a budget. The rows of a pass do not reach its update."""
    return sites.text(**{"loader": "DataLoader(data, 30)", "more": PRIVATE, **changes}).replace("    note(numbers)\n", "")


@pytest.mark.parametrize(
    "options, fault, workers",
    [
        pytest.param("", "lose 5", 1, marks=pytest.mark.versions),
        ("-local 2", "", 0),
        pytest.param("-secure off", "lose 5", 0, marks=long),
        pytest.param("-local 2", "lose 5", 0, marks=long),
    ],
)
def test_private_script(tmp_path, options, fault, workers):
    """Weights that the loss does not use show the noise alone."""
    before = "model[0].idle = nn.Parameter(torch.zeros(2000)); optimizer.add_param_group({'params': model[0].idle})\n"
    shown = "\n        print('noise', float(model[0].idle.grad.std()), replica.sums)"
    loader = f"DataLoader(data, 30, num_workers={workers}, multiprocessing_context={'fork' if workers else None!r})"
    script = Script(tmp_path, text(loader=loader, epochs=10, before=before, backward="sums=len(y)", at_backward=shown))
    outcome = script.run(peers=3, options=f"{options} -budgets budgets", fault=fault)

    assert outcome.status == 0 and sites.right_at_all_sites(outcome.result) > 55, outcome.output
    assert outcome.result["count"] in sites.SIZES.values()  # the sum has stayed at its site
    assert "of 40 at δ = 1e-05 is spent" in outcome.output.splitlines()[-1]
    assert ("waits for set south" in outcome.output) == bool(fault)

    # A round that is lost has been charged, so the later steps get more noise.
    phases = history(script, "north")
    charged = sum(each["steps"] for each in phases)
    multiplier = sum(each["noise"] * each["steps"] for each in phases) / charged
    assert len(phases) == 1 or (fault and "-local" in options)

    steps = [line.split()[2:] for line in outcome.output.splitlines() if line.startswith("[0] noise")]
    noises = [float(noise) for noise, _ in steps if float(noise)]
    assert 38 <= len(noises) <= charged <= 40 and len({size for _, size in steps}) > 4

    share = 1 / 21 if "-local" in options else (3 if options else 1.5) ** 0.5 / 30
    assert sum(noises) / len(noises) == pytest.approx(multiplier * share, rel=0.02)


# The rate is 0, so each step has the same gradients, and every step draws all records. The first step goes row by row, and
# the later ones may be replayed.
NEIGHBOURS = """
import os, sys, numpy, torch, ringrun
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, TensorDataset, default_collate

torch.manual_seed(0)
X = torch.cat([torch.randn(15, 16, 2), torch.full((1, 16, 2), 100.0)])
Y = (X[:, 0, 0] > 0).long()
count = int(sys.argv[1])
layer = nn.Linear(2, 2)

def standardise(rows):
    return (rows - rows.mean(0)) / (rows.std(0) + 1e-3)

def mixing_collate(rows):
    x, y = default_collate(rows)
    return x + x.sum(0), y

replica = ringrun.Replica(layer, torch.optim.SGD(layer.parameters(), 0))
loader = DataLoader(TensorDataset(X[:count], Y[:count]), count, collate_fn={collate})
for x, y in replica.batches(loader, epochs=3, set=sys.argv[1], epsilon=1e4, clip=1):
    if replica.backward(cross_entropy({logits}, y)):
        sums = {{replica.steps: count * torch.cat([layer.weight.grad.flatten(), layer.bias.grad])}}
        torch.save({{**(torch.load("result.pt") if replica.steps > 1 else {{}}), **sums}}, "result.pt")
        replica.step()
"""


@pytest.mark.parametrize(
    "logits, collate",
    [
        ("layer(torch.from_numpy(standardise(x.numpy()))).mean(1)", None),
        ("layer(x.transpose(0, 1)).transpose(0, 1).mean(1)", None),
        pytest.param("layer(x + x.mean(0) + x.flip(0) * x.max()).mean(1)", None, marks=long),
        ("layer(x).mean(1)", "mixing_collate"),
    ],
)
def test_one_record_moves_the_sum_by_at_most_clip(tmp_path, logits, collate):
    script = Script(tmp_path, NEIGHBOURS.format(logits=logits, collate=collate))
    first, second = (script.run(count, peers=1, options="-budgets budgets") for count in ("16", "15"))
    assert first.status == second.status == 0, first.output + second.output

    (phase,) = history(script, "16")
    assert phase["noise"] < 0.05 and len(first.result) == 3
    for step in first.result:
        assert torch.dist(first.result[step], second.result[step]) <= 1 + 8 * phase["noise"]


MEMORY = "\n    x, kept[0] = x + kept[0], x"
FIRST_SCALE = "\n    scale = x.std() if scale is None else scale; x = x / scale"


@pytest.mark.parametrize(
    "changes, remedy",
    [
        ({"before": "model.append(nn.BatchNorm1d(3))", "at_batches": CULPRIT}, "GroupNorm"),
        ({"more": "epsilon=3", "at_batches": CULPRIT}, "clip is None"),
        ({"loader": "DataLoader(data, 30, sampler=range(9))", "at_batches": CULPRIT}, "Subset"),
        ({"loss": "cross_entropy(model(x), y, weight=X[0, :3].abs())", "at_backward": CULPRIT}, "len(x)"),
        ({"loss": f"{sites.MEAN}; {sites.MEAN}.backward()", "at_backward": CULPRIT}, "add the losses up"),
        ({"before": "kept = [0]", "per_site": "'kept'", "at_batches": MEMORY, "at_backward": CULPRIT}, "keep nothing"),
        ({"before": "scale = None", "at_batches": FIRST_SCALE, "at_backward": CULPRIT}, "training changes scale"),
        ({"update": "model[0].weight.data += x.mean(0)" + CULPRIT}, "pass sums="),
        (
            {
                "before": "model.register_buffer('top', torch.zeros(()))",
                "loss": f"{sites.MEAN}; model.top += x.max()",
                "at_backward": CULPRIT,
            },
            "keep it constant",
        ),
    ],
)
def test_refused_with_epsilon(tmp_path, changes, remedy):
    script = Script(tmp_path, text(**changes))
    assert_refused(script, script.run(peers=1, options="-budgets budgets"), remedy)
    assert "update" in changes or not any(path.read_text() for path in (script.work / "budgets").glob("north-*"))


@pytest.mark.skipif(not hasattr(torch, "GradScaler"), reason="needs torch 2.3")
def test_a_scaler_is_refused(tmp_path):
    script = Script(tmp_path, text(before="state['scaler'] = torch.GradScaler('cpu')", at_batches=CULPRIT))
    assert_refused(script, script.run(peers=1, options="-budgets budgets"), "bfloat16")


def test_epsilon_needs_a_peer(tmp_path):
    script = Script(tmp_path, text(at_batches=CULPRIT))
    assert_refused(script, script.run(peers=0), "ringrun -n 1")
