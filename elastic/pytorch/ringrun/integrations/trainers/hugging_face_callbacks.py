"""The callbacks of Hugging Face's Trainer. Those that print and log run on one peer, and all others on every peer."""

from __future__ import annotations

import dataclasses
from typing import Any, Callable

from transformers.trainer_callback import ExportableState, PrinterCallback, ProgressCallback, TrainerCallback

from ...core.errors import note
from ...core.state.attributes import by_class
from .wrapping import overrides

CONSOLE = (PrinterCallback, ProgressCallback)


class Callbacks:
    """Those of one Trainer."""

    def __init__(self, trainer: Any, reports: bool) -> None:
        self._trainer = trainer
        self._handler = trainer.callback_handler
        self._pushes = trainer.args.push_to_hub
        self._has_begun = reports  # whether the reporters get, or have got, on_train_begin
        self._reports = reports
        trainer.args.push_to_hub = self._pushes and reports

    def of_script(self) -> dict[str, Any]:
        """Returns the callbacks that transformers does not define, by names that are the same in every process."""
        own = [each for each in self._handler.callbacks if not type(each).__module__.startswith("transformers.")]
        return by_class([each for each in own if not _is_reporter(each)])

    def script_handles(self, event: str) -> bool:
        """Returns whether one of these has a method for an event."""
        return any(overrides(each, TrainerCallback, event) for each in self.of_script().values() if hasattr(each, event))

    def call(self, plain: Callable[..., Any], event: str, *arguments: Any, **options: Any) -> Any:
        """Stands for the handler's call_event."""
        state = self._trainer.state
        state.is_world_process_zero = state.is_local_process_zero = self._reports
        if self._reports:
            return plain(event, *arguments, **options)

        # A callback may add or remove others, so the list stays the same object.
        callbacks = self._handler.callbacks
        hidden = [(i, each) for i, each in enumerate(callbacks) if _is_reporter(each)]
        callbacks[:] = [each for each in callbacks if not _is_reporter(each)]
        try:
            return plain(event, *arguments, **options)
        finally:
            for i, each in hidden:
                callbacks.insert(i, each)

    def set_reporter(self, reports: bool) -> None:
        """Turns the reporters on or off. Loggers that begin now get the earlier logs, whose files may be lost."""
        trainer = self._trainer
        self._reports = reports
        trainer.args.push_to_hub = self._pushes and reports
        if not reports or self._has_begun:
            return

        self._has_begun = True
        names = ("model", "processing_class", "optimizer", "lr_scheduler", "train_dataloader", "eval_dataloader")
        options = {name: getattr(self._handler, name) for name in names}
        state = dataclasses.replace(trainer.state, is_world_process_zero=True, is_local_process_zero=True)
        for reporter in filter(_is_reporter, self._handler.callbacks):
            reporter.on_train_begin(trainer.args, state, trainer.control, **options)
            for entry in () if isinstance(reporter, CONSOLE) else state.log_history:
                logs = dict(entry)
                then = dataclasses.replace(state, global_step=logs.pop("step"))
                reporter.on_log(trainer.args, then, trainer.control, logs=logs, **options)

    def close(self) -> None:
        """Prepares for the rest of the script, in which this worker is the main process of its folder."""
        state = self._trainer.state
        state.is_world_process_zero = state.is_local_process_zero = True
        if not self._reports:
            self._handler.callbacks[:] = [each for each in self._handler.callbacks if not _is_reporter(each)]
        if self._pushes and not self._reports:
            note("push_to_hub is left to the worker that has reported; if that one has died, upload the output directory")

    def state_dict(self) -> dict[str, Any]:
        """Returns what callbacks such as early stopping export."""
        return {name: each.state()["attributes"] for name, each in self._exporters().items()}

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        """Is the reverse of state_dict."""
        for name, callback in self._exporters().items():
            for key, value in saved.get(name, {}).items():
                setattr(callback, key, value)

    def _exporters(self) -> dict[str, Any]:
        return by_class([each for each in self._handler.callbacks if isinstance(each, ExportableState)])


def _is_reporter(callback: Any) -> bool:
    is_logger = any(base.__module__.startswith("transformers.integrations") for base in type(callback).__mro__)
    return is_logger or isinstance(callback, CONSOLE)
