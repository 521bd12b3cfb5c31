"""Trains a classifier of bench/internal/wrapped in PyTorch, with the same sizes and optimizer, and prints its speed."""

import argparse
import time

import torch
from torch import nn

SIDE = 28
CLASSES = 10
BATCH = 100
WARM_UP_STEPS = 3


def perceptron(*widths: int) -> nn.Module:
    layers: list[nn.Module] = []
    for inputs, outputs in zip((SIDE * SIDE, *widths), widths):
        layers += [nn.Linear(inputs, outputs), nn.ReLU()]
    return nn.Sequential(*layers, nn.Linear(widths[-1], CLASSES))


def convnet() -> nn.Module:
    layers: list[nn.Module] = [nn.Unflatten(1, (1, SIDE, SIDE))]
    for inputs, outputs in [(1, 32), (32, 64), (64, 128)]:
        layers += [nn.Conv2d(inputs, outputs, 3, padding=1, bias=False), nn.ReLU(), nn.MaxPool2d(2), nn.Dropout(0.2)]
    layers += [nn.Flatten(), nn.Linear(128 * 3 * 3, 625), nn.ReLU(), nn.Dropout(0.5)]
    return nn.Sequential(*layers, nn.Linear(625, CLASSES))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-model", choices=["shallow", "mlp", "convnet"], required=True)
    parser.add_argument("-rows", type=int, required=True)
    parser.add_argument("-epochs", type=int, required=True)
    parser.add_argument("-float32", action="store_true")
    args = parser.parse_args()

    torch.set_num_threads(2)
    torch.set_default_dtype(torch.float32 if args.float32 else torch.float64)
    torch.set_flush_denormal(True)  # as ringrun's solvers do with their state
    model = {"shallow": lambda: perceptron(128), "mlp": lambda: perceptron(300, 100), "convnet": convnet}[args.model]()
    optimizer: torch.optim.Optimizer = torch.optim.RMSprop(model.parameters(), lr=0.001, alpha=0.999)
    if args.model == "shallow":
        optimizer = torch.optim.Adam(model.parameters(), fused=True)

    images = torch.rand(args.rows, SIDE * SIDE) / 2
    labels = torch.randint(CLASSES, (args.rows,))

    def step(first: int) -> None:
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(images[first : first + BATCH]), labels[first : first + BATCH]).backward()
        optimizer.step()

    for _ in range(WARM_UP_STEPS):
        step(0)

    began = time.perf_counter()
    for _ in range(args.epochs):
        for first in range(0, args.rows, BATCH):
            step(first)
    print(f"samples/s: {args.epochs * args.rows / (time.perf_counter() - began):.1f}")


if __name__ == "__main__":
    main()
