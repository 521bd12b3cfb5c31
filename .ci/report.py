"""Reports the results of .ci/run.

report.py go RECORD                       prints the input from go test -json as go test would, and appends it to RECORD
report.py summary TIER FOLDER STAGE...    sums up the records in FOLDER, and names each STAGE that has not run
"""

from __future__ import annotations

import collections
import dataclasses
import json
import re
import sys
import textwrap
from pathlib import Path
from typing import Iterable, Iterator, TextIO
from xml.etree import ElementTree

MODULE = "github.com/ringrun/ringrun/"
VERDICTS = ("pass", "fail", "skip")


@dataclasses.dataclass
class Result:
    """How one test has ended in one stage."""

    stage: str
    place: str  # a Go package or a Python module
    name: str
    verdict: str
    reason: str  # why it was skipped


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
    with record.open() as lines:
        for event in map(json.loads, lines):
            if "Test" not in event:
                continue

            test = (event["Package"].replace(MODULE, ""), event["Test"])
            message = re.match(r"\s+\S+\.go:\d+: (.*)", event.get("Output", ""))
            if message:
                last_messages[test] = message[1]
            if event["Action"] in VERDICTS:
                yield Result(stage, *test, event["Action"], last_messages.pop(test, ""))


def python_results(stage: str, record: Path) -> Iterator[Result]:
    if record.stat().st_size == 0:  # pytest has crashed, which has failed the stage
        return

    for case in ElementTree.parse(record).iter("testcase"):
        test = (case.get("classname", ""), case.get("name", ""))
        skipped = case.find("skipped")
        if skipped is not None:
            yield Result(stage, *test, "skip", skipped.get("message", ""))
        else:
            has_failed = any(child.tag in ("failure", "error") for child in case)
            yield Result(stage, *test, "fail" if has_failed else "pass", "")


def read_results(folder: Path) -> Iterator[Result]:
    for pattern, read in (("*.json", go_results), ("*.xml", python_results)):
        for record in sorted(folder.glob(pattern)):
            yield from read(record.name.partition(".")[0], record)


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


def summarize(tier: str, folder: Path, all_stages: list[str]) -> bool:
    """Prints the times, what was left out, and what has failed. Returns whether the run has passed."""
    stages = [line.split() for line in (folder / "stages").read_text().splitlines()]
    results = list(read_results(folder))
    skipped = left_out(results)

    print(f"== times; the record of each test is in {folder}")
    for name, _, seconds in stages:
        print(f"{name:20}{seconds:>6} s")
    print(f"{'in all':20}{sum(int(seconds) for _, _, seconds in stages):6} s")

    print("== left out")
    print_skipped(skipped)
    if (folder / "left-out").exists():
        print((folder / "left-out").read_text(), end="")
    started = [name for name, _, _ in stages]
    print("whole stages:", ", ".join(name for name in dict.fromkeys(all_stages) if name not in started))

    failures = []
    for each in results:
        if each.verdict == "fail":
            failures.append(f"{each.stage}: {each.place} {each.name}")
        elif each.verdict == "skip" and tier != "quick" and not may_skip(each):
            failures.append(f"{each.stage}: {each.place} {each.name} skips for a reason not in .ci/skips.txt: {each.reason}")
    failures += [f"the stage {name}, with status {status}; see its output" for name, status, _ in stages if status != "0"]

    print("== result")
    for failure in failures:
        print("FAILED", failure)
    passed = sum(each.verdict == "pass" for each in results)
    print(f"{tier}: {passed} passed, {len(failures)} failed, {len(skipped)} skipped")
    return not failures


def main(command: str, *arguments: str) -> None:
    if command == "go":
        with open(arguments[0], "a") as record:
            print_go_output(sys.stdin, record)
    else:
        tier, folder, *all_stages = arguments
        sys.exit(0 if summarize(tier, Path(folder), all_stages) else 1)


if __name__ == "__main__":
    main(*sys.argv[1:])
