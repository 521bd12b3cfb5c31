"""Reports the results of .ci/run.

report.py go RECORD                       prints the input from go test -json as go test would, and appends it to RECORD
report.py check TIER STAGE FOLDER         fails if a test of the job in FOLDER has failed, or has skipped itself wrongly
report.py summary TIER FOLDER STAGE...    sums up the run in FOLDER, and names each STAGE that has not run
"""

from __future__ import annotations

import collections
import dataclasses
import json
import re
import sys
import textwrap
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TextIO
from xml.etree import ElementTree

MODULE = "github.com/ringrun/ringrun/"
VERDICTS = ("pass", "fail", "skip")
PASSED, FAILED, UNFINISHED = 0, 1, 3  # exit statuses
SLOWEST_COUNT = 20


@dataclasses.dataclass
class Result:
    """How one test has ended in one stage."""

    stage: str
    place: str  # a Go package or a Python module
    name: str
    verdict: str
    reason: str  # why it was skipped
    seconds: float  # without its subtests, and without waiting for a turn


@dataclasses.dataclass
class Stage:
    """A line of the file stages; see run. cpu_seconds covers all processes of the machine."""

    name: str
    status: int
    seconds: int
    cpu_seconds: int


@dataclasses.dataclass
class Job:
    """A line of the file jobs; see jobs.sh. verdict is empty unless the job has ended."""

    source: str
    stage: str
    name: str
    folder: Path
    verdict: str = ""
    seconds: int = 0


def print_go_output(lines: Iterable[str], record: TextIO) -> None:
    """Prints the closing line of each package, and the output of the tests that have failed or never ended."""
    pending: dict[str, dict[str, list[str]]] = collections.defaultdict(dict)
    for line in lines:
        record.write(line)
        event = json.loads(line)
        action = event["Action"]
        test = event.get("Test", "")
        outputs = pending[event.get("Package", "")]

        if action == "build-output":
            print(event["Output"], end="", flush=True)
        elif action == "output" and not event["Output"].startswith("=== "):
            outputs.setdefault(test, []).append(event["Output"])
        elif action in VERDICTS and test:
            output = outputs.pop(test, [])
            if action == "fail":
                print("".join(output), end="", flush=True)
        elif action == "fail":
            print("".join(map("".join, outputs.values())), end="", flush=True)
        elif action == "pass":
            print(outputs[""][-1], end="", flush=True)


def go_results(stage: str, record: Path) -> Iterator[Result]:
    last_messages: dict[tuple[str, str], str] = {}
    parallel: set[tuple[str, str]] = set()
    waited: dict[tuple[str, str], float] = collections.defaultdict(float)  # seconds of Elapsed that are not the test's own
    with record.open() as lines:
        for event in map(json.loads, lines):
            if "Test" not in event:
                continue

            test = (event["Package"].replace(MODULE, ""), event["Test"])
            message = re.match(r"\s+\S+\.go:\d+: (.*)", event.get("Output", ""))
            if message:
                last_messages[test] = message[1]

            if event["Action"] == "pause":
                parallel.add(test)
            elif event["Action"] == "attr" and event["Key"] == "waited":  # see takeTurn in cmd/ringrun
                waited[test] += float(event["Value"])
            elif event["Action"] in VERDICTS:
                elapsed = event.get("Elapsed", 0)
                if test not in parallel:  # Go already leaves parallel subtests out of their parent's time
                    waited[test[0], test[1].rpartition("/")[0]] += elapsed
                yield Result(stage, *test, event["Action"], last_messages.pop(test, ""), elapsed - waited.pop(test, 0))


def python_results(stage: str, record: Path) -> Iterator[Result]:
    for case in ElementTree.parse(record).iter("testcase"):
        test = (case.get("classname", ""), case.get("name", ""))
        seconds = float(case.get("time", 0))
        skipped = case.find("skipped")
        if skipped is not None:
            yield Result(stage, *test, "skip", skipped.get("message", ""), seconds)
        else:
            has_failed = any(child.tag in ("failure", "error") for child in case)
            yield Result(stage, *test, "fail" if has_failed else "pass", "", seconds)


def read_results(stage: str, folder: Path) -> Iterator[Result]:
    for name, read in (("go.json", go_results), ("python.xml", python_results)):
        if (folder / name).exists():
            yield from read(stage, folder / name)


def read_stages(listing: Path) -> Iterator[Stage]:
    for line in listing.read_text().splitlines():
        name, *numbers = line.split()
        yield Stage(name, *map(int, numbers))


def read_jobs(listing: Path) -> Iterator[Job]:
    for line in listing.read_text().splitlines():
        source, stage, name, folder = line.split("\t")
        job = Job(source, stage, name, Path(folder))
        if (job.folder / "verdict").exists():
            job.verdict, seconds = (job.folder / "verdict").read_text().split()
            job.seconds = int(seconds)
        yield job


def failures_of(tier: str, results: Iterable[Result]) -> list[str]:
    failures = []
    for each in results:
        if each.verdict == "fail":
            failures.append(f"{each.stage}: {each.place} {each.name}")
        elif each.verdict == "skip" and tier != "quick" and not may_skip(each):
            failures.append(f"{each.stage}: {each.place} {each.name} skips for a reason not in .ci/skips.txt: {each.reason}")
    return failures


def may_skip(result: Result) -> bool:
    for line in Path(__file__).with_name("skips.txt").read_text().splitlines():
        if line and not line.startswith("#"):
            stage, reason = line.split(maxsplit=1)
            if re.fullmatch(stage, result.stage) and re.search(reason, result.reason):
                return True
    return False


def left_out(results: list[Result]) -> list[Result]:
    """Returns the tests that no stage has run."""
    ran = {(each.place, each.name) for each in results if each.verdict != "skip"}
    skipped: dict[tuple[str, str], Result] = {}
    for each in results:
        if (each.place, each.name) not in ran:
            skipped.setdefault((each.place, each.name), each)
    return list(skipped.values())


def print_skipped(skipped: list[Result]) -> None:
    """Prints a paragraph for each reason and place. The cases of one test function are counted."""
    groups: dict[tuple[str, str], collections.Counter[str]] = collections.defaultdict(collections.Counter)
    for each in skipped:
        function = re.sub(r"(?s)[/\[].*", "/*", each.name)
        groups[each.reason, each.place][function] += 1

    for (reason, place), functions in sorted(groups.items()):
        names = [name.replace("/*", f"[{count} of its cases]") for name, count in functions.items()]
        print(textwrap.fill(f"{place} ({reason}): {', '.join(names)}", 140, subsequent_indent="    "))


def print_jobs(jobs: list[Job]) -> None:
    print("== jobs")
    for job in jobs:
        earlier = ", in an earlier run" if job.source == "recorded" else ""
        outcome = f"{job.verdict}{job.seconds:6} s" if job.verdict else "not finished"
        print(f"{outcome}  {job.stage}: {job.name}{earlier}")


def print_times(stages: list[Stage]) -> None:
    total = Stage("in all", 0, sum(each.seconds for each in stages), sum(each.cpu_seconds for each in stages))
    for each in [*stages, total]:
        print(f"{each.name:20}{each.seconds:6} s{each.cpu_seconds:8} s of CPU")


def print_slowest(results: list[Result]) -> None:
    ran = [each for each in results if each.verdict != "skip"]
    for each in sorted(ran, key=lambda each: each.seconds, reverse=True)[:SLOWEST_COUNT]:
        print(f"{each.seconds:8.1f} s  {each.stage}: {each.place} {each.name[:100]}")


def summarize(tier: str, folder: Path, all_stages: list[str]) -> int:
    """Prints the times, what was left out, and what has failed. Returns the exit status of the run."""
    stages = list(read_stages(folder / "stages"))
    jobs = list(read_jobs(folder / "jobs"))
    results: list[Result] = []
    for job in jobs:
        if job.verdict:
            results += read_results(job.stage, job.folder)
    skipped = left_out(results)

    print_jobs(jobs)
    print(f"== times; the record of each test is in {jobs[0].folder.parents[1] if jobs else folder}")
    print_times(stages)
    print("== slowest tests")
    print_slowest(results)

    print("== left out")
    print_skipped(skipped)
    if (folder / "left-out").exists():
        print((folder / "left-out").read_text(), end="")
    started = [stage.name for stage in stages]
    print("whole stages:", ", ".join(name for name in dict.fromkeys(all_stages) if name not in started))

    failures = failures_of(tier, results)
    failed_jobs = [job for job in jobs if job.verdict == "fail"]
    failures += [f"{job.stage}: the job {job.name}; its output is in {job.folder}" for job in failed_jobs]
    for stage in stages:
        if stage.status != 0 and not any(job.stage == stage.name for job in failed_jobs):
            failures.append(f"the stage {stage.name}, with status {stage.status}; see its output")

    print("== result")
    for failure in failures:
        print("FAILED", failure)
    passed = sum(each.verdict == "pass" for each in results)
    print(f"{tier}: {passed} passed, {len(failures)} failed, {len(skipped)} skipped")

    unfinished = sum(not job.verdict for job in jobs)
    if unfinished:
        print(f"NOT FINISHED: {unfinished} of {len(jobs)} jobs remain. The same command continues, without --again")
    if failures:
        return FAILED
    return UNFINISHED if unfinished else PASSED


def main(command: str, *arguments: str) -> None:
    if command == "go":
        with open(arguments[0], "a") as record:
            print_go_output(sys.stdin, record)
    elif command == "check":
        tier, stage, folder = arguments
        sys.exit(FAILED if failures_of(tier, read_results(stage, Path(folder))) else PASSED)
    else:
        tier, folder, *all_stages = arguments
        sys.exit(summarize(tier, Path(folder), all_stages))


if __name__ == "__main__":
    main(*sys.argv[1:])
