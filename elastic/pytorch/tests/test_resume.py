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


@pytest.mark.parametrize("fault", ["raise 13", pytest.param("stop 10", marks=long)])
@pytest.mark.versions
def test_dropout_and_augmentation_continue(usual, fault):
    train = usual(
        model="model = nn.Sequential(nn.Linear(6, 8), nn.Dropout(), nn.Linear(8, 3))",
        before=AUGMENTED.format("torch.randn(6) + random.random() + numpy.random.rand()"),
        batches="for x, y in replica.batches(loader, epochs=4, micro_batch_size=8):",
    )
    want = train.run().result
    assert_same(train.survive(fault), want, 1e-12)


def test_fewer_epochs_than_the_checkpoint_has(usual):
    train = usual(batches="for x, y in replica.batches(loader, epochs=int(sys.argv[1])):")
    assert train.run("3", options=CHECKPOINT).status == 0

    shorter = train.run("2", options=CHECKPOINT)
    assert shorter.status == 1 and "already has 21 steps" in shorter.output, shorter.output


def test_sigterm_waits_for_an_evaluation(usual):
    evaluation = """
        def score(batch):
            print("evaluating", flush=True)
            while not os.path.exists("signalled"):
                time.sleep(0.01)
            return len(batch[0])
    """
    train = usual(
        setup=evaluation,
        batches="for x, y in replica.batches(loader, steps=int(sys.argv[1])):",
        last="if replica.steps == 14: assert replica.sum(score, loader) == 100",
    )
    process = train.start("1000000", options=CHECKPOINT)
    wait_for(process, "evaluating")
    process.terminate()
    (train.work / "signalled").touch()
    stopped = train.finish(process)
    assert "unfinished" in stopped.output and not re.search("lost|Traceback", stopped.output), stopped.output

    resumed = train.run("1000000", options=CHECKPOINT + " -restart never", fault="crash 0")
    assert int(re.search(r"goes on from step (\d+)", resumed.output)[1]) >= 14, stopped.output + resumed.output


def family(pid):
    """Returns a process and its descendants."""
    children = subprocess.run(["pgrep", "-P", str(pid)], capture_output=True).stdout.split()
    return [pid, *(each for child in children for each in family(int(child)))]


def test_sigterm_to_all_processes(usual):
    train = usual(
        loader="loader = DataLoader(data, 16, shuffle=True, num_workers=1, multiprocessing_context='fork')",
        batches="for x, y in replica.batches(loader, epochs=1000000):",
        first="""
            if replica.steps == 9:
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


@pytest.mark.parametrize("failure", ["raise OSError('no space')", "sys.exit(3)"])
def test_failure_on_all_peers_before_an_update(usual, failure):
    train = usual(first=f"if replica.epoch == 1 and os.environ.get('FAILS'): {failure}")
    want = train.one_process()
    train.env["FAILS"] = "1"
    failed = train.run(options=CHECKPOINT + " -restart never")
    assert failed.status != 0, failed.output

    train.env.clear()
    resumed = train.run(options=CHECKPOINT)
    assert_same(resumed, want)
    assert re.search(r"goes on from step 7\b", resumed.output), failed.output + resumed.output
