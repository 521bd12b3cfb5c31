"""Drives one call of Lightning's fit. A strategy cannot move the loop or read ahead of it, so this wraps the loops too."""

from __future__ import annotations

import contextlib
import functools
import math
import os
import time
import types
from collections.abc import Iterator, Mapping
from typing import Any, Callable

import torch

from ...core.errors import refusal
from ...core.model import is_same, parameters_of
from ...core.replica.jobs import meeting, turn
from ...core.replica.reader import reseed
from ...core.seeds import seeded
from ...core.state import attributes
from ...core.state.attributes import Root
from ...core.transfers import on_host
from . import launch, lightning_checks, values
from .division import Work
from .driver import Setup
from .evaluation import Evaluation
from .feed import Feed, Reading, draw_as_iterator
from .lightning_data import Fetcher, Unread
from .lightning_logs import Logs
from .lightning_state import State
from .run import Replaced, Run
from .settings import Settings
from .wrapping import Wrappers

TRANSFER_HOOKS = ("on_before_batch_transfer", "transfer_batch_to_device", "on_after_batch_transfer")
BATCH_HOOKS = (
    "on_train_batch_end",
    "on_train_batch_start",
    "on_before_backward",
    "on_after_backward",
    "on_before_optimizer_step",
    "on_before_zero_grad",
)

# The options of Trainer that must be equal on all workers.
BINDING = (
    "max_epochs",
    "max_steps",
    "accumulate_grad_batches",
    "gradient_clip_val",
    "gradient_clip_algorithm",
    "limit_train_batches",
    "limit_val_batches",
    "val_check_interval",
    "check_val_every_n_epoch",
)


class Fit:
    """The Driver of that call. It calls on_close when the Trainer is alone again."""

    _run: Run
    _fetcher: Fetcher

    def __init__(self, package: Any, trainer: Any, on_close: Callable[[], None]) -> None:
        lightning_checks.check(package, trainer)
        trainer.accumulate_grad_batches *= launch.accumulation_factor()

        self._package = package
        self._trainer = trainer
        self._module = trainer.lightning_module
        self._loop = trainer.fit_loop
        self._on_close = on_close
        self._wrappers = wrappers = Wrappers()
        self.logs = Logs(package, trainer, wrappers, launch.is_founder())
        self._state = State(package, trainer, self.logs)

        self._loader: Any = None
        self._has_entered = False
        self._evaluation: Evaluation | None = None
        self._unplayed: int | None = None  # the batch of the update whose training_step comes next
        self._computed_at = math.inf
        self._has_batch_hooks = False
        self._has_repeated_step = False  # on all peers, for the present batch
        self._has_validated = False  # likewise
        self._plain_step = trainer.strategy.training_step
        self._plain_validation = trainer.strategy.validation_step

        wrappers.wrap(trainer._data_connector, "prepare_data", _in_turn)
        wrappers.wrap(self._loop, "setup_data", self._setup_data)
        wrappers.wrap(self._loop, "run", self._run_loop)
        if launch.is_newcomer():  # it gets its state from the run
            wrappers.wrap(trainer._checkpoint_connector, "_restore_modules_and_callbacks", lambda plain, *_: plain(None))

    # The start and the end.

    def _setup_data(self, plain: Callable[[], None]) -> None:
        """Lets Lightning ask for the loader, but not read from it."""
        loaders = []

        def withhold(loader: Any) -> Unread:
            loaders.append(loader)
            return Unread(loader)

        with contextlib.closing(Wrappers()) as wrappers:
            wrappers.replace(self._trainer.strategy, "process_dataloader", withhold)
            plain()
        if not loaders:
            return

        combined = self._loop._combined_loader
        combined.flattened = loaders
        if not isinstance(combined.iterables, torch.utils.data.DataLoader):
            kind = type(combined.iterables).__name__
            raise refusal(f"-elastic needs one DataLoader for training, but got a {kind}: join the data in one Dataset")

        self._loader = loaders[0]
        draw_as_iterator(self._loader)
        if self._has_entered:
            self._run.feed.close()
            self._run.feed = self._new_feed(self._trainer.current_epoch)

    def _new_feed(self, first_epoch: int) -> Feed:
        trainer, loader = self._trainer, self._loader

        def set_epoch(epoch: int) -> None:
            for sampler in (loader.sampler, getattr(loader.batch_sampler, "sampler", None)):
                if sampler is not None and hasattr(sampler, "set_epoch"):
                    sampler.set_epoch(epoch)

        reading = Reading(trainer.accumulate_grad_batches, int(os.environ.get("PL_GLOBAL_SEED", 0)), set_epoch)
        reading.limit = self._loop._combined_loader.limits[0]
        reading.may_change = bool(trainer.reload_dataloaders_every_n_epochs)
        return Feed(loader, reading, first_epoch)

    def _run_loop(self, plain: Callable[[], None]) -> None:
        self._wrappers.wrap(self._loop, "on_run_start", self._on_run_start)
        self._wrappers.wrap(self._loop, "on_run_end", self._on_run_end)
        plain()

        if not self._has_entered:  # Lightning's own checkpoint was of the last step
            self._enter()
            if self._run.target is None or self._loop.skip:
                self._finish()
            else:  # the checkpoint of the run is an earlier one, and has replaced it
                plain()

    def _on_run_start(self, plain: Callable[[], None]) -> None:
        plain()
        if not self._has_entered:
            self._enter()

    def _on_run_end(self, plain: Callable[[], None]) -> None:
        self._finish()
        plain()

    def _enter(self) -> None:
        trainer, strategy = self._trainer, self._trainer.strategy
        epoch_loop = self._loop.epoch_loop
        trainer._signal_connector.teardown()  # on SIGTERM the peer leaves after its step

        wrappers = self._wrappers
        wrappers.wrap(self._loop, "advance", self._run_epoch)
        wrappers.wrap(epoch_loop, "on_run_start", self._on_epoch_start)
        wrappers.wrap(epoch_loop, "on_advance_end", self._after_batch)
        wrappers.wrap(epoch_loop.automatic_optimization, "run", self._optimize)
        wrappers.wrap(epoch_loop.automatic_optimization, "_optimizer_zero_grad", self._keep_gradients)
        wrappers.wrap(epoch_loop.val_loop, "on_run_start", self._begin_validation)
        wrappers.wrap(self._loop, "on_advance_end", self._after_epoch)
        wrappers.wrap(strategy, "training_step", self._training_step)
        wrappers.wrap(strategy, "backward", self._backward)
        wrappers.wrap(strategy, "optimizer_step", self._optimizer_step)
        wrappers.wrap(strategy, "validation_step", self._validation_step)
        for saver in self._state.savers:
            wrappers.replace(saver, "file_exists", functools.partial(self._file_exists, saver))

        self._state.broadcasts.find_holders()
        self._run = Run(self, self._setup(), self._new_feed(0))
        self._has_entered = True
        self._fetcher = Fetcher(self._run, trainer)
        self._run.session.describe(trainer.max_epochs, trainer.max_steps)
        self._run.enter()
        if self._run.target is None:
            versions, broadcasts = self._run.agree(meeting("start"), (self.logs.versions(), self._state.broadcasts.dump()))
            self._state.adopt_versions(versions)
            self._state.broadcasts.load(broadcasts)
        else:
            self._move_to_target()

    def _setup(self) -> Setup:
        trainer = self._trainer
        declared = {f"scheduler {i}": config.scheduler for i, config in enumerate(trainer.lr_scheduler_configs, 1)}
        if self._scaler is not None:
            declared["scaler"] = self._scaler

        # Reading hparams may create them, which must not count as a change by training.
        for owner in (self._module, trainer.datamodule):
            getattr(owner, "hparams", None)

        internal = vars(self._package.LightningModule()).keys() | {"_hparams_initial"}
        callbacks = self._package.callbacks
        has_own_state = (callbacks.ModelCheckpoint, callbacks.EarlyStopping, callbacks.Timer, callbacks.ProgressBar)
        helpers = [each for each in [*trainer.callbacks, trainer.datamodule] if each and not isinstance(each, has_own_state)]
        early_stoppers = [each for each in trainer.callbacks if isinstance(each, callbacks.EarlyStopping)]
        return Setup(
            name="the Trainer of Lightning",
            accumulation="accumulate_grad_batches",
            model=self._module,
            optimizer=trainer.optimizers[0],
            declared=declared,
            owner=self._module,
            root=Root.without(self._module, internal),
            stopping=Root(vars(trainer), {"should_stop"}.__contains__),
            helpers=attributes.by_class(helpers),
            loggers=[(self._module, "log"), *((logger, "log_metrics") for logger in trainer.loggers)],
            settings=Settings(
                binding={name: getattr(trainer, name) for name in BINDING},
                others={"hparams": self._module.hparams, "datamodule.hparams": getattr(trainer.datamodule, "hparams", {})},
            ),
            first_step=trainer.global_step,
            early_stoppers=attributes.by_class(early_stoppers),
        )

    def _finish(self) -> None:
        self._run.finish(self._trainer.default_root_dir)
        self._close()
        self.logs.close()

    def abort(self, error: BaseException) -> None:
        """Is called when an exception ends the call."""
        if self._has_entered:
            self._run.abort(error)
        self._close()

    def _close(self) -> None:
        self._wrappers.close()
        self._on_close()

    # Epochs.

    def _run_epoch(self, _: Any) -> None:
        while True:
            with contextlib.suppress(Replaced):
                self._loop.epoch_loop.run(self._fetcher)
                return

            self._move_to_target()
            if self._loop.done:
                raise StopIteration  # which is how Lightning leaves its loop
            self._loop.on_advance_start()

    def _move_to_target(self) -> None:
        """Goes back into an epoch that max_steps has cut short, if the resumed script has more steps."""
        assert self._run.target is not None
        epoch, index = self._run.target
        if self._run.has_ended and index and not self._loop.done:
            self._loop.epoch_progress.increment_by(epoch - self._trainer.current_epoch)

    def _on_epoch_start(self, plain: Callable[[Any], None], fetcher: Fetcher) -> None:
        if self._run.target is not None:
            self._loop.epoch_loop.batch_progress.current.increment_by(self._run.target[1])
        if self._script_handles("on_train_epoch_start"):
            self._agree_on_stopping("as the epoch begins")

        self._has_batch_hooks = any(map(self._script_handles, BATCH_HOOKS))
        fetcher.reset()
        plain(fetcher)

    def _after_batch(self, plain: Callable[[Any], None], fetcher: Fetcher) -> None:
        if self._has_batch_hooks or self._has_repeated_step:
            self._agree_on_stopping(f"after batch {fetcher.fetched}")
        self._has_repeated_step = False
        plain(fetcher)

        self._evaluation = None
        if self._has_validated:
            self._has_validated = False
            self._agree_on_stopping(f"after validating at batch {fetcher.fetched}")

    def _after_epoch(self, plain: Callable[[], None]) -> None:
        plain()
        self._agree_on_stopping("after the epoch")

    def _agree_on_stopping(self, moment: str) -> None:
        """A hook may decide that by the clock, or only on the peer that reports."""
        if self._run.session.is_updating:
            self._trainer.should_stop = self._run.agree(meeting(f"stop {moment}"), bool(self._trainer.should_stop))

    # Updates.

    def _optimize(self, plain: Callable[..., Any], optimizer: Any, index: int, arguments: dict[str, Any]) -> Any:
        update = self._fetcher.update
        assert update is not None
        self._unplayed = index - update.index
        if index > update.index:
            return plain(optimizer, index, arguments)

        def step(batch: int, data: Any) -> tuple[Any, Any]:
            self._has_repeated_step = not self._run.recorder.is_recording
            with self._in_hook("training_step"):
                result = self._plain_step(*[data, index + batch][: len(arguments)])
            return result.get("loss") if isinstance(result, Mapping) else result, result

        later = [self._transfer(data, 0, position) for position, data in enumerate(update.data[1:], index + 1)]
        update.data = [arguments["batch"], *later]

        trainer = self._trainer
        ends_last_epoch = update.whole.ends_epoch and trainer.current_epoch + 1 == trainer.max_epochs
        is_last = ends_last_epoch or trainer.global_step + 1 == trainer.max_steps
        self._run.compute(Work(update, step, 1 / trainer.accumulate_grad_batches, self._scaler, is_last))
        self._computed_at = time.time()
        return plain(optimizer, index, arguments)

    def _training_step(self, _: Any, data: Any, *__: Any) -> Any:
        batch, self._unplayed = self._unplayed, None
        update = self._fetcher.update
        if batch is None or update is None:
            raise refusal("-elastic does not support an optimizer that calls its closure twice: use another")

        # The hooks of the transfer have seen the computed batch too, but perhaps with other random numbers.
        may_differ = self._script_handles("on_train_batch_start") and not any(map(self._script_handles, TRANSFER_HOOKS))
        return self._run.replay(batch, data if batch and may_differ and _differ(data, update.data[batch]) else None)

    def _keep_gradients(self, plain: Callable[..., None], *arguments: Any) -> None:
        """Lightning clears the gradients after the first forward pass of an update, when they are complete here."""
        session = self._run.session
        gradients = [p.grad for p in session.model.names]
        for p in session.model.names:
            p.grad = None
        plain(*arguments)
        for p, gradient in zip(session.model.names, gradients):
            p.grad = gradient

    def _backward(self, _: Any, loss: torch.Tensor, *__: Any) -> torch.Tensor:
        """Calls the hooks of a backward pass."""
        precision = self._trainer.precision_plugin
        is_watched = self._loop._should_accumulate() and self._script_handles("on_after_backward")
        before = self._gradient_norms() if is_watched else None

        loss = precision.post_backward(precision.pre_backward(loss, self._module), self._module)
        if is_watched and not is_same(before, self._gradient_norms()):
            raise refusal("with -elastic and accumulation, change the gradients in on_before_optimizer_step")
        return loss

    def _gradient_norms(self) -> torch.Tensor:
        return torch.tensor(on_host(p.grad.norm() for p in self._run.session.model.names if p.grad is not None))

    def _optimizer_step(self, plain: Callable[..., Any], optimizer: Any, closure: Any, *rest: Any, **options: Any) -> Any:
        """Leaves clipping and the step to the session, which divides them among the peers of a host."""
        session, precision = self._run.session, self._trainer.precision_plugin
        is_of_torch = type(optimizer).__module__.startswith("torch.optim.")
        has_all = set(parameters_of(optimizer)).issuperset(p for p in session.model.names if p.requires_grad)
        is_usual = is_of_torch and has_all and not self._script_handles("configure_gradient_clipping")
        if not is_usual or options or self._scaler is not None:
            return plain(optimizer, closure, *rest, **options)

        loss = closure()
        with contextlib.closing(Wrappers()) as wrappers:
            if not any(map(self._script_handles, ("optimizer_step", "on_train_batch_end"))):  # they may read p.grad
                wrappers.replace(precision, "clip_grad_by_norm", lambda _, most: session.clip(most))
            precision._after_closure(self._module, optimizer)
        session.step(optimizer)
        return loss

    # Validation.

    def _begin_validation(self, plain: Callable[[], None]) -> None:
        plain()
        loop = self._loop.epoch_loop.val_loop
        if not self._run.session.is_updating:
            return
        self._has_validated = True
        if self._script_handles("on_validation_batch_start"):
            self._run.tell("each peer validates everything, because on_validation_batch_start must run before each step")
            return

        def step(fetched: tuple[Any, int, int]) -> Any:
            data, index, loader = fetched
            has_several = loop._is_sequential and loop.num_dataloaders > 1
            named = loop._build_kwargs(self._transfer(data, loader, index), index, loader if has_several else None)
            with self._in_hook("validation_step"):
                return self._plain_validation(*loop._build_step_args_from_hook_kwargs(named, "validation_step"))

        fetcher = loop._data_fetcher
        loop._data_fetcher = self._evaluation = Evaluation(self._run, fetcher, iter(fetcher.__next__, None), "done", step)

    def _validation_step(self, plain: Callable[..., Any], *arguments: Any) -> Any:
        return plain(*arguments) if self._evaluation is None else self._evaluation.result(lambda: plain(*arguments))

    # For the strategy.

    def broadcast(self, value: Any, caller: types.FrameType) -> Any:
        """Returns the value of the oldest peer, if that can be stored, and the peer can be reached."""
        # Besides decisions, Lightning itself broadcasts only paths, which may differ between hosts.
        is_of_lightning = caller.f_globals["__name__"].startswith(self._package.__name__ + ".")
        if is_of_lightning and not isinstance(value, bool):
            return value
        if self._is_recording:  # the other peers are computing other rows
            return value
        if not self._has_entered:
            if launch.is_founder() and not is_of_lightning:
                self._state.broadcasts.add(value)
            return value

        mine = [] if values.stored_size(value) is None else [value]
        oldest = self._run.agree(f"broadcast by {caller.f_code.co_name}", mine)
        return oldest[0] if oldest and not self.logs.reports else value

    def write(self, path: str, write: Callable[[], object]) -> None:
        """Writes or removes a file, once in each folder."""
        if self._is_recording:
            self._run.recorder.withhold("saves a checkpoint")
        elif self._has_entered:
            self._run.save(os.path.dirname(path), write)
        elif not launch.is_newcomer():
            _in_turn(write)

    def _file_exists(self, saver: Any, path: str, _: Any) -> bool:
        """Returns whether the name for a checkpoint is taken in the folder of any peer."""
        exists = saver._fs.exists(path) and not self._state.is_repeated(path)
        everybody = self._run.exchange("name", exists)
        if everybody is not None:
            return any(everybody)

        # Without the ring, another peer may have written this very checkpoint already.
        with contextlib.suppress(OSError):
            return bool(exists) and os.path.getmtime(path) < self._computed_at
        return bool(exists)

    # For the Run.

    def state_dict(self) -> dict[str, Any]:
        return self._state.dump()

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        self._state.load(saved)

    def set_reporter(self, reports: bool) -> None:
        self.logs.set_reporter(reports)

    def kept_files(self) -> list[str]:
        return [*self._state.checkpoints(), *self._state.configurations()]

    # Helpers.

    @property
    def _scaler(self) -> Any:
        return getattr(self._trainer.precision_plugin, "scaler", None)

    @property
    def _is_recording(self) -> bool:
        return self._has_entered and self._run.recorder.is_recording

    def _script_handles(self, hook: str) -> bool:
        """Returns whether the module, the data module or a callback has a hook that Lightning does not define."""
        for owner in (self._module, self._trainer.datamodule, *self._trainer.callbacks):
            method = getattr(owner, hook, None)
            if method is not None and not getattr(method, "__module__", "").startswith(self._package.__name__ + "."):
                return True
        return False

    def _transfer(self, data: Any, loader: int, index: int) -> Any:
        """Returns a copy of a batch as Lightning will pass it to the step."""
        with seeded(0):
            reseed(self._run.seed, self._trainer.current_epoch, "transfer", index)
            data = self._trainer.precision_plugin.convert_input(values.copied(data))
            data = self._module._on_before_batch_transfer(data, dataloader_idx=loader)
            return self._trainer.strategy.batch_to_device(data, dataloader_idx=loader)

    @contextlib.contextmanager
    def _in_hook(self, name: str) -> Iterator[None]:
        with contextlib.closing(Wrappers()) as wrappers:
            wrappers.replace(self._module, "_current_fx_name", name)
            if self._is_recording:
                self.logs.hide_rank(wrappers, self._run.recorder.withhold)
            yield


def _in_turn(write: Callable[[], object]) -> None:
    with turn(patience=math.inf):
        write()


def _differ(first: Any, second: Any) -> bool:
    tensors = [list(filter(torch.is_tensor, values.leaves(batch))) for batch in (first, second)]
    return len(tensors[0]) != len(tensors[1]) or not all(map(is_same, *tensors))
