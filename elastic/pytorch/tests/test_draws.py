"""Different samples get different random numbers, and a draw for the whole batch is the same on all peers."""

import numpy
import pytest
from harness import assert_same

from ringrun.auto.draws import _with_cache
from ringrun.core.seeds import generators

long = pytest.mark.long

SEEDED = """
    import numpy
    from random import gauss
    random.seed(0)
    numpy.random.seed(0)
    modern, legacy = numpy.random.default_rng(1), numpy.random.RandomState(2)
    of_torch, of_python = torch.Generator().manual_seed(3), random.Random(4)

    def draw(count):
        columns = [numpy.random.normal(size=count), modern.random(count), legacy.rand(count)]
        columns += [[gauss(0, 1) for _ in range(count)], [of_python.random() for _ in range(count)]]
        return torch.stack([*map(torch.tensor, columns), torch.rand(count, generator=of_torch)], 1)
    distinct = []
"""


def noisy(condition="True"):
    return dict(
        setup=SEEDED,
        first=f"noise = draw(len(x)) if {condition} else x + draw(1)\nx = x + noise",
        last="distinct.append(ring.gather(noise))",
        after="assert len(torch.cat(distinct).unique()) == 400 * 6",
    )


@pytest.mark.parametrize("condition", ["True", "ring.steps > 9"])
@pytest.mark.versions
def test_noise_for_each_sample(usual, condition):
    outcome = usual(**noisy(condition)).run(options="-shares even")
    assert outcome.status == 0 and "single process" not in outcome.output, outcome.output


def test_each_repetition_gets_the_spare_normal_number():
    generator = _with_cache(generators()["numpy"])
    numpy.random.seed(0)
    numpy.random.normal()

    drawn = set()
    for _ in range(3):
        start = generator.get_state()
        drawn.add(numpy.random.normal())
        generator.get_state()
        generator.set_state(start)
    assert len(drawn) == 1


@long
def test_such_noise_survives(usual):
    train = usual(**noisy())
    want = train.run(options="-shares even").result
    assert_same(train.survive("raise 17", options="-shares even"), want, 0)
    outcome = train.survive("kill 9")
    assert outcome.status == 0, outcome.output


@pytest.mark.parametrize("fault", ["", "kill 9", "crash 17"])
def test_draws_for_the_whole_batch_are_those_of_one_process(usual, fault):
    train = usual(setup=SEEDED, first="x = x + draw(41)[-1]")
    want = train.one_process()
    assert_same(train.survive(fault), want)


@pytest.mark.parametrize(
    "changes, options, text",
    [
        ({"batches": "for _, (x, y) in zip(range(7), loader):"}, "", "draws from numpy.random"),
        ({}, "-local 2", "draws from numpy.random"),
        ({"first": "torch.manual_seed(i)"}, "", "if this seed is the same on all peers"),
    ],
)
def test_what_cannot_be_mended_is_named(usual, changes, options, text):
    outcome = usual(**{"setup": SEEDED, "first": "x = x + draw(len(x))", **changes}).run(options=options)
    assert outcome.status == 0 and text in outcome.output, outcome.output
