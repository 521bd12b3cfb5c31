"""../join/loops.py, converted to a Replica."""

import math
import os
import sys
from pathlib import Path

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


def state(change=""):
    """It has no place for worst and seen. change is a mistake in the conversion, or a crash."""
    model = normalized()
    optimizer = torch.optim.Adam(model.parameters()) if change == "optimizer" else sgd(model)
    scheduler = lr_scheduler.StepLR(optimizer, 1, 0.5)
    scaler = torch.amp.GradScaler("cpu", growth_interval=5)
    average = swa_utils.AveragedModel(model)
    shadow = Shadow(model[0].weight)
    history = []
    progress = {"best": math.inf, "rows": 0}
    loader = DataLoader(INPUTS[:24], 8) if change == "rows" else shuffled()

    replica = ringrun.Replica(model, optimizer, scheduler=scheduler, amp=scaler, average=average, progress=progress)
    for x in replica.batches(loader, epochs=3):
        if change == "crash":
            crash_once()
        if replica.backward(loss_of(model(x))):
            replica.step()
            average.update_parameters(model)
            shadow.update(model[0].weight)
            progress["rows"] += 8
            progress["best"] = min(progress["best"], replica.loss)
            if replica.ends_epoch:
                scheduler.step()
                history.append(progress["best"])

    show("result", model, average, shadow.value, shadow.updates, progress["rows"], progress["best"], scaler.get_scale())
    show("history", history)


def crash_once():
    try:
        Path("crashed").touch(exist_ok=False)
    except FileExistsError:
        return
    print("this worker crashes", flush=True)
    os._exit(1)


def models():
    encoder, head = linear(), linear(2)
    first, second, third = sgd(encoder), torch.optim.SGD([head.weight], 0.05, 0.5), torch.optim.Adam([head.bias], 0.1)
    schedulers = {"a": lr_scheduler.ExponentialLR(first, 0.9), "b": lr_scheduler.ExponentialLR(second, 0.7)}
    mean = swa_utils.AveragedModel(head)

    replica = ringrun.Replica(torch.nn.ModuleList([encoder, head]), [first, second, third], mean=mean, **schedulers)
    for x in replica.batches(weighted(), epochs=3):
        if replica.backward(loss_of(head(encoder(x)))):
            replica.step()
            for scheduler in schedulers.values():
                scheduler.step()
            mean.update_parameters(head)
    show("result", encoder, head, mean)


def simple(loader, loss=lambda model, x: loss_of(model(x)), **options):
    model = linear()
    replica = ringrun.Replica(model, sgd(model))
    for x in replica.batches(loader, epochs=3, **options):
        if replica.backward(loss(model, x)):
            replica.step()
    show("result", model)
    return replica


def accumulation():
    assert simple(shuffled(), micro_batch_size=4).steps == 12


def limit():
    model = linear()
    optimizer = sgd(model)
    warmup, decay = lr_scheduler.LinearLR(optimizer, total_iters=2), lr_scheduler.CosineAnnealingLR(optimizer, 10)
    scheduler = lr_scheduler.SequentialLR(optimizer, [warmup, decay], [2])

    replica = ringrun.Replica(model, optimizer, scheduler=scheduler)
    for x in replica.batches(shuffled(), steps=10):
        if replica.backward(loss_of(model(x))):
            replica.step()
            scheduler.step()
    show("result", model)


def plain(loader=None, **options):
    model = linear()
    optimizer = sgd(model)
    scheduler = lr_scheduler.StepLR(optimizer, 1, 0.5)

    replica = ringrun.Replica(model, optimizer, scheduler=scheduler)
    for x in replica.batches(loader or shuffled(), epochs=3, **options):
        if replica.backward(loss_of(model(x))):
            replica.step()
            if replica.ends_epoch:
                scheduler.step()
    show("result", model)


def sites():
    name, rows = site()
    plain(DataLoader(rows, 8, shuffle=True), set=name)


def streams():
    name, rows = site()
    simple(DataLoader(Stream(rows[:12]), 8), set=name)


def phases():
    simple({0: DataLoader(INPUTS[:16], 8, shuffle=True), 1: shuffled()})


def pairs():
    loaders = [shuffled(), DataLoader(INPUTS[:16], 4, shuffle=True)]
    simple(loaders, lambda model, pair: loss_of(model(pair[0])) + loss_of(model(2 * pair[1])))


def private():
    print("result:", simple(shuffled(), set="north", epsilon=2, clip=1).steps, "steps")


globals()[sys.argv[1]](*sys.argv[2:])
