"""Measures what a host pays for a model, with and without sharing it.

    python3 bench/versus/memory.py

Each figure is the host's anonymous and shared memory during training, less that with a
tiny model, in multiples of the weights. Nothing else should run meanwhile.
"""

from __future__ import annotations

import argparse
import shlex
import subprocess
import sys
import time
from typing import Any

WIDTH = 1000  # a layer has 4 MB
LAYERS = {"adam": 25, "lora": 100, "lora-ddp": 100}
STEPS = 8


def host_bytes() -> int:
    """Returns the memory of all processes, and of memory files that none has mapped."""
    with open("/proc/meminfo") as file:
        sizes = {line.split(":")[0]: int(line.split()[1]) for line in file}
    return 1024 * (sizes["AnonPages"] + sizes["Shmem"] + sizes["PageTables"])


def train(work: str, width: int, peers: int) -> None:
    """Is one worker. It prints the host's memory in the last step."""
    import torch
    from torch import nn

    class Adapted(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.base = nn.Linear(width, width).requires_grad_(False)
            self.low = nn.Sequential(nn.Linear(width, 1), nn.Linear(1, width))

        def forward(self, x: torch.Tensor) -> torch.Tensor:
            return self.base(x) + self.low(x)

    torch.manual_seed(1)
    layer = (lambda: nn.Linear(width, width)) if work == "adam" else Adapted
    model: Any = nn.Sequential(*(layer() for _ in range(LAYERS[work])))
    optimizer = torch.optim.Adam(p for p in model.parameters() if p.requires_grad)

    batches: Any = range(STEPS + 1)
    if work == "lora-ddp":
        torch.distributed.init_process_group("gloo")
        model = nn.parallel.DistributedDataParallel(model)
    else:
        import ringrun

        ring = ringrun.join(model, optimizer)
        batches = ring.sampler(peers * (STEPS + 1), batch=peers)

    for step, _ in enumerate(batches, 1):
        optimizer.zero_grad()
        model(torch.randn(1, width)).square().mean().backward()
        optimizer.step()
        if step == STEPS:
            time.sleep(0.5)  # for the other workers to get here
            print("memory", host_bytes())


def measure(options: argparse.Namespace, mode: str, work: str, width: int) -> int:
    """Returns by how much a run increases the host's memory."""
    peers = ["-n", str(options.n)]
    launcher = [*shlex.split(options.ringrun), *peers, "-host-model", mode]
    script = [sys.executable, __file__, *peers, "--train", work, "--width", str(width)]

    before = host_bytes()
    run = subprocess.run(
        launcher + script, capture_output=True, text=True, check=False, timeout=600
    )
    if run.returncode:
        sys.exit(run.stdout + run.stderr)
    lines = [line for line in run.stdout.splitlines() if "memory" in line]
    return max(int(line.split()[-1]) for line in lines) - before


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-n", type=int, default=4, help="peers")
    parser.add_argument("--ringrun", default="ringrun", help="its command and options")
    parser.add_argument("--train", help=argparse.SUPPRESS)
    parser.add_argument("--width", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.train:
        train(options.train, options.width, options.n)
        return

    print(f"{'-host-model':20}{'auto':>8}{'off':>8}")
    for work, layers in LAYERS.items():
        weights = 4 * layers * WIDTH * WIDTH
        tiny = measure(options, "off", work, 2)
        used = [measure(options, mode, work, WIDTH) for mode in ("auto", "off")]
        cells = "".join(f"{(each - tiny) / weights:8.2f}" for each in used)
        print(f"{work:12}{weights // 10**6:5} MB{cells}", flush=True)


if __name__ == "__main__":
    main()
