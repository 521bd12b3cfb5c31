"""Runs generated scripts for Replica with kills, newcomers and resumes, and compares each with a plain loop.

    python3 replica_trials.py 0 1000            in forks, with the peers in memory
    python3 replica_trials.py 0 20 --launcher   under the launcher, with real peers

It prints each script that fails, and goes on.
"""

from __future__ import annotations

import argparse
import ast
import collections
import contextlib
import dataclasses
import functools
import io
import math
import os
import random
import re
import sys
import tempfile
import traceback
import types
import warnings
from pathlib import Path
from typing import Callable

sys.path.insert(0, str(Path(__file__).parents[1]))

import torch
from forked_run import ForkedRun, Forks
from harness import Script
from plain_replica import PlainReplica, shuffled_orders
from replica_habits import CHANGED_RATE, EARLIEST_BREAK, RATE, REFUSALS, Habits, choose, write

TOLERANCE = 1e-7
FAULTS = 0.04  # the chance of each kind of fault before each collective
DIVISIBLE = 8  # from so many rows on, no peer gets all rows of a divided batch

UPDATE = re.compile(r"step (\d+): (\d+) rows, loss (\S+)")


@dataclasses.dataclass
class Start:
    """One start of a run, or the plain loop.

    Attributes:
        errors: Of the processes that have failed by themselves.
        results: What each process that reached the end has saved.
    """

    description: str
    output: str
    errors: list[str]
    results: list[dict]

    def updates(self) -> list[tuple[int, int, float]]:
        """Returns the step, the rows and the loss that each peer has printed for each update."""
        return [(int(step), int(rows), float(loss)) for step, rows, loss in UPDATE.findall(self.output)]


def try_in_forks(habits: Habits, forks: Forks | None = None) -> str:
    """Returns a report with the script if its run is wrong, and otherwise nothing.

    A script that fails in processes that have run others is judged in new ones, so that its seed repeats the failure.
    """
    if forks:
        if not _try(habits, functools.partial(run_in_forks, forks)):
            return ""
        forks.end_all()

    report = _try(habits, functools.partial(run_in_forks, None))
    if forks and not report:
        print(f"seed {habits.seed} is right in new processes, but was not after other scripts")
    return report


def try_launched(habits: Habits) -> str:
    """Is like try_in_forks, under the launcher."""
    return _try(habits, launch)


def _try(habits: Habits, run: Callable[..., list[Start]]) -> str:
    rng = random.Random(f"faults {habits.seed}")
    resumes = habits.extra == "changed rate" or (rng.random() < 0.3 and habits.extra not in REFUSALS)

    starts = []
    with tempfile.TemporaryDirectory() as folder:
        script = Script(folder, write(habits))
        try:
            plain = run_plain(script, {})
            starts += run(script, habits, rng, resumes)
            faults = judge_refusal(habits, starts[0]) if habits.extra in REFUSALS else judge(script, habits, starts, plain)
        except Exception:
            faults = [traceback.format_exc()]
    if not faults:
        return ""

    lines = [f"seed {habits.seed} fails: {fault}" for fault in faults]
    lines += [str(habits), *(start.description for start in starts)]
    lines += dict.fromkeys(line for start in starts for line in start.output.splitlines() if "ringrun" in line)
    return "\n".join([*lines, "", write(habits)])


# The three ways to run a script.


def run_plain(script: Script, rates: dict[int, float]) -> Start:
    """Runs the script in this process, as a plain loop."""
    text = script.path.read_text().replace("import ringrun\n", "\n")
    stand_in = types.SimpleNamespace(Replica=functools.partial(PlainReplica, rates=rates))

    with contextlib.ExitStack() as stack:
        stack.callback(torch.set_default_dtype, torch.get_default_dtype())
        stack.callback(os.chdir, os.getcwd())
        stack.enter_context(warnings.catch_warnings(record=True))
        output = stack.enter_context(contextlib.redirect_stdout(io.StringIO()))
        os.chdir(script.work)
        exec(compile(text, script.path, "exec"), {"__name__": "__main__", "ringrun": stand_in})
    return Start("the plain loop", output.getvalue(), [], take_results(script))


def run_in_forks(forks: Forks | None, script: Script, habits: Habits, rng: random.Random, resumes: bool) -> list[Start]:
    def run(description, **options):
        peers = rng.choice([1, 2, 2, 2, 3, 3, 4])
        arrivals = [rng.randrange(1, EARLIEST_BREAK)] if peers < 4 and rng.random() < 0.3 else []
        seed = rng.getrandbits(32)
        main = functools.partial(run_as_main, script, seed)
        done = ForkedRun(main, peers, forks, faults=FAULTS, seed=seed, arrivals=arrivals, **options)

        errors = done.errors + ["the states of the peers have diverged"] * ("diverged" in done.events)
        description += f" {peers} peers; newcomers after the steps {arrivals}; by chance {sorted(done.events)}"
        return done, Start(description, done.output, errors, take_results(script))

    done, first = run("started with")
    if not resumes or first.errors:
        return [first]

    step = rng.randrange(1, EARLIEST_BREAK)
    edit(script, habits)
    return [first, run(f"resumed after step {step} with", checkpoint=done.checkpoints[step])[1]]


def run_as_main(script: Script, seed: int, number: int) -> None:
    """Is `python3 train.py` in a fork. Each process begins with other random numbers."""
    torch.manual_seed(seed + number)
    os.chdir(script.work)
    sys.argv = [str(script.path)]
    main = sys.modules["__main__"] = types.ModuleType("__main__")
    main.__file__ = str(script.path)
    exec(compile(script.path.read_text(), script.path, "exec"), vars(main))


def launch(script: Script, habits: Habits, rng: random.Random, resumes: bool) -> list[Start]:
    def run(peers, options, fault=""):
        outcome = script.run(peers=peers, options=f"-shares even {options}", fault=fault)
        has_failed = outcome.status != 0 and not fault.startswith(("stop", "crash"))
        errors = [outcome.output] if has_failed or "diverged" in outcome.output else []
        return Start(f"ringrun -n {peers} {options}; {fault or 'no fault'}", outcome.output, errors, take_results(script))

    peers = rng.choice([2, 2, 3, 4])
    if habits.extra in REFUSALS:
        return [run(peers, "")]
    if not resumes:
        kind = rng.choice(["kill", "lose"])
        return [run(peers, "-restart never" * (kind == "lose"), f"{kind} {rng.randrange(1, 4)}")]

    options = "-restart never -checkpoint saved -checkpoint-every 2"
    first = run(peers, options, f"{rng.choice(['stop', 'crash'])} {rng.randrange(3, 5)}")
    edit(script, habits)
    return [first, run(rng.choice([1, 2, 3]), options)]


def edit(script: Script, habits: Habits) -> None:
    """Makes the user's change before a resume."""
    script.path.write_text(write(habits, CHANGED_RATE if habits.extra == "changed rate" else RATE))


def take_results(script: Script) -> list[dict]:
    results = []
    for file in sorted(script.work.glob("result-*.pt")):
        with contextlib.suppress(EOFError, RuntimeError, OSError):  # the process was killed while it wrote
            results.append(torch.load(file))
        file.unlink()
    return results


# The verdict.


def judge_refusal(habits: Habits, start: Start) -> list[str]:
    word = REFUSALS[habits.extra]
    if start.results or not start.errors:
        return [f"not refused: {habits.extra}"]
    wrong = [error for error in start.errors if not re.search(rf"\bError: train\.py:\d+: .*\b{word}\b", error)]
    return [f"the refusal lacks the line or the word {word}: {wrong[0]}"] if wrong else []


def judge(script: Script, habits: Habits, starts: list[Start], plain: Start) -> list[str]:
    """Returns what is wrong with the starts of a run."""
    for start in starts:
        if start.errors:
            return [f"error: {start.errors[0]}"]
    if not starts[-1].results or not starts[-1].updates():
        return ["no process has trained to the end"]

    faults = compare(starts[0], plain)
    for start in starts[1:]:
        if habits.extra == "changed rate":
            script.path.write_text(write(habits))
            plain = run_plain(script, {min(start.updates())[0] - 1: CHANGED_RATE})
        faults += [f"after the resume, {fault}" for fault in compare(start, plain)]

    if habits.must_divide and not all(is_divided(start, plain) for start in starts):
        faults.append("not divided: the loss adds up, but the peers compute whole batches")
    if habits.order == "manual_seed" and shuffled_orders(habits.size[0], 1, None) == shuffled_orders(
        habits.size[0], 2, None
    ):
        faults.append("the order does not follow torch.manual_seed")
    return faults


def compare(start: Start, plain: Start) -> list[str]:
    faults = []
    losses = {step: loss for step, _, loss in plain.updates()}
    for step, _, loss in sorted(start.updates()):
        if not is_close(loss, losses.get(step, math.nan)):
            faults.append(f"the loss of step {step} is {loss}, expected {losses.get(step)}")
            break

    (want,) = plain.results
    names = {
        name for got in start.results for name in {**got, **want} if not is_close(got.get(name, []), want.get(name, []))
    }
    if names:
        faults.append(f"the results differ in {', '.join(sorted(names))}")
    return faults


def is_close(got: object, want: object) -> bool:
    got = torch.as_tensor(got, dtype=torch.float64)
    want = torch.as_tensor(want, dtype=torch.float64)
    return got.shape == want.shape and torch.allclose(got, want, rtol=TOLERANCE, atol=TOLERANCE)


def is_divided(start: Start, plain: Start) -> bool:
    """Returns whether no peer has had all rows, in most of the large updates that several peers have made.

    The others may be divided too: after a death, one peer can be left to repeat an update.
    """
    sizes = {step: rows for step, rows, _ in plain.updates() if rows >= DIVISIBLE}
    parts = collections.defaultdict(list)
    for step, rows, _ in start.updates():
        parts[step].append(rows)

    shared = [step for step in sizes if len(parts[step]) > 1]
    whole = [step for step in shared if min(parts[step]) == sizes[step]]
    return 2 * len(whole) <= len(shared)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("count", type=int, nargs="?", default=1, help="the number of scripts")
    parser.add_argument("--launcher", action="store_true", help="use the launcher and real peers")
    parser.add_argument("--fresh", action="store_true", help="use new forks for each script")
    parser.add_argument("--fix", type=ast.literal_eval, default={}, help="""habits for all scripts: "{'loss': 'dice'}" """)
    args = parser.parse_args()

    failed = []
    refused = 0
    with Forks() as forks:
        for seed in range(args.first, args.first + args.count):
            habits = choose(seed, **args.fix)
            report = try_launched(habits) if args.launcher else try_in_forks(habits, None if args.fresh else forks)
            if report:
                failed.append(seed)
                print(report, flush=True)
            else:
                refused += habits.extra in REFUSALS

    print(f"{args.count - len(failed) - refused} right, {refused} refused as expected, {len(failed)} failed: {failed}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
