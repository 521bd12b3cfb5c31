"""Measures what a host pays for a model, beyond the same run with a tiny one. It needs Linux.

    python3 bench/versus/memory.py                        # all cases
    python3 bench/versus/memory.py lora-replica --kill 0  # after worker 0 was killed and replaced
    python3 bench/versus/memory.py --options="-host-model off"

The memory of a run is the anonymous PSS of its processes, and all pages of their memory files, mapped or not.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

LAYERS = {"lora-replica": 100, "lora-ddp": 100, "lora-horovod": 100, "adam-replica": 25}
WIDTH = 1000  # a layer has 4 MB
TINY_WIDTH = 8
WARM_STEPS = 8
SAMPLES = 7
PATIENCE = 300  # seconds


def train(case: str, width: int) -> None:
    """Is the script of a worker. It adds a byte to a file for each step that it makes."""
    import torch
    from torch import nn

    class Adapted(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.base = nn.Linear(width, width, bias=False).requires_grad_(False)
            self.lora = nn.Sequential(nn.Linear(width, 1, bias=False), nn.Linear(1, width, bias=False))

        def forward(self, x: torch.Tensor) -> torch.Tensor:
            return x + 0.1 * (self.base(x) + self.lora(x))

    torch.manual_seed(0)
    method, api = case.split("-")
    model = nn.Sequential(*(Adapted() if method == "lora" else nn.Linear(width, width) for _ in range(LAYERS[case])))
    optimizer = torch.optim.Adam([p for p in model.parameters() if p.requires_grad], lr=1e-5)
    peers = int(os.environ["MEMORY_PEERS"])
    data = torch.randn(16 * peers, width)

    def count_step() -> None:
        with open(f"steps-{os.environ['RANK']}-{os.getpid()}", "a") as file:
            file.write(".")

    if api == "replica":
        import ringrun

        replica = ringrun.Replica(model, optimizer)
        for x in replica.batches(torch.utils.data.DataLoader(data, batch_size=peers), steps=10**6):
            if replica.backward(model(x).square().mean()):
                replica.step()
                count_step()
        return

    if api == "ddp":
        torch.distributed.init_process_group("gloo")
        model = nn.parallel.DistributedDataParallel(model)
    else:
        import horovod.torch as hvd

        hvd.init()
        hvd.broadcast_parameters(model.state_dict(), root_rank=0)
        optimizer = hvd.DistributedOptimizer(optimizer, model.named_parameters())

    while True:
        optimizer.zero_grad()
        model(data[:1]).square().mean().backward()
        optimizer.step()
        count_step()


def descendants(root: int) -> list[int]:
    """Returns a process, its children, and so on."""
    parents = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            parents[int(pid)] = int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[1])

    found = [root]
    for pid in found:
        found.extend(child for child, parent in parents.items() if parent == pid)
    return found


def memory_of(root: int) -> int:
    """Returns the bytes of a run. A memory file that no process has open counts by its mapped pages."""
    processes = [Path(f"/proc/{pid}") for pid in descendants(root)]
    files = {}
    for process in processes:
        with contextlib.suppress(OSError):
            files.update(open_memory_files(process))

    total = sum(files.values())
    for process in processes:
        with contextlib.suppress(OSError):
            total += int((process / "smaps_rollup").read_text().partition("Pss_Anon:")[2].partition("kB")[0] or 0) << 10
            counts = False
            for words in map(str.split, (process / "smaps").read_text().splitlines()):
                if not words[0].endswith(":"):
                    counts = words[1].endswith("s") and int(words[4]) not in files
                elif counts and words[0] == "Pss:":
                    total += int(words[1]) << 10
    return total


def open_memory_files(process: Path) -> dict[int, int]:
    """Returns their bytes by inode."""
    files = {}
    for link in (process / "fd").iterdir():
        with contextlib.suppress(OSError):
            if os.readlink(link).startswith("/memfd:"):
                status = link.stat()
                files[status.st_ino] = 512 * status.st_blocks
    return files


def await_steps(run: subprocess.Popen[bytes], folder: Path, peers: int, steps: int) -> None:
    """Returns when each worker has made so many more steps."""
    before = {file: file.stat().st_size for file in folder.glob("steps-*")}
    deadline = time.monotonic() + PATIENCE
    while sum(file.stat().st_size >= before.get(file, 0) + steps for file in folder.glob("steps-*")) < peers:
        if run.poll() is not None or time.monotonic() > deadline:
            sys.exit(f"the run makes no steps:\n{(folder / 'log').read_text()}")
        time.sleep(0.05)


def measure(case: str, width: int, args: argparse.Namespace) -> float:
    """Returns the median memory of a run over some steps."""
    script = [sys.executable, os.path.abspath(__file__), case, "--train", str(width)]
    command = [args.ringrun, "-n", str(args.peers), "-silence", "60s", *args.options.split(), *script]
    env = {**os.environ, "OMP_NUM_THREADS": "1", "MEMORY_PEERS": str(args.peers)}

    with tempfile.TemporaryDirectory() as name, open(Path(name, "log"), "w") as log:
        folder = Path(name)
        run = subprocess.Popen(command, cwd=folder, env=env, stdout=log, stderr=log)
        try:
            await_steps(run, folder, args.peers, WARM_STEPS)
            if args.kill is not None:
                (file,) = folder.glob(f"steps-{args.kill}-*")
                os.kill(int(file.name.rpartition("-")[2]), signal.SIGKILL)
                await_steps(run, folder, args.peers, 2 * WARM_STEPS)

            samples = []
            for _ in range(SAMPLES):
                await_steps(run, folder, args.peers, 1)
                samples.append(memory_of(run.pid))
            return statistics.median(samples)
        finally:
            run.terminate()
            run.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", default=list(LAYERS), help=", ".join(LAYERS))
    parser.add_argument("--ringrun", default="ringrun", help="the launcher: its name on the PATH, or its absolute path")
    parser.add_argument("--options", default="", help="for the launcher")
    parser.add_argument("--peers", type=int, default=4)
    parser.add_argument("--kill", type=int, metavar="WORKER", help="measure after this worker was killed and replaced")
    parser.add_argument("--train", type=int, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not set(args.cases) <= set(LAYERS):
        parser.error(f"the cases are {', '.join(LAYERS)}")
    if args.train:
        train(args.cases[0], args.train)
        return

    for case in args.cases:
        model = 4 * WIDTH * WIDTH * LAYERS[case]
        paid = measure(case, WIDTH, args) - measure(case, TINY_WIDTH, args)
        print(f"{case}: {paid / 1e6:.0f} MB for a model of {model / 1e6:.0f} MB, {paid / model:.2f} times", flush=True)


if __name__ == "__main__":
    main()
