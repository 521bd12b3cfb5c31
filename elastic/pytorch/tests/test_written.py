"""A script reports the files that it writes, and none that it only reads."""

import json
import os
import pathlib
import subprocess
import sys

PACKAGE = pathlib.Path(__file__).parent.parent / "ringrun"

SCRIPT = f"""
import os, pathlib, shutil, sqlite3, subprocess, sys, types
sys.modules["_ringrun"] = types.ModuleType("_ringrun")
sys.modules["_ringrun"].__path__ = [{str(PACKAGE)!r}]
from _ringrun.integrations import written
written.install()

import io, safetensors.torch, torch
torch.save(1, pathlib.Path("torch"))
torch.save(1, io.BytesIO())
if hasattr(torch.jit, "save"):  # torch 2.16 has no TorchScript files
    torch.jit.save(torch.jit.trace(torch.nn.ReLU(), torch.ones(1)), "traced")
    torch.jit.trace(lambda x: x + 1, torch.ones(1)).save("function")
safetensors.torch.save_file(dict(w=torch.ones(1)), "safetensors")
shutil.copy2("input", "draft")
os.replace("draft", "renamed")
sqlite3.connect("database").execute("create table t (x)")
subprocess.run(["cp", "input", "copied"], check=True)
os.system("cat input >earlier")

# Without its record, the script goes on.
os.rename(written.record_path(), "../kept")
open("../last", "w").close()
"""


def test_reports_what_it_writes(tmp_path: pathlib.Path) -> None:
    folder = tmp_path / "work"
    folder.mkdir()
    for name in ("record", "work/input", "work/earlier"):
        (tmp_path / name).touch()

    results = json.dumps({"evidence": {"record": str(tmp_path / "record")}})
    subprocess.run([sys.executable, "-c", SCRIPT], cwd=folder, env={**os.environ, "RINGRUN_RESULTS": results}, check=True)

    entries = (tmp_path / "kept").read_text().split("\0")
    assert [file.name for file in folder.iterdir() if f"f{file}" not in entries] == ["input"]
