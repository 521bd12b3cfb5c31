"""Compares a Replica with and without local steps on a slow link. It needs ringrun in PATH.

    python3 bench/versus/local_steps.py --digits FOLDER   # with MNIST's test images
    python3 bench/versus/local_steps.py                   # with distilgpt2

Each turn has another seed, and runs docs/examples/pytorch/rounds.py with two peers in every way.
"""

from __future__ import annotations

import argparse
import math
import re
import subprocess
import sys
from pathlib import Path
from statistics import median
from typing import NamedTuple

SCRIPT = Path(__file__).parents[2] / "docs/examples/pytorch/rounds.py"
REPORT = re.compile(r"step (\d+): (\S+) s, held-out loss (\S+), accuracy (\S+)%")

DISTILGPT2_WEIGHTS = 81_912_576


class Report(NamedTuple):
    """The last evaluation of a run."""

    steps: float
    seconds: float
    loss: float
    accuracy: float


def train(options: str, *arguments: object) -> Report:
    """Runs the script with some options of the launcher."""
    command = ["ringrun", "-n", "2", *options.split(), sys.executable, str(SCRIPT), *map(str, arguments)]
    run = subprocess.run(command, check=False, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    reports = REPORT.findall(run.stdout)
    if run.returncode or not reports or ("--kill" in arguments and "was lost" not in run.stdout):
        sys.exit(f"{' '.join(command)} has not run as planned:\n{run.stdout}")

    report = Report(*map(float, reports[-1]))
    print(options, *arguments, report, file=sys.stderr)
    return report


def spread(values: list[float], digits: int) -> str:
    """Returns the median and the range."""
    return f"{median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def compare_digits(folder: Path, turns: int) -> None:
    """Prints the speed and the accuracy after equally many steps."""
    link = "-link rate=20mbit,rtt=80ms"
    steps = 320
    ways = {"no option": ("", []), "-local 20": ("-local 20", []), "with a kill": ("-local 20 -min-n 2", ["--kill", 170])}
    reports: dict[str, list[Report]] = {name: [] for name in ways}
    for seed in range(turns):
        for name, (options, arguments) in ways.items():
            reports[name].append(train(f"{link} {options}", "--digits", folder, "--steps", steps, "--seed", seed, *arguments))

    print(f"# {steps} steps with {link}; medians of {turns} turns")
    print(f"{'':12} {'seconds':>8} {'speed':>20} {'accuracy, %':>24}")
    for name, own in reports.items():
        seconds = f"{median(each.seconds for each in own):.1f}"
        speed = spread([plain.seconds / each.seconds for plain, each in zip(reports["no option"], own)], 1)
        if name == "with a kill":  # the report may be the replacement's, whose clock has started late
            seconds = speed = "-"
        print(f"{name:12} {seconds:>8} {speed:>20} {spread([each.accuracy for each in own], 2):>24}")


def compare_text(turns: int) -> None:
    """Prints the time in which local steps reach the held-out loss of plain training.

    That loss does not depend on the link. So the plain run has none, and is charged only the time in which the link could
    carry its gradients. The real ratio is thus better than the printed one.
    """
    megabits = 100
    options = f"-link rate={megabits}mbit,rtt=50ms -local 20 -codec int8"
    steps = 20
    least_seconds = steps * 32 * DISTILGPT2_WEIGHTS / (megabits * 1e6)

    seconds, local_steps = [], []
    for seed in range(turns):
        target = train("", "--steps", steps, "--seed", seed).loss
        local = train(options, "--steps", 5 * steps, "--every", 20, "--until", target, "--seed", seed)
        seconds.append(local.seconds if local.loss <= target else math.inf)
        local_steps.append(local.steps)

    print(f"# distilgpt2 with {options}; medians of {turns} turns")
    print(f"# the link's limit: the gradients of {steps} plain steps alone take {least_seconds:.0f} s")
    print("steps to the same held-out loss:", spread(local_steps, 0))
    print("seconds:", spread(seconds, 0))
    print("share of that limit:", spread([each / least_seconds for each in seconds], 2))


def main() -> None:
    """Runs the comparison that the arguments select."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--digits", type=Path, help="a folder with the files t10k-*-ubyte.gz of MNIST")
    parser.add_argument("--turns", type=int, default=3)
    options = parser.parse_args()
    if options.digits:
        compare_digits(options.digits, options.turns)
    else:
        compare_text(options.turns)


if __name__ == "__main__":
    main()
