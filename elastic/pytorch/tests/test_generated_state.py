"""Generated models and optimizers that are saved, restored and trained on end with the bits of an undisturbed run.

A process that restores builds its model from other random numbers, so nothing is right merely by being built alike.
"""

import random

import pytest
from generated_state import STEPS, train
from harness import TESTS
from memory_run import Run

SCRIPT = """
    import sys
    import torch
    from generated_state import train

    torch.set_default_dtype(torch.float32)
    first, end, start, steps, peers = map(int, sys.argv[1:])
    replica, outcomes = train(range(first, end), start, steps, can_share=peers > 1)

    # A shared model lies in the file of its host.
    address = next(replica._model.parameters()).data_ptr()
    for line in open("/proc/self/maps"):
        low, high = (int(each, 16) for each in line.split()[0].split("-"))
        if low <= address < high and "ringrun-model" in line:
            print("the model is shared")
    replica.save(lambda: torch.save(outcomes, "result.pt"))
"""

LONG = [pytest.param(range(first, first + 70), marks=pytest.mark.long) for first in range(10, 500, 70)]


def assert_same_bits(got, want):
    assert want and got.keys() == want.keys()
    for seed in want:
        differing = [path for path in {**got[seed], **want[seed]} if got[seed].get(path) != want[seed].get(path)]
        assert not differing, f"seed {seed}"


def run_in_memory(seed, start, **options):
    run = Run(lambda number: train([seed], start + number)[1], peers=1 + seed % 2, **options)
    if run.errors:
        raise run.errors[0]
    assert run.results and "diverged" not in run.events
    return run


@pytest.mark.parametrize("seeds", [range(5), LONG[0]], ids=str)
def test_restoring_twice(seeds):
    for seed in seeds:
        print("seed", seed)
        undisturbed = run_in_memory(seed, start=0)

        # The second checkpoint is from a process that has itself been restored.
        run = undisturbed
        for step in sorted(random.Random(seed).sample(range(1, STEPS), 2)):
            run = run_in_memory(seed, start=10 * step, checkpoint=run.checkpoints[step])
            for result in run.results:
                assert_same_bits(result, undisturbed.results[0])


@pytest.mark.parametrize("peers", [1, 2], ids=["separate", "shared"])
@pytest.mark.parametrize("seeds", [range(10), *LONG], ids=str)
def test_resuming(script, seeds, peers):
    script = script(SCRIPT)
    script.search_path.append(TESTS)

    def run(start, steps, options=""):
        arguments = map(str, [seeds.start, seeds.stop, start, steps, peers])
        outcome = script.run(*arguments, peers=peers, options=f"-host-model always -shares even -restart never {options}")
        assert outcome.status == 0 and "diverged" not in outcome.output, outcome.output
        assert outcome.output.count("the model is shared") == (peers if peers > 1 else 0), outcome.output
        return outcome.result

    want = run(0, STEPS)
    run(0, random.Random(seeds.start).randrange(1, STEPS - 2), "-checkpoint saved")
    assert_same_bits(run(1, STEPS, "-checkpoint saved"), want)
