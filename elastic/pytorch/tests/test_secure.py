"""What a site has besides its gradients stays there, or the script is refused before it is sent."""

import struct

import pytest
import sites
from harness import Script, assert_refused, assert_same
from sites import CULPRIT

# Each site has the same mean in the end, but in other constants, and so the sites train the model of the pooled data.
CONSTANTS = """
SECRET = 1234.5 + list(parts).index(site)

class Shift(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("vector", torch.full((6,), SECRET))
        self.register_buffer("matrix", torch.full((1, 6), SECRET))
        self.register_buffer("unlisted", torch.full((6,), SECRET), persistent=False)
        self.frozen = nn.Parameter(torch.full((6,), SECRET), requires_grad=False)

    def forward(self, x):
        return x + (self.vector + self.matrix + self.unlisted + self.frozen - 4 * SECRET)

model = nn.Sequential(Shift(), *model)
state["average"] = torch.optim.swa_utils.AveragedModel(model)
"""


def secrets_in(saved):
    return [number for number in (1234.5, 1235.5, 1236.5) for kind in "fd" if struct.pack(kind, number) in saved]


@pytest.mark.parametrize("options", ["", pytest.param("-secure off", marks=pytest.mark.long)])
def test_constants_and_variables_stay_at_their_site(tmp_path, options):
    update = """state["average"].update_parameters(model); seen.append(f"record {numbers.tolist()}"); text = seen[-1]
        assert state["average"].module[0].vector[0] == state["average"].module[0].frozen[0] == SECRET"""
    text = sites.text(before=CONSTANTS + "seen = []", per_site="'0', 'seen'", update=update)
    script = Script(tmp_path, text)
    outcome = script.run(peers=3, options=f"{options} -checkpoint saved -checkpoint-every 2", fault="lose 5")

    assert outcome.status == 0, outcome.output
    for name in ("vector", "matrix", "frozen"):
        assert outcome.result.pop(f"0.{name}").unique().item() in (1234.5, 1235.5, 1236.5)
    outcome.result = {name.replace("1.", "0.").replace("3.", "2."): value for name, value in outcome.result.items()}
    assert_same(outcome, sites.pooled(script))

    saved = sites.checkpoint_bytes(script)
    assert not secrets_in(saved) and b"record" not in saved and b"1234.5" not in saved and b"1236.5" not in saved


@pytest.mark.parametrize(
    "before, name",
    [
        ("model.register_buffer('mean', X[parts[site]].mean(0))", "mean"),
        ("model.whiten = nn.Parameter(X[parts[site]].T.cov(), requires_grad=False)", "whiten"),
        ("state['labels'] = {'counts': Y[parts[site]].bincount()}", "labels['counts']"),
    ],
)
def test_undeclared_statistic_is_not_sent(tmp_path, before, name):
    script = Script(tmp_path, sites.text(before=before))
    outcome = script.run(peers=3)
    assert outcome.status == 1 and f"{name} differs between" in outcome.output, outcome.output
    assert "per_site=" in outcome.output and not outcome.result, outcome.output
    assert not (script.work / "batches").exists(), "a site has trained without the others"


def test_resumed_site_needs_its_constants_declared(tmp_path):
    before = "model.register_buffer('mean', X[parts[site]].mean(0)); state['options'] = {'patience': PATIENCE}"

    def run(epochs, per_site):
        script.path.write_text(sites.text(epochs=epochs, before=before.replace("PATIENCE", str(epochs)), per_site=per_site))
        return script.run(peers=1, options="-checkpoint saved")

    script = Script(tmp_path, "")
    first, refused, resumed = run(1, "'mean'"), run(2, ""), run(2, "'mean'")
    assert refused.status == 1 and "mean differs between the checkpoint" in refused.output, refused.output
    assert resumed.status == 0 and resumed.result["mean"].equal(first.result["mean"]), resumed.output
    assert len(sites.batches_of(script)) == 6


def test_common_constant_is_the_first_peers(tmp_path):
    before = "torch.seed(); model.register_buffer('features', torch.randn(2, 6))"
    update = "assert torch.allclose(replica.sum(lambda _: model.features, DataLoader(data, 100)), 3 * model.features)"
    outcome = Script(tmp_path, sites.text(before=before, more="common=['features']", update=update)).run(peers=3)
    assert outcome.status == 0, outcome.output


def test_moments_of_local_steps_stay(tmp_path):
    before = "state['schedule'] = schedule = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.99)"
    script = Script(tmp_path, sites.text(before=before, update="schedule.step()") + "assert schedule.last_epoch == 12")
    outcome = script.run(peers=3, options="-local 2 -checkpoint saved", fault="lose 9")

    assert outcome.status == 0 and outcome.result["right"] > 65, outcome.output
    saved = sites.checkpoint_bytes(script)
    assert b"last_epoch" in saved and b"momentum_buffer" not in saved


def test_declared_statistic_is_refused_without_its_value(tmp_path):
    update = "state['own']['largest'] = 987654 + int(numbers.max())"
    outcome = Script(tmp_path, sites.text(before="state['own'] = {'largest': 0}", update=update)).run(peers=3)
    assert outcome.status == 1 and "own['largest'] differs" in outcome.output, outcome.output
    assert "9876" not in outcome.output and "9877" not in outcome.output


@pytest.mark.parametrize(
    "changes, peers, remedy",
    [
        ({"before": "model.insert(1, nn.BatchNorm1d(8))", "at_batches": CULPRIT}, 3, "GroupNorm"),
        (
            {
                "before": "model.register_buffer('last', torch.zeros(2, 6))",
                "loss": sites.MEAN + "; model.last.copy_(x[0])",
                "at_backward": CULPRIT,
            },
            3,
            "keep it constant",
        ),
        ({"before": "best = 9.0", "update": "best = min(best, replica.loss)", "at_batches": CULPRIT}, 1, "declared dict"),
        ({"per_site": "'nothing'", "at_batches": CULPRIT}, 1, "per_site= has 'nothing'"),
        ({"more": "common=['nothing']", "at_batches": CULPRIT}, 1, "common= has 'nothing'"),
        (
            {
                "before": "model.register_buffer('mean', torch.zeros(6))",
                "per_site": "'mean'",
                "update": "model.mean += 1",
                "at_batches": CULPRIT,
            },
            1,
            "training changes mean",
        ),
    ],
)
def test_refused_at_a_site(tmp_path, changes, peers, remedy):
    script = Script(tmp_path, sites.text(**changes))
    assert_refused(script, script.run(peers=peers), remedy)


def test_script_without_a_set_is_refused(tmp_path):
    script = Script(tmp_path, sites.text().replace('set=site, per_site=["mine", ], ', ""))
    outcome = script.run(peers=3, options="-secure 3")
    assert outcome.status == 1 and "set=" in outcome.output and not (script.work / "batches").exists(), outcome.output


def test_script_for_torchrun_is_refused(tmp_path):
    script = Script(tmp_path, "import torch.distributed as dist\ndist.init_process_group('gloo')\nprint('has begun')")
    outcome = script.run(peers=3, options="-secure 3")
    assert outcome.status == 1 and "cannot mask" in outcome.output and "has begun" not in outcome.output, outcome.output
