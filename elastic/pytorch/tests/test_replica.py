"""Replica in one process, against peers in memory and against plain torch."""

import collections
import copy
import functools
import itertools
import math
import os
import random

import numpy
import pytest
import torch
import torch.nn.functional as F
from harness import distance
from memory_run import Killed, Run
from torch import nn
from torch.utils.data import BatchSampler, DataLoader, DistributedSampler, IterableDataset, RandomSampler, TensorDataset

import ringrun
from ringrun.core.order import Order

ROWS = 27
SEEDS = 8 if os.environ.get("TEST_TIER") in ("full", "soak") else 1


def tokens():
    x = torch.randint(8, (ROWS, 5), generator=torch.Generator().manual_seed(1))
    y = torch.where(x < 3, -100, x.roll(1, 1) % 4)
    y[::5] = -100
    return TensorDataset(x, y)


def parts(*layers):
    torch.manual_seed(2)
    model = nn.Sequential(nn.Embedding(8, 6), *layers, nn.Tanh(), nn.Linear(6, 4)).double()
    optimizer = torch.optim.AdamW(model.parameters(), 0.05)
    scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.05, total_steps=40)
    return model, optimizer, scheduler, torch.optim.swa_utils.AveragedModel(model)


def loss_of(model, x, y, **options):
    return F.cross_entropy(model(x).transpose(1, 2), y, **options)


def shuffled():
    return DataLoader(tokens(), 8, shuffle=True)


def outcome(model, average, log):
    weights = [*model.parameters(), *average.parameters()]
    return {"weights": torch.cat([p.detach().flatten() for p in weights]), "log": torch.tensor(log, dtype=torch.float64)}


def plain():
    model, optimizer, scheduler, average = parts()
    loader = shuffled()
    log = []
    for epoch in range(3):
        torch.manual_seed(2 + epoch)
        for indices in list(loader.batch_sampler):
            optimizer.zero_grad()
            loss = loss_of(model, *loader.dataset[indices])
            loss.backward()
            log += [loss.item(), nn.utils.clip_grad_norm_(model.parameters(), 0.5).item()]
            optimizer.step()
            scheduler.step()
            average.update_parameters(model)
        log.append(loss_of(model, *loader.dataset[:], reduction="sum").item())
    return outcome(model, average, [*log, log[-1], 2])


def train(number=0, loader=shuffled, layers=list, in_update=None, **options):
    model, optimizer, scheduler, average = parts(*layers())
    log = []
    replica = ringrun.Replica(model, optimizer, scheduler=scheduler, average=average, progress={"log": log})

    def evaluate():
        return replica.sum(lambda batch: loss_of(model, *batch, reduction="sum").item(), DataLoader(tokens(), 10))

    for x, y in replica.batches(loader(), **{"epochs": 3, **options}):
        optimizer.zero_grad()
        if replica.backward(loss_of(model, x, y), weight=(y != -100).sum()):
            log += [replica.loss, replica.step(max_grad_norm=0.5)]
            scheduler.step()
            average.update_parameters(model)
            if replica.ends_epoch:
                log.append(evaluate())
            if in_update and in_update(replica, model):
                break

    result = outcome(model, average, [*log, evaluate(), replica.epoch])

    # None of this may reach the last checkpoint, or a late newcomer.
    log.clear()
    for tensor in [*model.state_dict().values(), *average.state_dict().values()]:
        tensor.zero_()
    loss_of(model, *tokens()[:]).backward()
    optimizer.step()
    replica.save(lambda: None)
    return result


def assert_trained(run, want):
    if run.errors:
        raise run.errors[0]
    assert run.results and "diverged" not in run.events
    assert max(distance(result, want) for result in run.results) < 1e-10


def assert_survives(script):
    want = script(0)
    for seed in range(SEEDS):
        run = Run(script, peers=3, faults=0.08, seed=seed)
        assert_trained(run, want)
    assert_trained(Run(script, checkpoint=run.checkpoints[6]), want)


@pytest.mark.parametrize("micro_batch_size", [None, 1, 3])
def test_alone_it_trains_as_plain_torch(micro_batch_size):
    assert distance(train(micro_batch_size=micro_batch_size), plain()) < 1e-10


@pytest.mark.versions
@pytest.mark.parametrize("seeds", [range(8), pytest.param(range(8, 200), marks=pytest.mark.long)])
def test_faults_change_nothing(seeds):
    want = plain()
    events = set()
    for seed in seeds:
        print("seed", seed)
        run = Run(functools.partial(train, micro_batch_size=[None, 1, 3][seed % 3]), 1 + seed % 4, faults=0.1, seed=seed)
        assert_trained(run, want)
        taken = [(epoch, position) for epoch, positions in run.audit.values() for position in positions]
        assert taken == list(itertools.product(range(3), range(ROWS)))
        events |= run.events
    assert events >= {"kill in next", "kill in step", "kill in gather", "newcomer", "overtaken"}


@pytest.mark.parametrize("micro_batch_size", [None, 3])
@pytest.mark.parametrize("victim", [0, 1])
def test_the_last_survivor_computes_no_row_twice(victim, micro_batch_size):
    rows = []

    def script(number):
        def count(_, inputs):
            if number == victim:
                raise Killed
            rows.append(len(inputs[0]) * torch.is_grad_enabled())

        layer = nn.Identity()
        layer.register_forward_pre_hook(count)
        return train(layers=lambda: [layer], micro_batch_size=micro_batch_size)

    assert_trained(Run(script), plain())
    in_trials = 0 if micro_batch_size else 4 + 2 + 2
    assert sum(rows[:-1]) == 3 * ROWS + in_trials  # the last pass follows the loop


def test_resumes_from_every_step():
    want = plain()
    for checkpoint in Run(train).checkpoints.values():
        assert_trained(Run(train, peers=1, checkpoint=checkpoint), want)


@pytest.mark.parametrize("ending", [{"steps": 7}, {"epochs": 2}, {"in_update": lambda replica, _: replica.steps == 7}])
def test_a_finished_run_can_be_continued(ending):
    short = functools.partial(train, **ending)
    assert_survives(short)
    assert_trained(Run(train, checkpoint=Run(short).checkpoints["last"]), plain())


class Augmented(TensorDataset):
    def __getitem__(self, index):
        x, y = super().__getitem__(index)
        if index % 4:
            return x, y
        return (x + torch.randint(2, ()) + random.randrange(2) + numpy.random.randint(2)) % 8, y


class Stream(IterableDataset):
    def __iter__(self):
        rows = list(tokens())
        if worker := torch.utils.data.get_worker_info():
            rows = rows[worker.id :: worker.num_workers]
        random.shuffle(rows)
        return iter(rows)


class Buckets:
    """A batch sampler whose epochs depend on the earlier ones."""

    def __init__(self):
        self.rows = list(range(ROWS))
        self.random = random.Random(5)

    def __iter__(self):
        self.random.shuffle(self.rows)
        for first, end in (0, 4), (4, 13), (13, 20), (20, ROWS):
            yield numpy.array(self.rows[first:end])


def augmented(**options):
    return DataLoader(Augmented(*tokens().tensors), 8, shuffle=True, generator=torch.Generator(), **options)


@pytest.mark.parametrize(
    "loader", [augmented, lambda: DataLoader(Stream(), 8), lambda: DataLoader(tokens(), batch_sampler=Buckets())]
)
def test_loaders(loader):
    assert_survives(functools.partial(train, loader=loader))


@pytest.mark.parametrize("persistent", [False, True])
def test_workers_change_nothing(persistent):
    def init(_):
        assert torch.utils.data.get_worker_info().dataset.tensors

    workers = {"num_workers": 1, "multiprocessing_context": "fork", "persistent_workers": persistent}
    loader = functools.partial(augmented, worker_init_fn=init, **workers)
    assert_trained(Run(functools.partial(train, loader=loader), faults=0.03), train(loader=augmented))


def test_a_stream_with_workers():
    script = functools.partial(train, loader=lambda: DataLoader(Stream(), 8, num_workers=2), epochs=2)
    assert_trained(Run(script), script())


def test_an_endless_sampler_stays_lazy():
    sampler = RandomSampler(range(ROWS), replacement=True, num_samples=10**10)
    torch.manual_seed(3)
    want = next(itertools.islice(BatchSampler(sampler, 8, False), 3000, None))
    assert Order(DataLoader(tokens(), 8, sampler=sampler), 3).seek(0, 3000).samples == want


def test_dropout_and_batch_norm_follow_the_micro_batches():
    def layers():
        return [nn.Dropout(0.3), nn.BatchNorm1d(5, track_running_stats=False)]

    assert_survives(functools.partial(train, layers=layers, micro_batch_size=2))


def test_what_an_update_changes_in_the_model_reaches_newcomers():
    class Shift(nn.Module):
        def __init__(self):
            super().__init__()
            self.frozen = nn.Parameter(torch.zeros(6), requires_grad=False)
            self.register_buffer("vector", torch.zeros(6))
            self.register_buffer("matrix", torch.zeros(5, 6))

        def forward(self, x):
            return x + self.frozen + self.vector + self.matrix + self.training

    def change(replica, model):
        model[1].vector.data += 0.01
        model[1].matrix += torch.rand(5, 6) / 10
        if replica.steps == 3:
            model[0].requires_grad_(False)
            model[1].requires_grad_(True).eval()

    assert_survives(functools.partial(train, layers=lambda: [Shift()], in_update=change))


def test_a_repeated_step_undoes_its_forward_pass():
    class Counter(nn.Module):
        def __init__(self):
            super().__init__()
            self.register_buffer("calls", torch.zeros(5, 6))

        def forward(self, x):
            self.calls += torch.is_grad_enabled()
            return x + self.calls / 10

    assert_survives(functools.partial(train, layers=lambda: [Counter()]))


def test_own_rate_clipping_step_and_hooks():
    def script(number, micro_batch_size=3):
        model, optimizer, _, average = parts()
        model[0].weight.register_hook(lambda gradient: gradient.clamp(-0.02, 0.02))
        kept = {}
        replica = ringrun.Replica(model, optimizer, kept=kept)
        for x, y in replica.batches(shuffled(), steps=9, micro_batch_size=micro_batch_size):
            optimizer.param_groups[0]["lr"] = 0.1 / (replica.steps + 1)
            if replica.backward(loss_of(model, x, y), weight=(y != -100).sum()):
                kept.setdefault("gradient", model[-1].bias.grad)
                nn.utils.clip_grad_value_(model.parameters(), 0.1)
                optimizer.step()
        return outcome(model, average, kept["gradient"].tolist())

    assert distance(script(0), script(0, None)) < 1e-10
    assert_survives(script)


@pytest.mark.skipif(not hasattr(torch.amp, "GradScaler"), reason="needs torch 2, for a GradScaler without CUDA")
@pytest.mark.parametrize("by_hand", [False, True])
def test_grad_scaler_with_an_overflow_on_one_peer(by_hand):
    def script(number):
        model, optimizer, _, average = parts()
        scaler = torch.amp.GradScaler("cpu", growth_interval=2)
        log = []
        replica = ringrun.Replica(model, optimizer, scaler=scaler, progress={"log": log})
        for x, y in replica.batches(DataLoader(tokens(), 8), steps=8, micro_batch_size=2):
            loss = loss_of(model, x, y)
            if replica.steps == 4 and torch.equal(x, tokens()[:2][0]):
                loss.register_hook(lambda gradient: gradient * math.inf)
            if not replica.backward(scaler.scale(loss) if by_hand else loss, weight=(y != -100).sum()):
                continue
            if by_hand:
                scaler.step(optimizer)
                scaler.update()
            else:
                replica.step(max_grad_norm=0.5)
            log += [replica.loss, math.log2(scaler.get_scale())]
        return outcome(model, average, log)

    log = script(0)["log"]
    assert log[1::2].tolist() == [16, 17, 17, 18, 17, 17, 18, 18] and log[::2].max() < 3
    assert_survives(script)


def loop(number, before=None, inside=None, after=None, layers=list, loader=lambda _: shuffled(), **options):
    """Runs a short loop with statements at three places in its body."""
    model, optimizer, scheduler, _ = parts(*layers())
    state = {"count": 0}
    replica = ringrun.Replica(model, optimizer, scheduler=scheduler, state=state)
    for x, y in replica.batches(loader(number), **{"steps": 3, "micro_batch_size": 2, **options}):
        names = {**globals(), **locals()}
        exec(before or "", names)
        if replica.backward(loss_of(model, x, y), weight=(y != -100).sum()):
            exec(inside or "", names)
            replica.step()
        exec(after or "", names)
    return state


def test_values_keep_their_types():
    values = """state.update(
        recent=collections.deque([1.5], maxlen=3), by_name=collections.defaultdict(list, a=[1]), seen={1, 2},
        counts=collections.Counter("aab"), best=numpy.float32(0.1), table=numpy.eye(2, dtype="uint16"), pair=(b"x", None),
        worst=math.inf, weights=copy.deepcopy(model[-1].state_dict()), alias=model[-1].bias.detach())"""
    first = Run(functools.partial(loop, inside=values))
    (state,) = Run(loop, peers=1, checkpoint=first.checkpoints["last"]).results
    assert repr(state) == repr(first.results[0])
    assert type(state["best"]) is numpy.float32 and type(copy.copy(state["recent"])) is collections.deque


def test_save_writes_once():
    run = Run(functools.partial(loop, inside="replica.save(lambda: WRITERS.append((replica.steps, number)))"), peers=3)
    assert not run.errors and WRITERS == [(1, 0), (2, 0), (3, 0)]


WRITERS = []


def test_a_save_that_one_peer_decides_on_is_not_lost():
    inside = "if (number, replica.steps) == (1, 3): replica.save(lambda: LONE_WRITERS.append(number))"
    assert not Run(functools.partial(loop, inside=inside, steps=5)).errors and LONE_WRITERS == [1]


LONE_WRITERS = []


@pytest.mark.parametrize("at, when", [(0, "before the first step"), (3, "after step 3")])
def test_the_state_is_compared_at_the_start_and_at_a_break(at, when):
    def script(number):
        model, optimizer, _, _ = parts()
        state = {"own": 0 if at else number}
        replica = ringrun.Replica(model, optimizer, state=state)
        for x, y in replica.batches(shuffled(), steps=9):
            if replica.backward(loss_of(model, x, y)) and replica.steps == at:
                state["own"] = number
                break
        replica.save(lambda: None)

    errors = Run(script).errors
    assert len(errors) == 2 and all(f"state['own'] differs between the peers {when}" in str(each) for each in errors)


class Maximum(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("seen", torch.zeros(()))

    def forward(self, x):
        self.seen.copy_(x.detach().sum(0).max())
        return x


@pytest.mark.parametrize(
    "changes, cause",
    [
        ({"after": "replica.step()"}, "replica.step belongs inside"),
        ({"after": "scheduler.step()"}, "scheduler has changed outside of an update"),
        ({"before": "state['count'] += 1"}, "state['count'] has changed outside of an update"),
        ({"before": "replica.save(print)"}, "replica.save belongs inside"),
        ({"before": "model(x).sum().backward()"}, "0.weight has a gradient from the script's own backward"),
        ({"inside": "model(x).sum().backward()"}, "gradients from the script's own backward"),
        ({"inside": "replica.backward(model(x).sum())"}, "once for each batch"),
        ({"inside": "replica.batches(shuffled(), epochs=1)"}, "one loop"),
        ({"inside": "state['count'] += number"}, "state['count'] differs between the peers after step 1"),
        ({"inside": "state['log'] = [1, object()]"}, "state['log'][1] has the type object, which cannot be stored"),
        ({"inside": "optimizer.add_param_group({'params': torch.zeros(1)})"}, "parameter group was added"),
        ({"layers": lambda: [Maximum()]}, "the buffer 1.seen differs"),
        ({"layers": lambda: [nn.BatchNorm1d(5)], "inside": "replica.sum(lambda _: model(x), shuffled())"}, "model.eval()"),
        ({"loader": lambda number: DataLoader(list(tokens())[:: 1 - 2 * number], 8)}, "the data differ"),
        ({"loader": lambda number: DataLoader(tokens(), 8, sampler=range(number, 20 + number))}, "different batches"),
        ({"loader": lambda _: DataLoader(tokens(), sampler=DistributedSampler(tokens(), 2, 0))}, "a second time"),
        ({"loader": lambda _: DataLoader(tokens(), 99, drop_last=True)}, "has no batch"),
        ({"loader": lambda _: list(shuffled())}, "needs a DataLoader"),
        ({"steps": None}, "needs epochs= or steps="),
        ({"micro_batch_size": 0}, "micro_batch_size is 0"),
    ],
)
def test_refusals(changes, cause):
    run = Run(functools.partial(loop, **changes))
    assert len(run.errors) == 2
    for error in run.errors:
        assert cause in str(error) and error.final


def test_buffers_are_averaged_on_request():
    run = Run(
        functools.partial(
            loop, layers=lambda: [Maximum()], inside="state['seen'] = model[1].seen.item()", average_buffers=True
        )
    )
    assert not run.errors and run.results[0] == run.results[1]


def test_a_scaled_batch_is_refused():
    run = Run(loop, scale=True)
    assert not run.audit and "scale" in str(run.errors[0])


@pytest.mark.parametrize(
    "script, cause", [(train, "this script declares average"), (functools.partial(loop, steps=9, seed=1), "other batches")]
)
def test_another_script_does_not_resume(script, cause):
    assert cause in str(Run(script, checkpoint=Run(loop).checkpoints[2]).errors[0])


def test_a_loop_that_is_left_in_a_step_does_not_look_finished():
    def script(number):
        for _ in ringrun.Replica(*parts()[:2]).batches(shuffled(), epochs=1):
            break

    assert [error.code for error in Run(script).errors] == [1, 1]


def test_a_missing_backward():
    with pytest.raises(ringrun.Error, match="pass weight=0"):
        list(ringrun.Replica(*parts()[:2]).batches(shuffled(), epochs=1))


def test_torch_stays_unpatched():
    owners = [torch, torch.autograd, torch.Tensor, torch.optim.Optimizer, nn.Module, nn.SyncBatchNorm, DataLoader]
    before = [(owner, name, value) for owner in owners for name, value in vars(owner).items() if callable(value)]

    def check(replica, model):
        assert [name for owner, name, value in before if vars(owner)[name] is not value] == []

    assert_trained(Run(functools.partial(train, in_update=check)), plain())
