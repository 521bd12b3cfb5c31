"""Peers with data of their own."""

import subprocess

import pytest
import sites
from harness import Script, assert_refused, assert_same, launcher

ALL_ONCE = [list(range(100))] * 3
STREAM = "ring.loader(DataLoader(Stream(), 30), set=site)"


def audit(script):
    return subprocess.run([launcher(), "audit", "audit"], cwd=script.work, capture_output=True, text=True).stdout


@pytest.mark.parametrize(
    "changes, peers, fault",
    [
        ({}, 3, "lose 5"),
        ({}, 4, ""),
        ({}, 3, "lose 0"),
        ({}, 3, "lose 11"),
        ({"loss": "cross_entropy(model(x), y, reduction='sum') / 50"}, 3, ""),
        ({"loss": "cross_entropy(model(x), y, weight=X[0, :3].abs())"}, 3, ""),
        ({"loader": "ring.loader(DataLoader(data, 49, num_workers=1, multiprocessing_context='fork'), set=site)"}, 3, ""),
        ({"loader": STREAM}, 3, ""),
        ({"loader": STREAM}, 4, "lose 8"),
        ({"loader": STREAM}, 3, "lose 12"),
    ],
)
def test_sets_learn_as_pooled(tmp_path, changes, peers, fault):
    script = Script(tmp_path, sites.text(**changes))
    outcome = script.run(peers=peers, options="-audit audit", fault=fault)

    assert outcome.status == 0, outcome.output
    assert ("waits for set south" in outcome.output) == bool(fault), outcome.output
    assert sites.samples_of_epochs(script) == ALL_ONCE
    assert_same(outcome, sites.pooled(script, changes.get("loss", sites.MEAN)))
    assert "ok: every sample" in audit(script)


def test_length_and_reading(tmp_path):
    checks = """
assert len(loader) == 3
assert sorted(torch.cat([numbers for _, _, numbers in loader]).tolist()) == parts[site].tolist()
with torch.no_grad():
    assert torch.cat([numbers for _, _, numbers in loader]).tolist() == parts[site].tolist()
assert ring.sum(score, len(data))[1] == len(data)
assert ring.sum(score, len(data), set=site)[1] == 100"""
    script = Script(tmp_path, sites.text(loader=sites.LOADER.replace("30", "49") + checks))
    outcome = script.run(peers=3)
    assert outcome.status == 0, outcome.output
    assert sites.samples_of_epochs(script) == ALL_ONCE


def test_run_goes_on_without_a_set(tmp_path):
    script = Script(tmp_path, sites.text())
    outcome = script.run(peers=3, options="-audit audit -min-n 2 -restart never", fault="lose 5")

    assert "south (20 samples, 34 missed)" in outcome.output.splitlines()[-1], outcome.output
    assert "south (20 samples, 34 missed)" in audit(script)
    assert "lacks set south" in outcome.output
    assert_same(outcome, {**sites.pooled(script), "count": 80, "right": outcome.result["right"]})


@pytest.mark.parametrize("loader", [sites.LOADER, STREAM])
def test_sets_resume(tmp_path, loader):
    script = Script(tmp_path, sites.text(loader))
    outcome = script.survive("stop 5", peers=3, then=3)
    assert outcome.status == 0, outcome.output
    assert sites.samples_of_epochs(script) == ALL_ONCE
    assert_same(outcome, sites.pooled(script))


@pytest.mark.parametrize("fault", ["", "lose 7"])
@pytest.mark.parametrize("loader", [sites.LOADER, STREAM])
def test_sets_with_local_steps(tmp_path, loader, fault):
    script = Script(tmp_path, sites.text(loader))
    outcome = script.run(peers=3, options="-local 2 -audit audit", fault=fault)

    assert outcome.status == 0 and outcome.result["right"] > 70, outcome.output
    assert "ok: every sample" in audit(script)
    assert fault or sites.samples_of_epochs(script) == ALL_ONCE


def test_samples_stay_out_of_the_state(tmp_path):
    text = sites.text(before="seen = []\n", mark="; seen += [f'record{n}' for n in numbers.tolist()]")
    script = Script(tmp_path, text.replace("model(x), y", "model(x + 0 * len(seen)), y"))  # so training depends on it
    outcome = script.run(peers=3, options="-checkpoint saved", fault="lose 5")

    assert outcome.status == 0 and "seen may contain one site's private data" in outcome.output, outcome.output
    saved = [path.read_bytes() for path in (script.work / "saved").glob("*.ckpt")]
    assert saved and not any(b"record" in each for each in saved)


@pytest.mark.parametrize(
    "changes, remedy",
    [
        ({"loss": "cross_entropy(model(x), y).sqrt()", "mark": "  # culprit"}, "ring.weigh"),
        ({"mark": "; ring.gather(y)  # culprit"}, "ring.sum"),
        ({"loader": sites.LOADER + "; ring.sampler(5, 5, set=site)  # culprit"}, "ring.sum"),
    ],
)
def test_refused_with_sets(tmp_path, changes, remedy):
    script = Script(tmp_path, sites.text(**changes))
    assert_refused(script, script.run(peers=3), remedy)


def test_one_name_for_different_data(tmp_path):
    script = Script(tmp_path, sites.text("ring.loader(DataLoader(TensorDataset(*data[:10]), 5), set='same')"))
    outcome = script.run(peers=2)
    assert outcome.status == 1 and "give other data another name" in outcome.output, outcome.output
