"""Times one script under ringrun and under torchrun with gloo, or Horovod, in turns.

    python3 bench/versus/unchanged.py gloo
    python3 bench/versus/unchanged.py horovod    # in a Python with Horovod and mpiexec

The limit of an all-reduce is one copy of the tensor, and that of a step is the same
step without communication, on all ranks at once.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shlex
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Any

SIZES = [4, 1 << 10, 64 << 10, 1 << 20, 4 << 20, 16 << 20, 64 << 20]
STEP = "step of 784-512-512-10"


def median_time(work: Callable[[], object], count: int) -> float:
    """Returns the median of so many calls in ms, after a quarter as many to warm up."""
    times = []
    for _ in range(count + count // 4):
        began = time.perf_counter()
        work()
        times.append(time.perf_counter() - began)
    return 1000 * statistics.median(times[-count:])


def measure(rival: str, count: int) -> None:
    """Is one rank. Rank 0 prints the time and the limit of each piece of work."""
    import torch
    import torch.distributed as dist
    from torch import nn

    layers = [nn.Linear(784, 512), nn.ReLU(), nn.Linear(512, 512), nn.ReLU()]
    model: Any = nn.Sequential(*layers, nn.Linear(512, 10))
    optimizer = torch.optim.SGD(model.parameters(), 1e-4, momentum=0.9)
    x = torch.randn(64, 784)
    y = torch.randint(10, (64,))

    def step() -> None:
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()

    if rival == "horovod":
        import horovod.torch as hvd

        hvd.init()
        rank = hvd.rank()
        reduce = partial(hvd.allreduce_, name="x", op=hvd.Sum)
        alone = median_time(step, count)
        optimizer = hvd.DistributedOptimizer(optimizer, model.named_parameters())
    else:
        dist.init_process_group("gloo")
        rank = dist.get_rank()
        reduce = partial(dist.all_reduce)
        alone = median_time(step, count)
        model = nn.parallel.DistributedDataParallel(model)

    results = {STEP: (median_time(step, count), alone)}
    for size in SIZES:
        tensor = torch.zeros(size // 4)
        repeats = max(count // (1 + (size >> 22)), 1)
        copy = median_time(partial(tensor.clone().copy_, tensor), repeats)
        took = median_time(partial(reduce, tensor), repeats)
        results[f"all_reduce of {size} bytes"] = took, copy
    if rank == 0:
        print("results", json.dumps(results))


def launchers(options: argparse.Namespace) -> dict[str, list[str]]:
    """Returns the commands that start a script."""
    ranks = str(options.n)
    ours = [*shlex.split(options.ringrun), "-n", ranks]
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]

    if options.rival == "horovod":
        mpiexec = os.path.join(os.path.dirname(sys.executable), "mpiexec")
        theirs = [mpiexec, "-host", "127.0.0.1", "-n", ranks, sys.executable]
    else:
        torchrun = f"--nproc_per_node {ranks} --master_port {port} -r 1 -t 1"
        theirs = [sys.executable, "-m", "torch.distributed.run", *torchrun.split()]

    return {
        options.rival: theirs,
        "ringrun": [*ours, sys.executable],
        "-recover": [*ours, "-recover", sys.executable],
    }


def compare(options: argparse.Namespace) -> None:
    """Prints the medians of all turns."""
    script = [__file__, options.rival, "--measure", f"--count={options.count}"]
    env = {**os.environ, "OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "lo"}
    turns: dict[str, list[Any]] = {}
    for _ in range(options.turns):
        for name, launcher in launchers(options).items():
            command = launcher + script
            run = subprocess.run(
                command, env=env, capture_output=True, text=True, check=False
            )
            found = re.search(r"results (.*)", run.stdout)
            if not found:
                sys.exit(f"{shlex.join(command)}:\n{run.stdout}{run.stderr}")
            turns.setdefault(name, []).append(json.loads(found[1]))

    print(f"{'ms':30}" + "".join(f"{name:>10}" for name in [*turns, "limit", "ratio"]))
    for work in turns["ringrun"][0]:
        row = [statistics.median(t[work][0] for t in each) for each in turns.values()]
        row.append(statistics.median(t[work][1] for t in turns["ringrun"]))
        row.append(row[0] / row[1])
        print(f"{work:30}" + "".join(f"{number:10.3f}" for number in row))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rival", choices=["gloo", "horovod"])
    parser.add_argument("-n", type=int, default=2, help="ranks")
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--count", type=int, default=300, help="calls in each turn")
    parser.add_argument("--ringrun", default="ringrun", help="its command and options")
    parser.add_argument("--measure", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()

    if options.measure:
        measure(options.rival, options.count)
    else:
        compare(options)


if __name__ == "__main__":
    main()
