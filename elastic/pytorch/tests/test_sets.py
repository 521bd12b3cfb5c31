"""Peers with data of their own train the model of the pooled data, with masks and without."""

import copy

import pytest
import sites
import torch
from harness import Script, assert_refused, assert_same
from sites import ALL_ONCE, CULPRIT, audit
from torch.nn.functional import cross_entropy

STREAM = "DataLoader(Stream(), 30)"
OPEN = "-secure off"
WEIGHTED = "cross_entropy(model(x), y, weight=X[0, :3].abs())"
long = pytest.mark.long


@pytest.mark.parametrize(
    "changes, peers, options, fault",
    [
        pytest.param({"loss": WEIGHTED}, 3, "", "lose 5", marks=pytest.mark.versions),
        ({"loss": "cross_entropy(model(x), y, reduction='sum') / 50"}, 4, "", ""),
        ({"more": "micro_batch_size=4", "loss": WEIGHTED}, 4, "", "lose 0"),
        ({"loader": "DataLoader(data, 49, num_workers=1, multiprocessing_context='fork')"}, 3, OPEN, ""),
        ({}, 3, OPEN, "lose 11"),
        ({"loader": STREAM}, 4, OPEN, "lose 8"),
        pytest.param({"loader": STREAM}, 3, OPEN, "lose 12", marks=long),
        pytest.param({}, 3, "", "lose 11", marks=long),
    ],
)
def test_sets_learn_as_pooled(tmp_path, changes, peers, options, fault):
    script = Script(tmp_path, sites.text(**changes))
    outcome = script.run(peers=peers, options=f"{options} -audit audit", fault=fault)

    assert outcome.status == 0, outcome.output
    assert ("waits for set south" in outcome.output) == bool(fault), outcome.output
    assert sites.samples_of_epochs(script) == ALL_ONCE
    assert_same(outcome, sites.pooled(script, changes.get("loss", sites.MEAN)))
    assert "ok: every sample" in audit(script)


def test_totals_cover_all_sites(tmp_path):
    update = """assert replica.steps_per_epoch == 3 and replica.sums["rows"] == replica.sums["labels"].sum() == 30
        assert abs(replica.sums["loss"] / 30 - replica.loss) < 1e-6 and loss.item() == replica.loss
        if replica.ends_epoch: assert replica.sum(score, DataLoader(data, 8))[1] == 100
        replica.save(lambda: open("saves", "a").write("."))"""
    sums = 'sums={"rows": len(y), "labels": y.bincount(minlength=3), "loss": loss.item() * len(y)}'
    script = Script(tmp_path, sites.text("DataLoader(data, 30, drop_last=True)", backward=sums, update=update))
    outcome = script.run(peers=4)

    assert_same(outcome, sites.pooled(script))
    assert (script.work / "saves").read_text() == "." * 9


def test_batch_with_too_few_sets_is_in_no_sum(tmp_path):
    update = "assert replica.loss > 0 and replica.ends_epoch == (replica.steps % 3 == 0)"
    script = Script(tmp_path, sites.text("DataLoader(data, 49)", update=update))
    outcome = script.run(peers=3)

    assert_same(outcome, sites.pooled(script))
    assert list(map(len, sites.batches_of(script).values())) == [49, 49, 0] * 3
    assert "north (70 samples, 3 missed)" in outcome.output, outcome.output


@pytest.mark.parametrize("options", ["", pytest.param("-local 2", marks=long)])
def test_masks_need_streams_of_one_length(tmp_path, options):
    script = Script(tmp_path, sites.text(STREAM))
    outcome = script.run(peers=3, options=options)
    assert outcome.status == 1 and "set west has ended before" in outcome.output.replace("sets south, west", "set west")
    assert OPEN in outcome.output and not outcome.result

    script.clean()
    script.path.write_text(sites.text(STREAM.replace("30", "12"), before="data = TensorDataset(*data[:10])"))
    outcome = script.run(peers=3, options=options)
    assert outcome.status == 0 and list(map(len, sites.samples_of_epochs(script))) == [30] * 3, outcome.output


def test_run_goes_on_without_a_set(tmp_path):
    script = Script(tmp_path, sites.text())
    outcome = script.run(peers=3, options=f"{OPEN} -audit audit -min-n 2 -restart never", fault="lose 5")

    assert "south (20 samples, 34 missed)" in outcome.output.splitlines()[-1], outcome.output
    assert "south (20 samples, 34 missed)" in audit(script)
    assert "lacks set south" in outcome.output
    assert_same(outcome, {**sites.pooled(script), "count": 80, "right": outcome.result["right"]})


def test_late_set_takes_part_from_the_next_epoch(tmp_path):
    before = """
    if site == "south" and not os.path.exists("late"):
        site = "north"
        data = TensorDataset(X[parts[site]], Y[parts[site]], parts[site])
    """
    update = """if replica.steps == 1 and os.environ["RANK"] == "1": open("late", "w").close(); os.kill(os.getpid(), 9)
        if replica.steps_per_epoch == 3: __import__("time").sleep(0.2)
        elif replica.ends_epoch: break"""
    script = Script(tmp_path, sites.text(before=before, epochs=1000, update=update))
    outcome = script.run(peers=3, options=OPEN)

    *earlier, last = sites.samples_of_epochs(script)
    assert last == list(range(100)) and all(each == [*range(70), *range(90, 100)] for each in earlier), outcome.output
    assert_same(outcome, sites.pooled(script))


@pytest.mark.parametrize("loader, options", [(sites.LOADER, ""), pytest.param(STREAM, OPEN, marks=long)])
def test_sets_resume(tmp_path, loader, options):
    script = Script(tmp_path, sites.text(loader))
    outcome = script.survive("stop 5", peers=3, options=options, then=3)
    assert outcome.status == 0, outcome.output
    assert sites.samples_of_epochs(script) == ALL_ONCE
    assert_same(outcome, sites.pooled(script))


def federated_average(script, rounds):
    """Returns the weights if each site takes plain local steps, and the sites average them by their rows."""
    scope = sites.plain_scope()
    batches = list(sites.batches_of(script).values())
    for first in range(0, len(batches), rounds):
        steps = batches[first : first + rounds]
        total = dict.fromkeys(scope["model"].state_dict(), 0)
        for part in scope["parts"].values():
            model = copy.deepcopy(scope["model"])
            own = [[row for row in rows if row in part] for rows in steps]
            for rows in own:
                model.zero_grad()
                cross_entropy(model(scope["X"][rows]), scope["Y"][rows]).backward()
                torch.optim.SGD(model.parameters(), 0.2).step()
            for name, value in model.state_dict().items():
                total[name] += value * sum(map(len, own)) / sum(map(len, steps))
        scope["model"].load_state_dict(total)
    return {**scope["model"].state_dict(), "right": sites.right_of(scope), "count": 100}


def test_local_steps_are_federated_averaging(tmp_path):
    before = "optimizer = torch.optim.SGD(model.parameters(), 0.2)"
    update = "assert replica.steps < 2 or 0.3 < replica.loss < 1.3"
    script = Script(tmp_path, sites.text(before=before, update=update))
    outcome = script.run(peers=3, options="-local 2 -outer average")

    assert sites.samples_of_epochs(script) == ALL_ONCE, outcome.output
    assert_same(outcome, federated_average(script, 2))


@pytest.mark.parametrize(
    "loader, peers, options, fault",
    [
        (sites.LOADER, 3, "", "lose 7"),
        (STREAM, 4, OPEN, ""),
        pytest.param(STREAM, 3, OPEN, "lose 7", marks=long),
        pytest.param(sites.LOADER, 4, OPEN, "lose 6", marks=long),
    ],
)
def test_sets_with_local_steps(tmp_path, loader, peers, options, fault):
    script = Script(tmp_path, sites.text(loader))
    outcome = script.run(peers=peers, options=f"{options} -local 2 -audit audit", fault=fault)

    assert outcome.status == 0 and outcome.result["right"] > 65 and outcome.result["count"] == 100, outcome.output
    assert "ok: every sample" in audit(script) and "missed" not in outcome.output, outcome.output
    assert fault or sites.samples_of_epochs(script) == ALL_ONCE


def test_batch_norm_without_masks_has_the_whole_batch(tmp_path):
    before = "model.insert(1, nn.BatchNorm1d(8, dtype=X.dtype))\noptimizer = torch.optim.SGD(model.parameters(), 0.2)\n"
    script = Script(tmp_path, sites.text(before=before))
    assert_same(script.run(peers=3, options=OPEN), sites.pooled(script, before=before))


@pytest.mark.parametrize("privacy", ["", pytest.param("epsilon=50, clip=1", marks=long)])
def test_peer_without_samples(tmp_path, privacy):
    before = "has_data = os.environ['LOCAL_RANK'] != '0'\nsite = site if has_data else 'cloud'\n"
    loader = "DataLoader(data, 30, sampler=None if has_data else [])"
    script = Script(tmp_path, sites.text(loader, before=before, test=loader, more=privacy))
    outcome = script.run(peers=4, options="-budgets budgets")

    assert outcome.status == 0 and outcome.result["count"] in ((0, 70, 20, 10) if privacy else (100,)), outcome.output
    assert privacy or sites.samples_of_epochs(script) == ALL_ONCE


@pytest.mark.parametrize(
    "changes, remedy",
    [
        ({"loss": "cross_entropy(model(x), y).sqrt()", "at_batches": CULPRIT}, "micro_batch_size="),
        ({"loss": "cross_entropy(model(x - x.mean(0)), y)", "at_batches": CULPRIT}, "affect each other"),
        ({"backward": "gather=y", "at_backward": CULPRIT}, "use sums="),
        ({"update": "replica.gather(score, DataLoader(data, 8))" + CULPRIT}, "use replica.sum"),
        ({"more": "turns=2", "at_batches": CULPRIT}, "replica.steps % 2"),
        ({"loader": "DataLoader(data, batch_sampler=[[0]])", "at_batches": CULPRIT}, "batch_size"),
    ],
)
def test_refused_with_sets(tmp_path, changes, remedy):
    script = Script(tmp_path, sites.text(**changes))
    assert_refused(script, script.run(peers=3 if "loss" in changes else 1), remedy)


def test_one_name_for_different_data(tmp_path):
    script = Script(tmp_path, sites.text("DataLoader(TensorDataset(*data[:10]), 5)", before="site = 'same'"))
    outcome = script.run(peers=2)
    assert outcome.status == 1 and "give other data another name" in outcome.output, outcome.output


def test_two_sites_must_agree_to_open_sums(tmp_path):
    script = Script(tmp_path, sites.text())
    outcome = script.run(peers=2)
    assert outcome.status == 1 and OPEN in outcome.output and not (script.work / "batches").exists(), outcome.output
    assert script.run(peers=2, options=OPEN).result["count"] == 90
