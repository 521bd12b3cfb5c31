"""A private step that cannot be followed trains, and is marked. One that is shown to mix its samples is still refused."""

import json

import numpy
import pytest
import sites
import test_private_habits
import test_tracing
import torch
from harness import Script, assert_refused
from private_models import MODELS, mlp
from private_steps import Net, assert_clips_each_sample, clipped_sum
from test_private import CULPRIT, KILL, PRIVATE
from test_tracing import WEIGHTS, collates, draw, mean_loss, seed, sentences  # noqa: F401
from torch import nn
from torch.nn.functional import cross_entropy

from ringrun.core.errors import Error


def through_numpy(x):
    return torch.from_numpy(numpy.roll(x.numpy(), 1, -1))


def class_token(net, x):
    tokens = net.token.repeat(len(x), 6, 1)
    tokens[:, 1:] = x[:, 1:]
    return net.mlp(tokens)


def fills_rows(net, x):
    out = x.new_zeros(len(x), 3)
    for i, row in enumerate(x):
        out[i] = net.mlp(row[None])[0]
    return out


def skips_idle_work(net, x):
    scores = net.mlp(x)
    is_large = x[:, 0, :1] > 0
    if is_large.any():
        scores = torch.where(is_large, 2 * scores, scores)
    return scores


def runs_to_the_longest(net, x):
    lengths = (x[:, :, :1] > 0).sum(1).clamp(min=1)
    total = 0
    for t in range(lengths.max().item()):
        total = total + net.layer(x[:, t]) * 0.9**t * (t < lengths)
    return total


def kernel_for_each_sample(net, x):
    channels = 6 * len(x)
    return net.mlp(torch.conv1d(x.view(1, channels, 6), x[..., :1].reshape(channels, 1, 1), groups=channels).view_as(x))


def flat_indices(net, x):
    chosen = x[:, 0].argmax(1) + 6 * torch.arange(len(x))
    return net.mlp(x * x.flatten(0, 1)[chosen, None])


def gradient_in_output(net, x):
    x = x.clone().requires_grad_()
    (forces,) = torch.autograd.grad(net.mlp(x).square().sum(), x, create_graph=True)
    return forces.sum(1)


class Scale(torch.autograd.Function):
    @staticmethod
    def forward(ctx, x, weight):
        ctx.save_for_backward(x)
        return x * weight

    @staticmethod
    def backward(ctx, gradient):
        return None, (gradient * ctx.saved_tensors[0]).sum((0, 1), keepdim=True)


UNFOLLOWED = {
    "numpy": lambda net, x: net.mlp(through_numpy(x)),
    "lists": lambda net, x: net.mlp(torch.tensor([sorted(rows) for rows in x.tolist()])),
    "if for each sample": lambda net, x: net.mlp(torch.stack([-row if row[0, 0] > 0 else row for row in x])),
    "number of each sample": lambda net, x: net.mlp(torch.stack([row / row.abs().max().item() for row in x])),
    "no rule": lambda net, x: net.mlp(x * torch.linalg.eigvals(x).abs().amax(1)[:, None, None]),
    "sparse": lambda net, x: net.mlp(x.relu().to_sparse().to_dense()),
    "time first": lambda net, x: net.layer(through_numpy(x).transpose(0, 1)).tanh().sum(0),
    "blocks": lambda net, x: net.mlp((torch.block_diag(*x) @ x.flatten(0, 1)).view_as(x)),
    "loop to the longest": runs_to_the_longest,
    "kernel for each sample": kernel_for_each_sample,
    "class token": class_token,
    "filled rows": fills_rows,
    "idle work": skips_idle_work,
    "flat indices": flat_indices,
    "gradient in the output": gradient_in_output,
    "function with weights": lambda net, x: net.mlp(Scale.apply(x, net.token)),
}


def assert_trains_unverified(model, loss_of, samples, collate=None):
    for count in 1, 2, 5, 6:
        assert_clips_each_sample(model, loss_of, samples[:count], collate, steps=2, verify=False)
    with pytest.raises(Error, match="verify=True"):
        clipped_sum(model, loss_of, samples, 1, collate)


@pytest.mark.versions
@pytest.mark.parametrize("name", UNFOLLOWED)
def test_unfollowed_steps_clip_each_sample(name):
    model = Net(UNFOLLOWED[name], mlp=mlp(), layer=nn.Linear(6, 3), token=torch.randn(1, 1, 6))
    assert_trains_unverified(model, mean_loss, draw())


@pytest.mark.parametrize("name", MODELS)
def test_models_behind_numpy(name):
    def loss_of(model, x, y):
        return cross_entropy(model(through_numpy(x)), y, reduction="sum") / len(x)

    build, make = MODELS[name]
    assert_trains_unverified(build(), loss_of, draw(make))


def test_batched_graphs():
    def collate(samples):
        nodes, labels = zip(*samples)
        owners = torch.repeat_interleave(torch.tensor(list(map(len, nodes))))
        neighbours = torch.cat([(owners == i).nonzero()[:, 0].roll(1) for i in range(len(nodes))])
        return torch.cat(nodes), neighbours, owners, torch.tensor(labels)

    def forward(net, nodes, neighbours, owners):
        states = net.table(nodes)
        return torch.zeros(int(owners.max()) + 1, 3).index_add(0, owners, states * states[neighbours])

    model = Net(forward, table=nn.Embedding(20, 3))
    assert_trains_unverified(model, lambda m, *batch: cross_entropy(m(*batch[:3]), batch[3]), sentences(), collate)


def test_a_random_collate_fn_keeps_samples_and_labels_together():
    def collate(samples):
        x, _, y = test_tracing.padded(samples)
        return x, torch.rand(1) + torch.arange(len(x) + 1), y

    samples = [(text, i) for i, (text, _) in enumerate(sentences())]
    model = Net(lambda net, x: net.table(x).sum(1), table=nn.Embedding(20, 6, padding_idx=0))
    assert_clips_each_sample(model, lambda m, x, _, y: mean_loss(m, x, y), samples, collate)


def centred(x):
    return x - x.mean(0)


# These mix the samples where the trace cannot see it, so they are only marked.
UNSEEN = {"position", "unknown", "list", "numpy", "index", "classes", "first row", "array", "other data"}
UNSEEN |= {"condition", "size in condition", "branch"}

MIXING = {name: loss_of for name, (loss_of, _) in test_tracing.REFUSED.items() if name not in UNSEEN}
MIXING["statistic before numpy"] = lambda m, x, y: mean_loss(m, through_numpy(x) - x.mean(0), y)
MIXING["statistic after numpy"] = lambda m, x, y: mean_loss(m, centred(through_numpy(x)), y)
MIXING["mixup before numpy"] = lambda m, x, y: mean_loss(m, through_numpy(x + x.flip(0)), y)
MIXING["mixup after numpy"] = lambda m, x, y: mean_loss(m, through_numpy(x) + through_numpy(x).flip(0), y)
MIXING["class weights after numpy"] = lambda m, x, y: cross_entropy(m(through_numpy(x)), y, WEIGHTS)
MIXING["sum after numpy"] = lambda m, x, y: cross_entropy(m(through_numpy(x)), y, reduction="sum")
MIXING["penalty after numpy"] = lambda m, x, y: mean_loss(m, through_numpy(x), y) + m[1].weight.square().mean()


@pytest.mark.parametrize("name", MIXING)
def test_shown_mixing_is_refused(name):
    with pytest.raises(Error, match="with epsilon="):
        clipped_sum(mlp(), MIXING[name], draw(), 1, verify=False)


@pytest.mark.parametrize("change", [lambda x: x / x.max(), lambda x: x + x[torch.randperm(len(x))]])
def test_shown_mixing_in_a_collate_fn_is_refused(change):
    with pytest.raises(Error, match="collate_fn"):
        clipped_sum(mlp(), mean_loss, draw(), 1, collates(change), verify=False)


@pytest.mark.parametrize("name", ["mean of unpacked", "next tokens", "own loss", "after the model", "width"])
def test_padding_that_is_shown_to_count_is_refused(name):
    forward, loss_of, collate = test_private_habits.USE_PADDING[name]
    with pytest.raises(Error, match="fixed length"):
        clipped_sum(test_private_habits.text_model(forward), loss_of, sentences(), 1, collate, verify=False)


NUMPY = "cross_entropy(model(torch.from_numpy(x.numpy().clip(-2, 2)) if site == 'north' else x), y)" + CULPRIT


def marks(script, name):
    (path,) = (script.work / "budgets").glob(f"{name}-*")
    return {json.loads(line).get("unverified", False) for line in path.read_text().split("\n")[1:]}


@pytest.mark.parametrize("options", ["", "-local 2"])
def test_epsilon_is_marked_for_the_set_that_was_not_followed(tmp_path, options):
    text = sites.text(PRIVATE, NUMPY, epochs=8).replace("        loss =", KILL + "        loss =")
    script = Script(tmp_path, text)
    outcome = script.run(peers=2, options=f"{options} -budgets budgets")
    assert outcome.status == 0 and sites.right_at_all_sites(outcome.result) > 45, outcome.output

    line = text[: text.index(CULPRIT)].count("\n") + 1
    assert outcome.output.count(f"train.py:{line}: warning: ε is not verified") == 1, outcome.output
    assert "not verified" in outcome.output.splitlines()[-1], outcome.output
    assert marks(script, "north") == {True} and marks(script, "south") == {False}


def test_verification_can_be_demanded(tmp_path):
    script = Script(tmp_path, sites.text(PRIVATE.replace("clip=1", "clip=1, verify=True"), NUMPY))
    assert_refused(script, script.run(peers=1, options="-budgets budgets"), "verify=True")
    assert marks(script, "north") == set()
