"""Which losses a Replica divides, and that each trains the model of a plain loop over whole batches."""

import functools
import random

import pytest
import torch
import torch.nn.functional as F
from harness import distance
from memory_run import Run
from torch import nn
from torch.utils.checkpoint import checkpoint
from torch.utils.data import DataLoader, TensorDataset

import ringrun
from ringrun.core import errors

BATCH = 16
STEPS = 6
CLASS_WEIGHTS = torch.tensor([1.0, 2.0, 30.0], dtype=torch.float64)


@pytest.fixture(autouse=True)
def forget_notes(monkeypatch):
    monkeypatch.setattr(errors, "_noted", set())


def loader():
    """The third class is absent from the first batch, and the last batch is short."""
    generator = torch.Generator().manual_seed(0)
    x = torch.randn(3 * BATCH - 5, 4, generator=generator, dtype=torch.float64)
    y = torch.randint(2, [len(x)], generator=generator)
    y[BATCH + 1 :: 9] = 2
    return DataLoader(TensorDataset(x, y), BATCH)


def network(layers=list):
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(4, 6), *layers(), nn.Tanh(), nn.Linear(6, 3)).double()
    return model, torch.optim.SGD(model.parameters(), 0.02, momentum=0.5)


def plain(loss_of, layers=list):
    model, optimizer = network(layers)
    log = []
    for step, (x, y) in enumerate(list(loader()) * 2):
        optimizer.zero_grad()
        loss = loss_of(model, x, y, step)
        loss.backward()
        optimizer.step()
        log.append(loss.item())
    return {**model.state_dict(), "log": torch.tensor(log).nan_to_num()}


def train(number, loss_of, layers=list, sizes=None, weight_of=lambda y: None, **options):
    model, optimizer = network(layers)
    log = []
    replica = ringrun.Replica(model, optimizer, progress={"log": log})
    for x, y in replica.batches(loader(), steps=STEPS, **options):
        loss = loss_of(model, x, y, replica.steps)
        if replica.backward(loss, weight_of(y)):
            replica.step()
            log.append(loss.item())
            if sizes is not None:
                sizes.setdefault(replica.steps, set()).add(len(x))
    return {**model.state_dict(), "log": torch.tensor(log).nan_to_num()}


def run_as_plain(loss_of, layers=list, peers=2, faults=0.0, seed=0, lossy=False, **options):
    """Asserts that a run trains as the plain loop does, and returns the updates in which every peer had a whole batch."""
    sizes = {}
    script = functools.partial(train, loss_of=loss_of, layers=layers, sizes=sizes, **options)
    run = Run(script, peers, faults=faults, seed=seed, lossy=lossy)
    if run.errors:
        raise run.errors[0]

    want = plain(loss_of, layers)
    assert run.results and "diverged" not in run.events
    assert max(distance(result, want) for result in run.results) < 1e-6
    return [step for step, seen in sizes.items() if seen <= {BATCH, BATCH - 5}]


def masked(z, x):
    mask = x[:, :3] > 1.2
    return (z.square() * mask).sum(), mask.sum()


def penalty(model):
    return 0.01 * sum(p.square().sum() for p in model.parameters()) + 0.01 * model[0].weight.norm()


def contrastive(z, y):
    return F.cross_entropy(z @ z.T, torch.arange(len(z)))


def of_logits(function):
    return lambda model, x, y, step: function(model(x), y)


MEAN = of_logits(F.cross_entropy)

ADDING_UP = {
    "mean": MEAN,
    "class weights": of_logits(lambda z, y: F.cross_entropy(z, y, CLASS_WEIGHTS)),
    "ignored labels": of_logits(lambda z, y: F.cross_entropy(z, y, ignore_index=1, label_smoothing=0.1)),
    "sum": of_logits(lambda z, y: F.cross_entropy(z, y, reduction="sum")),
    "sum over a constant": of_logits(lambda z, y: F.cross_entropy(z, y, reduction="sum") / 7 + z.square().sum(0).mean()),
    "sum over rows": of_logits(lambda z, y: z.square().sum() / len(z) + 1 / len(z) * z.abs().sum()),
    "stacked means": of_logits(lambda z, y: torch.stack([F.cross_entropy(z, y), z.square().mean(0).sum()]).mean()),
    "penalty": lambda model, x, y, step: F.cross_entropy(model(x), y, CLASS_WEIGHTS) + penalty(model),
    "learned weight": lambda model, x, y, step: MEAN(model, x, y, step) * model[0].bias[0].exp() - model[0].bias[0],
    "annealed term": lambda model, x, y, step: MEAN(model, x, y, step) + step * 0.1 * model(x).square().mean(),
    "masked mean": lambda model, x, y, step: torch.div(*masked(model(x), x + 0.7)),
    "checkpoint": lambda model, x, y, step: F.cross_entropy(checkpoint(model, x.requires_grad_(), use_reentrant=True), y),
}

WHOLE = {
    "contrastive": of_logits(lambda z, y: F.cross_entropy(z, y) + 1e-7 * contrastive(z, y)),
    "root of a mean": of_logits(lambda z, y: z.square().mean().sqrt()),
    "balance": of_logits(lambda z, y: F.cross_entropy(z, y) + 1e-7 * z.softmax(1).mean(0).square().sum()),
    "centred": of_logits(lambda z, y: F.cross_entropy(z - z.mean(0), y)),
    "hardest rows": of_logits(lambda z, y: F.cross_entropy(z, y, reduction="none").topk(2).values.mean()),
    "a sum and a mean": of_logits(lambda z, y: F.cross_entropy(z, y) + 1e-7 * z.square().sum()),
    "a sum and a penalty": lambda model, x, y, step: model(x).square().sum() + penalty(model),
    "unlike counts": of_logits(lambda z, y: F.cross_entropy(z, y, CLASS_WEIGHTS) + z.square().mean()),
}


@pytest.mark.versions
@pytest.mark.parametrize("name", ADDING_UP)
def test_a_loss_that_adds_up_is_divided(name, capsys):
    assert run_as_plain(ADDING_UP[name]) == []
    assert "whole batches" not in capsys.readouterr().err


@pytest.mark.parametrize("name", ADDING_UP)
def test_micro_batches_have_their_weights(name):
    assert distance(train(0, ADDING_UP[name], micro_batch_size=5), plain(ADDING_UP[name])) < 1e-6
    run_as_plain(ADDING_UP[name], peers=3, faults=0.03, micro_batch_size=3)


@pytest.mark.parametrize("name", WHOLE)
def test_other_losses_keep_batches_whole(name, capsys):
    assert len(run_as_plain(WHOLE[name])) == STEPS
    (note,) = capsys.readouterr().err.splitlines()
    assert "test_division.py:" in note and "whole batches" in note and "micro_batch_size=" in note
    run_as_plain(WHOLE[name], peers=3, faults=0.1)


@pytest.mark.parametrize("guard", [lambda count: count.clamp(min=1), lambda count: count.double() + 1e-12])
@pytest.mark.parametrize("shift", [0.2, 0.7])
def test_a_guarded_divisor_of_few_items(shift, guard):
    def loss_of(model, x, y, step):
        total, count = masked(model(x), x - shift)
        return total / guard(count)

    run_as_plain(loss_of, peers=4)
    run_as_plain(loss_of, micro_batch_size=2)


def test_a_batch_without_labels_makes_its_update():
    assert run_as_plain(lambda model, x, y, step: F.cross_entropy(model(x), y * 0 - 100 if step == 2 else y)) == [3]


def test_padding_that_no_probe_has_seen_keeps_its_batch_whole():
    """All rows of the first batch have the same length. Later only the first row of a batch is long."""
    rows = [(torch.rand(3 if i == BATCH else 2, 4, dtype=torch.float64), i % 3) for i in range(2 * BATCH)]

    def collate(rows):
        inputs, labels = zip(*rows)
        return nn.utils.rnn.pad_sequence(inputs, batch_first=True), torch.tensor(labels)

    def script(number):
        model, optimizer = network()
        replica = ringrun.Replica(model, optimizer)
        for x, y in replica.batches(DataLoader(rows, BATCH, collate_fn=collate), steps=3):
            if replica.backward(F.cross_entropy(model(x).mean(1), y)):
                replica.step()
        return model.state_dict()

    run = Run(script)
    assert not run.errors and distance(run.results[0], script(0)) < 1e-10


def test_a_new_term_is_probed():
    def loss_of(model, x, y, step):
        z = model(x)
        return F.cross_entropy(z, y) + (z.square().mean() if step >= 2 else 0) + (contrastive(z, y) if step >= 4 else 0)

    assert run_as_plain(loss_of) == [5, 6]


def test_rows_that_come_to_affect_each_other_end_the_run():
    def loss_of(model, x, y, step):
        return F.cross_entropy(model(x + x.roll(1, 0) if step >= 2 else x), y)

    run = Run(functools.partial(train, loss_of=loss_of))
    assert len(run.errors) == 2 and all("may have been wrong" in str(error) for error in run.errors)


class Opaque(torch.autograd.Function):
    forward = staticmethod(lambda context, x: x.clone())
    backward = staticmethod(lambda context, gradient: gradient)


def test_a_hidden_divisor_needs_its_weight():
    def loss_of(model, x, y, step):
        return Opaque.apply(F.cross_entropy(model(x), y, CLASS_WEIGHTS))

    assert len(run_as_plain(loss_of)) == STEPS
    assert run_as_plain(loss_of, weight_of=lambda y: CLASS_WEIGHTS[y].sum()) == []


def test_micro_batches_keep_their_size_for_a_mean():
    fixed = of_logits(lambda z, y: F.cross_entropy(z @ z.T, torch.arange(4)) if len(z) != 3 else z.mean())
    run = Run(functools.partial(train, loss_of=fixed, micro_batch_size=4))
    assert not run.errors and distance(run.results[0], train(0, fixed, micro_batch_size=4)) < 1e-10


@pytest.mark.versions
@pytest.mark.parametrize(
    "noise",
    [
        lambda z: F.dropout(z, 0.5),
        lambda z: z + torch.randn_like(z) * torch.rand(len(z), 1),
        lambda z: z * torch.randint(1, 9, [len(z)])[:, None],
        lambda z: torch.normal(z.detach(), 0.1) + z * torch.bernoulli(z.detach().sigmoid()),
        lambda z: z + z.gather(1, torch.multinomial(z.detach().softmax(1), 1)),
        lambda z: F.gumbel_softmax(z) + torch.empty_like(z).uniform_(2, 3) + torch.normal(0, 1, z.shape),
    ],
)
def test_noise_does_not_keep_batches_whole(noise):
    sizes = {}
    run = Run(functools.partial(train, loss_of=of_logits(lambda z, y: F.cross_entropy(noise(z), y)), sizes=sizes))
    assert not run.errors and sizes[1] == {BATCH // 2}


def test_a_draw_for_the_whole_batch_is_that_of_one_process():
    script = functools.partial(train, loss_of=of_logits(lambda z, y: F.cross_entropy(z * random.uniform(0.5, 2), y)))
    assert distance(Run(script).results[0], script(0)) < 1e-10


def test_a_lossy_codec_gets_gradients_of_their_true_size(monkeypatch):
    sent = []
    reduce = Run._reduce

    def spy(run, peers):
        sent.extend(float(peer.gradient(0, 0).abs().max()) for peer in peers if "unused" not in peer.request)
        reduce(run, peers)

    monkeypatch.setattr(Run, "_reduce", spy)
    run_as_plain(of_logits(lambda z, y: z.repeat(1, 1000).square().mean()), lossy=True)
    assert sent and max(sent) < 1


class WithActivation(nn.BatchNorm1d):
    def forward(self, x):
        return F.batch_norm(x, self.running_mean, self.running_var, self.weight, self.bias, training=self.training).relu_()


class Checkpointed(nn.Sequential):
    def forward(self, x):
        return checkpoint(super().forward, x, use_reentrant=False)


NORMS = {
    "plain": lambda: [nn.BatchNorm1d(6), nn.Linear(6, 6), nn.BatchNorm1d(6, momentum=None, affine=False)],
    "images": lambda: [nn.Unflatten(1, (2, 1, 3)), nn.BatchNorm2d(2, track_running_stats=False), nn.Flatten()],
    "subclass": lambda: [WithActivation(6)],
    "checkpoint": lambda: [Checkpointed(nn.Tanh(), nn.BatchNorm1d(6))],
    "frozen": lambda: [nn.BatchNorm1d(6).eval()],
}


@pytest.mark.versions
@pytest.mark.parametrize("name", NORMS)
def test_batch_norm_has_the_statistics_of_the_batch(name):
    assert run_as_plain(ADDING_UP["class weights"], NORMS[name]) == []
    assert F.batch_norm.__module__ == "torch.nn.functional"


@pytest.mark.parametrize("seed", range(4))
def test_batch_norm_through_faults_and_with_idle_peers(seed):
    loss_of = [ADDING_UP["class weights"], ADDING_UP["sum"], WHOLE["contrastive"], ADDING_UP["masked mean"]][seed]
    run_as_plain(loss_of, NORMS["plain"], peers=7, faults=0.03, seed=seed)


def test_batch_norm_that_cannot_be_shared_keeps_batches_whole():
    def with_penalty(model, x, y, step):
        (slope,) = torch.autograd.grad(model(x.requires_grad_()).square().sum(), x, create_graph=True)
        return slope.square().mean()

    assert len(run_as_plain(with_penalty, NORMS["plain"])) == STEPS
    assert len(run_as_plain(MEAN, lambda: [nn.BatchNorm1d(6, affine=False, track_running_stats=False)])) == STEPS


def test_each_peer_may_keep_its_own_statistics():
    def in_halves(model, x, y, step):
        half = len(x) // 4 * 2 + len(x) % 4 // 2 * 2
        return F.cross_entropy(torch.cat([model(x[:half]), model(x[half:])]), y)

    run = Run(functools.partial(train, loss_of=MEAN, layers=NORMS["images"], sync_batchnorm=False))
    assert not run.errors and distance(run.results[0], plain(in_halves, NORMS["images"])) < 1e-6
