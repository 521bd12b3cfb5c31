"""One model for the scripts of a host: when a script shares its update, and when it makes its own.

The peers form the teams; see Go's package host. hosted.py puts a model into a team's file, blocks.py cuts an update, and
team.py divides it.
"""

from __future__ import annotations

import functools
import platform
import sys
import weakref
from typing import Any, Callable

import torch

from . import blocks, pages, team
from .aliases import Users
from .gradients import Gradients
from .heap import Trimmer
from .hosted import Disturbance, Hosted, Means
from .link import Link
from .model import travels_as
from .team import Outcome, Team

# The functions of torch.optim that treat each element by itself, each in a module of its name, and how many lists they take.
FUNCTIONS = {"sgd": 3, "adam": 6, "adamw": 6}


class Host:
    """A script's part in the model of its host."""

    def __init__(self, link: Link, gradients: Gradients) -> None:
        self._link = link
        self._gradients = gradients
        self._model = gradients.model
        self._hosted: Hosted | None = None
        self._trimmer = Trimmer(0)
        self._moved: weakref.WeakValueDictionary[int, torch.Tensor] = weakref.WeakValueDictionary()  # to earlier files

        self._means: Means | None = None  # of this step
        self._team_means_at = 0
        self._mapped: dict[int | None, Means] = {}  # by side; under None, the means in the team's file
        self._has_updated = False
        self._is_disturbed = False

    def needs(self) -> dict[str, Any] | None:
        """Returns what the peer must know to form teams, or None if the model is not in this host's memory."""
        model = self._model
        if model.staging or not all(p.is_cpu for p in model.trained) or sys.platform != "linux":
            return None

        objection = ""
        if platform.machine() != "x86_64" or not pages.can_share():
            objection = "scripts can share a model only on x86-64, with /proc/self/pagemap, and without ulimit -v"
        elif any(p.dtype != travels_as(p) for p in model.trained):
            objection = "the model has trainable parameters of 16 bits"
        elif any(module.sparse and module.weight.requires_grad for module in model.embeddings()):
            objection = "the model has embeddings with sparse gradients, which are summed and updated by rows"
        elif aliased := [model.names[p] for p in model.trained if id(p) in model.aliased]:
            objection = (
                f"another tensor or array refers to the memory of {aliased[0]} at ringrun.join, such as a state_dict or "
                "the result of a forward pass"
            )

        once = team.ARRAYS * model.trained_bytes + team.room_for(self._most_blocks())
        return {"room": {"once": once, "eachPeer": team.SLOT_BYTES}, "objection": objection}

    def _most_blocks(self) -> int:
        return blocks.most_pieces(len(self._model.trained), self._model.trained_bytes)

    def begin_update(self, told: dict[str, Any] | None, side: int) -> Means | None:
        """Takes what the peer says about the team of a step, and returns the means, unless the script is in no team."""
        if told is None:
            self._leave()
            return None
        if "team" in told:
            self._enter(told["team"])

        self._has_updated = False
        self._trimmer.step()

        self._means = means = self._map(None if "means" in told and self._hosted else side)
        if means.watch.is_written(pages.count_faults()):
            means.watch.forget_writes()
        return means

    def _map(self, side: int | None) -> Means:
        """Returns the means in one of this peer's buffers, or for None those of the team."""
        if side in self._mapped and not self._mapped[side].is_given_away:
            return self._mapped[side]

        if side is None:
            assert self._hosted is not None
            self._mapped[side] = Means(self._model, self._hosted.team.file, self._team_means_at)
        else:
            self._mapped[side] = Means(self._model, self._link.peer.memory_file, self._gradients.buffers_at[side])
        return self._mapped[side]

    def _enter(self, told: dict[str, int]) -> None:
        self._close()
        joined = Team(self._link.peer.receive_file(), told["member"], told["members"], told["room"], self._most_blocks())
        self._hosted = Hosted(self._model, self._link.trained, joined)
        self._team_means_at = told["means"]
        self._trimmer = Trimmer(self._model.trained_bytes)
        self._is_disturbed = False

    def _close(self) -> None:
        if self._hosted is not None:
            self._moved.update((id(tensor), tensor) for tensor in self._hosted.states.values())
            self._hosted.team.file.close()
        self._hosted = self._means = None
        self._mapped.pop(None, None)

    def _leave(self) -> None:
        """Gives all tensors memory of their own, so that the files of the teams are freed."""
        if self._hosted is None:
            return
        self._close()
        self._mapped.clear()

        self._link.trained.uncover()
        for tensor in list(self._moved.values()):
            if Users(tensor).count() == 1:  # a view could not move along
                tensor.data = tensor.clone()
        self._moved.clear()

    def step(self, optimizer: torch.optim.Optimizer, plain: Callable[[], object], steps: int) -> None:
        """Makes the step of an optimizer. Its hooks and its bookkeeping run as ever; only its arithmetic is divided."""
        if self._hosted is None:
            plain()
            return

        modules = {name: vars(sys.modules[f"torch.optim.{name}"]) for name in FUNCTIONS}
        originals = {name: module[name] for name, module in modules.items()}
        for name, module in modules.items():
            module[name] = functools.partial(self._update, originals[name], FUNCTIONS[name], steps)

        self._has_updated = False
        try:
            plain()
        finally:
            for name, module in modules.items():
                module[name] = originals[name]

        if not self._has_updated:
            self._disturb(
                f"the optimizer is {type(optimizer).__name__}, and only the updates of SGD, Adam and AdamW can be divided "
                "among the peers"
            )

    def _update(self, function: Callable[..., None], count: int, steps: int, /, *lists: list[Any], **options: Any) -> None:
        """Stands for one of the FUNCTIONS."""
        assert self._hosted is not None and self._means is not None
        self._has_updated = True
        try:
            if len(lists) != count:
                raise Disturbance(f"ringrun does not support the internal optimizer interface of torch {torch.__version__}")
            if torch.is_grad_enabled() or not all(
                each is None or isinstance(each, (int, float)) for each in options.values()
            ):
                raise Disturbance("the optimizer is differentiable, or has an option that is not a plain number")
            if not lists[0]:
                return
            call = blocks.Call(function, lists, options)
            if self._hosted.update(call, self._means, steps) is Outcome.UNLIKE:
                self._disturb("the peers' optimizers have different options")
            return
        except Disturbance as disturbance:
            self._disturb(str(disturbance))
        function(*lists, **options)

    def end_step(
        self, why: str = "the script adds up the gradients of several batches, or updates the weights itself"
    ) -> None:
        """Is called after a step in which the script got means. Other members may be waiting for its update."""
        if self._hosted is not None and not self._has_updated:
            self._disturb(why)

    def _disturb(self, why: str) -> None:
        assert self._hosted is not None
        self._hosted.team.end()
        if why and not self._is_disturbed:
            self._is_disturbed = True
            self._link.extra["disturbance"] = why
