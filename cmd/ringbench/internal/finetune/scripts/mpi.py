"""mpi.py SCRIPT JOB starts this host's rank of MPICH.

The hosts have no sshd. So mpiexec, on the first one, only prints the command that each host has to run, and these reach
the hosts as files in the folder that all share.
"""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
import time
from pathlib import Path

from job import ADDRESS, HOST

PREFIX = "HYDRA_LAUNCH: "


def start_mpiexec(hosts: int) -> subprocess.Popen[str]:
    mpiexec = Path(sys.executable).with_name("mpiexec")
    names = ",".join(f"host{index}" for index in range(hosts))
    options = ["-launcher", "manual", "-localhost", ADDRESS, "-hosts", names, "-n", str(hosts), "-genvnone"]
    process = subprocess.Popen([mpiexec, *options, sys.executable, *sys.argv[1:]], stdout=subprocess.PIPE, text=True)

    assert process.stdout
    for index in range(hosts):
        line = process.stdout.readline()
        if not line.startswith(PREFIX):
            sys.exit(f"{mpiexec} is not that of MPICH: it has printed {line!r}")
        Path("command").write_text(line[len(PREFIX) :])
        os.rename("command", f"command{index}")  # so that no host reads half of it
    return process


def main() -> None:
    # Otherwise UCX would find out that all hosts have one kernel, and bypass the link.
    os.environ.update(UCX_TLS="tcp,self", UCX_NET_DEVICES="eth0")
    # By default MPICH polls without a pause, on cores that the other hosts need, and its all-reduce is slower on such links.
    os.environ.update(MPIR_CVAR_ENABLE_HEAVY_YIELD="1", MPIR_CVAR_ALLREDUCE_INTRA_ALGORITHM="ring")
    mpiexec = start_mpiexec(json.loads(sys.argv[2])["workers"]) if HOST == 0 else None

    command = Path(f"command{HOST}")
    while not command.exists():
        time.sleep(0.05)
    proxy = subprocess.Popen(shlex.split(command.read_text()))

    if mpiexec:
        output, _ = mpiexec.communicate()
        print(output, end="")
        sys.exit(mpiexec.returncode)
    sys.exit(proxy.wait())


main()
