"""Wrong uses of ringrun.join, with one fault each. The argument names a case of cases.txt."""

import ctypes
import json
import mmap
import os
from pathlib import Path

import numpy as np
import torch
from torch import nn
from torch.nn.functional import cross_entropy, linear
from torch.utils.data import TensorDataset, default_collate

import ringrun
import toy


def plain_loss(ring, model, x, y):
    return cross_entropy(model(x), y)


def train(loss_of=plain_loss, model=None, loader=None, after_epoch=lambda: None):
    model = model or toy.mlp()
    optimizer = toy.sgd(model)
    ring = ringrun.join(model, optimizer)
    loader = ring.loader(loader or toy.loader())
    for _ in ring.epochs(toy.EPOCHS):
        for batch in loader:
            tensors = [batch] if torch.is_tensor(batch) else batch
            optimizer.zero_grad()
            loss_of(ring, model, *tensors).backward()
            optimizer.step()
        after_epoch()
    return ring


def train_with_transform(transform, **options):
    train(lambda ring, model, x, y: cross_entropy(model(transform(x)), y), **options)


# Computations that see one part of a batch


def late_statistics():
    train(lambda ring, model, x, y: cross_entropy(model(x - x.mean(0) if ring.steps >= 25 else x), y))


def transposed_statistics():
    train_with_transform(lambda x: (x.T - x.T.mean(1, keepdim=True)).T)


def numpy_statistics():
    train_with_transform(lambda x: torch.from_numpy(x.numpy() - x.numpy().mean(0)))


def collate_centred(rows):
    x, y = default_collate(rows)
    return x - x.mean(0), y


def statistics_in_workers():
    train(loader=toy.loader(collate_fn=collate_centred, num_workers=1))


def compiled_statistics():
    train_with_transform(torch.compile(lambda x: x - x.mean(0), backend="eager"))


def hook_without_rows():
    def loss_of(ring, model, x, y):
        weight = model.weight.tanh()
        weight.register_hook(lambda gradient: gradient.clamp(-0.05, 0.05))
        return cross_entropy(linear(x, weight, model.bias), y)

    train(loss_of, nn.Linear(toy.FEATURES, toy.CLASSES))


def hook_across_rows():
    def loss_of(ring, model, x, y):
        logits = model(x)
        logits.register_hook(lambda gradient: 0.1 * gradient / (gradient.norm() + 1e-8))
        return cross_entropy(logits, y)

    train(loss_of)


def hook_with_token_mean():
    def loss_of(ring, model, words):
        logits = model(words)
        logits.register_hook(lambda gradient: gradient.clamp(-0.001, 0.001))
        return toy.token_loss(logits, words)

    train(loss_of, toy.tagger(), toy.sentence_loader())


def unmasked_padding():
    def loss_of(ring, model, words):
        return cross_entropy(model(words).mean(1), words[:, 0] % toy.CLASSES)

    train(loss_of, toy.tagger(), toy.sentence_loader())


def mixup():
    def loss_of(ring, model, x, y):
        logits = model(0.7 * x + 0.3 * x.flip(0))
        return 0.7 * cross_entropy(logits, y) + 0.3 * cross_entropy(logits, y.flip(0))

    train(loss_of)


def tokens_weighed_by_rows():
    def loss_of(ring, model, words):
        ring.weigh(len(words))
        return toy.token_loss(model(words), words)

    train(loss_of, toy.tagger(), toy.sentence_loader())


def position_in_batch():
    """Looks up the weights of the samples as if each peer had the whole batch."""
    weights = torch.linspace(0.5, 1.5, toy.BATCH_SIZE)
    train(lambda ring, model, x, y: (cross_entropy(model(x), y, reduction="none") * weights[: len(x)]).mean())


# Data


def own_generator_in_workers():
    train(loader=toy.loader(toy.NoisyPoints(torch.Generator().manual_seed(4)), num_workers=1))


def other_data():
    """Every worker but the first has a stale copy, with other labels in rows that the peers do not compare."""
    x, y = toy.points()
    if os.environ.get("RANK", "0") != "0":
        y[1:9] = (y[1:9] + 1) % toy.CLASSES
    train(loader=toy.loader(TensorDataset(x, y)))


# State that a new worker lacks


def library_global():
    os.environ["INPUT_SCALE"] = "1"

    def decay():
        os.environ["INPUT_SCALE"] = str(0.8 * float(os.environ["INPUT_SCALE"]))

    train_with_transform(lambda x: x * float(os.environ["INPUT_SCALE"]), after_epoch=decay)


def native_object():
    scale = ctypes.c_double(1)

    def decay():
        scale.value *= 0.8

    train_with_transform(lambda x: x * scale.value, after_epoch=decay)


def dataset_container():
    data = toy.ScaledPoints()

    def decay():
        data.curriculum["scale"] *= 0.8

    train(loader=toy.loader(data), after_epoch=decay)


def few_elements():
    scales = np.ones(100_000)

    def decay():
        scales[7] *= 0.8

    train_with_transform(lambda x: x * float(scales[7]), after_epoch=decay)


def schedule_in_generator():
    scales = (0.98**step for step in range(1000))
    train_with_transform(lambda x: x * next(scales))


# Changes before backward that a repeated step applies twice


def large_array_in_place():
    scales = np.ones(100_000)

    def transform(x):
        scales[:] *= 0.97
        return x * float(scales.mean())

    train_with_transform(transform)


def many_arrays_in_place():
    scales = [np.ones(4) for _ in range(40)]

    def transform(x):
        for scale in scales:
            scale *= 0.97
        return x * float(np.mean(scales))

    train_with_transform(transform)


# Faults that show only in a file


def metric_in_list():
    """Divides what one peer has counted by the number of all samples."""
    correct = []

    def loss_of(ring, model, x, y):
        logits = model(x)
        correct.append((logits.argmax(1) == y).sum().item())
        return cross_entropy(logits, y)

    ring = train(loss_of)
    result = {"accuracy": sum(correct) / (toy.EPOCHS * toy.ROWS)}
    ring.save(lambda: Path("result.json").write_text(json.dumps(result)))


def memory_map():
    """A new worker overwrites the snapshots of the finished epochs with the latest weights."""
    size = 4 * toy.CLASSES
    with open("snapshots.bin", "a+b") as file:
        file.truncate(size * toy.EPOCHS)
        snapshots = mmap.mmap(file.fileno(), 0)

    model = toy.mlp()
    optimizer = toy.sgd(model)
    ring = ringrun.join(model, optimizer)
    loader = ring.loader(toy.loader())
    for epoch in range(toy.EPOCHS):
        for x, y in loader:
            optimizer.zero_grad()
            cross_entropy(model(x), y).backward()
            optimizer.step()
        snapshots[size * epoch : size * (epoch + 1)] = model[-1].bias.detach().numpy().tobytes()
    snapshots.flush()


if __name__ == "__main__":
    toy.run_case(globals())
