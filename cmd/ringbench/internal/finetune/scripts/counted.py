"""A model that counts the samples it was trained on, and whose workers are killed on schedule.

Neither the counts nor the kills depend on the library that distributes the training.
"""

from __future__ import annotations

import os
import signal
import time
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

import nets
from job import Job, record


class Counted(nn.Module):
    """A model with one more parameter, `uses`, which has an element for each sample of the data set.

    A sample gives its element a negative gradient that is too small to affect clipping. Adam without momentum follows only
    the sign, so an update adds 1 for each sample whose gradient has reached it. The counts are averaged, saved, rolled back
    and sent to replacements like any other weights.
    """

    def __init__(self, job: Job) -> None:
        super().__init__()
        self.job = job
        self.net, self.inputs, self.labels = nets.build(job)
        self.uses = nn.Parameter(torch.zeros(job.samples))

    def forward(self, samples: Tensor) -> Tensor:
        loss = nets.loss(self.job, self.net, self.inputs[samples], self.labels[samples])
        return loss - 1e-4 * self.uses[samples].mean()

    def parameter_groups(self) -> list[dict[str, Any]]:
        counting = {"params": [self.uses], "lr": 1.0, "betas": (0.0, 0.0), "eps": 1e-20, "weight_decay": 0.0}
        return [{"params": nets.trained(self.net)}, counting]


class Training:
    """The state of one worker."""

    def __init__(self, job: Job) -> None:
        self.job = job
        self.model = Counted(job)
        self.optimizer = nets.optimizer(job, self.model.parameter_groups())
        factors = [lambda step: max(0.1, 1 - step / job.updates), lambda _: 1.0]
        self.scheduler = torch.optim.lr_scheduler.LambdaLR(self.optimizer, factors)

        self.trained = 0  # samples in the model, as of this worker's last update
        self._began = 0.0
        self._parts = {"model": self.model, "optimizer": self.optimizer, "scheduler": self.scheduler}

    @property
    def steps(self) -> int:
        return self.scheduler.last_epoch

    def state_dict(self) -> dict[str, Any]:
        return {name: part.state_dict() for name, part in self._parts.items()}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        for name, part in self._parts.items():
            part.load_state_dict(state[name])

    def forward(self, module: nn.Module, samples: Tensor) -> Tensor:
        """Returns the loss, unless this worker is due to be killed. module is the model or its wrapper."""
        self._began = time.time()
        loss = module(samples)

        workers = _training_workers()
        if len(workers) == self.job.workers and min(workers) == os.getpid():
            self._die_if_due()
        if 0 < len(workers) < self.job.workers and self.job.model == "tiny":
            time.sleep(1)  # or the job would be over before a replacement has imported torch
        return loss

    def clip_and_step(self) -> None:
        nn.utils.clip_grad_norm_(self.model.parameters(), nets.MAX_GRAD_NORM)
        self.optimizer.step()

    def finish_update(self) -> None:
        """Advances the schedule, and records what the model now contains."""
        self.scheduler.step()

        uses = self.model.uses.detach().round()
        self.trained = int(uses.sum())
        record("update", step=self.steps, began=self._began, trained=self.trained, distinct=int(uses.count_nonzero()))
        Path(f"{os.getpid()}.training").touch()

    def _die_if_due(self) -> None:
        # Kills follow the samples, since a step of torchft has fewer of them while a worker is missing.
        number = 1 + len(list(Path().glob("*.kill")))
        if self.trained >= number * self.job.kill_every * self.job.batch:
            Path(f"{number}.kill").touch()
            record("kill")
            os.kill(os.getpid(), signal.SIGKILL)


def _training_workers() -> list[int]:
    """Returns the process IDs of the living workers that have made an update. In the run's namespace they grow with time."""
    return [int(path.stem) for path in Path().glob("*.training") if Path("/proc", path.stem).exists()]
