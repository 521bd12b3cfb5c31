"""Lightning's loggers and progress bar, which run on one peer. All peers keep the logs, so that any can take over."""

from __future__ import annotations

import contextlib
import csv
import functools
import glob
import importlib
import math
import os
import warnings
from typing import Any, Callable

from ...core.state.attributes import is_script_class
from .wrapping import Wrappers

Points = dict[tuple[str, int], list[float]]  # of TensorBoard, by tag and step


class Logs:
    """Those of one Trainer.

    Attributes:
        reports: Whether this peer runs them.
        history: For each logger, the metrics and the step of each call.
    """

    def __init__(self, package: Any, trainer: Any, wrappers: Wrappers, reports: bool) -> None:
        self.reports = reports
        self.history: list[list[Any]] = [
            _rows_of(logger) if isinstance(logger, package.loggers.CSVLogger) else [] for logger in trainer.loggers
        ]
        self._package = package
        self._trainer = trainer
        self._loggers = list(trainer.loggers)
        self._log_metrics = [logger.log_metrics for logger in self._loggers]
        self._delivered = list(map(len, self.history))
        self._written: list[Points] = [{} for _ in self._loggers]  # by earlier reporters, to the same folders
        self._has_begun = reports

        for i, logger in enumerate(self._loggers):
            wrappers.wrap(logger, "log_metrics", functools.partial(self._log, i))
            for name in ("log_hyperparams", "save"):
                wrappers.wrap(logger, name, self._if_reporter)

        bar = trainer.progress_bar_callback
        self._bar = bar if getattr(bar, "is_enabled", False) else None
        self._set_rank(reports)

    def set_reporter(self, reports: bool) -> None:
        """Turns them on or off."""
        self._set_rank(reports)
        if not reports:
            return

        self._catch_up()
        if self._bar is not None:
            self._bar.on_train_start(self._trainer, self._trainer.lightning_module)
            self._bar.on_train_epoch_start(self._trainer, self._trainer.lightning_module)

    def is_rank_zero(self) -> bool:
        """Answers is_global_zero."""
        rank = self._package.utilities.rank_zero_only.rank
        return rank == 0 if isinstance(rank, _HiddenRank) else self.reports

    def hide_rank(self, wrappers: Wrappers, withhold: Callable[[str], None]) -> None:
        """Keeps a step that sees only some rows from running the code for rank zero. withhold learns of each attempt."""
        rank = _HiddenRank(1)
        rank.withhold = withhold
        wrappers.replace(self._package.utilities.rank_zero_only, "rank", rank)

    def close(self) -> None:
        """Completes the logs in this worker's folder. Only the reporter keeps the loggers that send them to a service."""
        if not self.reports:
            self._trainer.loggers = [each for each in self._loggers if not self._is_service(each)]
        self.reports = True
        self._package.utilities.rank_zero_only.rank = 0
        self._catch_up()

    def load(self, history: list[list[Any]]) -> None:
        """Takes over the logs of the run, after adopt_versions."""
        self.history = history
        if self.reports:
            for i in range(len(self._loggers)):
                self._read_written(i)

    def versions(self) -> list[Any]:
        """Returns the versions of the loggers that number their folders."""
        return [logger.version if self._has_files(logger) else None for logger in self._loggers]

    def adopt_versions(self, versions: list[Any]) -> None:
        """Makes these loggers write to the folders of the run, where each process would choose a new one."""
        for i, (logger, version) in enumerate(zip(self._loggers, versions)):
            if self._has_files(logger) and version is not None and logger.version != version:
                logger.finalize("success")
                logger._version = version
                self._reopen(i)

    def _set_rank(self, reports: bool) -> None:
        self.reports = reports
        self._package.utilities.rank_zero_only.rank = 0 if reports else 1
        if self._bar is not None and reports:
            self._bar.enable()
        elif self._bar is not None:
            self._bar.disable()

    def _if_reporter(self, plain: Callable[..., None], *arguments: Any, **options: Any) -> None:
        if self.reports:
            plain(*arguments, **options)

    def _log(self, i: int, _: Any, metrics: dict[str, Any], step: int | None = None) -> None:
        self.history[i].append((dict(metrics), step))
        if self.reports:
            self._deliver(i)

    def _deliver(self, i: int) -> None:
        for metrics, step in self.history[i][self._delivered[i] :]:
            if self._written[i]:
                metrics = {name: value for name, value in metrics.items() if not self._is_written(i, name, step, value)}
            self._log_metrics[i](dict(metrics), step)
        self._delivered[i] = len(self.history[i])

    def _is_written(self, i: int, name: str, step: int | None, value: Any) -> bool:
        logger = self._loggers[i]
        prefix = getattr(logger, "_prefix", "")  # without this private name, a point is only written twice
        tag = f"{prefix}{logger.LOGGER_JOIN_CHAR}{name}" if prefix else name
        written = self._written[i].get((tag, step or 0), [])

        # A step that is repeated after a resume may be rounded differently.
        for each in written:
            if not isinstance(value, dict) and math.isclose(each, float(value), rel_tol=1e-5):
                written.remove(each)
                return True
        return False

    def _catch_up(self) -> None:
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "Experiment logs directory")
            for i, logger in enumerate(self._loggers):
                if isinstance(logger, self._package.loggers.CSVLogger):  # another peer may have written the file since
                    self._reopen(i)
                elif self._delivered[i] < len(self.history[i]):
                    self._read_written(i)
                if logger in self._trainer.loggers:
                    self._deliver(i)
                    logger.save()

            if not self._has_begun and getattr(self._trainer, "enable_autolog_hparams", True):
                self._package.loggers.utilities._log_hyperparams(self._trainer)
        self._has_begun = True

    def _read_written(self, i: int) -> None:
        if isinstance(self._loggers[i], self._package.loggers.TensorBoardLogger):
            self._written[i] = _points_in(self._loggers[i].log_dir)

    def _reopen(self, i: int) -> None:
        self._loggers[i]._experiment = None
        self._delivered[i] = 0

    def _has_files(self, logger: Any) -> bool:
        return isinstance(logger, (self._package.loggers.CSVLogger, self._package.loggers.TensorBoardLogger))

    def _is_service(self, logger: Any) -> bool:
        return not self._has_files(logger) and not is_script_class(type(logger))


class _HiddenRank(int):
    """A rank above zero that reports each comparison. In Lightning 2.6, rank_zero_only uses ==, and a logger uses >."""

    withhold: Callable[[str], None]
    ACTION = "has code for rank zero, such as is_global_zero or logger.experiment"
    __hash__ = int.__hash__

    def __eq__(self, other: object) -> bool:
        self.withhold(self.ACTION)
        return int(self) == other

    def __gt__(self, other: int) -> bool:
        self.withhold(self.ACTION)
        return int(self) > other


def _points_in(folder: str) -> Points:
    """Returns the scalars in a local folder of TensorBoard. With only tensorboardX installed they cannot be read."""
    points: Points = {}
    with contextlib.suppress(ImportError, OSError):
        loaders = importlib.import_module("tensorboard.backend.event_processing.event_file_loader")
        for file in glob.glob(os.path.join(glob.escape(folder), "events.out.tfevents.*")):
            for event in loaders.LegacyEventFileLoader(file).Load():
                for value in event.summary.value:
                    points.setdefault((value.tag, event.step), []).append(value.simple_value)
    return points


def _rows_of(logger: Any) -> list[Any]:
    """Returns what a CSVLogger has logged before fit, as in a first validation. Reopening the logger removes its file."""
    if logger._experiment is None:
        return []

    logger.save()
    rows = []
    with (
        contextlib.suppress(FileNotFoundError),
        logger._fs.open(logger.experiment.metrics_file_path, "r", newline="") as file,
    ):
        for line in csv.DictReader(file):
            metrics = {name: text for name, text in line.items() if name and text}
            step = metrics.pop("step", "")

            # Workers that have chosen the same version have all written their rows, and perhaps a header.
            if step.isdigit() and (metrics, int(step)) not in rows:
                rows.append((metrics, int(step)))
    return rows
