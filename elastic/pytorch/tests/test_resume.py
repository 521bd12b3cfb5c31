"""A run that is stopped keeps every whole step, and continues as it would have."""

import os
import re
import signal
import subprocess

import pytest
from harness import assert_same, wait_for
from test_start import AUGMENTED

long = pytest.mark.long

CHECKPOINT = "-checkpoint saved -checkpoint-every 1h"


# Step 14 has the short batch of an epoch, for which the resumed run checks its loss by another division.
@pytest.mark.parametrize("fault", ["raise 13", pytest.param("stop 10", marks=long)])
@pytest.mark.versions
def test_dropout_and_augmentation_continue_bit_for_bit(usual, fault):
    train = usual(
        model="model = nn.Sequential(nn.Linear(6, 8), nn.Dropout(), nn.Linear(8, 3))",
        before=AUGMENTED.format("torch.randn(6) + random.random() + numpy.random.rand()"),
    )
    want = train.run().result
    assert_same(train.survive(fault), want, 0)


@long
def test_more_epochs_with_one_cycle(usual):
    train = usual(
        setup="cycle = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=int(sys.argv[1]) * 7)\nrates = {}",
        epochs="for epoch in range(int(sys.argv[1])):",
        last='rates[f"{epoch} {i}"] = optimizer.param_groups[0]["lr"]\ncycle.step()',
        save='ring.save(lambda: torch.save({key: rates[key] for key in rates if key > "2"}, "result.pt"))',
    )
    want = train.one_process("4")
    assert train.run("2", options=CHECKPOINT).status == 0

    longer = train.run("4", options=CHECKPOINT)
    assert_same(longer, want)
    assert "OneCycleLR has a different length" in longer.output


def test_fewer_epochs_than_the_checkpoint_has(usual):
    train = usual(epochs="for epoch in range(int(sys.argv[1])):")
    want = train.run("3", options=CHECKPOINT).result
    assert_same(train.run("3", options=CHECKPOINT), want, 0)

    shorter = train.run("2", options=CHECKPOINT)
    assert shorter.status == 1 and "fewer epochs" in shorter.output, shorter.output


@pytest.mark.parametrize("look", ["pass", "next(iter(loader))", "for batch in loader: pass"])
def test_its_own_snapshot_of_the_last_epoch(usual, look):
    train = usual(
        setup=f"""
            {look}
            start = 0
            if os.path.exists("own.pt"):
                start, weights = torch.load("own.pt")
                model.load_state_dict(weights)
        """,
        epochs="for epoch in range(start, 4):",
        evaluate='ring.save(lambda: torch.save((epoch + 1, model.state_dict()), "own.pt"))',
        after='assert not sys.argv[1:]\nprint("tested", ring.sum(len, 10))',
    )
    want = train.one_process()
    assert train.run("fail", options=CHECKPOINT).status == 1

    again = train.run(options=f"{CHECKPOINT} -checkpoint-anyway")  # its arguments differ, and it trains nothing
    assert_same(again, want)
    assert again.output.count("tested 10") == 2, again.output


@pytest.mark.parametrize("fault", ["stop 10", "kill 10"])
def test_an_evaluation_between_a_look_and_the_loop(usual, fault):
    train = usual(setup="next(iter(loader))\nassert ring.sum(len, 10) == 10")
    want = train.one_process()
    assert_same(train.survive(fault), want)


@pytest.mark.parametrize("where, steps", [("evaluate", 14), pytest.param("last", 8, marks=long)])
def test_sigterm_in_an_endless_evaluation(usual, where, steps):
    train = usual(**{where: 'if epoch == 1 and sys.argv[1:]:\n    print("evaluating", flush=True)\n    time.sleep(600)'})
    want = train.one_process()

    process = train.start("slowly", options=CHECKPOINT + " -grace 8s")
    wait_for(process, "evaluating", 2)
    process.terminate()
    stopped = train.finish(process)
    assert "unfinished" in stopped.output and not stopped.result and "lost" not in stopped.output, stopped.output

    resumed = train.run(options=CHECKPOINT)
    assert_same(resumed, want)
    assert re.search(rf"goes on from step {steps}\b", resumed.output), stopped.output + resumed.output


def family(pid):
    """Returns a process and its descendants."""
    children = subprocess.run(["pgrep", "-P", str(pid)], capture_output=True).stdout.split()
    return [pid, *(each for child in children for each in family(int(child)))]


def test_sigterm_to_all_processes(usual):
    train = usual(
        loader="loader = ring.loader(DataLoader(data, 16, shuffle=True, num_workers=1, multiprocessing_context='fork'))",
        epochs="for epoch in itertools.count():",
        first="""
            if ring.steps == 9:
                print("waiting", flush=True)
                while not os.path.exists("signalled"):
                    time.sleep(0.01)
        """,
    )
    process = train.start(options=CHECKPOINT)
    wait_for(process, "waiting", 2)
    for pid in family(process.pid):
        os.kill(pid, signal.SIGTERM)
    (train.work / "signalled").touch()

    stopped = train.finish(process)
    assert "unfinished" in stopped.output and not re.search("lost|Traceback", stopped.output), stopped.output
    assert list((train.work / "saved").glob("*.ckpt")), stopped.output


@pytest.mark.parametrize("where, steps", [("first", 7), ("last", 8), ("evaluate", 14)])
@pytest.mark.parametrize("failure", ["raise OSError('no space')", "sys.exit(3)"])
def test_failure_on_all_peers(usual, where, steps, failure):
    train = usual(**{where: f"if epoch == 1 and sys.argv[1:]: {failure}"})
    want = train.one_process()
    failed = train.run("fail", options=CHECKPOINT)
    assert failed.status != 0, failed.output

    resumed = train.run(options=CHECKPOINT)
    assert_same(resumed, want)
    assert re.search(rf"goes on from step {steps}\b", resumed.output), failed.output + resumed.output


@pytest.mark.parametrize("fault", ["kill 1", "kill 8", "crash 9+1"])
def test_a_buffer_that_the_forward_pass_replaces(usual, fault):
    train = usual(
        before='model.register_buffer("centre", torch.zeros(1, 6))',
        first="model.centre = 0.9 * model.centre + 0.1 * x.mean(0)",
        last="ring.sum(lambda rows: model(X[rows] - model.centre).sum(), 20, batch=8)",
    )
    assert_same(train.survive(fault), train.one_process())


BUFFER_UPDATES = dict(
    before="""
        model.register_buffer("count", torch.tensor(0))
        model.register_buffer("scale", torch.ones(6))
        model.register_buffer("average", torch.zeros(8, 6))
        model.register_buffer("previous", torch.zeros(8, 6))
    """,
    first="x = x * model.scale",
    update="""
        optimizer.zero_grad()
        loss.backward()
        model.previous.copy_(model[0].weight.detach())
        optimizer.step()
        model.count += 1
        model.scale = 0.99 * model.scale
        model.average.lerp_(model.previous, 0.1)
        optimizer.param_groups[0]["lr"] = 0.1 * model.scale[0].item()
    """,
)


@long
@pytest.mark.parametrize("steps", ["1", "10"])
def test_buffers_that_were_updated_before_a_break(usual, steps):
    stop = "if done == int(sys.argv[1]): break"
    train = usual(**BUFFER_UPDATES, setup="done = 0", last=f"done += 1\n{stop}", evaluate=stop)
    want = train.one_process("12")
    for _ in range(2):
        outcome = train.run(steps, options=CHECKPOINT)
        assert outcome.result.get("count") == int(steps), outcome.output
    assert_same(train.run("12", options=CHECKPOINT), want)


@pytest.mark.parametrize("fault, last", [("late 9", ""), ("kill 9", "ring.sum(len, 10)")])
def test_buffers_in_a_step_that_was_saved_early(usual, fault, last):
    train = usual(**BUFFER_UPDATES, last=last)
    assert_same(train.survive(fault), train.one_process())


def test_an_exception_in_the_step_after_a_first_batch_that_is_left_out(usual):
    train = usual(first="if i == 0:\n    continue")
    assert_same(train.survive("late 7"), train.one_process())
