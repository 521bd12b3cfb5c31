"""A user with an empty home folder and a virtual environment, and the commands that such a user runs."""

from __future__ import annotations

import dataclasses
import importlib.util
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

HANG_TIME = 1800  # seconds; a release with an empty build cache must fit


def run(*command: str | Path, cwd: Path | None = None, env: Mapping[str, str] | None = None, status: int = 0) -> str:
    """Runs a command, checks its exit status, and returns what it has written to both streams."""
    with subprocess.Popen(
        command, cwd=cwd, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True
    ) as process:
        try:
            output, _ = process.communicate(timeout=HANG_TIME)
        except (subprocess.TimeoutExpired, KeyboardInterrupt):
            os.killpg(process.pid, signal.SIGKILL)
            raise

    assert process.returncode == status, f"{command} ended with status {process.returncode}:\n{output}"
    return output


@dataclasses.dataclass
class Venv:
    """A virtual environment."""

    folder: Path

    @classmethod
    def create(cls, folder: Path, with_torch: bool = True) -> Venv:
        """Makes one. Torch is not copied: a .pth file leads to that of the Python which runs the tests."""
        run(sys.executable, "-m", "venv", folder)
        venv = cls(folder)
        if with_torch:
            torch = importlib.util.find_spec("torch")
            assert torch and torch.origin, f"{sys.executable} has no torch"
            (venv.site / "torch.pth").write_text(str(Path(torch.origin).parents[1]))
        return venv

    @property
    def bin(self) -> Path:
        return self.folder / "bin"

    @property
    def site(self) -> Path:
        return next(self.folder.glob("lib/python*/site-packages"))

    def install(self, *args: str | Path) -> None:
        run(self.bin / "pip", "--isolated", "install", "--no-index", "--no-cache-dir", *args)


class User:
    """Has train.py in the home folder, and an empty PATH: no Go, no Python and no ringrun."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.env = {"HOME": str(home), "PATH": str(home / "bin"), "OMP_NUM_THREADS": "1"}
        (home / "bin").mkdir(parents=True)
        shutil.copy(Path(__file__).with_name("train.py"), home)

    def activate(self, venv: Venv) -> None:
        self.env["VIRTUAL_ENV"] = str(venv.folder)
        self.env["PATH"] = f"{venv.bin}:{self.env['PATH']}"

    def add_program(self, name: str, line: str) -> Path:
        """Puts a shell script into PATH."""
        program = self.home / "bin" / name
        program.write_text(f"#!/bin/sh\n{line}\n")
        program.chmod(0o755)
        return program

    def prepare_other_launcher(self) -> None:
        """Sets the variables with which peers meet on loopback under torchrun or mpirun."""
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        self.env.update(MASTER_ADDR="127.0.0.1", MASTER_PORT=str(port))
        self.env.update(RINGRUN_SECRET=os.urandom(16).hex(), RINGRUN_JOIN_WAIT="2m")

    def run(self, *command: str | Path, status: int = 0) -> str:
        return run(*command, cwd=self.home, env=self.env, status=status)

    def train(self, *command: str | Path, peers: int = 2) -> str:
        """Runs a command with train.py as its last word, and checks that all peers have learned together."""
        output = self.run(*command, "train.py")
        assert output.count(f"slope 3.00 with {peers} peers") == peers, output
        return output
