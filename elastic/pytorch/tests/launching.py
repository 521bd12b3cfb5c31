"""Runs the scripts that know nothing of ringrun, under it and under its rivals, and compares the files that they write."""

import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import textwrap
import threading
from pathlib import Path

import preloaded
import torch
from harness import HANG_TIME, TESTS, launcher

UNCHANGED = TESTS / "unchanged"

_home = tempfile.TemporaryDirectory()


class Launch:
    """A command in a folder. It is ended if it hangs."""

    def __init__(self, folder, *command, **variables):
        self.folder = Path(folder)
        self.folder.mkdir(exist_ok=True)
        self.output = ""

        env = {name: value for name, value in os.environ.items() if not name.startswith("XDG_")}
        env.update(HOME=_home.name, OMP_NUM_THREADS="1", HF_HUB_OFFLINE="1", GLOO_SOCKET_IFNAME="lo", PYTHONHASHSEED="0")
        env["PATH"] = os.path.dirname(preloaded.python()) + os.pathsep + env["PATH"]
        self.process = subprocess.Popen(
            list(map(str, command)),
            cwd=folder,
            env={**env, **variables},
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )

        self._changed = threading.Condition()
        self._has_ended = False
        threading.Thread(target=self._read, daemon=True).start()
        threading.Thread(target=self._end_if_it_hangs, daemon=True).start()

    def _end_if_it_hangs(self):
        """A run that still prints may only be slow, as on a busy machine, and gets four times as long."""
        with self._changed:
            for _ in range(4):
                printed = len(self.output)
                if self._changed.wait_for(lambda: self._has_ended, HANG_TIME):
                    return
                if len(self.output) == printed:
                    break
            self.output += "it hangs\n"
        self.process.kill()

    def _read(self):
        while not self._has_ended:
            line = self.process.stdout.readline()
            with self._changed:
                self.output += line
                self._has_ended = not line
                self._changed.notify_all()

    def until(self, pattern):
        """Waits for a pattern in the output, and returns its match."""
        with self._changed:
            self._changed.wait_for(lambda: self._has_ended or re.search(pattern, self.output))
        found = re.search(pattern, self.output)
        assert found, f"no {pattern!r} in:\n{self.output}"
        return found

    def pid_of(self, rank):
        return int(self.until(rf"rank {rank} is process (\d+)")[1])

    def wait(self):
        """Returns the exit status."""
        with self._changed:
            self._changed.wait_for(lambda: self._has_ended)
        return self.process.wait()

    def ends(self, status=0):
        assert self.wait() == status, self.output
        return self

    def files(self):
        """Returns the contents of all files, without the times that Trainer measures."""
        found = {str(path.relative_to(self.folder)): path.read_bytes() for path in self.folder.rglob("*") if path.is_file()}
        for name in found:
            if name.endswith("trainer_state.json"):
                found[name] = json.loads(found[name], object_hook=_without_times)
        return found

    def model(self, rank=0):
        return torch.load(self.folder / f"model-{rank}.pt")


def _without_times(entries):
    return {key: value for key, value in entries.items() if not key.endswith(("runtime", "per_second"))}


def differences(got, want):
    """Returns the names of the files that differ."""
    assert want
    return sorted(name for name in got.keys() | want.keys() if got.get(name) != want.get(name))


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def ringrun(folder, options, *command, **variables):
    return Launch(folder, launcher(), *options.split(), *command, **variables)


def torchrun(folder, ranks, *command):
    # The torchrun of torch 1.13 fails in Python 3.11 unless it is given the options for its output.
    options = f"--nproc_per_node {ranks} --master_addr 127.0.0.1 --master_port {free_port()} -r 1 -t 1"
    return Launch(folder, sys.executable, "-m", "torch.distributed.run", *options.split(), *command)


def write_script(folder, body, start='dist.init_process_group("gloo")\nrank = dist.get_rank()'):
    """Writes a script whose body begins in line 4."""
    path = Path(folder) / "train.py"
    path.write_text(f"import os, sys, time, torch, torch.distributed as dist\n{start}\n{textwrap.dedent(body).strip()}\n")
    return path
