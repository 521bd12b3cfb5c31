"""Loops with ringrun.join, as 8131332e has run them. The first argument names one."""

import math
import sys
import time

import ringrun
import torch
from parts import (
    INPUTS,
    Shadow,
    Stream,
    linear,
    loss_of,
    normalized,
    sgd,
    show,
    shuffled,
    site,
    weighted,
)
from torch.optim import lr_scheduler, swa_utils
from torch.utils.data import DataLoader


def train(loss, *optimizers):
    loss.backward()
    for optimizer in optimizers:
        optimizer.step()
        optimizer.zero_grad()
    time.sleep(0.1)  # for the checkpoint of each step


def state():
    model = normalized()
    optimizer = sgd(model)
    scheduler = lr_scheduler.StepLR(optimizer, 1, 0.5)
    scaler = torch.amp.GradScaler("cpu", growth_interval=5)
    average = swa_utils.AveragedModel(model)
    shadow = Shadow(model[0].weight)
    best, history, worst, seen = math.inf, [], -math.inf, torch.zeros(2)

    ring = ringrun.join(model, optimizer)
    counts = ring.keep({"rows": 0})
    loader = ring.loader(shuffled(), seed=5)
    for _epoch in range(3):
        for x in loader:
            scaler.scale(loss_of(model(x))).backward()
            scaler.step(optimizer)
            scaler.update()
            optimizer.zero_grad()
            average.update_parameters(model)
            shadow.update(model[0].weight)
            counts["rows"] += 8
            best, worst = min(best, ring.loss), max(worst, ring.loss)
            seen += torch.tensor([1, 2])
            time.sleep(0.1)
        scheduler.step()
        history.append(best)

    show("result", model, average, shadow.value, shadow.updates, counts["rows"], best, scaler.get_scale())
    show("history", history)


def models():
    encoder, head = linear(), linear(2)
    first, second, third = sgd(encoder), torch.optim.SGD([head.weight], 0.05, 0.5), torch.optim.Adam([head.bias], 0.1)
    slow, fast = lr_scheduler.ExponentialLR(first, 0.9), lr_scheduler.ExponentialLR(second, 0.7)

    ring = ringrun.join([encoder, head], [first, second])
    average = ring.keep(swa_utils.AveragedModel(head))
    loader = ring.loader(weighted())
    for _epoch in range(3):
        for x in loader:
            train(loss_of(head(encoder(x))), first, second, third)
            slow.step()
            fast.step()
            average.update_parameters(head)
    show("result", encoder, head, average)


def accumulation():
    model = linear()
    optimizer = sgd(model)
    ring = ringrun.join(model, optimizer)
    loader = ring.loader(shuffled(4))
    for _epoch in range(3):
        for i, x in enumerate(loader):
            train(loss_of(model(x)) / 2, *[optimizer] * (i % 2))
    show("result", model)


def limit(steps="10"):
    model = linear()
    optimizer = sgd(model)
    warmup, decay = lr_scheduler.LinearLR(optimizer, total_iters=2), lr_scheduler.CosineAnnealingLR(optimizer, 10)
    scheduler = lr_scheduler.SequentialLR(optimizer, [warmup, decay], [2])

    ring = ringrun.join(model, optimizer)
    for samples in ring.sampler(32, batch=8, steps=100):
        train(loss_of(model(INPUTS[samples])), optimizer)
        scheduler.step()
        if ring.steps + 1 >= int(steps):
            break
    show("result", model)


def plain(loader=None, **options):
    model = linear()
    optimizer = sgd(model)
    scheduler = lr_scheduler.StepLR(optimizer, 1, 0.5)
    ring = ringrun.join(model, optimizer)
    loader = ring.loader(loader or shuffled(), **options)
    for _epoch in range(3):
        for x in loader:
            train(loss_of(model(x)), optimizer)
        scheduler.step()
    show("result", model)


def sites():
    name, rows = site()
    plain(DataLoader(rows, 8, shuffle=True), set=name)


def streams():
    name, rows = site()
    model = linear()
    optimizer = sgd(model)
    ring = ringrun.join(model, optimizer)
    loader = ring.loader(DataLoader(Stream(rows[:12]), 8), set=name)
    for _epoch in range(3):
        for x in loader:
            train(loss_of(model(x)), optimizer)
    show("result", model)


def phases():
    model = linear()
    optimizer = sgd(model)
    ring = ringrun.join(model, optimizer)
    first, second = ring.loader(DataLoader(INPUTS[:16], 8, shuffle=True)), ring.loader(shuffled())
    for loader in (first, second, second):
        for x in loader:
            train(loss_of(model(x)), optimizer)
    show("result", model)


def pairs():
    model = linear()
    optimizer = sgd(model)
    ring = ringrun.join(model, optimizer)
    first, second = ring.loader(shuffled()), ring.loader(DataLoader(INPUTS[:16], 4, shuffle=True))
    for _epoch in range(3):
        for x, z in zip(first, second):
            train(loss_of(model(x)) + loss_of(model(2 * z)), optimizer)
    show("result", model)


def private(steps="12"):
    model = linear()
    optimizer = sgd(model)
    ring = ringrun.join(model, optimizer)
    loader = ring.loader(shuffled(), set="north", epsilon=2, clip=1, epochs=3)
    for _epoch in range(3):
        for x in loader:
            if ring.steps == int(steps):
                sys.exit()
            train(loss_of(model(x)), optimizer)
    print("result:", ring.steps, "steps")


globals()[sys.argv[1]](*sys.argv[2:])
