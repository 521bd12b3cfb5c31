"""Kills a rank at a random time under -recover, again and again, and compares all files with those of a run without a fault.

python3 kills.py --times 20 unchanged/trainer.py --epochs 12
"""

import argparse
import contextlib
import os
import random
import re
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

import preloaded
from launching import differences, ringrun


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--times", type=int, default=20)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("script", type=os.path.abspath)
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    chance = random.Random(options.seed)
    preloaded.is_wanted = False  # the patches of -recover must come before the libraries, as they do for users

    with tempfile.TemporaryDirectory() as folder:

        def start(how):
            shutil.rmtree(folder)
            run = ringrun(folder, f"-n 2 {how}", options.script, *options.arguments)
            return run, [run.pid_of(rank) for rank in range(2)], time.monotonic()

        run, _, began = start("")
        want = run.ends().files()
        print(f"without -recover: {time.monotonic() - began:.1f}s, {len(want)} files")
        run, _, began = start("-recover")
        assert not differences(run.ends().files(), want)
        duration = time.monotonic() - began
        print(f"with -recover: {duration:.1f}s")

        kills = 0
        failures = 0
        while kills < options.times:
            run, pids, began = start("-recover -max-restarts 0")
            rank = chance.randrange(2)
            delay = chance.uniform(0, 0.95 * duration)
            time.sleep(delay)
            with contextlib.suppress(ProcessLookupError):
                if run.process.poll() is None:
                    os.kill(pids[rank], signal.SIGKILL)

            status = run.wait()
            if status == 0 and "was killed" not in run.output:  # the rank had ended already
                duration = delay
                continue

            kills += 1
            wrong = differences(run.files(), want)
            pause = "".join(re.findall(r"caught up in (\S+)", run.output)) or "none"
            verdict = f"status {status}, other files: {wrong}\n{run.output}" if status or wrong else "the same files"
            failures += bool(status or wrong)
            print(
                f"rank {rank} killed at {delay:.1f}s of {time.monotonic() - began:.1f}s, pause {pause}: {verdict}",
                flush=True,
            )

    sys.exit(failures > 0)


if __name__ == "__main__":
    main()
