"""Tests the promise of private training itself: one sample moves the sum of clipped gradients by at most the bound.

Each seed generates a model and a loss. The samples move through all dimensions, which often have equal sizes, and operations
take dimensions at random. Many of these trainings would mix the samples of a batch.
"""

import math
import random

import pytest
import torch
from test_private_gradients import Loop, flat
from torch import nn

from ringrun.core.privacy import replay

BOUND = 0.01

# These keep samples apart unless they are in the dimension d of h. w is a new square matrix of weights.
ALONG = [
    "h.softmax({d})",
    "h.cumsum({d})",
    "h - h.mean({d}, keepdim=True)",
    "h / (1 + h.abs().amax({d}).unsqueeze({d}))",
    "0.7 * h + 0.3 * h.flip({d})",
    "torch.lerp(h, h.roll(1, {d}), 0.4)",
    "h + h.index_select({d}, torch.arange(h.size({d})).roll(1))",
    "h + h.sort({d}).values",
    "h + h.gather({d}, h.argmax({d}, keepdim=True))",
    "h + h.narrow({d}, 0, 1)",
    "h / h.shape[{d}]",
    "F.normalize(h, dim={d})",
    "(h.movedim({d}, -1) + torch.arange(h.size({d}))).movedim(-1, {d})",
    "F.avg_pool1d(h.movedim({d}, -1), 3, 1, 1).movedim(-1, {d})",
    "h + F.pad(h.movedim({d}, -1), (1, -1)).movedim(-1, {d})",
    "torch.cat(h.chunk(2, {d})[::-1], {d}) + h",
]

# These keep samples apart if they are in one of the given dimensions.
LAYERS = {
    "F.linear(h, {w}, {w}[0]).tanh()": (0, 1),
    "F.linear(h.flatten(0, 1), {w}).view(h.shape)": (0, 1),
    "{w} @ h": (0, 2),
    "torch.einsum('ij,jab->iab', {w}, h)": (1, 2),
    "F.conv1d(h, {w}[..., None].repeat(1, 1, 3), padding=1)": (0,),
    "F.layer_norm(h, h.shape[-1:], {w}[0], {w}[1])": (0, 1),
    "F.group_norm(h.contiguous(), 1, {w}[0], {w}[1])": (0,),
    "F.batch_norm(h.contiguous(), None, None, training=True)": (1,),
    "(h @ h.mT).softmax(-1) @ h": (0,),
    "h * {w}[0] - {w}[1]": (0, 1),
    "h.clone().mul_({w}[0, 0]).add_({w}[1, 1])": (0, 1, 2),
    "torch.where(h > 0, h, {w}[0, 0])": (0, 1, 2),
    "h + h.tril()": (0,),
    "h + h.transpose(0, 1).reshape(h.shape)": (2,),
    "h / h.std()": (),
    "h / float(h.detach().abs().max())": (),
}

LOSSES = [
    "F.cross_entropy(scores, y)",
    "F.cross_entropy(scores, y, weights, reduction='sum') / len(y)",
    "(each * weights[y]).mean()",
    "0.5 * each.mean() + h.square().mean()",
    "each.mean() / weights[y].mean()",
    "each.mean() / weights[y].mean().item()",
    "(each * weights[y]).sum() / weights[y].sum()",
    "0.6 * each.mean() + 0.4 * F.cross_entropy(scores, y.roll(1))",
    "each.mean() * len(y)",
    "each.mean().exp()",
    "each.max()",
]


def generate(rng):
    """Returns the source of a function loss_of."""
    lines = ["h = x * model.w0"]
    dim = 0
    for i in range(1, rng.randint(2, 6)):
        order = rng.sample(range(3), 3)
        lines.append(f"h = h.permute({order}){rng.choice(['', '.contiguous()'])}")
        dim = order.index(dim)

        is_safe = rng.random() < 0.6
        if rng.random() < 0.4:
            other = rng.choice([d for d in range(3) if (d != dim) == is_safe])
            lines.append("h = " + rng.choice(ALONG).format(d=other - rng.choice([0, 3])))
        else:
            # A layer with weights along the samples would fit only one size of batch.
            fitting = [text for text, dims in LAYERS.items() if (dim in dims) == is_safe and (is_safe or "{w}" not in text)]
            lines.append("h = " + rng.choice(fitting).format(w=f"model.w{rng.randint(0, i)}"))

    lines += [
        f"scores = h.movedim({dim}, 0).sin().mean(1) @ model.w5",
        "weights = 10.0 ** torch.arange(scores.shape[1]).double()",
        "each = F.cross_entropy(scores, y, reduction='none')",
        "return " + rng.choice(LOSSES),
    ]
    head = "import torch\nimport torch.nn.functional as F\ndef loss_of(model, x, y):"
    return "\n    ".join([head, *lines])


def check(seed):
    """Checks the training of a seed, row by row and then with a blank row. It returns whether that was replayed."""
    rng = random.Random(seed)
    source = generate(rng)
    scope = {}
    exec(source, scope)

    torch.manual_seed(seed)
    size = rng.randint(3, 5)
    model = nn.ParameterDict({f"w{i}": nn.Parameter(torch.randn(size, size).double()) for i in range(6)})
    rows = [(torch.randn(1, size, size).double(), torch.tensor([rng.randrange(size)])) for _ in range(size + seed % 2)]
    odd = rng.randrange(len(rows))
    rows[odd][0].mul_(rng.choice([1, 100, 100, math.nan]))

    loops = Loop(model, BOUND), Loop(model, BOUND)
    for _ in range(2):
        sums = []
        for loop, batch in zip(loops, (rows, rows[:odd] + rows[odd + 1 :])):
            loss, passes = loop.step(batch, lambda x, y: scope["loss_of"](model, x, y))
            sums.append(flat(loss.totals.get(p, torch.zeros_like(p)) for p in model.parameters()))
        assert torch.dist(*sums) <= BOUND * (1 + 1e-6), f"seed {seed} breaks the bound:\n{source}"
    return passes == 1 and bool(sums[1].any())


@pytest.mark.parametrize("count", [30, pytest.param(1100, marks=pytest.mark.long)])
def test_one_sample_moves_the_sum_by_at_most_the_bound(count):
    replayed = sum(map(check, range(count)))
    assert replayed > count / 2 or not replay.is_available()
