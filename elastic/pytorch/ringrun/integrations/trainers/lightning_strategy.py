"""The strategy through which Lightning trains in a run. It serves both of its names, lightning and pytorch_lightning."""

from __future__ import annotations

import functools
import importlib
import sys
from typing import Any, Callable

from ...core import devices
from ...core.errors import SHARDING, refusal
from . import launch
from .lightning_fit import Fit

NAME = "ringrun"

# With one device these mean one process.
REPLACEABLE = (NAME, "auto", "single_device", "ddp", "ddp_find_unused_parameters_true", "ddp_find_unused_parameters_false")


def drive_all(package: Any) -> None:
    """Gives every Trainer this strategy. package is lightning.pytorch or pytorch_lightning."""
    plain = package.Trainer.__init__

    @functools.wraps(plain)
    def init(trainer: Any, **options: Any) -> None:
        strategy = options.get("strategy", "auto")
        name = strategy if isinstance(strategy, str) else type(strategy).__name__
        if name not in (*REPLACEABLE, "RingrunStrategy", "DDPStrategy"):
            raise refusal(
                f"-elastic does not support strategy={name}, nor any other with DeepSpeed, FSDP or further processes: "
                f"remove strategy=, or leave -elastic out. {SHARDING}"
            )

        # Within a Slurm job, Lightning would take its rank from there.
        environments = importlib.import_module(package.__name__ + ".plugins.environments")
        plugins = options.get("plugins") or []
        plugins = plugins if isinstance(plugins, (list, tuple)) else [plugins]
        options["plugins"] = [each for each in plugins if not isinstance(each, environments.ClusterEnvironment)]
        options["plugins"].append(environments.LightningEnvironment())
        plain(trainer, **{**options, "strategy": strategy_class(package)()})

    package.Trainer.__init__ = init


@functools.cache
def strategy_class(package: Any) -> Any:
    """Returns the class of the strategy."""
    base: Any = package.strategies.SingleDeviceStrategy

    class RingrunStrategy(base):
        """Trains with the other peers of a run. Without a launcher, and outside of fit, it acts as one process."""

        strategy_name = NAME

        def __init__(self) -> None:
            super().__init__()
            self.parallel_devices: list[Any] = []  # Lightning sets these two
            self.num_nodes = 1
            self._fit: Fit | None = None

        @property
        def root_device(self) -> Any:
            return devices.instead_of_first(self.parallel_devices[0]) if self.parallel_devices else super().root_device

        @property
        def is_global_zero(self) -> bool:
            return self._fit is None or self._fit.logs.is_rank_zero()

        def set_world_ranks(self) -> None:
            processes = len(self.parallel_devices) * self.num_nodes
            if processes > 1:
                raise refusal(
                    f"the Trainer asks for {processes} processes, but ringrun starts the workers: set devices=1 and "
                    f"num_nodes=1, and pass -elastic -accumulate {processes} to keep the size of an update"
                )

        def setup_environment(self) -> None:
            super().setup_environment()
            trainer = self.lightning_module.trainer
            if trainer.state.fn == "fit" and launch.can_join():
                self._fit = Fit(package, trainer, self._forget_fit)

        def _forget_fit(self) -> None:
            self._fit = None

        def on_exception(self, exception: BaseException) -> None:
            if self._fit is not None:
                self._fit.abort(exception)

        def broadcast(self, obj: Any, src: int = 0) -> Any:
            return obj if self._fit is None else self._fit.broadcast(obj, sys._getframe(1))

        def reduce_boolean_decision(self, decision: bool, all: bool = True) -> bool:
            return bool(decision if self._fit is None else self._fit.broadcast(bool(decision), sys._getframe(1)))

        def save_checkpoint(self, checkpoint: dict[str, Any], filepath: Any, storage_options: Any = None) -> None:
            self._write(filepath, lambda: self.checkpoint_io.save_checkpoint(checkpoint, filepath, storage_options))

        def remove_checkpoint(self, filepath: Any) -> None:
            self._write(filepath, lambda: self.checkpoint_io.remove_checkpoint(filepath))

        def _write(self, path: Any, write: Callable[[], object]) -> None:
            if self._fit is None:
                write()
            else:
                self._fit.write(str(path), write)

    return RingrunStrategy
