"""Wrong uses of ringrun.Replica, with one fault each. The argument names a case of cases.txt."""

import math
from collections import UserDict

import torch
from torch import nn
from torch.nn.functional import cross_entropy

import ringrun
import toy

# Rows that affect each other only between two of ringrun's tests of the loss


def passing_mixup(model=None):
    model = model or toy.mlp()
    replica = ringrun.Replica(model, toy.sgd(model))
    for x, y in replica.batches(toy.loader(), epochs=toy.EPOCHS):
        if replica.epoch == 2:
            x = 0.7 * x + 0.3 * x.flip(0)
        if replica.backward(cross_entropy(model(x), y)):
            replica.step()


def passing_mixup_with_dropout():
    passing_mixup(toy.mlp(nn.Dropout(0.2)))


# State within an object of a library, which ringrun does not see


def train_with_warmup(model, bf16=False):
    """Counts the steps of a warm-up outside the state. The rate stays equal on all peers, so nothing is refused."""
    replica = ringrun.Replica(model, toy.sgd(model))
    counts = UserDict(steps=0)
    for x, y in replica.batches(toy.loader(), epochs=toy.EPOCHS):
        with torch.autocast("cpu", dtype=torch.bfloat16, enabled=bf16):
            loss = cross_entropy(model(x), y, label_smoothing=min(counts["steps"] / 100, 0.4))
        if replica.backward(loss):
            replica.step()
            counts["steps"] += 1


def hidden_counter():
    train_with_warmup(toy.mlp())


def schedule_with_dropout():
    train_with_warmup(toy.mlp(nn.Dropout(0.2)))


def schedule_with_bf16():
    train_with_warmup(toy.mlp(), bf16=True)


def hidden_best_loss():
    """Only best.pt is wrong."""
    model = toy.mlp()
    best = UserDict(loss=math.inf)
    replica = ringrun.Replica(model, toy.sgd(model))

    def save_if_best():
        loss = toy.validate(model)
        if loss < best["loss"]:
            best["loss"] = loss
            torch.save(model.state_dict(), "best.pt")

    for x, y in replica.batches(toy.loader(), epochs=toy.EPOCHS):
        if replica.backward(cross_entropy(model(x), y)):
            replica.step()
            if replica.ends_epoch:
                replica.save(save_if_best)


if __name__ == "__main__":
    toy.run_case(globals())
