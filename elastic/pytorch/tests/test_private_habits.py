"""Usual ways to write a private step train exactly, and the mistakes that resemble them are refused."""

import collections
import types

import pytest
import torch
import torch.nn.functional as F
from private_models import MODELS, mlp
from private_steps import Net, assert_clips_each_sample, clipped_sum
from test_tracing import Backward, changes, draw, hooked, losses, mean_loss, padded, seed, sentences  # noqa: F401
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils.rnn import pack_padded_sequence, pad_packed_sequence, pad_sequence

from ringrun.auto import clipping
from ringrun.core.errors import Error


def sum_loss(model, x, y):
    return cross_entropy(model(x), y, reduction="sum")


def joins_chunks(model, x, y):
    return cross_entropy(torch.cat([model(part) for part in x.split(3)]), y)


def adds_chunks(model, x, y, start=0, decay=None):
    total = 0
    for i in range(start, len(x), 2):
        part = x[i : i + 2]
        if decay:
            total = total * decay
        total += sum_loss(model, part.view(len(part), -1), y[i : i + 2]) / len(x)
    return total


def adversarial(inner, direction):
    def loss_of(model, x, y):
        delta = torch.zeros_like(x, requires_grad=True)
        for _ in range(2):
            (gradient,) = torch.autograd.grad(inner(model, x + delta, y), delta)
            delta.data = (delta + 0.1 * direction(gradient.detach())).clamp(-0.15, 0.15)
        return mean_loss(model, x + delta.detach(), y) + mean_loss(model, x, y)

    return loss_of


ACCEPTED = {
    "joined chunks": joins_chunks,
    "added chunks": adds_chunks,
    "added samples": lambda m, x, y: sum(cross_entropy(row, label) for row, label in zip(m(x), y)) / len(x),
    "signs of a gradient": adversarial(mean_loss, torch.sign),
    "gradient of a sum": adversarial(sum_loss, lambda g: F.normalize(g, dim=(1, 2))),
    "list": lambda m, x, y: mean_loss(m, x, torch.tensor(y.tolist())),
}


@pytest.mark.parametrize("name", ACCEPTED)
def test_accepted(name):
    for count in (1, 2, 3, 6, 7):
        assert_clips_each_sample(mlp(), ACCEPTED[name], draw(count=count), steps=2)


@pytest.mark.parametrize("name", ["convnet", "tied gpt", "encoder", "lstm", "bag", "class token"])
def test_models_in_chunks(name):
    build, make = MODELS[name]
    for count in (7, 8):
        assert_clips_each_sample(build(), joins_chunks, draw(make, count))


def rescaled(x):
    if x.max() <= 1:
        return x
    return x / 255


def stops_early(model, x, y):
    for _ in range(3):
        x = x / 2
        if x.max() < 1:
            break
    return mean_loss(model, x, y)


def takes_worse(model, x, y):
    loss = max(mean_loss(model, x, y), mean_loss(model, -x, y))
    return loss


def chooses_input(model, x, y):
    small = x / 255
    inputs = small if x.max() > 1 else x
    return mean_loss(model, inputs, y)


def sorts_list(model, x, y):
    labels = y.tolist()
    labels.sort()
    return mean_loss(model, x, torch.tensor(labels))


def centred(x):
    return x - x.mean(0)


REFUSED = {
    "missing chunk": (lambda m, x, y: adds_chunks(m, x, y, start=2), "part of the batch"),
    "decaying chunks": (lambda m, x, y: adds_chunks(m, x, y, decay=0.9), "different ways"),
    "means of chunks": (lambda m, x, y: sum(each.mean() for each in losses(m, x, y).split(4)), "part of the batch"),
    "half flipped": (lambda m, x, y: mean_loss(m, torch.cat([x[:3].flip(1), x[3:].flip(2)]), y), "different ways"),
    "half negated": (lambda m, x, y: mean_loss(m, torch.cat([x[:3], -x[3:]]), y), "different ways"),
    "half changed": (changes(lambda x: x[:3].mul_(2)), "part of the batch"),
    "half selected": (lambda m, x, y: losses(m, x, y)[:3][y[:3] > 0].sum() / len(x), "part of the batch"),
    "two models": (lambda m, x, y: torch.cat([f(h) for f, h in zip([m, mlp()], x.chunk(2))]).mean(), "different ways"),
    "centred chunks": (lambda m, x, y: joins_chunks(lambda h: m(h - h.sum(0)), x, y), "statistic"),
    "number of chunks": (lambda m, x, y: mean_loss(m, x, y) / len(x.split(2)), "size of the batch"),
    "gradient of a mean": (adversarial(mean_loss, torch.clone), "gradient of a mean"),
    "shifted signs": (adversarial(mean_loss, lambda g: g.add_(0.01).sign()), "gradient of a mean"),
    "norm of all gradients": (adversarial(sum_loss, lambda g: g / g.norm()), "statistic"),
    "mixed gradient": (adversarial(lambda m, x, y: sum_loss(m, centred(x), y), torch.sign), "statistic"),
    "hooked gradient": (adversarial(lambda m, x, y: sum_loss(m, hooked(x, centred), y), torch.sign), "other samples"),
    "own gradient": (adversarial(lambda m, x, y: sum_loss(m, Backward.apply(x, centred), y), torch.sign), "other samples"),
    "early return": (lambda m, x, y: mean_loss(m, rescaled(x), y), "left torch"),
    "break": (stops_early, "left torch"),
    "greater loss": (takes_worse, "left torch"),
    "chosen input": (chooses_input, "left torch"),
    "sorted list": (sorts_list, "left torch"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_refused(name):
    loss_of, cause = REFUSED[name]
    with pytest.raises(Error, match=cause):
        clipped_sum(mlp(), loss_of, draw(), 1)


# Texts of different lengths.


def joined(samples):
    texts, labels = zip(*samples)
    return torch.cat(texts), torch.tensor([0, *map(len, texts)]).cumsum(0), torch.tensor(labels)


@pytest.mark.parametrize("mode", ["sum", "mean", "max"])
@pytest.mark.parametrize("has_end", [False, True])
def test_ragged_bags(monkeypatch, mode, has_end):
    def loss_of(model, text, offsets, y):
        factors = text / 10 if mode == "sum" else None
        return cross_entropy(model[1](model[0](text, offsets if has_end else offsets[:-1], factors)), y)

    monkeypatch.setattr(clipping, "MOST_ELEMENTS", 10)
    bags = nn.EmbeddingBag(20, 4, mode=mode, include_last_offset=has_end, padding_idx=7)
    samples = sentences()
    samples.insert(2, (torch.zeros(0, dtype=torch.long), 1))
    assert_clips_each_sample(nn.Sequential(bags, nn.Linear(4, 3)), loss_of, samples, joined)


def test_bags_across_samples_are_refused():
    with pytest.raises(Error, match="other samples"):
        clipped_sum(nn.EmbeddingBag(20, 3), lambda m, x, at, y: cross_entropy(m(x, at[:-1] // 2), y), sentences(), 1, joined)


Batch = collections.namedtuple("Batch", "x lengths")


def states(net, x, lengths, total=None):
    packed = pack_padded_sequence(net.table(x), lengths, batch_first=True, enforce_sorted=False)
    return pad_packed_sequence(net.cells(packed)[0], batch_first=True, total_length=total)[0]


def summed(net, x, lengths):
    return states(net, x, lengths).sum(1)


def causal(net, x):
    return net.head(net.cells(net.table(x))[0])


def plain(model, x, lengths, y):
    return cross_entropy(model(x, lengths), y)


def sorts(model, x, lengths, y):
    lengths, order = lengths.sort(descending=True)
    return cross_entropy(model(x[order], lengths.tolist()), y[order])


def next_tokens(model, x, lengths, y, ignored=0):
    scores = model(x[:, :-1]).reshape(-1, 20)
    return cross_entropy(scores, x[:, 1:].reshape(-1), ignore_index=ignored, reduction="sum") / len(x)


def pools(model, x, lengths, y):
    mask = (x > 0)[..., None]
    return cross_entropy(model.head((model.table(x) * mask).sum(1) / mask.sum(1)), y)


def fixed(samples):
    x, lengths, y = padded(samples)
    return F.pad(x, (0, 8 - x.shape[1])), lengths, y


def pairs(samples):
    x, _, y = padded(samples)
    return x, pad_sequence([text[:1].repeat(8 - len(text)) for text, _ in samples], batch_first=True), y


def listed(samples):
    x, lengths, y = padded(samples)
    return x, lengths.tolist(), y


def separate(samples):
    return [text for text, _ in samples], None, padded(samples)[2]


def pads_in_step(model, texts, _, y):
    longest = max(len(text) for text in texts)
    return cross_entropy(model.table(torch.stack([F.pad(text, (0, longest - len(text))) for text in texts])).mean(1), y)


def text_model(forward):
    return Net(
        forward, table=nn.Embedding(20, 4, padding_idx=0), cells=nn.GRU(4, 4, batch_first=True), head=nn.Linear(4, 20)
    )


IGNORE_PADDING = {
    "tolist": (lambda net, x, n: summed(net, x, n.cpu().tolist()), plain, padded),
    "numpy": (lambda net, x, n: summed(net, x, n.numpy()), plain, padded),
    "list from the loader": (summed, plain, listed),
    "sorted": (lambda net, x, n: net.cells(pack_padded_sequence(net.table(x), n, True))[1][0], sorts, padded),
    "fixed length": (summed, plain, fixed),
    "total length": (lambda net, x, n: states(net, x, n, 8).mean(1), plain, fixed),
    "next tokens": (causal, next_tokens, padded),
    "flat scores": (lambda net, x: causal(net, x).flatten(0, 1), next_tokens, padded),
    "layers": (None, pools, padded),
    "packing layers": (None, lambda m, x, n, y: cross_entropy(summed(m, x, n), y), padded),
    "two texts": (lambda net, a, b: net.table(a).sum(1) * net.table(b).sum(1), plain, pairs),
    "own loss": (lambda net, x, n, y: cross_entropy(summed(net, x, n), y), lambda m, *batch: m(*batch), padded),
    "named tuple": (lambda net, b: summed(net, *b), lambda m, x, n, y: mean_loss(m, Batch(x, n), y), padded),
    "object": (
        lambda net, b: summed(net, b.x, b.n),
        lambda m, x, n, y: mean_loss(m, types.SimpleNamespace(x=x, n=n), y),
        padded,
    ),
    "mask": (
        lambda net, x, mask: (causal(net, x) * mask[..., None]).sum(1),
        lambda m, x, n, y: plain(m, x, torch.arange(x.size(1)) < n[:, None], y),
        padded,
    ),
}


@pytest.mark.parametrize("name", IGNORE_PADDING)
def test_padding_that_is_ignored(name):
    forward, loss_of, collate = IGNORE_PADDING[name]
    for count in range(1, 7):
        assert_clips_each_sample(text_model(forward), loss_of, sentences()[-count:], collate, steps=2)


USE_PADDING = {
    "mean of unpacked": (lambda net, x, n: states(net, x, n).mean(1), plain, padded),
    "last of unpacked": (lambda net, x, n: states(net, x, n)[:, -1], plain, fixed),
    "last, from layers": (None, lambda m, x, n, y: cross_entropy(m.head(states(m, x, n)[:, -1]), y), fixed),
    "list from the loader": (lambda net, x, n: summed(net, x, n) + net.table(x).mean(1), plain, listed),
    "next tokens": (causal, lambda *batch: next_tokens(*batch, ignored=-100), padded),
    "layers": (None, lambda m, x, n, y: cross_entropy(causal(m, x)[:, -1], y), padded),
    "functions": (None, lambda m, x, n, y: cross_entropy(F.embedding(x, m.head.weight).sum(1), y), padded),
    "own loss": (lambda net, x, y: cross_entropy(net.table(x).mean(1), y), lambda m, x, n, y: m(x, y), padded),
    "before the model": (summed, lambda m, x, n, y: plain(m, (x > x.float().mean(1, True)).long(), n, y), padded),
    "after the model": (causal, lambda m, x, n, y: cross_entropy((m(x) * (x > 0)[..., None]).mean(1), y), padded),
    "width": (summed, lambda m, x, n, y: plain(m, x, n, y) / x.shape[1], padded),
    "cannot be repeated": (
        lambda net, x, n: net.table(x).view(n, -1, 4).mean(1),
        lambda m, x, n, y: plain(m, x, len(x), y),
        padded,
    ),
    "in the step": (None, pads_in_step, separate),
}


@pytest.mark.parametrize("name", USE_PADDING)
def test_padding_that_may_count_is_refused(name):
    forward, loss_of, collate = USE_PADDING[name]
    with pytest.raises(Error, match="left torch" if collate is separate else "fixed length"):
        clipped_sum(text_model(forward), loss_of, sentences(), 1, collate)
