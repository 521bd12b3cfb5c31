"""A python3 that has imported torch already.

Importing torch takes longer than all else that most tests do. So a server imports it once, and forks for each script:

    launcher ──starts──▶ client.py ──arguments, variables, open files──▶ server.py ──forks──▶ the script
                                   ◀────────────exit status────────────

The script is a process of its own, with a real peer, and can be killed. But it is not the launcher's child, all
scripts have the same hash seed, and ringrun's patches come after the import of torch. A test that depends on how Python
starts is marked cold, and gets the real interpreter. So do all tests if TEST_COLD is set.
"""

import atexit
import functools
import os
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

PACKAGE = Path(__file__).parents[2] / "ringrun"

is_wanted = True  # false during a test that is marked cold


def python(*modules):
    """Returns the path of the Python with which a test runs its scripts. It has imported these modules too."""
    if not is_wanted or os.environ.get("TEST_COLD") or sys.platform != "linux":
        return sys.executable
    return _start_server(modules)


@functools.cache
def _start_server(modules):
    """Starts the server, and returns the path of a program that runs its client."""
    folder = Path(tempfile.mkdtemp(prefix="preloaded"))
    atexit.register(shutil.rmtree, folder)

    # In a folder of this name, ringrun does not take the server's frames for the script's.
    installed = shutil.copytree(Path(__file__).parent, folder / "site-packages")
    address = str(folder / "socket")
    with socket.create_server(address, family=socket.AF_UNIX) as listener:
        server = subprocess.Popen(
            [sys.executable, "-u", installed / "server.py", str(listener.fileno()), PACKAGE, *modules],
            env={**os.environ, "OMP_NUM_THREADS": "1", "PYTHONPATH": "", "PYTHONHASHSEED": "0", "HF_HUB_OFFLINE": "1"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            pass_fds=[listener.fileno()],
            text=True,
        )
    atexit.register(server.communicate)  # closes its input, which ends it

    output = ""
    while not output.endswith("ready\n"):
        line = server.stdout.readline()
        assert line, f"the server that imports torch has ended:\n{output}"
        output += line

    program = folder / "python3"
    client = shlex.join([sys.executable, "-I", "-S", str(installed / "client.py"), address])
    program.write_text(f'#!/bin/sh\nexec {client} "$@"\n')
    program.chmod(0o755)
    return str(program)
