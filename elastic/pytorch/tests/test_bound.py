"""Tests the promise of private training itself: one sample moves the sum of clipped gradients by at most the bound.

Each seed generates a model and a loss. The samples move through all dimensions, which often have equal sizes, and operations
take dimensions at random. The generator knows where the samples are, so it also knows which trainings must be accepted.
"""

import collections
import math
import random
import runpy

import pytest
import torch
from private_steps import Net, assert_clips_each_sample, clipped_sum

from ringrun.core.errors import Error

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

# The values say whether the loss is a plain mean.
LOSSES = {
    "F.cross_entropy(scores, y)": True,
    "F.cross_entropy(scores, y, weights, reduction='sum') / len(y)": True,
    "(each * weights[y]).mean()": True,
    "0.5 * each.mean() + h.square().mean()": True,
    "F.cross_entropy(scores, y, weights)": False,
    "each.mean() / weights[y].mean()": False,
    "each.mean() / weights[y].mean().item()": False,
    "(each * weights[y]).sum() / weights[y].sum()": False,
    "0.6 * each.mean() + 0.4 * F.cross_entropy(scores, y.roll(1))": False,
    "each.mean() * len(y)": False,
    "each.mean().exp()": False,
    "each.max()": False,
}


def generate(rng):
    """Returns the source of a function loss_of, and whether it keeps the samples apart."""
    lines = ["h = x * model.w0"]
    dim = 0
    keeps_apart = True
    for i in range(1, rng.randint(2, 6)):
        order = rng.sample(range(3), 3)
        lines.append(f"h = h.permute({order}){rng.choice(['', '.contiguous()'])}")
        dim = order.index(dim)

        is_safe = rng.random() < 0.85
        keeps_apart &= is_safe
        if rng.random() < 0.4:
            other = rng.choice([d for d in range(3) if (d != dim) == is_safe])
            lines.append("h = " + rng.choice(ALONG).format(d=other - rng.choice([0, 3])))
        else:
            # A layer with weights along the samples would fit only one size of batch.
            fitting = [text for text, dims in LAYERS.items() if (dim in dims) == is_safe and (is_safe or "{w}" not in text)]
            lines.append("h = " + rng.choice(fitting).format(w=f"model.w{rng.randint(0, i)}"))

    is_plain = rng.random() < 0.8
    lines += [
        f"scores = h.movedim({dim}, 0).sin().mean(1) @ model.w5",
        "weights = 10.0 ** torch.arange(scores.shape[1]).double()",
        "each = F.cross_entropy(scores, y, reduction='none')",
        "return " + rng.choice([text for text in LOSSES if LOSSES[text] == is_plain]),
    ]
    head = "import torch\nimport torch.nn.functional as F\ndef loss_of(model, x, y):"
    return "\n    ".join([head, *lines]), keeps_apart and is_plain


def check(seed, folder):
    """Checks the training of a seed, and returns whether it was accepted."""
    rng = random.Random(seed)
    source, keeps_apart = generate(rng)
    path = folder / f"seed{seed}.py"
    path.write_text(source)
    loss_of = runpy.run_path(str(path))["loss_of"]

    torch.manual_seed(seed)
    size = rng.randint(3, 5)
    count = rng.choice([size, size, size + 1, size * size])
    model = Net(None, **{f"w{i}": torch.randn(size, size) for i in range(6)}).double()
    samples = [(torch.randn(size, size).double(), torch.tensor(rng.randrange(size))) for _ in range(count)]
    odd = rng.randrange(count)
    samples[odd][0].mul_(rng.choice([1, 100, 100, math.nan]))

    sums = []
    for batch in (samples, samples[:odd] + samples[odd + 1 :]):
        try:
            sums.append(clipped_sum(model, loss_of, batch, BOUND))
        except Error as error:
            assert not keeps_apart, f"{path} is refused needlessly: {error}"
    if not sums:
        return False

    assert len(sums) == 2, f"{path} is refused for only one of the batches"
    assert (sums[0] - sums[1]).norm() <= BOUND * (1 + 1e-6), f"{path} breaks the bound"
    assert_clips_each_sample(model, loss_of, samples)
    return True


@pytest.mark.parametrize("count", [30, pytest.param(1100, marks=pytest.mark.long)])
def test_one_sample_moves_the_sum_by_at_most_the_bound(tmp_path, count):
    outcomes = collections.Counter(check(seed, tmp_path) for seed in range(count))
    print(f"{outcomes[True]} accepted, {outcomes[False]} refused")
    assert min(outcomes[True], outcomes[False]) > count / 4
