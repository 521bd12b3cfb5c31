"""The sum of the clipped gradients is that of single rows, whether the loop gets these or a blank row stands for them."""

import types

import numpy
import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.checkpoint import checkpoint

from ringrun.core.model import Model
from ringrun.core.privacy import replay
from ringrun.core.privacy.clipping import ClippedSum, Products
from ringrun.core.privacy.pieces import PrivatePieces
from ringrun.core.privacy.rows import Rows
from ringrun.core.replica.pieces import Outcome, Schedule
from ringrun.core.replica.session import LoneSession
from ringrun.core.state.declared import Declared
from ringrun.core.stepper import Division

ROWS = 7
pytestmark = pytest.mark.versions


class Loop(PrivatePieces):
    """The passes of a private loop, on given rows and without a peer."""

    def __init__(self, module, norm, most_rows=None):
        session = LoneSession(Declared(Model([module], [], staging=False), [], {}))
        session.backward = self._take_sum
        order = types.SimpleNamespace(spare=types.SimpleNamespace(samples=[0]), next_batch=lambda _: None)
        variables = types.SimpleNamespace(replace_those_of_batch=lambda _: None, check_early=lambda: None)
        super().__init__(session, order, None, Schedule(1, None, most_rows, 0, True), variables, norm)

    def _take_sum(self, _, loss):
        self.loss = loss
        self._session.progress.steps += 1
        return True

    def _load(self, *_):
        return Rows(self.rows)

    def step(self, rows, loss_of):
        """Returns the ClippedLoss, and the number of passes."""
        self.rows = rows
        results = []
        for piece, (x, y) in self.around(self._attempt(Division())):
            loss = loss_of(x, y)
            results.append(self.backward(piece, Outcome(loss, loss, 1.0, None, {"rows": len(y), "labels": y.sum()}, None)))
        assert results == [False] * (len(results) - 1) + [True]
        return self.loss, len(results)


class Call(nn.Module):
    def __init__(self, function, *modules):
        super().__init__()
        self.parts = nn.ModuleList(modules)
        self.function = function

    def forward(self, x):
        return self.function(x, *self.parts)


class Reversed(torch.autograd.Function):
    @staticmethod
    def forward(_, x):
        return x.clone()

    @staticmethod
    def backward(_, gradient):
        return -gradient


def tied():
    table = nn.Embedding(9, 16)
    return Call(lambda x, table: F.linear(table(x).mean((1, 2)), table.weight), table)


def gpt2():
    transformers = pytest.importorskip("transformers", reason="needs transformers")
    config = transformers.GPT2Config(vocab_size=9, n_embd=64, n_layer=1, n_head=2, bos_token_id=0, eos_token_id=0)
    return Call(lambda x, model: model(x[:, 0], use_cache=False).logits[:, -1], transformers.GPT2LMHeadModel(config).eval())


def dense(*layers):
    return nn.Sequential(nn.Flatten(), nn.Linear(24, 32), *layers, nn.Linear(32, 3))


# Each has whether it reads tokens, and whether a blank row must be able to stand for its rows.
MODELS = {
    "dense": (lambda: dense(nn.ReLU(inplace=True)), False, True),
    "conv": (lambda: nn.Sequential(nn.Conv1d(4, 4, 3), nn.GroupNorm(2, 4), nn.Flatten(), nn.Linear(16, 3)), False, True),
    "positions": (lambda: nn.Sequential(nn.Linear(6, 64), nn.Tanh(), nn.Linear(64, 64), nn.Flatten()), False, True),
    "text": (lambda: nn.Sequential(nn.Embedding(9, 5, padding_idx=0), nn.LayerNorm(5), nn.Flatten()), True, True),
    "shared": (lambda: dense(*[nn.Linear(32, 32)] * 2), False, True),
    "tied": (tied, True, True),
    "encoder": (lambda: nn.Sequential(nn.TransformerEncoderLayer(6, 2, 64, 0, batch_first=True), nn.Flatten()), False, True),
    "statistics": (lambda: dense(Call(lambda x: x - x.mean(0) / 2 + x.flip(0))), False, True),
    "frozen": (lambda: dense(nn.Linear(32, 32).requires_grad_(False), nn.BatchNorm1d(32).eval()), False, True),
    "gpt2": (gpt2, True, None),
    "recurrent": (lambda: Call(lambda x, cells: cells(x.transpose(0, 1))[0][-1], nn.LSTM(6, 3)), False, None),
    "sparse": (lambda: nn.Sequential(nn.Embedding(9, 5, sparse=True), nn.Flatten()), True, None),
    "checkpoint": (lambda: dense(Call(lambda x, f: checkpoint(f, x, use_reentrant=True), nn.Linear(32, 32))), False, False),
    "function": (lambda: dense(Call(Reversed.apply)), False, False),
    "hook": (lambda: dense(Call(lambda x: (x.register_hook(torch.neg), x)[1])), False, False),
    "item": (lambda: dense(Call(lambda x: x / (1 + x.abs().max().item()))), False, False),
    "numpy": (lambda: dense(Call(lambda x: x * torch.from_numpy(numpy.cos(x.detach().numpy())))), False, False),
    "branch": (lambda: dense(Call(lambda x: x if x.sum() > 0 else -x)), False, False),
    "mask": (lambda: dense(Call(lambda x: x * len(x[x > 0]))), False, False),
    "unseen": (lambda: dense(Call(lambda x: x * unseen_sum(x))), False, False),
}


def unseen_sum(x):
    """Reads a tensor as an extension does."""
    with torch._C.DisableTorchFunction():
        return x.sum().item()


def rows_of(has_tokens):
    x = torch.randint(9, (ROWS, 4, 6)) if has_tokens else torch.randn(ROWS, 4, 6)
    return list(zip(x.split(1), torch.randint(3, (ROWS, 1))))


def flat(tensors):
    return torch.cat([each.to_dense().flatten() for each in tensors])


def single_gradients(model, rows):
    trained = [p for p in model.parameters() if p.requires_grad]
    for x, y in rows:
        model.zero_grad(set_to_none=True)
        F.cross_entropy(model(x), y).backward()
        yield flat(torch.zeros_like(p) if p.grad is None else p.grad for p in trained)
    model.zero_grad(set_to_none=True)


@pytest.mark.parametrize("name", MODELS)
def test_clipping_is_that_of_single_rows(name):
    build, has_tokens, is_replayed = MODELS[name]
    torch.manual_seed(0)
    model = build()
    norm = float(torch.stack(list(single_gradients(model, rows_of(has_tokens)))).norm(dim=1).median())
    loop = Loop(model, norm, most_rows=4)

    for step in range(3):
        torch.manual_seed(step)
        rows = rows_of(has_tokens)
        want = sum(each * min(1, norm / float(each.norm())) for each in single_gradients(model, rows))
        losses = [F.cross_entropy(model(x), y).item() for x, y in rows]

        loss, passes = loop.step(rows, lambda x, y: F.cross_entropy(model(x), y))
        assert torch.dist(flat(loss.totals.values()), want) < 1e-4 * want.norm()
        assert loss.value == pytest.approx(sum(losses) / ROWS, rel=1e-5)
        assert loss.sums.value() == {"rows": ROWS, "labels": sum(y.sum() for _, y in rows)}
        if step and is_replayed is not None and replay.is_available():
            assert (passes == 1) == is_replayed


def test_row_that_is_not_finite_counts_as_zero():
    torch.manual_seed(0)
    model = dense(nn.Tanh())
    loop = Loop(model, 1e9)
    rows = rows_of(False)
    want = sum(single_gradients(model, rows[:-1]))
    rows[-1][0][0, 0, 0] = float("nan")

    for _ in range(2):
        loss, _ = loop.step(rows, lambda x, y: F.cross_entropy(model(x), y))
        assert torch.allclose(flat(loss.totals.values()), want, atol=1e-5)


def test_each_row_has_its_own_dropout():
    model = nn.Linear(4000, 1, bias=False)
    loop = Loop(model, 1e9)
    rows = [(torch.ones(1, 4000), torch.zeros(1))] * 16
    for _ in range(3):
        loss, passes = loop.step(rows, lambda x, _: model(F.dropout(x, 0.5)).sum())
        assert loss.totals[model.weight].std() == pytest.approx(4, rel=0.1)
    assert passes == 1 or not replay.is_available()


def test_script_that_changes_its_pass_is_tried_again():
    torch.manual_seed(0)
    model = dense()
    loop = Loop(model, 1e9)
    rows = rows_of(False)
    want = sum(single_gradients(model, rows))

    for step in range(4):
        turn = Reversed.apply if step >= 2 else lambda x: x
        loss, _ = loop.step(rows, lambda x, y, turn=turn: F.cross_entropy(turn(model(x)), y))
        assert torch.allclose(flat(loss.totals.values()), -want if step >= 2 else want, atol=1e-5)


def test_cancellation_does_not_hide_a_large_gradient():
    weight = torch.zeros(8, 8)
    torch.manual_seed(0)
    for _ in range(50):
        left = torch.randn(1, 1, 8) * 1e4
        right = torch.randn(1, 1, 8)
        total = ClippedSum([weight], 1.0)
        total.add_rows({weight: Products(torch.cat([left, torch.randn(8) - left], 1), right.expand(1, 2, 8))})
        assert total.totals[weight].norm() <= 1 + 1e-4
