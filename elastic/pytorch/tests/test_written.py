"""A script reports the files that it writes, and none that it only reads."""

import json
import os
import pathlib
import subprocess
import sys

import pytest

from ringrun.integrations import fanotify

PACKAGE = pathlib.Path(__file__).parent.parent / "ringrun"

SETUP = f"""
import os, pathlib, shutil, sqlite3, subprocess, sys, types
sys.modules["_ringrun"] = types.ModuleType("_ringrun")
sys.modules["_ringrun"].__path__ = [{str(PACKAGE)!r}]
from _ringrun.core import writers
from _ringrun.integrations import written
written.install()
"""

SCRIPT = """
import io, torch, torch.package
torch.save(1, pathlib.Path("torch"))
torch.save(1, io.BytesIO())
with torch.package.PackageExporter("package") as package:
    package.save_text("model", "note", "text")
if hasattr(torch.jit, "save"):  # torch 2.16 has no TorchScript files
    traced = torch.jit.trace(torch.nn.ReLU(), torch.ones(1))
    scripted = torch.jit.script(torch.nn.ReLU())
    for name, module in [("traced", traced), ("scripted", scripted)]:
        torch.jit.save(module, name)
        module._save_for_lite_interpreter(name + ".ptl")
    torch.jit.trace(lambda x: x + 1, torch.ones(1)).save("function")
shutil.copy2("input", "draft")
os.replace("draft", "renamed")
sqlite3.connect("database").execute("create table t (x)")
subprocess.run(["cp", "input", "copied"], check=True)
os.system("cat input >earlier")
"""

ENDING = """
# Without its record, the script goes on.
os.rename(written.record_path(), "../kept")
open("../last", "w").close()
"""


def unreported_files(tmp_path, script):
    """Runs a script in a folder that has the files input and earlier."""
    folder = tmp_path / "work"
    folder.mkdir()
    for name in ("record", "work/input", "work/earlier"):
        (tmp_path / name).touch()

    results = json.dumps({"evidence": {"record": str(tmp_path / "record"), "roots": [str(folder)]}})
    command = [sys.executable, "-c", SETUP + script + ENDING]
    subprocess.run(command, cwd=folder, env={**os.environ, "RINGRUN_RESULTS": results}, check=True)

    entries = (tmp_path / "kept").read_text().split("\0")
    return {str(file.relative_to(folder)) for file in folder.rglob("*") if file.is_file() and f"f{file}" not in entries}


def files_in_periods(tmp_path):
    """Returns the files whose last change was in a period of the record that unreported_files has left."""
    found = set()
    for entry in (tmp_path / "kept").read_text().split("\0"):
        if entry.startswith("u"):
            began, ended = map(int, entry[1:].split())
            found.update(file.name for file in (tmp_path / "work").iterdir() if began <= file.stat().st_ctime_ns <= ended)
    return found


@pytest.mark.versions
def test_reports_what_it_writes(tmp_path):
    assert unreported_files(tmp_path, SCRIPT) == {"input"}


NATIVE_WRITES = {
    "safetensors": "import safetensors.torch, torch; safetensors.torch.save_file(dict(w=torch.ones(1)), 'earlier')",
    "tokenizers": "import tokenizers; tokenizers.Tokenizer(tokenizers.models.BPE()).save('earlier')",
    "pyarrow": "import pyarrow.parquet; pyarrow.parquet.write_table(pyarrow.table(dict(x=[1])), 'earlier')",
    "pandas": "import pandas; pandas.DataFrame(dict(x=[1])).to_parquet('earlier')",
}


@pytest.mark.parametrize("library", NATIVE_WRITES)
def test_reports_what_a_library_writes(tmp_path, library):
    pytest.importorskip(library, reason=f"needs {library}")
    assert unreported_files(tmp_path, NATIVE_WRITES[library]) == {"input"}


SAVES = """
import ctypes, time
libc = ctypes.CDLL(None)

def write_natively(name):
    descriptor = libc.creat(name.encode(), 0o600)
    assert libc.write(descriptor, b"1", 1) == 1 and libc.close(descriptor) == 0

# The script does not wait for the end of this program, which stands for any other.
other = subprocess.Popen(["sh", "-c", "while read name; do echo >$name; echo; done"], stdin=-1, stdout=-1, bufsize=0)

def let_other_write(name):
    other.stdin.write(name.encode() + b"\\n")
    other.stdout.readline()
    while written._file_clock() <= os.stat(name).st_ctime_ns:
        time.sleep(0.001)
"""


def skip_without_fanotify(tmp_path):
    try:
        fanotify.Watch([os.fsencode(tmp_path)])
    except OSError:
        pytest.skip("needs fanotify")


def test_a_save_reports_native_writes_and_no_others(tmp_path):
    skip_without_fanotify(tmp_path)
    script = """
for i in range(600):
    os.makedirs(f"data/{i}")
os.makedirs("old/a/b")
with writers.saving():
    write_natively("earlier")
    let_other_write("letter")
let_other_write("old/letter")
os.mkdir("between")
with writers.saving():
    os.makedirs("new/deep")
    for name in ("new/deep/model", "old/a/b/model", "between/model", ".draft"):
        write_natively(name)
    libc.rename(b".draft", b"renamed")
"""
    assert unreported_files(tmp_path, SAVES + script) == {"input", "letter", "old/letter"}
    assert not files_in_periods(tmp_path)


def test_a_save_reports_when_it_ran_for_folders_that_are_left_out(tmp_path):
    skip_without_fanotify(tmp_path)
    script = """
for i in range(600):
    os.makedirs(f"runs/{i}")
with writers.saving():
    for i in range(600):
        write_natively(f"runs/{i}/model")
"""
    missed = [tmp_path / "work" / name for name in unreported_files(tmp_path, SAVES + script) if name.endswith("model")]
    entries = (tmp_path / "kept").read_text().split("\0")
    ((began, ended),) = [entry[1:].split() for entry in entries if entry.startswith("v")]

    assert missed
    for file in missed:
        assert int(began) <= file.stat().st_ctime_ns <= int(ended)


def test_a_save_reports_when_its_children_ran(tmp_path):
    skip_without_fanotify(tmp_path)
    script = """
with writers.saving():
    let_other_write("letter")
    subprocess.run(["gzip", "earlier"], check=True)
"""
    unreported_files(tmp_path, SAVES + script)
    assert files_in_periods(tmp_path) == {"earlier.gz"}


def test_without_fanotify_a_save_reports_when_it_ran(tmp_path):
    script = """
sys.modules["_ringrun.integrations.fanotify"] = None
let_other_write("letter")
with writers.saving():
    write_natively("earlier")
"""
    unreported_files(tmp_path, SAVES + script)
    assert files_in_periods(tmp_path) == {"earlier"}
