"""A forked script gets the modules that the server has run only if it would get the same ones by running them."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import preloaded
import pytest
from harness import TESTS
from launching import Launch

pytestmark = pytest.mark.versions

# Prints whether the script has run a module, and the names of the modules that it has after each import.
IMPORTS = """
import sys

def audit(event, args):
    if event == "exec" and getattr(args[0], "co_filename", "").endswith("core/replica/replica.py"):
        print("runs the module")

sys.addaudithook(audit)
import ringrun
print("has", sorted(name for name in sys.modules if name.startswith("ringrun")))
import ringrun.core.batchnorm
print("has", sorted(name for name in sys.modules if name.startswith("ringrun")))
print("from", ringrun.core.replica.replica.__file__, ringrun.core.trials.VARIES_SEEDS)
"""


@pytest.fixture
def copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder with a script and a copy of the package."""
    monkeypatch.delenv("TEST_COLD", raising=False)
    shutil.copytree(TESTS.parent / "ringrun", tmp_path / "ringrun")
    (tmp_path / "imports.py").write_text(IMPORTS)
    return tmp_path


def run(folder: Path, python: str, **variables: str) -> str:
    return Launch(folder, python, "imports.py", **variables).ends().output


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the server")
def test_a_script_sees_the_modules_of_a_new_interpreter(copy: Path) -> None:
    assert "runs the module\n" + run(copy, preloaded.python()) == run(copy, sys.executable)


def test_a_changed_file_counts(copy: Path) -> None:
    with open(copy / "ringrun" / "core" / "trials.py", "a") as module:
        module.write("VARIES_SEEDS = 'edited'\n")
    assert "replica.py edited" in run(copy, preloaded.python())


def test_a_changed_variable_counts(copy: Path) -> None:
    assert "replica.py True" in run(copy, preloaded.python(), RINGRUN_TRIAL_VARIANT="seeds")


@pytest.mark.fresh
def test_a_test_can_ask_for_fresh_modules(copy: Path) -> None:
    assert "runs the module" in run(copy, preloaded.python())
