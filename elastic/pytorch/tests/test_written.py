"""A script reports the files that it writes, and none that it only reads."""

import json
import os
import pathlib
import subprocess
import sys

import pytest

PACKAGE = pathlib.Path(__file__).parent.parent / "ringrun"

SETUP = f"""
import os, pathlib, shutil, sqlite3, subprocess, sys, types
sys.modules["_ringrun"] = types.ModuleType("_ringrun")
sys.modules["_ringrun"].__path__ = [{str(PACKAGE)!r}]
from _ringrun.integrations import written
written.install()
"""

SCRIPT = """
import io, torch
torch.save(1, pathlib.Path("torch"))
torch.save(1, io.BytesIO())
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

    results = json.dumps({"evidence": {"record": str(tmp_path / "record")}})
    command = [sys.executable, "-c", SETUP + script + ENDING]
    subprocess.run(command, cwd=folder, env={**os.environ, "RINGRUN_RESULTS": results}, check=True)

    entries = (tmp_path / "kept").read_text().split("\0")
    return {file.name for file in folder.iterdir() if f"f{file}" not in entries}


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
