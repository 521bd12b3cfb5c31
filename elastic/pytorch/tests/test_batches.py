"""Several loaders, turns and gather= train the model of a plain loop, which knows nothing of ringrun."""

import pytest
import torch
from harness import Script, assert_refused, assert_same
from torch.utils.data import DataLoader, TensorDataset

from ringrun import Error, Replica

HEAD = """
import sys, torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset

torch.manual_seed(0)
X = torch.randn(60, 6).cumsum(1).tanh()
Y = (X[:, 0] > 0).long()
is_plain = sys.argv[1:] == ["plain"]
if not is_plain:
    import ringrun
"""

GAN = """
generator = nn.Sequential(nn.Linear(3, 16), nn.BatchNorm1d(16, track_running_stats=False), nn.ReLU(), nn.Linear(16, 6))
critic = nn.Sequential(nn.Linear(6, 16), nn.LeakyReLU(0.2), nn.Linear(16, 1))
model = nn.ModuleList([generator, critic])
optimizers = [torch.optim.SGD(each.parameters(), 0.05, momentum=0.5) for each in (critic, generator)]
loader = DataLoader(TensorDataset(X, torch.randn(60, 3)), 16)

def error(images, label):
    scores = critic(images)
    return F.binary_cross_entropy_with_logits(scores, torch.full_like(scores, label))

if is_plain:
    for real, noise in 3 * list(loader):
        critic.zero_grad()
        error(real, 1).backward()
        fake = generator(noise)
        error(fake.detach(), 0).backward()
        optimizers[0].step()

        generator.zero_grad()
        error(fake, 1).backward()
        optimizers[1].step()
else:
    replica = ringrun.Replica(model, optimizers)
    for real, noise in replica.batches(loader, epochs=3, turns=2):
        fake = generator(noise)
        loss = error(real, 1) + error(fake.detach(), 0) if replica.turn == 0 else error(fake, 1)
        if replica.backward(loss):
            assert replica.steps_per_epoch == 8
            optimizers[replica.turn].step()
            model.zero_grad()
"""

LOADERS = """
model = nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 2))
optimizer = torch.optim.SGD(model.parameters(), 0.2, momentum=0.5)
labelled = DataLoader(TensorDataset(X[:22], Y[:22]), 6)
unlabelled = DataLoader(X, 12, collate_fn=lambda rows: {"x": torch.stack(rows)})
tuning = DataLoader(TensorDataset(-X, Y), 25)

def loss_of(batch, epoch):
    if epoch >= 2:
        return F.cross_entropy(model(batch[0]), batch[1])
    (x, y), other = batch
    return F.cross_entropy(model(x), y) + model(other["x"]).square().mean()

if is_plain:
    for epoch in range(4):
        for batch in tuning if epoch >= 2 else zip(labelled, unlabelled):
            optimizer.zero_grad()
            loss_of(batch, epoch).backward()
            optimizer.step()
else:
    replica = ringrun.Replica(model, optimizer)
    for batch in replica.batches({0: [labelled, unlabelled], 2: tuning}, epochs=4):
        if replica.backward(loss_of(batch, replica.epoch)):
            replica.step()
"""

GATHER = """
model = nn.GRUCell(6, 6)
optimizer = torch.optim.SGD(model.parameters(), 0.2)
loader = DataLoader(TensorDataset(X, torch.arange(60)), 10)
hidden = torch.zeros(10, 6)

if is_plain:
    for x, _ in 2 * list(loader):
        optimizer.zero_grad()
        hidden = model(x, hidden.detach())
        F.mse_loss(hidden, x).backward()
        optimizer.step()
else:
    replica = ringrun.Replica(model, optimizer)
    for x, numbers in replica.batches(loader, epochs=2, micro_batch_size=MICRO):
        state = model(x, hidden[replica.rows])
        if replica.backward(F.mse_loss(state, x), gather=(state, {"numbers": numbers})):
            replica.step()
            hidden, named = replica.gathered
            assert named["numbers"].tolist() == [(replica.steps - 1) % 6 * 10 + row for row in range(10)]
"""

SAVE = """
def save():
    torch.save(model.state_dict(), "result.pt")
save() if is_plain else replica.save(save)
"""


@pytest.mark.parametrize(
    "loop, peers, fault",
    [
        pytest.param(GAN, 2, "kill 7", id="gan", marks=pytest.mark.versions),
        pytest.param(GAN, 2, "stop 9", id="gan resumed between its turns", marks=pytest.mark.long),
        pytest.param(LOADERS, 3, "stop 6", id="loaders", marks=pytest.mark.versions),
        pytest.param(LOADERS.replace("Y[:22]), 6", "Y[:22]), 6, num_workers=1, multiprocessing_context='fork'"), 2, ""),
        pytest.param(GATHER.replace("MICRO", "None"), 2, "lose 5", id="gather"),
        pytest.param(GATHER.replace("MICRO", "4"), 4, "", id="gather with micro-batches and an idle peer"),
        pytest.param(GATHER.replace("MICRO", "4"), 0, "", id="gather alone"),
    ],
    ids=lambda value: "workers" if "num_workers" in str(value) else None,
)
def test_loop_trains_the_plain_model(tmp_path, loop, peers, fault):
    script = Script(tmp_path, HEAD + loop + SAVE)
    want = script.one_process("plain")
    outcome = script.survive(fault, peers=peers)
    assert_same(outcome, want)
    assert "whole batches" not in outcome.output, outcome.output


def test_each_turn_is_probed(tmp_path):
    loop = GAN.replace("error(real, 1) + error(fake.detach(), 0)", "error(real, 1)")
    script = Script(tmp_path, HEAD + loop.replace("else error(fake, 1)", "else error(fake - fake.mean(0), 1)") + SAVE)
    outcome = script.run()
    assert outcome.status == 1 and "affect each other" in outcome.output, outcome.output
    assert "the run ends after step 1," in outcome.output, outcome.output


def test_gather_with_local_steps(tmp_path):
    outcome = Script(tmp_path, HEAD + GATHER.replace("MICRO", "None") + SAVE).run(options="-local 3")
    assert outcome.status == 0 and "gather= makes the peers wait" in outcome.output, outcome.output


def test_later_loader_is_compared(tmp_path):
    loop = LOADERS.replace("-X, Y", "X + int(__import__('os').environ['RANK']), Y").replace("=4):", "=4):  # culprit")
    script = Script(tmp_path, HEAD + loop + SAVE)
    assert_refused(script, script.run(), "the data differ")


LOADER = DataLoader(TensorDataset(torch.ones(4, 2)), 2)


@pytest.mark.parametrize(
    "loader, options, gather, message",
    [
        ([], {}, None, "empty list"),
        ({1: LOADER}, {}, None, "one for epoch 0"),
        ([LOADER, range(3)], {}, None, "needs a DataLoader"),
        (LOADER, {"turns": 0}, None, "turns is 0"),
        (LOADER, {}, 3, "a row for each sample"),
        (LOADER, {"per_site": ["x"]}, None, "needs set="),
        (LOADER, {"set": 3}, None, "set is 3"),
    ],
)
def test_bad_arguments(loader, options, gather, message):
    model = torch.nn.Linear(2, 1)
    replica = Replica(model, torch.optim.SGD(model.parameters(), 0.1))
    with pytest.raises(Error, match=message):
        for (x,) in replica.batches(loader, epochs=1, **options):
            replica.backward(model(x).mean(), gather=gather)
