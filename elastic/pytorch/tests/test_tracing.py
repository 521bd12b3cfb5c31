"""A private step clips the gradient of each sample by itself, or is refused. These tests run in one process."""

import copy
import math
import types

import pytest
import torch
import torch.nn.functional as F
from private_models import MODELS, encoder, matrix, mlp, tokens
from private_steps import Net, assert_clips_each_sample, clipped_sum, flat, single_gradients
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils.rnn import pack_padded_sequence, pad_packed_sequence, pad_sequence
from torch.utils.checkpoint import checkpoint
from torch.utils.data import default_collate

from ringrun.auto import clipping
from ringrun.auto.tracing.trace import SEES_INDEXING
from ringrun.core.errors import Error

versions = pytest.mark.versions

WEIGHTS = torch.tensor([0.1, 1.0, 30.0])
OPTIONS = types.SimpleNamespace(share=0.3)


@pytest.fixture(autouse=True)
def seed():
    torch.manual_seed(0)


def draw(make=matrix, count=6):
    """Returns samples. By default there are as many as a sample has rows and columns."""
    return [(make(), torch.tensor(i % 3)) for i in range(count)]


def mean_loss(model, x, y):
    return cross_entropy(model(x), y)


def losses(model, x, y):
    return cross_entropy(model(x), y, reduction="none")


@versions
@pytest.mark.parametrize("name", MODELS)
def test_models(name):
    build, make = MODELS[name]
    assert_clips_each_sample(build(), mean_loss, draw(make))


@pytest.mark.parametrize("name", ["mlp", "convnet", "class token", "lstm", "wide"])
@pytest.mark.parametrize("value", [math.nan, math.inf])
def test_a_sample_that_is_not_finite_counts_as_zero(name, value):
    build, make = MODELS[name]
    samples = draw(make)
    samples[2][0].fill_(value)
    assert_clips_each_sample(build(), mean_loss, samples)


def test_a_large_model_takes_some_samples_at_a_time(monkeypatch):
    monkeypatch.setattr(clipping, "MOST_ELEMENTS", 2000)
    assert_clips_each_sample(MODELS["tied gpt"][0](), mean_loss, draw(tokens, 7))


def test_random_numbers_and_autocast_are_accepted():
    def loss_of(model, x, y):
        with torch.autocast("cpu"):
            scores = model(torch.where(torch.rand(x.shape) < 0.1, 5, x))
        return cross_entropy(scores.float() + torch.randn_like(scores), y)

    assert 0 < clipped_sum(encoder(True, dropout=0.1), loss_of, draw(tokens), 0.01).norm() <= 0.06


@pytest.mark.parametrize("name", ["mlp", "convnet", "gpt"])
@pytest.mark.filterwarnings("ignore:Full backward hook")
def test_the_gradient_is_that_of_opacus(name):
    opacus = pytest.importorskip("opacus", reason="needs opacus")
    build, make = MODELS[name]
    model = build()
    samples = draw(make, 16)
    norm = float(single_gradients(model, mean_loss, samples).norm(dim=1).median())

    theirs = opacus.GradSampleModule(copy.deepcopy(model))
    plain = torch.optim.SGD(theirs.parameters(), 0)
    optimizer = opacus.optimizers.DPOptimizer(plain, noise_multiplier=0, max_grad_norm=norm, expected_batch_size=16)
    mean_loss(theirs, *default_collate(samples)).backward()
    optimizer.step()

    want = flat(theirs, [p.grad for p in theirs.parameters()])
    assert (clipped_sum(model, mean_loss, samples, norm) / 16 - want).norm() < 1e-5 * min(want.norm(), 1)


@pytest.mark.parametrize("kind", ["bert", "roberta", "gpt2", "llama"])
def test_models_of_transformers(kind):
    transformers = pytest.importorskip("transformers", reason="needs transformers")
    sizes = dict(vocab_size=20, hidden_size=16, intermediate_size=32, num_hidden_layers=2, num_attention_heads=2)
    config = transformers.AutoConfig.for_model(kind, num_labels=3, pad_token_id=0, **sizes)
    model = transformers.AutoModelForSequenceClassification.from_config(config).eval()

    def loss_of(model, x, _, y):
        return model(input_ids=x, attention_mask=(x != 0).long(), labels=y).loss

    assert_clips_each_sample(model, loss_of, sentences(), padded, steps=2)
    assert clipped_sum(model.train(), loss_of, sentences(), 1, padded).any()


# Losses, and other code around the model.


class Backward(torch.autograd.Function):
    @staticmethod
    def forward(ctx, x, change):
        ctx.change = change
        return x.view_as(x)

    @staticmethod
    def backward(ctx, gradient):
        return ctx.change(gradient), None


def hooked(tensor, hook):
    tensor.register_hook(hook)
    return tensor


def logs(model, x, y):
    log = {"seen": 0, "scale": 2}
    log["seen"] += len(x)
    assert x.isfinite().all()
    scores = model(x.view(len(x), -1) / log["scale"])
    log["right"] = (scores.argmax(1) == y).sum().item()
    first = cross_entropy(scores, y, reduction="sum") / len(x)
    if first.item() > 0:
        print(f"{first:.3f}", scores, scores.detach().numpy().mean(), y.tolist(), log["right"] / log["seen"])
    return (1 - OPTIONS.share) * first + OPTIONS.share * scores.square().mean()


def writes(model, x, y):
    x[x > 1] = 0
    x[x < 0] *= 2
    x[:, 0] *= 2
    x[:, [1, 2]] = 1
    for i in range(len(x)):
        x[i, 3] = 0
    hot = torch.zeros(len(y), 3)
    hot[range(len(y)), y] = 1
    return F.mse_loss(model(x), hot + torch.zeros(len(y), 3).scatter_(1, y[:, None], 0.5))


def selects(model, x, y, least):
    mask = x[:, 0, 0] >= least
    return mean_loss(model, x, y) + cross_entropy(model(x)[mask], y[mask], reduction="sum") / len(x)


def module_hook(model, x, y):
    with model[3].register_full_backward_hook(lambda _, inputs, outputs: print(outputs[0].norm().item())):
        return mean_loss(model, x, y)


ACCEPTED = {
    "constant factor": lambda m, x, y: mean_loss(m, x, y) / 6,
    "class weights": lambda m, x, y: cross_entropy(m(x), y, WEIGHTS, reduction="sum") / x.shape[0],
    "scaled sum": lambda m, x, y: (losses(m, x, y).sum() / 6 + m(x).sum()) / len(x),
    "sample weights": lambda m, x, y: (losses(m, x, y) * WEIGHTS[y]).mean(),
    "divided first": lambda m, x, y: (losses(m, x, y) / y.size(0)).sum(),
    "dot": lambda m, x, y: losses(m, x, y) @ WEIGHTS[y] * (1 / len(y)),
    "smoothing": lambda m, x, y: cross_entropy(m(x), y, label_smoothing=0.1),
    "soft labels": lambda m, x, y: cross_entropy(m(x), F.one_hot(y, 3).float()),
    "divergence": lambda m, x, y: F.kl_div(m(x).log_softmax(1), x[:, 0, :3].softmax(1), reduction="batchmean"),
    "binary": lambda m, x, y: F.binary_cross_entropy_with_logits(m(x), torch.eye(3)[y], pos_weight=WEIGHTS),
    "last ignored": lambda m, x, y: cross_entropy(m(x)[..., None].repeat(1, 1, 2), F.pad(y[:, None], (0, 1), value=-100)),
    "margin": lambda m, x, y: F.multi_margin_loss(m(x), y),
    "cosine": lambda m, x, y: 1 - F.cosine_similarity(m(x), x[:, 0, :3]).mean(),
    "indexed": lambda m, x, y: -m(x).log_softmax(1)[torch.arange(len(y)), y].mean(),
    "gathered": lambda m, x, y: -m(x).log_softmax(1).gather(1, y[:, None]).mean(0).sum(),
    "two views": lambda m, x, y: F.l1_loss(*m(torch.cat([x, x.flip(2)])).chunk(2)),
    "loop": lambda m, x, y: torch.stack([mean_loss(m, x[i : i + 1], y[i, None]) for i in range(len(x))]).mean(),
    "fixed statistics": lambda m, x, y: mean_loss(m, F.batch_norm(x, torch.ones(6), torch.ones(6)), y),
    "checkpoint": lambda m, x, y: cross_entropy(checkpoint(m, x, use_reentrant=False), y),
    "hook": lambda m, x, y: cross_entropy(hooked(m(x), lambda g: g.clamp(-0.3, 0.3)), y),
    "function": lambda m, x, y: cross_entropy(Backward.apply(m(x), lambda g: -2 * g), y),
    "some selected": lambda m, x, y: selects(m, x, y, 0),
    "none selected": lambda m, x, y: selects(m, x, y, 9),
    "module hook": module_hook,
    "logs": logs,
    "writes": writes,
}
if SEES_INDEXING:
    ACCEPTED["own index"] = lambda m, x, y: torch.stack([row[: y[i] + 1].sum() for i, row in enumerate(m(x))]).mean()


@versions
@pytest.mark.parametrize("name", ACCEPTED)
def test_accepted(name):
    assert_clips_each_sample(mlp(), ACCEPTED[name], draw(), steps=2)


def mean_weight(y):
    value = float(WEIGHTS[y].mean())
    return "weight", value


def divide(loss, divisor):
    return loss / divisor


def through_functions(model, x, y):
    _, weight = mean_weight(y)
    return divide(mean_loss(model, x, y), math.sqrt(weight))


def branches(model, x, y):
    is_large = x.max().item() > 1
    if is_large:
        x = x.tanh()
    return mean_loss(model, x, y)


def unpacks_size(model, x, y):
    count, _, _ = x.shape
    return mean_loss(model, x + count, y)


def changes(change):
    def loss_of(model, x, y):
        change(x)
        return mean_loss(model, x, y)

    return loss_of


REFUSED = {
    "mixup": (lambda m, x, y: mean_loss(m, x + x[torch.randperm(len(x))], y), "mixup"),
    "first sample": (lambda m, x, y: mean_loss(m, x - x[0], y), "other samples"),
    "contrastive": (lambda m, x, y: (m(x) @ m(x).T).mean(), "contrastive"),
    "batch norm": (lambda m, x, y: mean_loss(m, F.batch_norm(x, None, None, training=True), y), "batch_norm works along"),
    "time for samples": (lambda m, x, y: mean_loss(m, nn.GRU(6, 6)(x)[0], y), "batch_first"),
    "attention": (lambda m, x, y: mean_loss(m, nn.MultiheadAttention(6, 1)(x, x, x)[0], y), "other samples"),
    "position": (lambda m, x, y: (losses(m, x, y) * torch.arange(len(x))).mean(), "from row to row"),
    "part": (lambda m, x, y: losses(m, x, y)[:3].mean(), "part of the batch"),
    "hardest": (lambda m, x, y: losses(m, x, y).topk(3).values.mean(), "topk"),
    "selected mean": (lambda m, x, y: losses(m, x, y)[y > 0].mean(), "plain mean"),
    "ignored": (lambda m, x, y: cross_entropy(m(x), y, ignore_index=0, label_smoothing=0.1), "plain mean"),
    "root": (lambda m, x, y: mean_loss(m, x, y).sqrt(), "statistic"),
    "mean weight": (lambda m, x, y: mean_loss(m, x, y) / WEIGHTS[y].mean(), "statistic"),
    "unknown": (lambda m, x, y: (losses(m, x, y) / y.bincount()[y]).mean(), "bincount is not known"),
    "item": (lambda m, x, y: mean_loss(m, x, y) / WEIGHTS[y].mean().item(), "left torch"),
    "list": (lambda m, x, y: mean_loss(m, x, y) * torch.tensor(sum(y.tolist())), "left torch"),
    "constructor": (lambda m, x, y: mean_loss(m, x * torch.tensor([x.max()]), y), "left torch"),
    "numpy": (lambda m, x, y: mean_loss(m, x - torch.from_numpy(x.numpy().mean(0)), y), "left torch"),
    "index": (lambda m, x, y: mean_loss(m, x * WEIGHTS[y.max()], y), "left torch|statistic"),
    "classes": (lambda m, x, y: mean_loss(m, x, y) / len(y.unique()), "left torch"),
    "selected count": (lambda m, x, y: mean_loss(m, x, y) / len(y[y > 0]), "left torch"),
    "condition": (lambda m, x, y: mean_loss(m, -x if x.max() > 1 else x, y), "left torch"),
    "size in condition": (lambda m, x, y: mean_loss(m, -x if len(x) > 5 else x, y), "left torch"),
    "branch": (branches, "left torch"),
    "functions": (through_functions, "left torch"),
    "times size": (lambda m, x, y: mean_loss(m, x, y) * len(x), "plain mean"),
    "root of size": (lambda m, x, y: mean_loss(m, x, y) / x.size(0) ** 0.5, "size of the batch"),
    "size as a sum": (lambda m, x, y: mean_loss(m, x, y) * torch.ones(len(x)).sum(), "statistic"),
    "unpacked size": (unpacks_size, "size of the batch"),
    "view": (changes(lambda x: x[:, 0].sub_(x.mean())), "statistic"),
    "data": (changes(lambda x: setattr(x, "data", x.data.flip(0))), "flip"),
    "out": (changes(lambda x: torch.cumsum(x.clone(), 0, out=x)), "cumsum"),
    "row": (changes(lambda x: [x[i].copy_(x[i - 1]) for i in range(6)]), "other samples"),
    "first row": (changes(lambda x: x[0].zero_()), "part of the batch"),
    "array": (changes(lambda x: x.numpy().sort(0)), "left torch"),
    "hook": (lambda m, x, y: cross_entropy(hooked(m(x), lambda g: g / g.norm()), y), "this hook"),
    "hook with item": (lambda m, x, y: cross_entropy(hooked(m(x), lambda g: g / g.norm().item()), y), "this hook"),
    "function": (lambda m, x, y: cross_entropy(Backward.apply(m(x), lambda g: g - g.mean(0)), y), "backward pass of"),
    "other data": (lambda m, x, y: m(torch.ones(6, 36)).mean(), "ring.loader"),
    "weights": (lambda m, x, y: m[3].bias.data.add_(x.mean()).sum() + mean_loss(m, x, y), "change 3.bias"),
}


@versions
@pytest.mark.parametrize("name", REFUSED)
def test_refused(name):
    loss_of, cause = REFUSED[name]
    with pytest.raises(Error, match=cause):
        clipped_sum(mlp(), loss_of, draw(), 1)


@versions
@pytest.mark.parametrize("kind", ["tensor", "in place", "number"])
def test_state_from_an_earlier_batch_is_refused(kind):
    state = types.SimpleNamespace(centre=torch.zeros(6, 6), spread=1.0)

    def after(model, x, y):
        if kind == "tensor":
            state.centre = x.mean(0)
        elif kind == "in place":
            state.centre[0] = x.mean()
        else:
            state.spread = 0.9 * state.spread + 0.1 * x.std().item()

    with pytest.raises(Error, match="earlier batch|left torch"):
        clipped_sum(mlp(), lambda m, x, y: mean_loss(m, (x - state.centre) / state.spread, y), draw(), 1, None, 2, after)


# The script's own collate_fn.


def sentences():
    return [(torch.randint(1, 20, (length,)), i % 3) for i, length in enumerate([3, 6, 2, 5, 3, 4])]


def padded(samples):
    texts, labels = zip(*samples)
    return pad_sequence(texts, batch_first=True), torch.tensor([len(text) for text in texts]), torch.tensor(labels)


def packs(net, x, lengths):
    outputs, (last, _) = net.cells(pack_padded_sequence(net.table(x), lengths, batch_first=True, enforce_sorted=False))
    return torch.cat([last[0], last[1]], 1) + pad_packed_sequence(outputs)[0].sum(0)


def text_model(forward):
    return Net(forward, table=nn.Embedding(20, 4, padding_idx=0), cells=nn.LSTM(4, 3, bidirectional=True))


def text_loss(model, x, lengths, y):
    return cross_entropy(model(x, lengths), y)


@pytest.mark.parametrize("forward", [packs, lambda net, x, lengths: net.table(x).sum(1) / lengths[:, None]])
@pytest.mark.parametrize("collate", [padded, lambda samples: padded(sorted(samples, key=lambda each: -len(each[0])))])
def test_padding_that_is_ignored(forward, collate):
    assert_clips_each_sample(text_model(forward), text_loss, sentences(), collate)


@pytest.mark.parametrize(
    "forward, loss_of",
    [
        (lambda net, x, _: net.table(x).mean(1), text_loss),
        (lambda net, x: net.table(x), lambda m, x, _, y: cross_entropy(m(x).mean(1), y)),
        (lambda net, x: net.table(x), lambda m, x, _, y: (m(x).sum(2) * (x > 0)).mean()),
    ],
)
def test_padding_that_counts_is_refused(forward, loss_of):
    with pytest.raises(Error, match="fixed length"):
        clipped_sum(text_model(forward), loss_of, sentences(), 1, padded)


def collates(change):
    def collate(samples):
        x, y = default_collate(samples)
        return change(x), y

    return collate


@pytest.mark.parametrize(
    "change, undo",
    [(lambda x: x.transpose(0, 1), lambda x: x.transpose(0, 1)), (list, torch.stack), (torch.Tensor.numpy, torch.tensor)],
)
def test_collate_fn_with_another_layout(change, undo):
    assert_clips_each_sample(mlp(), lambda m, x, y: mean_loss(m, undo(x), y), draw(), collates(change))


def test_collate_fn_that_augments():
    assert clipped_sum(mlp(), mean_loss, draw(), 1, collates(lambda x: x + torch.randn_like(x))).any()


@pytest.mark.parametrize("change", [lambda x: x / x.max(), lambda x: x * len(x), lambda x: x + x[torch.randperm(len(x))]])
def test_collate_fn_that_mixes_is_refused(change):
    with pytest.raises(Error, match="collate_fn"):
        clipped_sum(mlp(), mean_loss, draw(), 1, collates(change))


@pytest.mark.parametrize("count", [1, 2, 3, 4, 8, 16])
def test_no_size_of_a_batch_is_mistaken_for_another_number(count):
    for build, make in MODELS.values():
        assert_clips_each_sample(build(), mean_loss, draw(make, count))
    for loss_of in ACCEPTED.values():
        assert_clips_each_sample(mlp(), loss_of, draw(count=count))
    assert_clips_each_sample(text_model(packs), text_loss, (3 * sentences())[:count], padded)
