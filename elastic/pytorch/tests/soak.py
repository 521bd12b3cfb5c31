"""Tries generated scripts under faults, and compares each with one process: python3 soak.py 0 300"""

import argparse
import collections
import random
import re
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

import habits
from harness import TOLERANCE, Script, distance

FAULTS = ["", "kill", "kill", "lose", "crash", "stop", "raise", "late"]

RIGHT = "right"
REFUSED = "refused"  # with a message that names a line
TOLD = "different, with a note that names a line"
WRONG = "WRONG"


def trial(seed, folder):
    """Returns the verdict on one script, a description of the trial, and the output."""
    chosen = habits.choose(seed)
    rng = random.Random(f"fault {seed}")
    kind = rng.choice(FAULTS)
    fault = kind and f"{kind} {rng.randrange(1, 20)}+{rng.randrange(2)}"
    peers, then = rng.choice([2, 2, 3]), rng.choice([1, 2])

    script = Script(folder, habits.write(chosen))
    want = script.one_process()
    outcome = script.survive(fault, peers, then=then)
    apart = distance(outcome.result, want)

    if outcome.status == 0 and apart <= TOLERANCE and "diverged" not in outcome.output:
        verdict = RIGHT
    elif outcome.status == 1 and re.search(r"ringrun\.Error: train\.py:\d+: ", outcome.output):
        verdict = REFUSED
    elif outcome.status == 0 and re.search(r"ringrun: train\.py:\d+: .*(single process|cannot repeat)", outcome.output):
        verdict = TOLD
    else:
        verdict = WRONG
    words = " ".join(str(each) for each in chosen.values())
    return (
        verdict,
        f"{words}; {peers} peers, {fault or 'no fault'}; status {outcome.status}, {apart:.0e} apart",
        outcome.output,
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("count", type=int, nargs="?", default=1, help="the number of scripts")
    parser.add_argument("--keep", type=Path, help="a folder for the text and the output of scripts that are not right")
    args = parser.parse_args()

    verdicts = collections.Counter()
    for seed in range(args.first, args.first + args.count):
        with tempfile.TemporaryDirectory() as folder:
            verdict, description, output = trial(seed, folder)
        verdicts[verdict] += 1
        print(f"{seed}: {verdict}: {description}", flush=True)
        if args.keep and verdict != RIGHT:
            args.keep.mkdir(parents=True, exist_ok=True)
            (args.keep / f"{seed}.py").write_text(habits.write(habits.choose(seed)))
            (args.keep / f"{seed}.txt").write_text(output)

    print("; ".join(f"{count} {verdict}" for verdict, count in verdicts.most_common()))
    return 1 if verdicts[WRONG] else 0


if __name__ == "__main__":
    sys.exit(main())
