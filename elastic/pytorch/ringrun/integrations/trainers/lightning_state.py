"""The state of a Lightning Trainer within an epoch. Its own checkpoints lack the running means."""

from __future__ import annotations

import contextlib
import math
import os
import secrets
import shutil
import time
from typing import Any

import torch

from ...core.errors import refusal
from ...core.state import metrics
from . import launch
from .files import PREFIX, within
from .lightning_broadcasts import EarlyBroadcasts, saves_config
from .lightning_logs import Logs

# The private names in use, by their owner.
CONNECTOR = ("_progress_bar_metrics", "_logged_metrics", "_callback_metrics", "_current_fx", "_first_loop_iter")
OPTIONS = (
    "fx",
    "name",
    "prog_bar",
    "logger",
    "on_step",
    "on_epoch",
    "enable_graph",
    "add_dataloader_idx",
    "metric_attribute",
)
TOTALS = ("value", "cumulated_batch_size", "has_reset", "_forward_cache")
SAVER_PATHS = ("best_model_path", "kth_best_model_path", "last_model_path", "_last_checkpoint_saved")
SAVER_VALUES = ("best_model_score", "current_score", "kth_value", "_last_global_step_saved", "_defer_save_until_validation")


class State:
    """The counters, logs and callbacks of one Trainer. It must be made before the callbacks are set up.

    Attributes:
        savers: The ModelCheckpoints.
        broadcasts: What the script has broadcast before the peers met.
    """

    def __init__(self, package: Any, trainer: Any, logs: Logs) -> None:
        self.savers = [each for each in trainer.callbacks if isinstance(each, package.callbacks.ModelCheckpoint)]
        self._beside_logs = [each for each in self.savers if _is_beside_logs(each, trainer)]
        self._trainer = trainer
        self._logs = logs
        self._resumed_from = math.inf  # the time at which the earliest of the loaded states was saved
        self.broadcasts = EarlyBroadcasts(trainer)

    def dump(self) -> dict[str, Any]:
        """Returns the state."""
        trainer = self._trainer
        epoch_loop = trainer.fit_loop.epoch_loop
        return {
            "loops": trainer.fit_loop.state_dict(),
            "validated": dict(epoch_loop.val_loop._seen_batches_per_dataloader),
            "should_stop": trainer.should_stop,
            "accumulation": trainer.accumulate_grad_batches,
            "results": list(map(_dump_result, epoch_loop._results.values())),
            "connector": _some(trainer._logger_connector, CONNECTOR),
            "broadcasts": self.broadcasts.dump(),
            "time": min(time.time(), self._resumed_from),
            "callbacks": {name: each.state_dict() for name, each in self.stateful().items()},
            "savers": list(map(_dump_saver, self.savers)),
            "versions": self._logs.versions(),
            "history": self._logs.history,
        }

    def load(self, saved: dict[str, Any]) -> None:
        """Is the reverse of dump."""
        trainer = self._trainer
        epoch_loop = trainer.fit_loop.epoch_loop
        if (len(saved["history"]), len(saved["savers"])) != (len(self._logs.history), len(self.savers)):
            raise refusal(
                "the run has other loggers or ModelCheckpoints than this script: keep them, or use -checkpoint-anew"
            )

        # Lightning would correct the counters for the places at which it saves its own checkpoints.
        trainer.fit_loop.load_state_dict(saved["loops"])
        for loop in (trainer.fit_loop, epoch_loop, epoch_loop.val_loop):
            loop.on_iteration_done()
        epoch_loop.val_loop._seen_batches_per_dataloader.update(saved["validated"])
        trainer.should_stop = saved["should_stop"]
        trainer.accumulate_grad_batches = saved["accumulation"]

        # Only earlier releases have the metrics here; see carried.py.
        metrics.load(metrics.metrics_of(trainer.lightning_module), saved.get("metrics", {}))
        self.broadcasts.load(saved.get("broadcasts", {}))
        self._load_results(epoch_loop._results, saved["results"])
        vars(trainer._logger_connector).update(saved["connector"])
        for name, each in self.stateful().items():
            if saved["callbacks"].get(name):
                each.load_state_dict(saved["callbacks"][name])

        self.adopt_versions(saved["versions"])
        self._logs.load(saved["history"])
        self._resumed_from = saved.get("time", math.inf)
        for saver, state in zip(self.savers, saved["savers"]):
            _load_saver(saver, state)

    def adopt_versions(self, versions: list[Any]) -> None:
        """Moves the loggers to the folders of the run, and the checkpoints with them."""
        if versions == self._logs.versions():
            return
        self._logs.adopt_versions(versions)
        for saver in self._beside_logs:
            saver.dirpath = None
            saver.setup(self._trainer, self._trainer.lightning_module, "fit")

    def checkpoints(self) -> list[str]:
        """Returns the best and the last checkpoints."""
        paths = []
        for saver in self.savers:
            paths += [saver.best_model_path, *saver.best_k_models, saver.last_model_path]
        return list(dict.fromkeys(filter(None, paths)))

    def configurations(self) -> list[str]:
        """Returns the files in which LightningCLI has saved its settings, which it does only on the founder."""
        paths = []
        for callback in self._trainer.callbacks:
            if saves_config(callback) and callback.already_saved and callback.save_to_log_dir:
                paths.append(os.path.join(self._trainer.log_dir, callback.config_filename))
        return paths

    def is_repeated(self, path: str) -> bool:
        """Returns whether a file is the checkpoint of this very step, from before the run went back to an earlier state.

        The weights must show that, since another training may have used the folder meanwhile.
        """
        if path in self.checkpoints() or not os.path.isfile(path) or os.path.getmtime(path) < self._resumed_from:
            return False

        with contextlib.suppress(Exception):  # a file that cannot be read is left alone
            saved = torch.load(path, map_location="cpu", weights_only=True, mmap=True)
            own = self._trainer.lightning_module.state_dict()
            torch.testing.assert_close(saved["state_dict"], own, rtol=1e-3, atol=1e-5, check_device=False)
            return bool(saved["global_step"] == self._trainer.global_step)
        return False

    def stateful(self) -> dict[str, Any]:
        """Returns the callbacks and the data module, whose states are saved as Lightning saves them."""
        found = {each.state_key: each for each in self._trainer.callbacks if each not in self.savers}
        if self._trainer.datamodule is not None:
            found["datamodule"] = self._trainer.datamodule
        return found

    def _load_results(self, results: Any, saved: list[dict[str, Any]]) -> None:
        results.clear()
        for result in saved:
            options, totals = result["options"], result["totals"]
            if "value" in totals:
                value = totals["value"]
            else:
                value = self._trainer.lightning_module.get_submodule(options["metric_attribute"])
            results.log(value=value, batch_size=1, sync_dist_fn=self._trainer.strategy.reduce, **options)
            vars(list(results.values())[-1]).update(totals)


def _some(owner: Any, names: tuple[str, ...]) -> dict[str, Any]:
    return {name: getattr(owner, name) for name in names if hasattr(owner, name)}


def _dump_result(result: Any) -> dict[str, Any]:
    options = _some(result.meta, OPTIONS)
    options.update(reduce_fx=result.meta.reduce_fx.__name__, rank_zero_only=result.meta.sync.rank_zero_only)
    totals = _some(result, TOTALS)
    if not result.is_tensor:
        del totals["value"]
    return {"options": options, "totals": totals}


def _dump_saver(saver: Any) -> dict[str, Any]:
    """Returns the state of a ModelCheckpoint, with paths from its folder, which lies elsewhere on another host."""

    def relative(path: str) -> str:
        name = os.path.relpath(path, saver.dirpath) if path else ""
        return os.path.basename(name) if name.startswith(os.pardir) else name

    return {
        "folder": str(saver.dirpath),
        "values": _some(saver, SAVER_VALUES),
        "paths": {name: relative(getattr(saver, name)) for name in SAVER_PATHS},
        "best": {relative(path): score for path, score in saver.best_k_models.items()},
    }


def _load_saver(saver: Any, saved: dict[str, Any]) -> None:
    vars(saver).update((name, value) for name, value in saved["values"].items() if name in SAVER_VALUES)
    vars(saver).update((name, saved["paths"][name] and within(saver.dirpath, saved["paths"][name])) for name in SAVER_PATHS)
    saver.best_k_models = {within(saver.dirpath, name): score for name, score in saved["best"].items()}

    # A script that names its folder by the time resumes in a new one. A newcomer gets the files from the other peers.
    if "folder" in saved and not launch.is_newcomer():
        for name in {*saved["paths"].values(), *saved["best"]}:
            if name.endswith(saver.FILE_EXTENSION):
                _copy_if_missing(within(saved["folder"], name), within(saver.dirpath, name))


def _copy_if_missing(source: str, target: str) -> None:
    if os.path.exists(target) or not os.path.isfile(source):
        return
    folder = os.path.dirname(target)
    os.makedirs(folder, exist_ok=True)
    draft = os.path.join(folder, PREFIX + secrets.token_hex(8))  # other workers may be copying too
    os.replace(shutil.copy2(source, draft), target)


def _is_beside_logs(saver: Any, trainer: Any) -> bool:
    """Returns whether a ModelCheckpoint has its default folder, which a validation before fit has filled in."""
    if saver.dirpath is None:
        return True
    parent, name = os.path.split(saver.dirpath)
    return name == "checkpoints" and getattr(trainer.logger, "_experiment", None) is not None and parent == trainer.log_dir
