"""Replica with -local. The oracle replays the audit of a run with plain torch."""

import copy
import json
import random

import pytest
import torch
import torch.nn.functional as F
from harness import assert_same, distance
from test_replica_runs import assert_audit, text_of
from torch import nn

from ringrun.core.replica.roll_call import Call, Place, Verdict, judge

long = pytest.mark.long
needs_hooks = pytest.mark.skipif(torch.__version__ < "2.0", reason="needs torch 2, for its hooks")
needs_bfloat16 = pytest.mark.skipif(torch.__version__ < "2.0", reason="needs torch 2, for mse_loss in bfloat16")

OPTIONS = "-local 4 -outer average -audit audit.jsonl"
BATCH = 12
STEPS_IN_EPOCH = 11

STREAM = "loader = DataLoader(Stream(), 12); limits['micro_batch_size'] = 2"
ADAM = "optimizer = torch.optim.Adam(model.parameters(), lr=0.01)"
EVALUATES = "if replica.steps % 7 == 0: totals['score'] = replica.sum(score, DataLoader(data, 25))"


def variant(setup="", before="", after=""):
    text = text_of("rounds").replace("# SETUP", setup).replace("# BEFORE", before)
    return text.replace("# AFTER", after.replace("\n", "\n        "))


def rounds_of(script):
    records = map(json.loads, (script.work / "audit.jsonl").read_text().splitlines())
    rounds = {record["step"]: record for record in records if record.get("kind") == "step"}
    return [rounds[number] for number in sorted(rounds)]


def replay(script):
    """Returns the weights of local SGD in which each peer has the rows that the audit names."""
    torch.manual_seed(0)
    inputs = torch.randn(121, 8, dtype=torch.float64)
    model = nn.Sequential(nn.Linear(8, 16, dtype=torch.float64), nn.Tanh(), nn.Linear(16, 8, dtype=torch.float64))

    def train(epoch, rows):
        own = copy.deepcopy(model)
        for index in sorted({row // BATCH for row in rows}):
            x = inputs[[row for row in rows if row // BATCH == index]]
            own.zero_grad()
            F.mse_loss(own(x), x.roll(1, 1).sin()).backward()
            for p in own.parameters():
                p.data -= 0.2 * 0.98 ** (epoch * STEPS_IN_EPOCH + index) * p.grad
        return nn.utils.parameters_to_vector(own.parameters())

    for record in rounds_of(script):
        parts = [sum((list(range(a, b + 1)) for a, b in each.get("positions", [])), []) for each in record["took"]]
        total = sum(len(rows) * train(record.get("walk", 0), rows) for rows in parts)
        nn.utils.vector_to_parameters(total.detach() / sum(map(len, parts)), model.parameters())
    return model.state_dict()


def assert_agreed(script, outcome, updates):
    assert outcome.status == 0 and "diverged" not in outcome.output, outcome.output
    assert outcome.result["updates"] == updates, outcome.output
    assert {distance(torch.load(file), outcome.result) for file in script.work.glob("worker-*.pt")} == {0}, outcome.output


def assert_replayed(script, outcome, updates=3 * STEPS_IN_EPOCH):
    print(outcome.output)
    assert_agreed(script, outcome, updates)
    assert_same(outcome, {**outcome.result, **replay(script)})
    assert_audit(script)


@pytest.mark.parametrize(
    "setup, peers, fault",
    [
        pytest.param("", 3, "lose 6", marks=pytest.mark.versions),
        (STREAM, 2, "kill 5"),
        ("", 2, "stop 12"),
        pytest.param(STREAM, 3, "crash 24", marks=long),
        ("", 2, "raise 13"),
        ("", 2, "lose 0"),
        ("", 3, "lose 32"),
    ],
)
def test_faults(script, setup, peers, fault):
    script = script(variant(setup, after=EVALUATES))
    assert_replayed(script, script.survive(fault, peers, OPTIONS))


@pytest.mark.parametrize("step", ["replica.step()", pytest.param("optimizer.step()", marks=needs_hooks)])
def test_where_rounds_end(script, step):
    # The peers compare totals, so the script's own evaluation must see one model.
    after = f"{EVALUATES}\nif replica.ends_epoch: totals['own'] = score(data[:])\nif replica.steps == 16: break"
    script = script(variant(after=after).replace("replica.step()", step))
    outcome = script.run(options=f"{OPTIONS} -host-model always")
    assert_replayed(script, outcome, 16)
    assert [record["asked"] for record in rounds_of(script)] == [48, 36, 37, 36, 24]
    assert "rounds of -local early" not in outcome.output


def test_saves_that_end_most_rounds_get_one_note(script):
    outcome = script(variant(after="replica.save(lambda: None)")).run(options=OPTIONS)
    assert outcome.status == 0 and outcome.output.count("rounds of -local early") == 1, outcome.output
    assert "replica.steps % 4 == 0" in outcome.output


def test_sums_count_every_row_once(script):
    text = variant(after="totals['rows'] = totals.get('rows', 0) + replica.sums; strike([1], 6)")
    script = script(text.replace("model(x), y))", "model(x), y), sums=len(x))"))
    outcome = script.run(peers=3, options=f"{OPTIONS} -restart never")
    assert_replayed(script, outcome)
    assert outcome.result["rows"] == 3 * 121


def test_a_drain_cuts_the_round_short(script):
    after = "strike([1], 2, signal.SIGTERM)\nif replica._session._peers == 3: time.sleep(0.1 * (1 + WORKER))"
    script = script(variant(after=after))
    assert_replayed(script, script.run(peers=3, options="-local 50 -outer average -audit audit.jsonl -restart never"))
    rounds = rounds_of(script)
    assert (len(rounds[0]["took"]), len(rounds[-1]["took"])) == (3, 2)


def test_a_break_in_a_round_that_has_lost_a_peer(script):
    script = script(
        variant(
            after="strike([1], 6)\nif replica.steps == 6: break",
            setup="import ringrun.core.replica.local_session as s; s.POLL_EVERY = 1e99",
        )
    )
    outcome = script.run(peers=3, options=f"{OPTIONS} -restart never")
    assert_agreed(script, outcome, 6)
    assert_same(outcome, {**outcome.result, **replay(script)})
    assert "the last 2 updates lack its rows" in outcome.output


@pytest.mark.parametrize("condition, updates", [("replica.steps == 5 + WORKER", 4), ("replica.steps == 6 and WORKER", 33)])
def test_breaks_in_different_steps(script, condition, updates):
    script = script(variant(after=f"if {condition}: break"))
    outcome = script.run(options=OPTIONS)
    assert_same(outcome, {**outcome.result, **replay(script), "updates": updates})
    assert "returns to the end of the last round, in step 4" in outcome.output


@pytest.mark.parametrize("ending", [dict(setup="limits['epochs'] = 1"), dict(after="if replica.ends_epoch: break")])
def test_a_checkpoint_has_the_moments_and_changed_weights(script, ending):
    def text(setup="", after=""):
        return variant(f"{ADAM}; {setup}", after=f"model[0].weight.data.clamp_(-0.3, 0.3)\n{after}")

    script = script(text())
    want = script.one_process()
    del want["losses"]

    for each, options in [(text(**ending), OPTIONS), (text("limits['epochs'] = 2"), ""), (text(), OPTIONS)]:
        script.path.write_text(each)
        outcome = script.run(peers=1, options=f"{options.replace('-audit audit.jsonl', '')} -checkpoint saved")
    assert_same(outcome, {**outcome.result, **want})


SURROUNDINGS = """
model = nn.Sequential(nn.Linear(8, 16), nn.BatchNorm1d(16), nn.Tanh(), nn.Linear(16, 8))
model.register_buffer("seen", torch.zeros(1, 8))
model.register_forward_pre_hook(lambda _, x: [model.training and model.seen.lerp_(x[0].mean(0), 0.1), None][1])
optimizer = torch.optim.Adam(model.parameters(), lr=0.02)
loader = DataLoader(data, 12, shuffle=True, drop_last=True)
limits["average_buffers"] = True
state = {"average": torch.optim.swa_utils.AveragedModel(model).eval()}
"""

# The scaler of torch 1 works only with CUDA.
HAS_SCALER = not torch.__version__.startswith("1.")
if HAS_SCALER:
    SURROUNDINGS += 'state["scaler"] = torch.amp.GradScaler("cpu")\n'


@pytest.mark.parametrize("codec", ["int8", "topk:0.5,warmup=0"])
def test_buffers_an_average_and_a_scaler(script, codec):
    before = "if 'scaler' in state and (WORKER, replica.steps) == (0, 2): model[0].weight.grad.fill_(torch.inf)"
    after = """state["average"].update_parameters(model)
if replica.ends_epoch:
    totals.update(own=state["average"](inputs).sum().item(), loss=replica.loss)
    if "scaler" in state:
        totals["scale"] = state["scaler"].get_scale()
    assert replica.gather(lambda _: totals["own"], loader) == [totals["own"]] * 10"""
    script = script(variant(SURROUNDINGS, before, after))
    outcome = script.survive("lose 13", 3, f"-local 5 -transport tcp -codec {codec}")

    assert_agreed(script, outcome, 30)
    assert outcome.result["1.num_batches_tracked"] == 30
    assert outcome.result["loss"] < 0.3
    if HAS_SCALER:
        assert outcome.result["scale"] == 2**15


@long
def test_a_bad_gradient_spoils_only_one_round_of_one_peer(script):
    script = script(variant(ADAM, before="if (WORKER, replica.steps) == (1, 6): model[0].weight.grad.fill_(torch.nan)"))
    outcome = script.run(options=OPTIONS)
    assert outcome.status == 0 and outcome.result["updates"] == 33, outcome.output
    assert outcome.result["0.weight"].isfinite().all()


FROZEN = "model[0].requires_grad_(False)"


@pytest.mark.parametrize(
    "parts, cause",
    [
        (dict(after="totals['own'] = score(data[:])"), "totals['own'] differs between the peers after step 4"),
        (dict(before=EVALUATES), "this step would part them again"),
        (dict(after="if WORKER: replica.save(print)"), "in step 1, but the others have gone on"),
        (dict(after="optimizer.param_groups[0]['lr'] = WORKER / 9"), "differs between the peers"),
        (dict(setup=FROZEN, after="model.requires_grad_()"), "0.weight was frozen"),
        (dict(setup=FROZEN, after="model[0].bias.add_(1)"), "changes a frozen parameter"),
        (dict(setup=SURROUNDINGS + "del limits['average_buffers']"), "the buffer seen differs"),
        (dict(setup="loader = DataLoader(data, 12, True); limits['seed'] = WORKER"), "different batches"),
    ],
)
def test_refusals(script, parts, cause):
    outcome = script(variant(**parts)).run(options=OPTIONS)
    assert outcome.status == 1 and cause in outcome.output and "starts again" not in outcome.output, outcome.output


def test_peers_that_cut_a_round_anywhere_end_it_together():
    def peer(notices_at, length, has_sums):
        """Yields the calls of a round, gets those of all peers, and in the end yields its last update."""
        cut_at = notices_at
        for steps in range(1, length + 1):
            for place in [Place.BACKWARD] * has_sums + [Place.STEP if steps == length else Place.CUT]:
                verdict = Verdict.CATCH_UP if place is Place.CUT and steps < cut_at else Verdict.WAIT
                while verdict is Verdict.WAIT:
                    calls = yield Call(steps, place)
                    verdict = judge(calls, Call(steps, place))
                    if any(call.place is Place.CUT for call in calls):
                        cut_at = max(call.steps for call in calls)

                assert verdict is Verdict.MET or (verdict, place) == (Verdict.CATCH_UP, Place.CUT)
                if verdict is Verdict.MET and place is not Place.BACKWARD:
                    yield steps

    for seed in range(1000):
        choices = random.Random(seed)
        length = choices.randint(1, 8)
        notices = [choices.randint(1, 10) for _ in range(choices.randint(1, 5))]
        peers = [peer(each, length, seed % 2) for each in notices]

        calls = [next(each) for each in peers]
        while all(isinstance(call, Call) for call in calls):
            calls = [each.send(calls) for each in peers]
        assert len(set(calls)) == 1 and calls[0] <= max(notices), seed


@pytest.mark.parametrize(
    "setup, options",
    [
        pytest.param(
            "model.bfloat16(); data.tensors = [each.bfloat16() for each in data.tensors]",
            "-local auto",
            marks=needs_bfloat16,
        ),
        (
            "loader = DataLoader(data, 12, shuffle=True, num_workers=1, multiprocessing_context='fork')",
            "-local 4 -outer nesterov -robust median",
        ),
    ],
)
def test_other_options(script, setup, options):
    script = script(
        variant(setup, after="if replica.steps in (10, 32): totals[str(replica.steps)] = replica.sum(score, loader)")
    )
    outcome = script.survive("lose 13", 3, options)
    assert_agreed(script, outcome, 33)
    assert outcome.result["32"] < 0.8 * outcome.result["10"]
