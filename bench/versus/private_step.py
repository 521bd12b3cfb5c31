"""Times a private step of ringrun and of Opacus, in turns.

    python3 bench/versus/private_step.py

Both train in a process of their own, with one thread, the same model, and equal expected batches. A step includes the
loader, the noise and the update; with ringrun also the record in the budget file. Opacus runs in its default mode, and with
ghost clipping, and the speeds are against the faster of these. The system "rows" is a script that keeps ringrun from
replaying its pass, and so gets each row by itself.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path
from typing import Any

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

BATCH = 64
WARM_UP = 5
SYSTEMS = ("ringrun", "rows", "hooks", "ghost")


class Block(nn.Module):
    """A block of a transformer. Opacus does not accept torch's own."""

    def __init__(self, width: int) -> None:
        super().__init__()
        self.inward = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width))
        self.outward = nn.Linear(width, width)
        self.mlp = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        heads = self.inward(x).unflatten(2, (3, 4, -1)).permute(2, 0, 3, 1, 4)
        x = x + self.outward(nn.functional.scaled_dot_product_attention(*heads).transpose(1, 2).flatten(2))
        return x + self.mlp(x)


def mlp() -> tuple[list[nn.Module], torch.Tensor]:
    return [nn.Linear(784, 256), nn.ReLU(), nn.Linear(256, 256), nn.ReLU(), nn.Linear(256, 10)], torch.randn(BATCH, 784)


def small_mlp() -> tuple[list[nn.Module], torch.Tensor]:
    return [nn.Linear(20, 32), nn.ReLU(), nn.Linear(32, 10)], torch.randn(BATCH, 20)


def convnet() -> tuple[list[nn.Module], torch.Tensor]:
    layers = []
    for before, after in (3, 16), (16, 32), (32, 64):
        layers += [nn.Conv2d(before, after, 3, padding=1), nn.GroupNorm(4, after), nn.ReLU(), nn.AvgPool2d(2)]
    return [*layers, nn.Flatten(), nn.Linear(1024, 10)], torch.randn(BATCH, 3, 32, 32)


def transformer() -> tuple[list[nn.Module], torch.Tensor]:
    layers = [nn.Embedding(1000, 128), Block(128), Block(128), nn.Flatten(), nn.Linear(32 * 128, 10)]
    return layers, torch.randint(1000, (BATCH, 32))


MODELS = {build.__name__: build for build in (mlp, small_mlp, convnet, transformer)}


def cpu_seconds(process: int) -> float:
    """Returns the CPU time of a process and its children, such as ringrun's peer."""
    total = 0.0
    for thread in Path(f"/proc/{process}/task").iterdir():
        total += int((thread / "schedstat").read_text().split()[0]) / 1e9
        total += sum(cpu_seconds(int(child)) for child in (thread / "children").read_text().split())
    return total


def with_ringrun(way: str, model: nn.Module, optimizer: Any, criterion: Any, loader: Any) -> Iterator[None]:
    """Yields after each update."""
    import ringrun

    replica = ringrun.Replica(model, optimizer)
    for x, y in replica.batches(loader, epochs=1, set="bench", epsilon=3, clip=1, per_site=["clocks"]):
        loss = criterion(model(x), y)
        if way == "rows":
            loss.item()
        if replica.backward(loss):
            replica.step()
            yield


def with_opacus(mode: str, model: nn.Module, optimizer: Any, criterion: Any, loader: Any) -> Iterator[None]:
    """Does the same in a mode of Opacus."""
    import opacus

    parts = {"module": model, "optimizer": optimizer, "criterion": criterion, "data_loader": loader}
    private = opacus.PrivacyEngine().make_private(**parts, noise_multiplier=1, max_grad_norm=1, grad_sample_mode=mode)
    model, optimizer, *_, loader = private
    criterion = private[2] if mode == "ghost" else criterion

    for x, y in loader:
        optimizer.zero_grad()
        criterion(model(x), y).backward()
        optimizer.step()
        yield


def train(system: str, name: str, steps: int) -> None:
    """Prints the milliseconds of a step: on the clock, and of CPU time."""
    torch.set_num_threads(1)
    torch.manual_seed(0)
    layers, inputs = MODELS[name]()
    model = nn.Sequential(*layers)
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    criterion = nn.CrossEntropyLoss()

    count = BATCH * (WARM_UP + steps + 1)
    loader: Any = DataLoader(TensorDataset(inputs[torch.arange(count) % BATCH], torch.arange(count) % 10), BATCH)
    updates = with_ringrun if system in SYSTEMS[:2] else with_opacus

    clocks = []
    for step, _ in enumerate(updates(system, model, optimizer, criterion, loader), 1):
        if step in (WARM_UP, WARM_UP + steps):
            clocks.append((time.perf_counter(), cpu_seconds(os.getpid())))
    print("result", *(1000 * (end - start) / steps for start, end in zip(*clocks)))


def measure(launcher: str, system: str, name: str, steps: int) -> list[float]:
    """Runs train in a new process, and returns what it prints."""
    with tempfile.TemporaryDirectory() as budgets:
        command = [launcher, "-n", "1", "-budgets", budgets] if system in SYSTEMS[:2] else []
        command += [sys.executable, __file__, "--train", system, "--models", name, "--steps", str(steps)]
        run = subprocess.run(command, capture_output=True, text=True, check=False)
    if run.returncode:
        sys.exit(run.stdout + run.stderr)
    return [float(word) for word in run.stdout.partition("result")[2].split()[:2]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--launcher", default="ringrun", help="the executable")
    parser.add_argument("--models", nargs="+", choices=MODELS, default=list(MODELS))
    parser.add_argument("--steps", type=int, default=50)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--train", choices=SYSTEMS, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.train:
        train(args.train, args.models[0], args.steps)
        return

    print(f"# batches of {BATCH}; torch {torch.__version__}, Opacus {version('opacus')}; medians of {args.turns} turns")
    print(f"{'ms (CPU time)':14}", *(f"{system:>15}" for system in SYSTEMS), f"{'speed':>20} {'speed of rows':>20}")
    for name in args.models:
        turns = [[measure(args.launcher, system, name, args.steps) for system in SYSTEMS] for _ in range(args.turns)]
        times = ["{:.1f} ({:.1f})".format(*map(statistics.median, zip(*results))) for results in zip(*turns)]
        speeds = [[min(turn[2][0], turn[3][0]) / turn[own][0] for turn in turns] for own in (0, 1)]
        ratios = [f"{statistics.median(each):.2f} ({min(each):.2f} to {max(each):.2f})" for each in speeds]
        print(f"{name:14}", *(f"{each:>15}" for each in times), *(f"{each:>20}" for each in ratios), flush=True)


if __name__ == "__main__":
    main()
