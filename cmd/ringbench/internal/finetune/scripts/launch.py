"""launch.py SCRIPT JOB starts the workers that have no launcher of their own: independent ones, and those of torchft.

The processes that remain when it exits end with the run's namespace.
"""

from __future__ import annotations

import json
import os
import signal
import sys

# The run has a network of its own, so the port is free.
LIGHTHOUSE = "127.0.0.1:29510"


def start(slot: int) -> int:
    environment = dict(os.environ, REPLICA_GROUP_ID=str(slot), TORCHFT_LIGHTHOUSE=f"http://{LIGHTHOUSE}")
    return os.posix_spawn(sys.executable, [sys.executable, *sys.argv[1:]], environment)


def wait() -> tuple[int, int]:
    """Returns the process ID and the exit code of the next worker that ends."""
    pid, status = os.wait()
    return pid, os.waitstatus_to_exitcode(status)


def supervise_torchft(slots: dict[int, int]) -> int:
    """Replaces killed workers at once, until one ends by itself, and returns its exit code."""
    from torchft.coordination import LighthouseServer

    # The heartbeat timeout is ringrun's, instead of the default of 5 s. The other values are from torchft's README.
    lighthouse = LighthouseServer(
        bind=LIGHTHOUSE, min_replicas=1, quorum_tick_ms=100, join_timeout_ms=10_000, heartbeat_timeout_ms=1000
    )
    while True:
        pid, code = wait()
        if code != -signal.SIGKILL:
            lighthouse.shutdown()
            return code

        slot = slots.pop(pid)
        slots[start(slot)] = slot


def main() -> None:
    job = json.loads(sys.argv[2])
    slots = {start(slot): slot for slot in range(job["workers"])}
    if job["backend"] == "torchft":
        sys.exit(supervise_torchft(slots))

    for _ in slots:
        _, code = wait()
        if code != 0:
            sys.exit(f"a worker has ended with code {code}")


main()
