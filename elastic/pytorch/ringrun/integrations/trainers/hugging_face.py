"""Drives Hugging Face's Trainer, and its subclasses such as Seq2SeqTrainer and some trainers of TRL."""

from __future__ import annotations

import contextlib
import copy
import functools
import inspect
import math
import os
import re
from collections.abc import Iterator, Sequence
from typing import Any, Callable

import torch
from torch.utils.data import DataLoader
from transformers.trainer import Trainer

from ...core.environment import check_accelerate, has_checkpoint
from ...core.errors import SHARDING, refusal
from ...core.modes import Mode
from ...core.replica.jobs import meeting
from ...core.state.attributes import Root
from . import launch, wrapping
from .division import Work
from .driver import Setup, roots_of
from .evaluation import Evaluation
from .feed import Feed, Reading, Update, draw_as_iterator
from .files import copy_folder, within
from .hugging_face_beginnings import CARRIED_TYPES, Beginning
from .hugging_face_callbacks import Callbacks
from .hugging_face_gradients import OuterGradients
from .hugging_face_settings import settings_of
from .run import Replaced, Run

# The private names in use. The counters exist once training has begun.
METHODS = (
    "_inner_training_loop",
    "_run_epoch",
    "_finalize_training",
    "_clip_grad_norm",
    "_get_grad_norm",
    "_save_checkpoint",
)
COUNTERS = ("_tr_loss", "_total_loss_scalar", "_globalstep_last_logged", "current_flos")
NEWER_COUNTERS = ("_initial_global_step", "_initial_num_input_tokens_seen")

# The other fields of TrainerState follow from the arguments, or from the host.
PROGRESS = ("epoch", "global_step", "num_input_tokens_seen", "total_flos", "log_history", "best_metric", "best_global_step")

# Only the loop causes these events. A script may cause others, such as on_log, on one peer alone.
LOOP_EVENTS = ("on_epoch_begin", "on_step_begin", "on_step_end", "on_epoch_end")

UNSUPPORTED = {
    "auto_find_batch_size": "set a batch size that fits all hosts",
    "ignore_data_skip": "remove it, since ringrun skips by index",
    "enable_jit_checkpoint": "use -checkpoint, which saves on SIGTERM",
    "activation_offloading": "use gradient checkpointing",
    "parallelism_config": "remove it, since each peer must have the whole model",
}
BEHIND = "the run is behind the checkpoint of Trainer on this host: remove resume_from_checkpoint"
FIXED_RANKS = "leave -elastic out to run the script with fixed ranks, and without GPUs also set use_cpu=True"

# The batches of these stay whole. Some of DPO's losses sort the pairs, which no probe shows while the model equals its
# reference. Their logs do not follow from parts either, so each peer would repeat both forward passes.
TRAINERS_OF_PAIRS = ("DPOTrainer", "RewardTrainer")
TRL_TRAINERS = ("SFTTrainer", *TRAINERS_OF_PAIRS, "BaseTrainer", "_BaseTrainer")


def drive_all(trainer_class: Any) -> None:
    """Makes train elastic for all Trainers."""
    plain = trainer_class.train

    @functools.wraps(plain)
    def train(trainer: Any, *arguments: Any, **options: Any) -> Any:
        return _train(trainer, functools.partial(plain, trainer), *arguments, **options)

    trainer_class.train = train


def drive(trainer: Any) -> None:
    """Makes train elastic for one."""
    if "RINGRUN_ELASTIC" not in os.environ:
        trainer.train = functools.partial(_train, trainer, trainer.train)


def _train(trainer: Any, plain: Callable[..., Any], resume_from_checkpoint: Any = None, *rest: Any, **options: Any) -> Any:
    if not launch.can_join():
        return plain(resume_from_checkpoint, *rest, **options)
    _check(trainer)

    # The run's state replaces Trainer's checkpoint, which may be half written, or in an epoch that the run has not reached.
    is_superseded = bool(resume_from_checkpoint) and (launch.is_newcomer() or has_checkpoint())
    with _Driver(trainer, needs_state=is_superseded and not launch.is_newcomer()).driving():
        return plain(None if is_superseded else resume_from_checkpoint, *rest, **options)


def _check(trainer: Any) -> None:
    wrapping.require("transformers", trainer, METHODS)
    check_accelerate()
    for name, remedy in UNSUPPORTED.items():
        if getattr(trainer.args, name, None):
            raise refusal(f"-elastic does not support {name}: {remedy}")

    if trainer.is_deepspeed_enabled or trainer.is_fsdp_enabled:
        name = "FSDP" if trainer.is_fsdp_enabled else "DeepSpeed"
        raise refusal(f"-elastic does not support {name}: {FIXED_RANKS}. {SHARDING}")

    obstacles = {
        "hyperparameter_search": trainer.hp_search_backend is not None,
        "optimizers that update within the backward pass": re.search("lomo|layerwise", str(trainer.args.optim).lower()),
    }
    for name in ("_inner_training_loop", "_run_epoch"):
        obstacles[f"a Trainer with its own {name}"] = wrapping.overrides(trainer, Trainer, name)
    for name in _classes_of_trl(trainer):
        obstacles[f"TRL's {name}, only its SFTTrainer, DPOTrainer and RewardTrainer"] = name not in TRL_TRAINERS

    for name, applies in obstacles.items():
        if applies:
            raise refusal(f"-elastic does not support {name}: {FIXED_RANKS}")


def _classes_of_trl(trainer: Any) -> list[str]:
    return [base.__name__ for base in type(trainer).__mro__ if base.__module__.startswith("trl.")]


class _Driver:
    """The Driver of one call of train. With needs_state, a checkpoint of ringrun stands in for one of Trainer."""

    _run: Run
    _outer: OuterGradients

    def __init__(self, trainer: Any, needs_state: bool) -> None:
        self._trainer = trainer
        self._needs_state = needs_state
        self._callbacks = Callbacks(trainer, launch.is_founder())
        self._wrappers = wrapping.Wrappers()
        self._has_entered = False
        self._has_stopped_early = False
        self._beginnings: dict[str, Beginning] = {}  # by event
        self._earlier_folders: list[str] = []  # where the loaded state has its best checkpoint

        self._epoch = 0
        self._index = 0  # of the next batch to fetch
        self._update: Update | None = None
        self._tokens: list[int | None] = []  # for each call of training_step in this update; see _TokenCount

    @contextlib.contextmanager
    def driving(self) -> Iterator[None]:
        """Surrounds the call."""
        trainer = self._trainer
        trainer.args.gradient_accumulation_steps *= launch.accumulation_factor()
        self._wrappers.wrap(trainer, "_run_epoch", self._run_epoch)
        self._wrappers.wrap(trainer, "_finalize_training", self._finalize)
        self._wrappers.wrap(trainer.callback_handler, "call_event", self._call_event)
        try:
            yield
        except BaseException as error:
            if self._has_entered:
                self._run.abort(error)
            raise
        finally:
            self._wrappers.close()

    def _enter(self, loader: Any) -> None:
        trainer = self._trainer
        wrapping.require("transformers", trainer, COUNTERS)
        if launch.is_founder():
            wrapping.note_untested("transformers")

        wrappers: dict[str, Callable[..., Any]] = {
            "get_batch_samples": self._get_batch_samples,
            "training_step": self._training_step,
            "evaluation_loop": self._evaluation_loop,
            "_save_checkpoint": self._save_checkpoint,
            "is_world_process_zero": lambda _: self._run.is_reporter,
            "is_local_process_zero": lambda _: self._run.is_reporter,
        }
        for name, wrapper in wrappers.items():
            self._wrappers.wrap(trainer, name, wrapper)
        self._outer = OuterGradients(trainer.model, trainer.optimizer.optimizer)
        self._share_update()

        set_epoch = getattr(loader, "set_epoch", lambda _: None)
        reading = Reading(trainer.args.gradient_accumulation_steps, trainer.args.seed, set_epoch)
        reading.ahead = int(_unwrapped(loader) is not loader)
        with contextlib.suppress(TypeError):  # a stream has no length
            reading.limit = len(loader)

        self._run = Run(self, self._setup(), Feed(_unwrapped(loader), reading))
        self._has_entered = True
        self._run.session.describe(epochs=None, steps=trainer.state.max_steps)
        self._run.enter()

        if self._needs_state:
            if self._run.target is None:
                raise refusal("the folder of -checkpoint has only another run's files: name an empty one")
            self._run.tell("resume_from_checkpoint is ignored, because the run resumes from -checkpoint")

    def _setup(self) -> Setup:
        trainer = self._trainer
        declared = {"scheduler": trainer.lr_scheduler, "scaler": trainer.accelerator.scaler}
        setup = Setup(
            name="the Trainer of transformers",
            accumulation="gradient_accumulation_steps",
            model=trainer.model,
            optimizer=trainer.optimizer.optimizer,
            declared={name: each for name, each in declared.items() if each is not None},
            owner=trainer,
            root=Root.without(trainer, wrapping.attributes_used_by(Trainer)),
            stopping=Root(vars(trainer.control), {"should_training_stop", "should_epoch_stop"}.__contains__),
            helpers=self._callbacks.of_script(),
            loggers=[(trainer, "log")],
            settings=settings_of(trainer),
            functions={
                name: getattr(trainer, name, None) for name in ("compute_loss_func", "preprocess_logits_for_metrics")
            },
            first_step=trainer.state.global_step,
        )
        if set(TRAINERS_OF_PAIRS).intersection(_classes_of_trl(trainer)):
            setup.objection = "a batch of chosen and rejected texts stays whole"
        return setup

    def _share_update(self) -> None:
        """Leaves clipping and the optimizer's step to the session, which divides them among the peers of a host."""
        trainer = self._trainer
        reads_gradients = any(map(self._callbacks.script_handles, ("on_pre_optimizer_step", "on_optimizer_step")))
        clips_itself = any(wrapping.overrides(trainer, Trainer, name) for name in ("_clip_grad_norm", "_get_grad_norm"))
        if reads_gradients or clips_itself or trainer.accelerator.scaler is not None:
            return
        if self._outer.parameters:  # the session would clip these too, and Trainer does not
            return

        def get_norm(_: Any, grad_norm: float | None = None) -> float:
            return self._run.session.clip(math.inf) if grad_norm is None else grad_norm

        def step(_: Any) -> None:
            self._run.session.step(trainer.optimizer.optimizer)
            trainer.optimizer._opt_called = True  # or the scheduler would warn

        self._wrappers.replace(trainer, "_clip_grad_norm", lambda _: self._run.session.clip(trainer.args.max_grad_norm))
        self._wrappers.replace(trainer, "_get_grad_norm", get_norm)
        self._wrappers.wrap(trainer.optimizer, "step", step)

    # The loop.

    def _run_epoch(self, plain: Callable[..., None], **options: Any) -> None:
        """Runs what the run has left of an epoch, in the way in which Trainer resumes from a checkpoint."""
        trainer = self._trainer
        loader = options["train_dataloader"]
        self._epoch = options["epoch"]
        is_first = not self._has_entered
        self._index = options["steps_trained_in_current_epoch"] if is_first else 0
        if is_first:
            self._enter(loader)

        options["train_dataloader"] = DataLoader([], generator=torch.Generator())  # iterating it has no effect
        while True:
            if self._run.target is not None:
                epoch, self._index = self._run.target
                if self._is_finished():
                    trainer.control.should_training_stop = True
                    return
                if epoch > self._epoch:
                    return
                if epoch < self._epoch:
                    raise refusal(BEHIND)
                options.update(epochs_trained=epoch, steps_trained_in_current_epoch=self._index)
                options["resume_from_checkpoint"] = os.devnull

            self._update = None
            if is_first or not loader.persistent_workers:
                draw_as_iterator(_unwrapped(loader))
            with contextlib.suppress(Replaced):
                plain(**options)
                return

    def _is_finished(self) -> bool:
        state = self._trainer.state
        return bool(self._has_stopped_early or state.global_step >= state.max_steps)

    def _call_event(self, plain: Callable[..., Any], event: str, *arguments: Any, **options: Any) -> Any:
        if event in CARRIED_TYPES and not self._has_entered:
            _, roots = roots_of(self._setup())
            self._beginnings[event] = Beginning(event, roots, is_needed=self._trainer.state.global_step > 0)

        target = self._run.target if self._has_entered else None
        if event == "on_epoch_begin" and target is not None and target[0] > self._epoch + 1:
            return self._trainer.control
        control = self._callbacks.call(plain, event, *arguments, **options)

        # A callback may decide by the clock, or by a metric that another processor rounds differently.
        may_differ = event == "on_evaluate" or (event != "on_prediction_step" and self._callbacks.script_handles(event))
        if may_differ and self._has_entered and self._run.session.is_updating:
            vars(control).update(self._run.agree(meeting(event) if event in LOOP_EVENTS else event, vars(control)))
        return control

    def _get_batch_samples(self, plain: Callable[..., Any], _: Any, count: int, *rest: Any) -> Any:
        if self._update is not None and self._update.whole.ends_epoch:  # Trainer does not know the length of a stream
            return plain(iter(()), count, *rest)

        self._update = update = self._run.fetch(self._epoch, self._index, count)
        self._index += len(update.data)
        self._tokens = []
        batches, items = plain(iter(update.data), count, *rest)
        if len(batches) != len(update.data):
            raise refusal(
                "-elastic needs get_batch_samples to return one batch for each of the loader: use a sampler instead"
            )
        update.data = batches
        return batches, items

    def _training_step(self, plain: Callable[..., Any], model: Any, _: Any, items: Any = None) -> torch.Tensor:
        trainer = self._trainer
        assert self._update is not None

        # A peer that computes no rows must have the same modes. Schedule-free optimizers change the weights with theirs.
        model.train()
        trainer.optimizer.train()

        def step(_: int, inputs: Any) -> tuple[Any, Any]:
            counted = _TokenCount(trainer)
            with self._outer.watching() as cleared:
                loss, result = _without_backward(trainer, lambda: plain(model, inputs, items))
            return loss, (result, counted.take(), cleared)

        if not self._tokens:
            self._keep_outer_gradients()
            is_last = trainer.state.global_step + 1 >= trainer.state.max_steps
            self._run.compute(Work(self._update, step, 1.0, trainer.accelerator.scaler, is_last))
        result, tokens, cleared = self._run.replay(len(self._tokens))
        self._outer.add_kept(len(self._tokens), cleared)

        # A change between two batches would make the run check whether the loss depends on it.
        self._tokens.append(tokens)
        if len(self._tokens) == len(self._update.data):
            for each in self._tokens:
                _TokenCount(trainer).add(each, "train")
        return result

    def _keep_outer_gradients(self) -> None:
        if self._run.target is None:  # otherwise they have come with the state
            self._outer.keep()

    def _evaluation_loop(self, plain: Callable[..., Any], dataloader: Any, *arguments: Any, **options: Any) -> Any:
        trainer = self._trainer
        if not self._run.session.is_updating or type(trainer).evaluation_loop is not Trainer.evaluation_loop:
            return plain(dataloader, *arguments, **options)

        given = inspect.signature(plain).bind(dataloader, *arguments, **options).arguments
        loss_only = given.get("prediction_loss_only")
        loss_only = trainer.args.prediction_loss_only if loss_only is None else loss_only
        predict, preprocess = trainer.prediction_step, trainer.preprocess_logits_for_metrics

        def step(inputs: Any) -> Any:
            counted = _TokenCount(trainer)
            loss, logits, labels = predict(trainer.model, copy.copy(inputs), loss_only, ignore_keys=given.get("ignore_keys"))
            if logits is not None and preprocess is not None:  # before they are sent
                logits = preprocess(logits, labels)
            return (loss, logits, labels), counted.take()

        def prediction_step(_: Any, inputs: Any, *__: Any, **___: Any) -> Any:
            result, tokens = evaluation.result(lambda: step(inputs))
            _TokenCount(trainer).add(tokens, "eval")
            return result

        evaluation = Evaluation(self._run, dataloader, iter(dataloader), "end_of_dataloader", step)
        with contextlib.closing(wrapping.Wrappers()) as wrappers:
            wrappers.replace(trainer, "prediction_step", prediction_step)
            wrappers.replace(trainer, "preprocess_logits_for_metrics", None)
            output = plain(evaluation, *arguments, **options)
        trainer.callback_handler.eval_dataloader = dataloader
        return output

    def _save_checkpoint(self, plain: Callable[..., None], *arguments: Any, **options: Any) -> None:
        trainer = self._trainer
        trainer.store_flos()
        self._run.save(trainer.args.output_dir, lambda: plain(*arguments, **options))

        best = os.path.join(trainer.args.output_dir, f"checkpoint-{trainer.state.best_global_step}")
        if trainer.state.best_global_step == trainer.state.global_step or os.path.isdir(best):
            trainer.state.best_model_checkpoint = best

    def _finalize(self, plain: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        trainer = self._trainer
        if not self._has_entered:  # Trainer's own checkpoint was of the last step
            self._enter(trainer.callback_handler.train_dataloader)
            if self._run.target is not None and not self._is_finished():
                raise refusal(BEHIND)

        self._keep_outer_gradients()
        self._has_stopped_early = trainer.state.global_step < trainer.state.max_steps
        self._run.finish(trainer.args.output_dir)
        self._wrappers.close()
        self._callbacks.close()

        best = trainer.state.best_model_checkpoint
        if trainer.args.load_best_model_at_end and best and not os.path.isdir(best):
            wanted = os.path.join(self._folders_of_best()[0], os.path.basename(best))
            raise refusal(f"the best checkpoint is not on this host: copy it to {wanted}, and resume with -checkpoint")
        return plain(*arguments, **options)

    # For the Run.

    def state_dict(self) -> dict[str, Any]:
        trainer = self._trainer
        best = trainer.state.best_model_checkpoint
        return {
            "progress": {name: getattr(trainer.state, name) for name in PROGRESS},
            "counters": {name: getattr(trainer, name) for name in COUNTERS + NEWER_COUNTERS if hasattr(trainer, name)},
            "best": best and os.path.basename(best),
            "folders of best": self._folders_of_best(),
            "beginnings": {event: each.state_dict() for event, each in self._beginnings.items()},
            "outer gradients": self._outer.kept,
            "callbacks": self._callbacks.state_dict(),
            "stopped": self._has_stopped_early,
        }

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        trainer = self._trainer
        vars(trainer.state).update((name, saved["progress"][name]) for name in PROGRESS)
        vars(trainer).update((name, value) for name, value in saved["counters"].items() if name in COUNTERS + NEWER_COUNTERS)
        self._callbacks.load_state_dict(saved["callbacks"])
        self._has_stopped_early = saved["stopped"]
        for event, beginning in reversed(self._beginnings.items()):  # the later one would undo what the earlier has loaded
            beginning.load_state_dict(saved.get("beginnings", {}).get(event))
        self._outer.kept = saved.get("outer gradients", {})

        if saved["best"] != os.path.basename(trainer.state.best_model_checkpoint or ""):
            trainer.state.best_model_checkpoint = saved["best"] and within(trainer.args.output_dir, saved["best"])
        self._earlier_folders = saved.get("folders of best", [])
        if saved["best"] and not launch.is_newcomer():  # a newcomer gets it from the peers
            self._fetch_best(trainer.state.best_model_checkpoint)

    def _folders_of_best(self) -> list[str]:
        """Returns where a resumed run can find the best checkpoint. Its working directory may differ, or have moved."""
        best = self._trainer.state.best_model_checkpoint
        if not best:
            return []
        if self._earlier_folders and not os.path.isdir(best):
            return self._earlier_folders
        return [os.path.dirname(os.path.abspath(best)), os.path.dirname(best)]

    def _fetch_best(self, best: str) -> None:
        """Copies the best checkpoint from the output folder of an earlier start, whose name may have had the time in it."""
        for folder in self._earlier_folders:
            earlier = os.path.join(folder, os.path.basename(best))
            if not os.path.isdir(best) and os.path.isfile(os.path.join(earlier, "trainer_state.json")):
                copy_folder(earlier, best)

    def set_reporter(self, reports: bool) -> None:
        self._callbacks.set_reporter(reports)

    def kept_files(self) -> list[str]:
        best = self._trainer.state.best_model_checkpoint
        return [best] if best else []


class _TokenCount:
    """The running total that a trainer of TRL keeps within its steps. A record can carry only what one step adds to it."""

    def __init__(self, trainer: Any) -> None:
        self._trainer = trainer
        self._total = getattr(trainer, "_total_train_tokens", None)
        metrics = () if self._total is None else trainer._metrics.values()
        self._shown = [(each, each.get("num_tokens")) for each in metrics]

    def take(self) -> int | None:
        """Undoes what was counted since this object was made, and returns it."""
        if not any(metrics.get("num_tokens") is not shown for metrics, shown in self._shown):
            return None
        for metrics, shown in self._shown:
            metrics["num_tokens"] = shown
            if shown is None:
                del metrics["num_tokens"]

        tokens = self._trainer._total_train_tokens - self._total
        self._trainer._total_train_tokens = self._total
        return int(tokens)

    def add(self, tokens: int | None, mode: str) -> None:
        """Counts a result of take."""
        if tokens is not None:
            self._trainer._total_train_tokens += tokens
            self._trainer._metrics[mode]["num_tokens"] = [self._trainer._total_train_tokens]


class _NoGradients(Mode):
    """Refuses a training_step that uses the gradients, which do not exist before the peers have added them up."""

    def call(self, func: Any, name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        if func == torch.Tensor.grad.__get__:
            raise refusal("with -elastic, training_step cannot use p.grad: do that in a callback's on_pre_optimizer_step")
        return func(*args, **kwargs)


def _without_backward(trainer: Any, step: Callable[[], Any]) -> tuple[Any, Any]:
    """Calls training_step. Returns the loss for which it has asked for a backward pass, if any, and its result."""
    losses = []
    guard = _NoGradients()

    def backward(loss: torch.Tensor, **_: Any) -> None:
        losses.append(loss)
        guard.start()

    with contextlib.closing(wrapping.Wrappers()) as wrappers:
        wrappers.replace(trainer.accelerator, "backward", backward)
        try:
            result = step()
        finally:
            guard.stop()
    return (sum(losses[1:], losses[0]) if losses else None), result


def _unwrapped(loader: Any) -> Any:
    """Returns the DataLoader within that of Accelerate."""
    return getattr(loader, "base_dataloader", loader)
