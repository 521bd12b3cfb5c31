"""Runs a script as one process and under ringrun, and compares the tensors that it saves in result.pt."""

import dataclasses
import functools
import multiprocessing
import os
import re
import runpy
import shutil
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path

import plain
import preloaded
import torch

TESTS = Path(__file__).parent
TOLERANCE = 1e-6  # scripts compute in float64, and Adam magnifies the rounding of tiny gradients
HANG_TIME = int(os.environ.get("TEST_HANG_TIME", 300))

torch.set_num_threads(1)
_scratch = tempfile.TemporaryDirectory()


@functools.cache
def launcher():
    """Returns the program in TEST_RINGRUN, or builds it."""
    if "TEST_RINGRUN" in os.environ:
        return os.environ["TEST_RINGRUN"]
    subprocess.run(["go", "build", "-o", _scratch.name, "./cmd/ringrun"], cwd=TESTS.parents[2], check=True)
    return os.path.join(_scratch.name, "ringrun")


@dataclasses.dataclass
class Outcome:
    status: int
    output: str
    result: dict


class Script:
    """A script in a folder of its own."""

    def __init__(self, folder, text):
        self.folder = Path(folder)
        self.path = self.folder / "train.py"
        self.path.write_text(textwrap.dedent(text))
        self.work = self.folder / "work"
        self.env = {}
        self.search_path = []
        self.clean()

    def clean(self):
        """Removes all that earlier runs have written."""
        shutil.rmtree(self.work, ignore_errors=True)
        self.work.mkdir()

    def _take_result(self):
        file = self.work / "result.pt"
        result = torch.load(file) if file.exists() else {}
        file.unlink(missing_ok=True)
        return result

    def one_process(self, *args):
        """Returns what the script saves with plain torch. A fork saves importing torch again."""

        def run():
            os.chdir(self.work)
            sys.modules["ringrun"] = plain
            sys.argv = [str(self.path), *args]
            sys.stdout = open(os.devnull, "w")
            torch.set_default_dtype(getattr(torch, self.env.get("DTYPE", "float64")))
            runpy.run_path(str(self.path), run_name="__main__")

        torch.optim.SGD([torch.zeros(1)], lr=1)  # the first optimizer imports much more of torch
        process = multiprocessing.get_context("fork").Process(target=run)
        process.start()
        process.join()
        assert process.exitcode == 0
        result = self._take_result()
        self.clean()
        return result

    def start(self, *args, peers=2, options="", fault="", program=()):
        """Starts the script under ringrun, or alone if there are no peers."""
        env = {name: value for name, value in os.environ.items() if not name.startswith("XDG_")}
        env.update(HOME=_scratch.name, OMP_NUM_THREADS="1", HF_HUB_OFFLINE="1", **self.env)
        env["PYTHONPATH"] = os.pathsep.join(map(str, [TESTS / "faults", TESTS.parent, self.folder, *self.search_path]))
        if fault:
            env["FAULT"] = f"{fault} {peers}"

        command = [preloaded.python(), *(program or [str(self.path)]), *args]
        if peers:
            command = [launcher(), "-n", str(peers), "-silence", "60s", "-grace", "60s", *options.split(), *command]
        return subprocess.Popen(command, cwd=self.work, env=env, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def finish(self, process):
        try:
            output, _ = process.communicate(timeout=HANG_TIME)
        except subprocess.TimeoutExpired:
            process.kill()
            output = process.communicate()[0] + "\nit hangs"
        return Outcome(process.returncode, output, self._take_result())

    def run(self, *args, **options):
        return self.finish(self.start(*args, **options))

    def survive(self, fault, peers=2, options="", then=2):
        """Runs the script to its end through a fault; see faults/sitecustomize.py. If all stop, then so many resume."""
        self.clean()
        kind = fault.partition(" ")[0]
        if kind in ("", "kill", "lose"):
            return self.run(peers=peers, options=options + " -restart never" * (kind == "lose"), fault=fault)

        options += " -restart never -checkpoint saved -checkpoint-every " + ("3" if kind == "crash" else "1h")
        first = self.run(peers=peers, options=options, fault=fault)
        second = self.run(peers=then, options=options)
        return dataclasses.replace(second, output=first.output + second.output)


def distance(got, want):
    """Returns the largest difference between two results, relative to the size of each tensor."""
    if got.keys() != want.keys():
        return float("inf")
    largest = 0.0
    for name, expected in want.items():
        expected = torch.as_tensor(expected).double()
        apart = (torch.as_tensor(got[name]) - expected).abs().max() / expected.abs().max().clamp(min=1)
        largest = max(largest, float(apart.nan_to_num(float("inf"))))
    return largest


def assert_same(outcome, want, tolerance=TOLERANCE):
    assert want and outcome.status == 0, outcome.output
    assert "diverged" not in outcome.output, outcome.output
    assert distance(outcome.result, want) <= tolerance, f"{distance(outcome.result, want)} apart:\n{outcome.output}"


def assert_refused(script, outcome, remedy):
    """Checks that a run has failed, naming a remedy and the line that ends in `# culprit`."""
    lines = script.path.read_text().splitlines()
    (number,) = [number for number, line in enumerate(lines, 1) if line.endswith("# culprit")]
    assert outcome.status == 1 and not outcome.result, outcome.output
    assert re.search(rf"train\.py:{number}: .*{re.escape(remedy)}", outcome.output), outcome.output


def wait_for(process, text, count=1):
    """Reads the output of a run until so many lines have had a text."""
    lines = []
    while sum(text in line for line in lines) < count:
        lines.append(process.stdout.readline())
        assert lines[-1], "".join(lines)
