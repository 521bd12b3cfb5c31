"""Scripts under -secure."""

import pytest
import sites
from harness import Script, assert_refused, assert_same

WEIGHTED = "cross_entropy(model(x), y, weight=X[0, :3].abs())"


@pytest.mark.parametrize("fault", ["lose 5", ""])
def test_secure_sum_learns_as_pooled(tmp_path, fault):
    script = Script(tmp_path, sites.text(loss=WEIGHTED))
    outcome = script.run(peers=3, options="-secure 3", fault=fault)

    assert outcome.status == 0, outcome.output
    assert_same(outcome, sites.pooled(script, WEIGHTED))
    assert [len(set(samples)) for samples in sites.samples_of_epochs(script)] == [100, 70 if fault else 100, 100]
    assert ("south (20 samples, 6 missed)" in outcome.output) == bool(fault), outcome.output


def test_second_backward_pass(tmp_path):
    script = Script(tmp_path, sites.text(mark=f"; {WEIGHTED}.backward()"))
    outcome = script.run(peers=3, options="-secure 3")
    assert_same(outcome, sites.pooled(script, f"{sites.MEAN} + {WEIGHTED}"))


def test_skipped_batch_is_in_no_sum(tmp_path):
    skip = "        if site == 'west' and ring.steps == 2: continue\n        optimizer.zero_grad()"
    script = Script(tmp_path, sites.text().replace("        optimizer.zero_grad()", skip))
    outcome = script.run(peers=3, options="-secure 3")
    assert_same(outcome, sites.pooled(script))
    assert "north (70 samples, 21 missed)" in outcome.output, outcome.output


def test_moments_and_numbers_stay(tmp_path):
    before = "model.insert(1, nn.BatchNorm1d(8)); schedule = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.99); own = 0\n"
    text = sites.text(before=before, mark="; schedule.step(); own = max(own, 123456789)")
    text = text.replace("    right,", "    model.eval()\n    right,").replace("    for x,", "    model.train()\n    for x,")
    script = Script(tmp_path, text + "assert own and schedule.last_epoch >= 10, schedule.last_epoch")
    outcome = script.run(peers=3, options="-secure 3 -local 2 -checkpoint saved", fault="lose 9")

    assert outcome.status == 0 and outcome.result["right"] > 70, outcome.output
    saved = b"".join(path.read_bytes() for path in (script.work / "saved").glob("*.ckpt"))
    assert b"last_epoch" in saved and b"momentum_buffer" not in saved and b"123456789" not in saved


@pytest.mark.parametrize(
    "changes, remedy",
    [
        ({"before": "model.insert(1, nn.SyncBatchNorm(8))\n", "loss": sites.MEAN + "  # culprit"}, "GroupNorm"),
        (
            {
                "before": "model.register_buffer('last', torch.zeros(2, 6))\n",
                "loss": sites.MEAN + "; model.last.copy_(x[0])",
                "mark": "  # culprit",
            },
            "keep it constant",
        ),
        ({"loader": "ring.loader(DataLoader(data, 30)); next(iter(loader))  # culprit"}, "set="),
    ],
)
def test_refused_under_secure(tmp_path, changes, remedy):
    script = Script(tmp_path, sites.text(**changes))
    assert_refused(script, script.run(peers=3, options="-secure 3"), remedy)


def test_script_for_torchrun_is_refused(tmp_path):
    script = Script(tmp_path, "import torch.distributed as dist\ndist.init_process_group('gloo')\nprint('has begun')")
    outcome = script.run(peers=3, options="-secure 3")
    assert outcome.status == 1 and "cannot mask" in outcome.output and "has begun" not in outcome.output, outcome.output


@pytest.mark.parametrize("privacy", ["", ", epsilon=50, clip=1"])
def test_peer_without_samples(tmp_path, privacy):
    loader = f"DataLoader(data, batch_sampler=ring.sampler(len(data) * has_data, 30, set=site{privacy}))"
    text = sites.text(loader).replace("len(data), batch=8", "len(data) * has_data, batch=8")
    cloud = "has_data = os.environ['LOCAL_RANK'] != '0'\nsite = site if has_data else 'cloud'\n"
    script = Script(tmp_path, text.replace("ring = ringrun", cloud + "ring = ringrun"))
    outcome = script.run(peers=4, options="-secure 3 -budgets budgets")

    assert outcome.status == 0 and outcome.result["count"] in ((0, 70, 20, 10) if privacy else (100,)), outcome.output
    assert privacy or sites.samples_of_epochs(script) == [list(range(100))] * 3
