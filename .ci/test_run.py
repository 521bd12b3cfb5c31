""".ci/run fails, and says why, if a download, a linter or a test fails, or a test lacks what it needs.

Its long tiers continue where an earlier run on the same tree has ended.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Callable

import pytest

Run = Callable[..., tuple[int, str]]


@pytest.fixture
def run(tmp_path):
    """Returns a function that runs a copy of .ci/run in a module with one Go test, with some shell functions replaced."""

    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    (tmp_path / ".gitignore").write_text(".ci\ntools\ncalls\n")
    (tmp_path / ".python-version").write_text("3.14\n")
    (tmp_path / "gorgonia_bridge").mkdir()  # the stage go names this package
    (tmp_path / "gorgonia_bridge" / "empty.go").write_text("package bridge\n")

    def run(arguments, functions="", go_test="t.Log()"):
        shutil.copytree(Path(__file__).parent, tmp_path / ".ci", dirs_exist_ok=True)
        with open(tmp_path / ".ci" / "stages.sh", "a") as stages:
            print("stage_install() { :; }; sleep() { :; }", functions, sep="\n", file=stages)
        (tmp_path / "go.mod").write_text("module example\n")
        (tmp_path / "a_test.go").write_text(f'package a\n\nimport "testing"\n\nfunc TestA(t *testing.T) {{ {go_test} }}\n')

        env = {**os.environ, "TEST_TOOLS": str(tmp_path / "tools"), "TMPDIR": str(tmp_path / ".ci")}
        command = [tmp_path / ".ci" / "run", *arguments.split()]
        done = subprocess.run(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=600)
        return done.returncode, done.stdout

    return run


def write_program(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


@pytest.mark.parametrize(
    "go_test, status, message",
    [
        ("t.Log()", 0, "ok  \texample"),
        ('t.Skip("belongs to the full tier")', 0, "example (belongs to the full tier): TestA"),
        ('t.Skip("no torch")', 1, "TestA skips for a reason not in .ci/skips.txt: no torch"),
        ('t.Error("a wrong sum")', 1, "a wrong sum"),
        ('go panic("a crash"); select {}', 1, "panic: a crash"),
        ("typo()", 1, "undefined: typo"),
    ],
)
def test_go_results(run, go_test, status, message):
    got, output = run("merge go", go_test=go_test)
    assert got == status and message in output, output


def test_the_cpu_time_of_a_stage_includes_orphans(run: Run, tmp_path: Path) -> None:
    (tmp_path / "spin.py").write_text("import time\nwhile time.process_time() < 1.1: pass")
    status, output = run("merge readme", f"stage_readme() {{ ({sys.executable} spin.py &) | cat; }}")

    cpu_seconds = dict(re.findall(r"(?m)^(\w[\w ]*?) +\d+ s +(\d+) s of CPU$", output))
    assert status == 0 and int(cpu_seconds["readme"]) >= 1, output
    assert int(cpu_seconds["in all"]) == int(cpu_seconds["install"]) + int(cpu_seconds["readme"]), output


def test_the_slowest_tests(run: Run, tmp_path: Path) -> None:
    events = [
        dict(Test="TestQueued", Action="attr", Key="waited", Value="60.00"),
        dict(Test="TestQueued", Action="pass", Elapsed=90),
        dict(Test="TestParent/in_turn", Action="pass", Elapsed=50),
        dict(Test="TestParent/parallel", Action="pause"),
        dict(Test="TestParent/parallel", Action="pass", Elapsed=70),
        dict(Test="TestParent", Action="pass", Elapsed=90),
    ]
    (tmp_path / "go.json").write_text("".join(json.dumps(dict(each, Package="a")) + "\n" for each in events))
    cases = "".join(f'<testcase classname="b" name="test_{i}" time="{i}.5"/>' for i in range(20))
    (tmp_path / "python.xml").write_text(f"<testsuite>{cases}</testsuite>")

    status, output = run("merge readme", 'work() { cp go.json python.xml "$job_folder"; }; stage_readme() { job a work; }')
    listed = output.partition("== slowest tests\n")[2].partition("==")[0]
    assert status == 0 and [line.strip() for line in listed.splitlines()] == [
        "70.0 s  readme: a TestParent/parallel",
        "50.0 s  readme: a TestParent/in_turn",
        "40.0 s  readme: a TestParent",
        "30.0 s  readme: a TestQueued",
        *(f"{i}.5 s  readme: b test_{i}" for i in range(19, 3, -1)),
    ], output


def test_the_workflow_runs_each_stage_of_the_merge_tier_once() -> None:
    root = Path(__file__).parents[1]
    (stages,) = re.findall(r"(?m)^merge_stages=\((.*)\)$", (root / ".ci/stages.sh").read_text())
    jobs = re.findall(r'"merge ([\w ]+)"', (root / ".github/workflows/ci.yml").read_text())
    assert sorted(" ".join(jobs).split()) == sorted(stages.split())


def test_a_missing_python_library(run, tmp_path):
    (tmp_path / "test_a.py").write_text("import pytest\ndef test_a(): pytest.importorskip('absent')")
    status, output = run("merge python", f"go() {{ :; }}; stage_python() {{ py_files {sys.executable} test_a.py -n 0; }}")
    assert status == 1 and "test_a skips for a reason not in .ci/skips.txt: could not import 'absent'" in output, output


@pytest.mark.parametrize(
    "staticcheck, message",
    [
        ("kill -9 $$", "staticcheck has failed with status 137"),
        ("exit 1", "staticcheck has failed with status 1"),
        ("echo a_test.go:1:1: unused", "staticcheck has the findings"),
    ],
)
def test_staticcheck_fails(run, tmp_path, staticcheck, message):
    write_program(tmp_path / "tools" / "staticcheck" / "staticcheck", staticcheck)
    status, output = run("", "added_since() { echo a_test.go; }")
    assert status == 1 and message in output and "== go" not in output, output


def test_torch_cannot_be_installed(run, tmp_path):
    write_program(tmp_path / "tools" / "uv" / "bin" / "uv", "mkdir tools/torch || { echo no such version; exit 1; }")
    status, output = run("full", "stage_install() { keep torch torch_environment 3.14 pins torch; }")

    assert status == 1 and "cannot install torch" in output and "== lint" not in output, output
    assert output.count("no such version") == 3
    assert not (tmp_path / "tools" / "torch" / "recipe").exists()


def test_a_download_is_retried_and_kept(run, tmp_path):
    write_program(tmp_path / "fetch", 'echo $2 >>calls; [ $(wc -l <calls) != 1 ] && mkdir -p "$1"')
    functions = 'stage_readme() { :; }; fetch() { download it ./fetch "$@"; }; stage_install() { keep it fetch VERSION; }'
    for version in ("1", "1", "2"):
        status, output = run("merge readme", functions.replace("VERSION", version))
        assert status == 0, output
    assert (tmp_path / "calls").read_text().split() == ["1", "1", "2"]


@pytest.mark.parametrize("tier", ["merge", "full"])
def test_a_job_does_not_wait_for_a_process_that_it_leaves_behind(run, tmp_path, tier):
    work = "work() { command sleep 900 & echo $! >calls; echo its last line; }"
    try:
        status, output = run(f"{tier} readme", f"{work}; stage_readme() {{ job a work; }}")
    finally:
        os.kill(int((tmp_path / "calls").read_text()), signal.SIGKILL)
    assert status == 0 and "its last line" in output, output


@pytest.fixture(params=[1, 2], ids=["in turn", "at once"])
def run_jobs(run, tmp_path, request):
    """Returns a function that runs the jobs a, b and c, and returns the exit status and those that have run."""

    def run_jobs(arguments, command="true"):
        (tmp_path / "calls").write_text("")
        work = f"work() {{ echo $1 >>calls; echo output of $1; {command}; true; }}"
        stage = f"stage_readme() {{ at_once={request.param}; for name in a b c; do job $name work $name; done; }}"
        status, output = run(f"{arguments} readme", f"{work}; {stage}")
        print(output)
        return status, "".join(sorted((tmp_path / "calls").read_text().split()))

    return run_jobs


def test_a_long_tier_continues_on_the_same_tree(run_jobs, tmp_path):
    assert run_jobs("full --minutes 0") == (3, "a")
    assert run_jobs("full") == (0, "bc")
    assert run_jobs("full") == (0, "")
    assert run_jobs("full --again --minutes 0") == (3, "a")
    assert run_jobs("full") == (0, "bc")

    (tmp_path / "uncommitted").touch()
    assert run_jobs("full") == (0, "abc")


def test_the_merge_tier_trusts_no_record(run_jobs):
    for tier in "full", "merge", "merge":
        assert run_jobs(tier) == (0, "abc")
    assert run_jobs("merge --minutes 1") == (2, "")


def test_a_failed_job_waits_for_the_others_and_keeps_its_output(run_jobs, tmp_path):
    assert run_jobs("full --minutes 0", "false") == (1, "a")
    assert run_jobs("full") == (1, "bc")
    assert run_jobs("full") == (0, "a")
    assert [path.read_text() for path in tmp_path.glob("tools/records/*/earlier/*/output")] == ["output of a\n"]


def test_no_verdict_is_recorded_for_a_tree_that_changes(run_jobs, tmp_path):
    assert run_jobs("full", "touch edited") == (3, "abc")
    (tmp_path / "edited").unlink()
    assert run_jobs("full") == (0, "abc")


def test_jobs_can_be_interrupted(run_jobs):
    check = "import signal; assert signal.getsignal(signal.SIGINT) != signal.SIG_IGN"
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        assert run_jobs("full", f"{sys.executable} -c '{check}'") == (0, "abc")
    finally:
        signal.signal(signal.SIGINT, before)


def test_a_wrong_skip_is_not_recorded_as_a_pass(run):
    for _ in range(2):
        status, output = run("full go", go_test='t.Skip("no torch")')
        assert status == 1 and "in an earlier run" not in output, output
