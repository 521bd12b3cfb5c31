"""Synchronous training with Hivemind, between two hosts.

hivemind.Optimizer decides by itself how many batches make an update, and has no place for clipping. So this uses the part
of it that averages gradients, and makes the same updates as the other libraries.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from pathlib import Path

import torch

from job import ADDRESS, HOST, Job

# Hivemind 1.1.12 applies this decorator to two functions that are not used here, and torch 2.16 lacks it.
if not hasattr(torch.jit, "script"):
    torch.jit.script = lambda function: function

import hivemind
from hivemind.averaging.control import StepControl
from hivemind.compression import Float16Compression, NoCompression
from hivemind.optim.grad_averager import GradientAverager


class Swarm:
    """This worker's membership in a private swarm."""

    def __init__(self, job: Job, parameters: list[torch.Tensor]) -> None:
        self._job = job
        self._dht = hivemind.DHT(
            initial_peers=[_await_post("address")] if HOST > 0 else None,
            host_maddrs=[f"/ip4/{ADDRESS}/tcp/0"],
            auto_nat=False,
            nat_port_map=False,
            use_relay=False,
            start=True,
        )
        if HOST == 0:
            _post("address", str(self._dht.get_visible_maddrs()[0]))

        self._averager = GradientAverager(
            parameters,
            dht=self._dht,
            prefix="gradients",
            reuse_grad_buffers=True,
            compression={"raw": NoCompression, "half": Float16Compression}[job.codec](),
            target_group_size=job.workers,
            min_matchmaking_time=2.0,  # the default of 5 s is longer than a pass
            request_timeout=1.0,
            allow_state_sharing=False,
            start=True,
        )
        self._meet("ready")

    def schedule(self) -> StepControl:
        """Begins the matchmaking for an update, so that it overlaps the passes."""
        return self._averager.schedule_step()

    @contextlib.contextmanager
    def averaged_gradients(self, control: StepControl) -> Iterator[None]:
        """Gives the parameters the mean of all workers' gradients, and zeros afterwards."""
        self._averager.accumulate_grads_(self._job.rows * self._job.accumulate)
        self._averager.step(control=control)
        with self._averager.use_averaged_gradients():
            yield

    def leave(self) -> None:
        self._meet("done")  # the other worker may still be receiving
        self._averager.shutdown()
        self._dht.shutdown()

    def _meet(self, name: str) -> None:
        _post(f"{name}{HOST}", "")
        for host in range(self._job.workers):
            _await_post(f"{name}{host}")


def _post(name: str, text: str) -> None:
    """Leaves a text in the folder that the hosts share."""
    draft = Path(f"{name}.draft")
    draft.write_text(text)
    draft.rename(f"{name}.post")


def _await_post(name: str) -> str:
    path = Path(f"{name}.post")
    while not path.exists():
        time.sleep(0.05)
    return path.read_text()
