"""Runs every cell of the table in docs/ways.md, for Go programs too.

Each row has a probe. It trains a small program, and returns the word that belongs in the cell. An option counts as
supported only if it has an effect, not if it is merely accepted.
"""

from __future__ import annotations

import functools
import json
import os
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Any, Callable

import preloaded
import pytest
from harness import TESTS
from launching import UNCHANGED, Launch, ringrun
from test_check import CASES
from test_elastic import LIBRARIES

ROOT = TESTS.parents[2]
FIXED_RANKS = "fixed ranks"
GO_PROGRAMS = {"Batches": ("batches", "plain"), "Shards": ("shards", "momentum")}


class Way:
    """The program of one column. Runs that several rows need are made once."""

    def __init__(self, name: str, folder: Path) -> None:
        self.name = name
        self.folder = folder
        self.command = self._command()

    def _command(self) -> list[str | Path]:
        if self.name in GO_PROGRAMS:
            program, case = GO_PROGRAMS[self.name]
            subprocess.run(["go", "build", "-ldflags=-s -w", "-o", self.folder, f"./{program}"], cwd=CASES, check=True)
            return [self.folder / program, case]
        if self.name == "-elastic":
            pytest.importorskip("transformers", reason="needs transformers")
            return ["-elastic", preloaded.python(*LIBRARIES), CASES / "trainer.py", "plain"]
        if self.name == FIXED_RANKS:
            return [preloaded.python(), UNCHANGED / "ddp.py", "--epochs=1"]
        return [preloaded.python(), CASES / "replica.py", "plain"]

    def new_folder(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self.folder))

    def train(self, options: str = "", peers: int = 2) -> Launch:
        """Starts a run. Automatic shares depend on timing, so they are fixed."""
        if self.name != FIXED_RANKS and "-shares" not in options:
            options += " -shares even"
        return ringrun(self.new_folder(), f"-n {peers} -transport tcp -silence 60s {options}", *self.command)

    @functools.cached_property
    def usual_model(self) -> bytes:
        model = saved_model(self.train().ends())
        assert saved_model(self.train().ends()) == model, "the model differs without any option"
        return model

    @functools.cached_property
    def verdicts(self) -> dict[str, str]:
        """The verdict of each trial of ringrun check."""
        run = ringrun(self.new_folder(), "check -json -steps 12", *self.command)
        run.wait()
        print(run.output)
        report = json.loads(run.output[run.output.rindex("\n{") :])
        return {trial["name"]: trial["verdict"] for trial in report["trials"]}


def saved_model(run: Launch) -> bytes:
    return min(run.folder.rglob("model*")).read_bytes()


def audited_steps(run: Launch) -> list[dict[str, Any]]:
    records = map(json.loads, (run.folder / "audit").read_text().splitlines())
    return [record for record in records if record["kind"] == "step"]


def answer(holds: bool) -> str:
    return "yes" if holds else "no"


def try_option(way: Way, options: str, has_effect: Callable[[Launch], bool]) -> str:
    """Judges the first of the options."""
    run = way.train(options)
    if run.wait() == 0:
        return answer(has_effect(run))

    # The launcher's invitation to join repeats the options.
    messages = [line for line in run.output.splitlines() if "-join" not in line]
    assert options.split()[0] in "\n".join(messages), run.output
    assert not list(run.folder.rglob("model*")), run.output
    return "refused"


def batch_size(way: Way) -> str:
    if way.name != FIXED_RANKS:
        return answer(way.verdicts["two peers"] == "same")

    def count_steps(ranks: int) -> int:
        return way.train(peers=ranks).ends().files()["losses-0.txt"].count(b"\n")

    return answer(count_steps(1) == count_steps(2))


def killed_worker(way: Way) -> str:
    if way.name != FIXED_RANKS:
        return answer(way.verdicts["a kill and a newcomer"] == "same")

    def survives(options: str) -> bool:
        script = ROOT / "cmd/ringrun/testdata/ddp.py"  # trains until the file "end" exists
        run = ringrun(way.new_folder(), f"-n 2 -max-restarts 0 {options}", script, "end")
        os.kill(run.pid_of(1), signal.SIGKILL)
        if "-recover" in options:
            run.until("has caught up")  # the spare must not see the file in the steps that it repeats
        (run.folder / "end").touch()
        return run.wait() == 0

    if survives(""):
        return "yes"
    return "with -recover" if survives("-recover") else "no"


def checkpoint(way: Way) -> str:
    def resumes(run: Launch) -> bool:
        return any(run.folder.glob("saved/*.ckpt")) and way.verdicts["a stop and a resume"] == "same"

    return try_option(way, "-checkpoint saved", resumes)


def changes_model(options: str, way: Way) -> str:
    return try_option(way, options, lambda run: saved_model(run) != way.usual_model)


def shares(way: Way) -> str:
    def count_positions(part: dict[str, Any]) -> int:
        return sum(last - first + 1 for first, last in part.get("positions", []))

    def favours_first_peer(run: Launch) -> bool:
        first, second = map(count_positions, audited_steps(run)[-1]["took"])
        return first >= 3 * second

    options = "-shares 3,1" if way.name == FIXED_RANKS else "-shares 3,1 -audit audit"
    return try_option(way, options, favours_first_peer)


def audit(way: Way) -> str:
    def is_complete(run: Launch) -> bool:
        return bool(audited_steps(run)) and ringrun(run.folder, "audit audit").wait() == 0

    return try_option(way, "-audit audit", is_complete)


def check(way: Way) -> str:
    return answer(set(way.verdicts.values()) == {"same"})


# The keys are the first words of the rows.
PROBES: dict[str, Callable[[Way], str]] = {
    "the batch size": batch_size,
    "a killed worker": killed_worker,
    "-checkpoint": checkpoint,
    "-codec": functools.partial(changes_model, "-codec int8"),
    "-local": functools.partial(changes_model, "-local 10"),
    "-shares": shares,
    "-batch-policy": functools.partial(changes_model, "-batch-policy scale"),
    "-audit": audit,
    "ringrun check": check,
}


def read_table() -> dict[str, dict[str, str]]:
    """Returns the cells by way and by key of PROBES, without their footnotes. A row without a probe is an error."""
    page = (ROOT / "docs/ways.md").read_text(encoding="utf-8").replace("`", "")
    lines = page.split("## What each way supports\n\n")[1].split("\n\n")[0].splitlines()
    header, _, *rows = [line.strip("|").split("|") for line in lines]

    table: dict[str, dict[str, str]] = {name.strip(): {} for name in header[1:]}
    for label, *cells in rows:
        (key,) = [key for key in PROBES if label.strip().startswith(key)]
        for column, cell in zip(table.values(), cells):
            column[key] = cell.strip(" ¹²³⁴⁵")
    return table


TABLE = read_table()


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in GO_PROGRAMS else pytest.mark.long) for name in TABLE]
)
def test_column(tmp_path: Path, name: str) -> None:
    way = Way(name, tmp_path)
    assert {key: probe(way) for key, probe in PROBES.items()} == TABLE[name]
