"""Two peers divide the batches of the losses that add up, compute the others whole, and train the model of a plain loop."""

import functools
import importlib.util

import pytest
import torch
from forked_run import ForkedRun
from loss_kinds import KINDS, ROWS
from torch.utils.data import DataLoader

import ringrun

pytestmark = pytest.mark.skipif(torch.__version__.startswith("1."), reason="needs torch 2")

BATCH_SIZE = 24
UPDATES = ROWS // BATCH_SIZE
RATE = 0.1

MERGE_TIER = ["dropout", "variational_autoencoder", "rare_class", "plain_sum", "slightly_contrastive", "unmasked_padding"]


def prepare(name):
    torch.manual_seed(0)
    training = KINDS[name].build()
    training.model.train()
    optimizer = torch.optim.SGD(training.model.parameters(), lr=RATE)
    return training, optimizer, DataLoader(training.rows, batch_size=BATCH_SIZE, collate_fn=training.collate)


def flatten(tensors):
    return torch.cat([each.detach().double().flatten() for each in tensors])


def snapshot(model):
    return {"weights": flatten(model.parameters()), "buffers": flatten([torch.zeros(1), *model.buffers()])}


def train_plainly(name):
    """Returns the snapshots before and after the training."""
    training, optimizer, loader = prepare(name)
    before = snapshot(training.model)
    for batch in loader:
        optimizer.zero_grad()
        training.loss(*batch).backward()
        optimizer.step()
    return before, snapshot(training.model)


def train_replica(name, number):
    """Returns the last snapshot. It prints the rows that this peer has computed for each update."""
    training, optimizer, loader = prepare(name)
    replica = ringrun.Replica(training.model, optimizer)
    for batch in replica.batches(loader, epochs=1):
        if replica.backward(training.loss(*batch), weight=training.weight(*batch)):
            replica.step()
            print("rows", len(batch[0]))
    return snapshot(training.model)


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in MERGE_TIER else pytest.mark.long) for name in KINDS]
)
def test_loss(name):
    kind = KINDS[name]
    for library in kind.needs:
        if not importlib.util.find_spec(library):
            pytest.skip(f"needs {library}")
    before, want = train_plainly(name)

    run = ForkedRun(functools.partial(train_replica, name))
    assert not run.errors, run.errors[0]
    first, second = run.results
    assert torch.equal(first["weights"], second["weights"]) and "diverged" not in run.events

    moved = (want["weights"] - before["weights"]).norm()
    if kind.is_random:  # other numbers lead elsewhere, but about as far
        assert 0.5 < (first["weights"] - before["weights"]).norm() / moved < 2
    else:
        assert (first["weights"] - want["weights"]).norm() / moved < kind.tolerance, run.output
        torch.testing.assert_close(first["buffers"], want["buffers"], rtol=kind.tolerance, atol=kind.tolerance)

    rows = [int(line.split()[1]) for line in run.output.splitlines() if line.startswith("rows ")]
    assert rows == [BATCH_SIZE // 2 if kind.is_divided else BATCH_SIZE] * 2 * UPDATES, run.output
    assert kind.is_divided or "micro_batch_size" in run.output
