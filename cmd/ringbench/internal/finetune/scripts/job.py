"""The job that ringbench passes to a script as its only argument, and the records that it gets back."""

from __future__ import annotations

import dataclasses
import json
import os
import sys
import time

HOST = int(os.environ["RINGBENCH_HOST"])  # its index, from 0
ADDRESS = os.environ["RINGBENCH_ADDRESS"]  # of this host on the link, if there is one


@dataclasses.dataclass(frozen=True)
class Job:
    """See Job in job.go for the meaning of the fields."""

    net: str
    model: str
    plain: bool
    rows: int
    accumulate: int
    workers: int
    updates: int
    kill_every: int
    save_every: int
    codec: str
    bucket_mb: int
    zero: bool
    backend: str
    under_torchrun: bool

    @property
    def batch(self) -> int:
        """The number of samples in one update of all workers."""
        return self.rows * self.accumulate * self.workers

    @property
    def samples(self) -> int:
        """The size of the data set. A job is one epoch."""
        return self.batch * self.updates


def read_job() -> Job:
    job = Job(**json.loads(sys.argv[1]))
    return dataclasses.replace(job, workers=1) if job.backend == "none" else job


def record(event: str, **fields: object) -> None:
    """Appends a line to the file that all workers share. It is a single write, so lines do not mix."""
    line = json.dumps(
        {"event": event, "host": HOST, "worker": os.getpid(), "time": time.time(), "sent": _bytes_sent(), **fields}
    )
    with open("records.jsonl", "a") as file:
        file.write(line + "\n")


def _bytes_sent() -> int:
    """Returns the kernel's count of the bytes that this host has sent over its link."""
    if not ADDRESS:
        return 0

    with open("/proc/net/dev") as file:
        counters = file.read().partition("eth0:")[2].split()
    return int(counters[8])
