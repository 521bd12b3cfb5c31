"""Differential privacy for the samples of a script."""

import json

import pytest
import sites
import torch
from harness import Script, assert_refused
from private_steps import clipped_sum
from torch import nn
from torch.nn.functional import cross_entropy

from ringrun.core.errors import Error

PRIVATE = "ring.loader(DataLoader(data, 30), set=site, epsilon=40, clip=1)"
KILL = "        if os.environ['RANK'] == '1' and ring.steps == 5: os.kill(os.getpid(), 9)\n"
CULPRIT = "  # culprit"
OPACUS = "for p in model.parameters(): p.grad_sample = None"  # as its GradSampleModule does


class Recurrent(nn.Module):
    def __init__(self):
        super().__init__()
        self.cells = nn.LSTM(6, 3)

    def forward(self, x):
        return self.cells(x.transpose(0, 1))[0][-1]


MODELS = {
    "dense": lambda: [nn.Flatten(), nn.Linear(24, 5), nn.ReLU(inplace=True), nn.Linear(5, 3, bias=False)],
    "conv": lambda: [nn.Conv1d(4, 4, 3), nn.GroupNorm(2, 4), nn.Flatten(), nn.Linear(16, 3)],
    "text": lambda: [nn.Embedding(3, 2), nn.Linear(2, 4), nn.LayerNorm(4), nn.Flatten(), nn.Linear(96, 3)],
    "shared": lambda: [*[nn.Linear(6, 6)] * 2, nn.Flatten()],
    "recurrent": lambda: [Recurrent()],
}


@pytest.mark.parametrize("name", MODELS)
def test_clipping_is_that_of_single_samples(name):
    torch.manual_seed(0)
    model = nn.Sequential(*MODELS[name]())
    x = torch.randint(3, (7, 4, 6)) if name == "text" else torch.randn(7, 4, 6)
    y = torch.randint(3, (7,))

    singles = []
    for i in range(7):
        gradients = torch.autograd.grad(cross_entropy(model(x[[i]]), y[[i]]), list(model.parameters()))
        singles.append(torch.cat([each.flatten() for each in gradients]))
    norm = float(torch.stack(singles).norm(dim=1).median())
    if name == "dense":
        x[-1, 0, 0] = float("nan")
        singles.pop()

    want = sum(each * min(1, norm / float(each.norm())) for each in singles)
    assert torch.allclose(
        clipped_sum(model, lambda model, x, y: cross_entropy(model(x), y), list(zip(x, y)), norm), want, atol=1e-5
    )


def test_clipping_refuses_a_penalty():
    model = nn.Linear(3, 1)
    with pytest.raises(Error, match="weight_decay"):
        clipped_sum(model, lambda model, x: model(x).mean() + model.weight.mean(), [[torch.ones(3)]] * 2, 1)


def history(script, name):
    (path,) = (script.work / "budgets").glob(f"{name}-*")
    return json.loads(path.read_text().splitlines()[-1])["history"]


@pytest.mark.parametrize(
    "options, kills, workers",
    [
        ("-secure 3", False, 0),
        ("-secure 3", True, 1),
        ("", True, 0),
        ("-secure 3 -local 2", False, 0),
    ],
)
def test_private_script(tmp_path, options, kills, workers):
    """Weights that the loss does not use show the noise alone."""
    before = "model[0].idle = nn.Parameter(torch.zeros(2000)); optimizer.add_param_group({'params': model[0].idle})\n"
    mark = "\n        if not ring._loop.step.muted: print('noise', float(model[0].idle.grad.std()), len(y))"
    loader = PRIVATE.replace("30", f"30, num_workers={workers}, multiprocessing_context={'fork' if workers else None!r}")
    script = Script(tmp_path, sites.text(loader, epochs=10, before=before, mark=mark))
    if kills:
        script.path.write_text(script.path.read_text().replace("        loss =", KILL + "        loss ="))
    outcome = script.run(peers=3, options=f"{options} -budgets budgets")

    assert outcome.status == 0 and sites.right_at_all_sites(outcome.result) > 60, outcome.output
    assert outcome.result["count"] in sites.SIZES.values()  # the sum has stayed at its site
    assert "of 40 at δ = 1e-05 is spent" in outcome.output.splitlines()[-1]
    assert ("waits for set south" in outcome.output) == kills

    (phase,) = history(script, "south")
    steps = [line.split()[2:] for line in outcome.output.splitlines() if line.startswith("[0] noise")]
    assert 38 <= len(steps) <= phase["steps"] <= 40 and len({size for _, size in steps}) > 4

    share = 1 / 21 if "-local" in options else (1.5 if options else 3) ** 0.5 / 30
    assert sum(float(noise) for noise, _ in steps) / len(steps) == pytest.approx(phase["noise"] * share, rel=0.02)


@pytest.mark.parametrize(
    "changes, remedy",
    [
        ({"loader": f"{sites.LOADER}\n{OPACUS}", "mark": CULPRIT}, "epsilon=3"),
        ({"loader": PRIVATE + CULPRIT, "before": "model.append(nn.BatchNorm1d(3))\n"}, "GroupNorm"),
        ({"loader": PRIVATE.replace(", clip=1", "") + CULPRIT}, "clip is None"),
        ({"loader": PRIVATE + "; next(iter(loader))" + CULPRIT}, "epochs=n"),
        ({"loss": "cross_entropy(model(x), y, weight=X[0, :3].abs())", "mark": CULPRIT}, "len(x)"),
        ({"loss": "cross_entropy(model(x), y, reduction='sum')", "mark": CULPRIT}, "len(x)"),
        ({"loss": "cross_entropy(model(x - x.mean(0)), y)" + CULPRIT}, "constants"),
        ({"mark": f"; {sites.MEAN}.backward()" + CULPRIT}, "add the losses up"),
        ({"loss": "cross_entropy(model(x / x.max().item()), y)" + CULPRIT}, "only for logging"),
        ({"mark": "; model[0].weight.data += x.mean(0)" + CULPRIT}, "to the optimizer"),
    ],
)
def test_refused_with_epsilon(tmp_path, changes, remedy):
    script = Script(tmp_path, sites.text(**{"loader": PRIVATE, **changes}))
    assert_refused(script, script.run(peers=1, options="-budgets budgets"), remedy)


def test_sum_divided_by_the_samples(tmp_path):
    loss = "cross_entropy(model(x), y, weight=X[0, :3].abs(), reduction='sum') / len(x)"
    outcome = Script(tmp_path, sites.text(PRIVATE, loss)).run(peers=1, options="-budgets budgets")
    assert outcome.status == 0 and "for each sample" not in outcome.output, outcome.output


SAMPLER = "ring.sampler(len(data), 30, set=site, epsilon=40, clip=1)"
LOGS = "; total += loss.item() * len(x); hits += (model(x).argmax(1) == y).sum(); print(total, int(hits))"


@pytest.mark.parametrize(
    "loader, rows",
    [
        (SAMPLER, "data[batch]"),
        (SAMPLER, "[torch.from_numpy(array[batch]) for array in arrays]"),
        (SAMPLER, "torch.utils.data.default_collate([data[i] for i in batch])"),
        (f"DataLoader(data, None, sampler={SAMPLER})", "batch"),
        (
            PRIVATE.replace("30", "30, num_workers=1, multiprocessing_context='fork', collate_fn=list"),
            "map(torch.stack, zip(*batch))",
        ),
    ],
)
def test_ways_to_read_a_batch_and_to_log(tmp_path, loader, rows):
    loader += "; arrays = [each.numpy() for each in data.tensors]; total = hits = 0"
    text = sites.text(loader, f"0.9 ** epoch * {sites.MEAN}", epochs=8, mark=LOGS)
    text = text.replace("x, y, numbers in loader:", f"batch in loader:\n        x, y, numbers = {rows}")
    outcome = Script(tmp_path, text).run(peers=1, options="-budgets budgets")

    # The noise cannot be seeded. It gives 57 right answers, with a standard deviation of 2.
    assert outcome.status == 0 and outcome.result["right"] > 35, outcome.output
