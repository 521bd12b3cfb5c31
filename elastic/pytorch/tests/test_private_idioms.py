"""Steps that tokenize, pad, pack or route train exactly, and the mistakes that resemble them are refused."""

import pytest
import torch
import torch.nn.functional as F
from private_models import mlp
from private_steps import Net, assert_clips_each_sample, clipped_sum
from test_private_habits import fixed, separate, text_model
from test_tracing import draw, losses, mean_loss, padded, seed, sentences  # noqa: F401
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils.rnn import pack_sequence, pad_packed_sequence, pad_sequence
from torch.utils.checkpoint import checkpoint

from ringrun.auto.tracing.trace import SEES_INDEXING
from ringrun.core.errors import Error

long = pytest.mark.long

FROZEN = nn.Sequential(nn.Embedding(20, 4, padding_idx=0), nn.Linear(4, 4, bias=False)).requires_grad_(False)


def adds(net, x):
    return net.head(net.table(x).sum(1))


def averages(net, x):
    return net.head(net.table(x).mean(1))


def last_state(net, packed):
    return net.cells(packed)[1][0]


def plain(model, x, _, y):
    return mean_loss(model, x, y)


def cuts(model, x, lengths, y):
    return mean_loss(model, x[:, : lengths.max()], y)


def cuts_by_number(model, x, lengths, y):
    longest = lengths.max().item()
    return mean_loss(model, x[:, :longest], y)


def pads(model, texts, _, y):
    return mean_loss(model, pad_sequence(texts, batch_first=True), y)


def packs(samples, is_sorted=False, scale=1):
    return pack_sequence([FROZEN(text) * scale for text, _ in samples], is_sorted), None, padded(samples)[2]


def by_length(samples):
    return sorted(samples, key=lambda each: len(each[0]))


ACCEPTED = {
    "padded in the step": (adds, pads, separate),
    "packed": (last_state, plain, packs),
    "sorted and packed": (last_state, plain, lambda samples: packs(by_length(samples)[::-1], True)),
    "shortest first": (adds, plain, lambda samples: padded(by_length(samples))),
    "sorted by content": (adds, plain, lambda samples: padded(sorted(samples, key=lambda each: int(each[0][0])))),
    "frozen encoder": (None, lambda m, x, n, y: mean_loss(m.head, FROZEN(x).sum(1), y), padded),
}
if SEES_INDEXING:
    ACCEPTED["cut"] = adds, cuts, fixed
    ACCEPTED["cut by a number"] = adds, cuts_by_number, fixed

REFUSED = {
    "mean of the padded": (averages, pads, separate),
    "other order": (adds, lambda m, x, n, y: pads(m, x[::-1], n, y), separate),
    "padded with a label": (adds, lambda m, x, n, y: mean_loss(m, pad_sequence(x, True, y.max().item()), y), separate),
    "mean of the cut": (averages, cuts, fixed),
    "mean of the cut by a number": (averages, cuts_by_number, fixed),
    "last of the cut": (None, lambda m, x, n, y: mean_loss(m.table, x[:, : n.max()][:, -1], y), fixed),
    "cut after the weights": (None, lambda m, x, n, y: m.table(x)[:, : n.max()].exp().sum() / len(x), fixed),
    "mean of the unpacked": (lambda net, x: pad_packed_sequence(net.cells(x)[0])[0].mean(0), plain, packs),
    "cut shorter": (adds, lambda m, x, n, y: mean_loss(m, x[:, : n.max() - 2], y), fixed),
    "cut by the labels": (adds, lambda m, x, n, y: cuts(m, x, y + 1, y), fixed),
    "cut on a condition": (adds, lambda m, x, n, y: mean_loss(m, x[:, : n.max()] if y.sum() > 1 else 0 * x, y), fixed),
    "packed and scaled": (last_state, plain, lambda samples: packs(samples, scale=len(samples))),
    "packed in another order": (last_state, plain, lambda samples: (packs(by_length(samples))[0], *padded(samples)[1:])),
    "only the texts sorted": (adds, plain, lambda samples: (padded(by_length(samples))[0], *padded(samples)[1:])),
    "mean of a frozen encoder": (None, lambda m, x, n, y: mean_loss(m.head, FROZEN(x).mean(1), y), padded),
}


@pytest.mark.parametrize("name", ACCEPTED)
def test_accepted(name):
    forward, loss_of, collate = ACCEPTED[name]
    texts = sentences()
    for samples in texts, texts[:1], texts[:2], texts[::4]:  # the last have one length
        assert_clips_each_sample(text_model(forward), loss_of, samples, collate, steps=2)


@pytest.mark.parametrize("name", REFUSED)
def test_refused(name):
    forward, loss_of, collate = REFUSED[name]
    with pytest.raises(Error, match="other samples"):
        clipped_sum(text_model(forward), loss_of, sentences(), 1, collate)


def test_routing_by_indices():
    def routes(net, x, capacity=None):
        scores = torch.zeros_like(x[:, 0])
        for number, expert in enumerate(net.experts):
            rows = torch.where(x[:, 0, :3].argmax(1) == number)[0][:capacity]
            scores[rows] = expert(x[:, 1][rows])
        return scores

    model = Net(routes, experts=nn.ModuleList(nn.Linear(6, 6) for _ in range(3)))
    for count in (1, 2, 3, 9) if SEES_INDEXING else [1]:
        assert_clips_each_sample(model, mean_loss, draw(count=count))
    with pytest.raises(Error, match="nonzero"):
        clipped_sum(model, lambda m, x, y: cross_entropy(m(x, 2), y), draw(count=9), 1)


def test_routing_of_tokens_to_two_experts():
    def routes(net, x, capacity=None):
        tokens = x.flatten(0, 1)
        gates = net.gate(tokens).softmax(1)
        out = torch.zeros_like(tokens)
        for number, expert in enumerate(net.experts):
            rows = torch.where((gates.topk(2).indices == number).any(1))[0][:capacity]
            out.index_add_(0, rows, expert(tokens[rows]) * gates[rows, number, None])
        return out.view_as(x).mean(1)

    model = Net(routes, gate=nn.Linear(6, 4), experts=nn.ModuleList(nn.Linear(6, 6) for _ in range(4)))
    for count in (1, 2, 3, 9) if SEES_INDEXING else [1]:
        assert_clips_each_sample(model, mean_loss, draw(count=count))
    with pytest.raises(Error, match="nonzero"):
        clipped_sum(model, lambda m, x, y: cross_entropy(m(x, 2), y), draw(count=9), 1)


def test_a_reentrant_checkpoint():
    def loss_of(model, x, y):
        return cross_entropy(checkpoint(model[1], model[0](x), use_reentrant=True), y)

    model = nn.Sequential(nn.Linear(6, 6), mlp())
    for samples in draw(), draw(count=1):
        assert torch.allclose(clipped_sum(model, loss_of, samples, 0.1), clipped_sum(model, mean_loss, samples, 0.1))

    model[1] = Net(lambda net, x: net.inner(x - x.mean(0)), inner=mlp())
    with pytest.raises(Error, match="other samples"):
        clipped_sum(model, loss_of, draw(), 1)


def test_concatenated_targets():
    def collate(samples):
        sounds, texts = zip(*samples)
        return torch.stack(sounds), torch.cat(texts), torch.tensor(list(map(len, texts)))

    def loss_of(model, x, targets, lengths):
        return F.ctc_loss(model(x).log_softmax(2).transpose(0, 1), targets, torch.full_like(lengths, 12), lengths)

    samples = [(torch.randn(12, 4), text) for text, _ in sentences()]
    for some in samples, samples[:1], samples[::4]:
        assert_clips_each_sample(nn.Linear(4, 20), loss_of, some, collate)
    with pytest.raises(Error, match="ctc_loss"):
        clipped_sum(
            nn.Linear(4, 20), lambda m, x, t, n: loss_of(m, x, t, n + (n == 2) * 4 - (n == 6) * 4), samples, 1, collate
        )


def test_gradient_of_each_loss():
    def loss_of(model, x, y, weigh=torch.ones_like):
        x = x.clone().requires_grad_()
        each = losses(model, x, y)
        (gradient,) = torch.autograd.grad(each, x, weigh(each.detach()))
        return mean_loss(model, x.detach() + gradient, y)

    for count in 1, 2, 6:
        assert_clips_each_sample(mlp(), loss_of, draw(count=count))
        assert_clips_each_sample(mlp(), lambda *batch: loss_of(*batch, torch.tanh), draw(count=count))
    with pytest.raises(Error, match="samples"):
        clipped_sum(mlp(), lambda *batch: loss_of(*batch, lambda each: each.softmax(0)), draw(), 1)


@long
def test_tokenizing_in_the_step():
    transformers = pytest.importorskip("transformers", reason="needs transformers")
    words = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *"abcde"]
    tokenizer = transformers.BertTokenizer({word: number for number, word in enumerate(words)})
    sizes = dict(vocab_size=10, hidden_size=16, intermediate_size=32, num_hidden_layers=1, num_attention_heads=2)
    model = transformers.BertForSequenceClassification(transformers.BertConfig(initializer_range=0.5, **sizes)).eval()
    samples = [("a b c", 0), ("d", 1), ("e e a b d", 1), ("c a", 0)]

    def longest(model, texts, y):
        tokens = tokenizer(list(texts), padding=True, return_tensors="pt").to("cpu")
        return model(**tokens, labels=y).loss

    def to_length(model, texts, y, length=9):
        tokens = tokenizer(texts, padding="max_length", max_length=length, return_tensors="pt")
        return cross_entropy(model(tokens["input_ids"]).logits, y)

    def collate(samples):
        return [text for text, _ in samples], torch.tensor([label for _, label in samples])

    for count in 1, 4:
        assert_clips_each_sample(model, longest, samples[:count], steps=2)
        assert_clips_each_sample(model, to_length, samples[:count], collate, steps=2)

    for loss_of in (
        lambda m, texts, y: m(tokenizer(texts, padding=True, return_tensors="pt").input_ids, labels=y).loss,
        lambda m, texts, y: to_length(m, texts, y, max(map(len, texts))),
        lambda m, texts, y: longest(m, sorted(texts), y),
    ):
        with pytest.raises(Error, match="other samples"):
            clipped_sum(model, loss_of, samples, 1)
