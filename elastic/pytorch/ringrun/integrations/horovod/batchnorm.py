"""hvd.SyncBatchNorm, on any device."""

from __future__ import annotations

import torch

from ...core.batchnorm import normalise
from ...core.model import BatchNorm
from .basics import size
from .blocking import allreduce
from .reductions import Sum


class _AllRanks:
    """The Peers of normalise, among which each row and each gradient counts once."""

    def row_weight(self) -> float:
        return 1.0

    def gradient_weight(self) -> float:
        return 1.0

    def add(self, tensor: torch.Tensor) -> torch.Tensor:
        return allreduce(tensor, name="SyncBatchNorm", op=Sum)


class SyncBatchNorm(BatchNorm):
    """Batch norm that trains with the statistics of all ranks' samples."""

    __module__ = "horovod.torch.sync_batch_norm"  # for models that are saved whole

    def _check_input_dim(self, x: torch.Tensor) -> None:
        if x.dim() < 2:
            raise ValueError(
                f"SyncBatchNorm needs a batch dimension and a channel dimension, but got the shape {tuple(x.shape)}"
            )

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        self._check_input_dim(x)
        if (self.track_running_stats and not self.training) or size() == 1:
            return super().forward(x)
        return normalise(self, x, _AllRanks())
