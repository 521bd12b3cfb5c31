"""The rules for losses, without peers: the weighted mean of the parts' gradients must be that of the whole batch."""

import pytest
import torch
import torch.nn.functional as F

from ringrun.auto import losses
from ringrun.auto.mixing import MixingWatch
from ringrun.auto.terms import terms_of

pytestmark = pytest.mark.versions

GENERATOR = torch.Generator().manual_seed(0)
X = torch.randn(24, 5, dtype=torch.float64, generator=GENERATOR)
Y = X[:, :3].argmax(1)
W = torch.randn(5, 3, dtype=torch.float64, generator=GENERATOR, requires_grad=True)

DIVISION = [slice(0, 12), slice(12, 24)]
PROBE = [slice(0, 13), slice(13, 24)]


def each(out, y):
    return F.cross_entropy(out, y, reduction="none")


DIVISIBLE = {
    "mean": F.cross_entropy,
    "class weights": lambda out, y: F.cross_entropy(out, y, out.new_tensor([1, 5, 0.2])),
    "ignored class": lambda out, y: F.cross_entropy(out, y, ignore_index=1),
    "mask": lambda out, y: (each(out, y) * y).sum() / y.sum(),
    "selection": lambda out, y: each(out, y)[y > 0].mean(),
    "sum": lambda out, y: F.cross_entropy(out, y, reduction="sum"),
    "sum by a constant that equals a part": lambda out, y: each(out, y).sum() / 12,
    "sum by the length": lambda out, y: each(out, y).sum() / len(y),
    "division before the sum": lambda out, y: (each(out, y) / len(y)).sum(),
    "mean times the length": lambda out, y: F.cross_entropy(out, y) * len(y),
    "penalty": lambda out, y: F.cross_entropy(out, y) + 0.1 * W.square().sum(),
    "penalty by the length": lambda out, y: F.cross_entropy(out, y) + W.square().sum() / len(y),
    "loop over the samples": lambda out, y: sum(row.square().sum() for row in out) / len(y),
    "statistics of each sample": lambda out, y: F.cross_entropy((out - out.mean(1, True)) / out.std(-1, keepdim=True), y),
    "mean of each output": lambda out, y: (out.square().mean(0) * torch.arange(3)).sum(),
    "mean added to each sample": lambda out, y: (each(out, y) + out.square().mean()).mean(),
}

INDIVISIBLE = {
    "root": lambda out, y: F.cross_entropy(out, y).sqrt(),
    "ratio": lambda out, y: out[:, 0].sum() / out.square().sum(),
    "pairs": lambda out, y: F.cross_entropy(out @ out.T, torch.arange(len(y))),
    "centred": lambda out, y: F.cross_entropy(out - out.mean(0), y),
    "advantages": lambda out, y: (each(out, y) * y / y.double().std()).mean(),
    "balance": lambda out, y: (out.softmax(1).mean(0) * F.one_hot(y, 3).double().mean(0)).sum(),
    "square of means": lambda out, y: out.mean(dim=0).square().sum(),
    "softmax over the samples": lambda out, y: (each(out, y) * y.double().softmax(0)).sum(),
}


def compute(function, rows):
    """Returns the loss of some rows, its terms by their nodes, and its Part."""
    count = rows.stop - rows.start
    watch = MixingWatch(lambda: count)
    watch.start()
    loss = function(X[rows] @ W, Y[rows])
    culprit = watch.culprit(loss)
    watch.stop()

    nodes = terms_of(loss)
    return loss, nodes, losses.Part(list(nodes.values()), count, count, culprit)


def choose(function):
    try:
        return losses.choose_rules([compute(function, rows)[2] for rows in DIVISION], probed=False)
    except losses.NeedsProbe:
        return losses.choose_rules([compute(function, rows)[2] for rows in DIVISION + PROBE], probed=True)


@pytest.mark.parametrize("name", DIVISIBLE)
def test_gradient_of_the_whole_batch(name):
    function = DIVISIBLE[name]
    chosen = choose(function)

    total = amounts = 0
    for rows in (slice(0, 5), slice(5, 15), slice(15, 24)):
        loss, nodes, part = compute(function, rows)
        rules = chosen if isinstance(chosen, list) else [chosen] * len(nodes)
        losses.scale_terms(nodes, part.multipliers(rules, len(X)))
        amount = max(part.amounts(rules))
        total += amount * torch.autograd.grad(loss, W)[0]
        amounts += amount

    torch.testing.assert_close(total / amounts, torch.autograd.grad(function(X @ W, Y), W)[0])


@pytest.mark.parametrize("name", INDIVISIBLE)
def test_indivisible(name):
    with pytest.raises(losses.Indivisible):
        choose(INDIVISIBLE[name])


def test_mixup_gets_a_note(capsys):
    choose(lambda out, y: F.cross_entropy(out + out.flip(1), y))
    assert not capsys.readouterr().err
    choose(lambda out, y: F.cross_entropy(out + out.flip(0), y))
    assert "flip pairs the samples" in capsys.readouterr().err
