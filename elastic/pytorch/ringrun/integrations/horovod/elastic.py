"""hvd.elastic: when a rank is lost the others return to their last commit, and newcomers enter at the next one."""

from __future__ import annotations

import copy
import functools
import itertools
import json
import random
from collections.abc import Iterable, Iterator, Sized
from typing import Any, Callable

import torch

from ...core.errors import note
from ..ranks.channel import Call, Kind
from ..ranks.run import join
from . import basics
from .exceptions import Disagreement, HorovodInternalError, HostsUpdatedInterrupt
from .objects import broadcast_object, broadcast_optimizer_state, broadcast_parameters
from .optimizer import forget_steps

_is_running = False  # whether a function of run would catch HostsUpdatedInterrupt


def run(func: Callable[..., Any]) -> Callable[..., Any]:
    """Decorates a function whose first argument is a State. It is called again whenever the ranks have changed."""

    @functools.wraps(func)
    def train(state: State, *args: Any, **kwargs: Any) -> Any:
        global _is_running
        join().channel.ask(Call(Kind.RESIZE))
        has_changed = False
        while True:
            _is_running = True
            try:
                if has_changed:
                    state.on_reset()
                state.sync()
                return func(state, *args, **kwargs)
            except Disagreement:
                raise
            except HorovodInternalError as error:
                note(f"{error}; this rank rolls back to its last commit")
                forget_steps()
                state.restore()
            except HostsUpdatedInterrupt:
                pass
            finally:
                _is_running = False

            forget_steps()
            basics.regroup()
            has_changed = True

    return train


class State:
    """The training state that all ranks share. Subclasses define save, restore and sync."""

    def __init__(self, bcast_object: Any = broadcast_object, get_rank: Any = basics.rank) -> None:
        self._broadcast = bcast_object
        self._on_reset: list[Callable[[], object]] = []

    def register_reset_callbacks(self, callbacks: Iterable[Callable[[], object]]) -> None:
        """Adds functions to call when the ranks have changed, such as one that scales the learning rate."""
        self._on_reset += callbacks

    def on_reset(self) -> None:
        """Calls reset, and the registered reset callbacks."""
        for callback in (self.reset, *self._on_reset):
            callback()

    def commit(self) -> None:
        """Keeps a copy of the state in memory, and admits any workers that are waiting to join."""
        self.save()
        self.check_host_updates()

    def check_host_updates(self) -> None:
        """Raises HostsUpdatedInterrupt on all ranks if workers wait to join."""
        if _is_running and broadcast_object(json.loads(join().channel.ask(Call(Kind.NEWCOMERS))), name="newcomers"):
            raise HostsUpdatedInterrupt(skip_sync=False)

    def save(self) -> None:
        """Copies the state."""
        raise NotImplementedError

    def restore(self) -> None:
        """Restores the state from the copy that save made."""
        raise NotImplementedError

    def sync(self) -> None:
        """Replaces this rank's state with the state of rank 0."""
        raise NotImplementedError

    def reset(self) -> None:
        """Is called when the ranks have changed."""


class ObjectState(State):
    """A State whose keyword arguments become its attributes."""

    def __init__(self, bcast_object: Any = broadcast_object, get_rank: Any = basics.rank, **kwargs: Any) -> None:
        super().__init__(bcast_object, get_rank)
        self._committed = _copy_data(kwargs)
        vars(self).update(kwargs)

    def _present(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in self._committed}

    def save(self) -> None:
        self._committed = _copy_data(self._present())

    def restore(self) -> None:
        vars(self).update(_copy_data(self._committed))

    def sync(self) -> None:
        vars(self).update(self._broadcast(self._present()))
        self.save()


def _copy_data(value: Any) -> Any:
    """Copies lists and dicts, which the script may change in place. Other objects stay the same, as in Horovod."""
    if type(value) is dict:
        return {key: _copy_data(item) for key, item in value.items()}
    return list(map(_copy_data, value)) if type(value) is list else value


class ElasticSampler(torch.utils.data.Sampler):
    """Divides among the ranks those samples of an epoch that record_batch has not counted yet."""

    def __init__(self, dataset: Sized, shuffle: bool = True, seed: int = 0) -> None:
        self.dataset = dataset
        self.shuffle = shuffle
        self.seed = seed
        self.indices: list[int] = []
        self.set_epoch(0)

    def set_epoch(self, epoch: int) -> None:
        """Begins an epoch with all samples."""
        self.load_state_dict({"epoch": epoch, "processed_num": 0})

    def record_batch(self, batch_idx: int, batch_size: int) -> None:
        """Marks one batch of each rank as processed."""
        self.processed_num += self.num_replicas * batch_size

    def state_dict(self) -> dict[str, int]:
        return {"epoch": self.epoch, "processed_num": self.processed_num}

    def load_state_dict(self, state_dict: dict[str, int]) -> None:
        self.epoch: int = state_dict["epoch"]
        self.processed_num: int = state_dict["processed_num"]
        self.reset()

    def reset(self) -> None:
        """Divides the remaining samples among the present ranks, in Horovod's order."""
        order = list(range(len(self.dataset)))
        if self.shuffle:
            random.Random(self.seed + self.epoch).shuffle(order)
        self.remaining_indices = order[self.processed_num :]

        self.rank = basics.rank()
        self.num_replicas: int = basics.size()
        self.num_samples = -(-len(self.remaining_indices) // self.num_replicas)
        self.total_size = self.num_replicas * self.num_samples

    def __iter__(self) -> Iterator[int]:
        padded = itertools.cycle(self.remaining_indices)
        self.indices = list(itertools.islice(padded, self.rank, self.total_size, self.num_replicas))
        return iter(self.indices)

    def __len__(self) -> int:
        return self.num_samples


class StateHandler:
    """Keeps one value of a TorchState, by default through its state_dict."""

    def __init__(self, value: Any) -> None:
        self.value = value
        self._committed: Any = None

    def set_value(self, value: Any) -> None:
        """Replaces the value, and its copy."""
        self.value = value
        self.save()

    def save(self) -> None:
        self._committed = copy.deepcopy(self.value.state_dict())

    def restore(self) -> None:
        self.value.load_state_dict(copy.deepcopy(self._committed))  # an optimizer would keep the tensors

    def sync(self) -> None:
        self.value.load_state_dict(broadcast_object(self.value.state_dict()))


class ModelStateHandler(StateHandler):
    def sync(self) -> None:
        broadcast_parameters(self.value.state_dict(), 0)


class OptimizerStateHandler(StateHandler):
    def restore(self) -> None:
        super().restore()
        self.value.zero_grad()  # they are of the step that was lost

    def sync(self) -> None:
        broadcast_optimizer_state(self.value, 0)


SamplerStateHandler = StateHandler

_handlers: list[tuple[Any, type[StateHandler]]] = [
    (torch.nn.Module, ModelStateHandler),
    (torch.optim.Optimizer, OptimizerStateHandler),
    (ElasticSampler, SamplerStateHandler),
    (getattr(torch.optim.lr_scheduler, "LRScheduler", None) or torch.optim.lr_scheduler._LRScheduler, StateHandler),
]


def get_handler_registry() -> list[tuple[Any, type[StateHandler]]]:
    """Returns pairs of a class and the StateHandler for its values."""
    return _handlers


def set_handler_registry(registry: list[tuple[Any, type[StateHandler]]]) -> None:
    """Replaces the list of (class, StateHandler) pairs that TorchState uses."""
    _handlers[:] = registry


class TorchState(ObjectState):
    """An ObjectState that changes models, optimizers, schedulers and samplers in place."""

    def __init__(self, model: Any = None, optimizer: Any = None, **kwargs: Any) -> None:
        self._handlers: dict[str, StateHandler] = {}
        plain = {}
        for name, value in {**kwargs, "model": model, "optimizer": optimizer}.items():
            handler = next((handler for kind, handler in _handlers if isinstance(value, kind)), None)
            if handler is None:
                plain[name] = value
            else:
                self._handlers[name] = handler(value)
                setattr(self, name, value)
        super().__init__(**plain)

    def __setattr__(self, name: str, value: Any) -> None:
        vars(self)[name] = value
        if name in vars(self).get("_handlers", ()):
            self._handlers[name].set_value(value)

    def save(self) -> None:
        super().save()
        for handler in self._handlers.values():
            handler.save()

    def restore(self) -> None:
        super().restore()
        for handler in self._handlers.values():
            handler.restore()

    def sync(self) -> None:
        for handler in self._handlers.values():
            handler.sync()
        super().sync()
