"""Wrong uses of ringrun.Replica, with one fault each. The argument names a case of cases.txt."""

import math
from collections import UserDict

import torch
from torch import nn
from torch.nn.functional import cross_entropy

import ringrun
import toy

# Losses that depend on how a batch is divided


def train(loss_of, from_epoch=0, model=None, **options):
    model = model or toy.mlp()
    replica = ringrun.Replica(model, toy.sgd(model))
    for x, y in replica.batches(toy.loader(), epochs=toy.EPOCHS, **options):
        loss = loss_of(model, x, y) if replica.epoch >= from_epoch else cross_entropy(model(x), y)
        if replica.backward(loss):
            replica.step()


def train_on_sentences(loss_of, *last_layers, **options):
    model = nn.Sequential(*toy.tagger(), *last_layers)
    replica = ringrun.Replica(model, toy.sgd(model))
    for words in replica.batches(toy.sentence_loader(), epochs=toy.EPOCHS, **options):
        if replica.backward(loss_of(model(words), words)):
            replica.step()


def mixup_loss(model, x, y):
    logits = model(0.7 * x + 0.3 * x.flip(0))
    return 0.7 * cross_entropy(logits, y) + 0.3 * cross_entropy(logits, y.flip(0))


def contrastive():
    train(lambda model, x, _: cross_entropy(model(x) @ model(x.sign()).T, torch.arange(len(x))))


def mixup():
    train(mixup_loss)


def late_mixup():
    train(mixup_loss, from_epoch=3)


def summed_loss(**options):
    train(lambda model, x, y: cross_entropy(model(x), y, reduction="sum") / toy.BATCH_SIZE, **options)


def summed_loss_in_micro_batches():
    summed_loss(micro_batch_size=5)


def class_weights(model=None):
    train(lambda model, x, y: cross_entropy(model(x), y, weight=torch.tensor([1.0, 2.0, 8.0])), model=model)


def class_weights_with_batch_norm():
    class_weights(toy.mlp(nn.BatchNorm1d(32)))


def slight_class_weights():
    """The weight of a micro-batch is about 1 % off."""
    train(lambda model, x, y: cross_entropy(model(x), y, weight=torch.tensor([0.95, 1.0, 1.05])))


def unmasked_padding():
    train_on_sentences(lambda logits, words: cross_entropy(logits.mean(1), words[:, 0] % toy.CLASSES))


def token_mean():
    train_on_sentences(toy.token_loss)


def token_mean_with_dropout():
    train_on_sentences(toy.token_loss, nn.Dropout(0.2))


def token_mean_in_micro_batches():
    train_on_sentences(toy.token_loss, micro_batch_size=4)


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
