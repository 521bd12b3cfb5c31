"""One model for the scripts of a host: when a script shares its update, and when it makes its own.

The peers form the teams; see Go's package host. hosted.py puts a model into the file of store.py, blocks.py cuts an update,
and team.py divides it. loans.py hands the file to a newcomer.

Each block gets the bits of torch's own code, and fused=True still makes Adam and AdamW faster. The model stays shared
through accumulation, step(max_grad_norm=) and 16-bit weights.

docs/reference/memory.md lists the usual causes for a model of its own. These are the others:

- The script calls clip_grad_value_ or clip_grad_norm_. Or it passes max_grad_norm=, and the optimizer is a
  subclass, or has a hook or a wrapper on its step.
- Trainer's optimizer has further parameters than its model, such as a classifier in the loss.
- The script has a view of the optimizer's state.
- The script changes the weights or the optimizer's state itself, as by clamping or Lookahead, or the averaged gradients, as
  with a GradScaler or a parameter's hook.
- The script has a view of the weights when it joins, such as a state_dict() or the result of a forward pass.
- The system has no /proc/self/pagemap, as in some sandboxes, or limits the address space.

A forked child keeps the weights of the time of the fork, so it can save them in the background. But the workers of a
DataLoader see later updates. So does any child, with a note, if a copy for each worker would take over a quarter of the
host's memory.

A trainable parameter that has a view when the script joins also takes its memory twice. Later views of weights cost nothing,
except in a model with 16-bit trainable weights, where they can end the sharing.

After p.data = other, the earlier tensor and its views keep their values. A numpy array of the earlier tensor is refused if
it still exists when ringrun next reads the weights. A weight that stays replaced takes its memory twice and ends the
sharing, so p.copy_(other) is better.
"""

from __future__ import annotations

import contextlib
import functools
import mmap
import os
import platform
import sys
import weakref
from typing import IO, Any, Callable

import torch

from .. import answers, huge, pages, serial
from ..aliases import Users
from ..gradients import Gradients
from ..heap import Heap
from ..link import Link
from . import blocks, loans, team
from .forks import Forks
from .hosted import NO_STORE, Disturbance, Hosted
from .means import Means
from .store import Store
from .team import Outcome, Team

# The functions of torch.optim that treat each element by itself, each in a module of its name, and how many lists they take.
FUNCTIONS = {"sgd": 3, "adam": 6, "adamw": 6}

LARGE_BYTES = 4 * team.BLOCK_BYTES  # of a parameter that is worth blocks even outside of a team
TRIM_BYTES = 32 << 20  # of tensors that have moved into a file, after which the heap is trimmed
HUGE_BYTES = 32 << 20  # of trained weights that are worth huge pages outside of a team


class Host:
    """A script's part in the model of its host."""

    def __init__(self, link: Link, gradients: Gradients) -> None:
        self._link = link
        self._gradients = gradients
        self._model = gradients.model
        self._large = {id(p) for p in self._model.trained if p.is_cpu and p.numel() * p.element_size() >= LARGE_BYTES}
        self._team: Team | None = None
        self._hosted: Hosted | None = None  # also before a newcomer's first team, and after a survivor's last
        self._loan: IO[bytes] | None = None
        self.heap = Heap(sum(p.numel() * p.element_size() for p in self._model.names if p.is_cpu))
        self._taken: Callable[[], mmap.mmap | None] = lambda: None  # an earlier file that only this script has used
        self._freed = 0  # bytes, since the heap was last trimmed for that
        self._moved: weakref.WeakValueDictionary[int, torch.Tensor] = weakref.WeakValueDictionary()  # to earlier files
        self._forks = Forks(self._model, link.peer, lambda: [self._hosted.store.file] if self._hosted else [])

        self._means: Means | None = None  # of this step
        self._team_means_at = 0
        self._mapped: dict[int | None, Means] = {}  # by side; under None, the means in the team's file
        self._has_updated = False
        self._is_disturbed = False
        self._wants_huge_pages = self._model.trained_bytes >= HUGE_BYTES and not self._model.staging

    def needs(self) -> dict[str, Any] | None:
        """Returns what the peer must know to form teams, or None if the model is not in this host's memory."""
        model = self._model
        if model.staging or not all(p.is_cpu for p in model.trained) or sys.platform != "linux":
            return None

        objection = ""
        if platform.machine() != "x86_64" or not pages.can_share():
            objection = "scripts can share a model only on x86-64, with /proc/self/pagemap, and without ulimit -v"
        elif any(module.sparse and module.weight.requires_grad for module in model.embeddings()):
            objection = "the model has embeddings with sparse gradients, which are summed and updated by rows"
        elif aliased := [model.names[p] for p in model.trained if id(p) in model.aliased]:
            objection = (
                f"another tensor or array refers to the memory of {aliased[0]} when the script joins the run, such as a "
                "state_dict or the result of a forward pass"
            )

        once = team.ARRAYS * model.trained_bytes + team.room_for(self._most_blocks())
        return {"room": {"once": once, "eachPeer": team.SLOT_BYTES}, "objection": objection}

    def may_share(self) -> bool:
        """Returns False if it is known before the first step that each script keeps its own model."""
        needs = self.needs()
        return needs is not None and not needs["objection"] and os.environ.get("RINGRUN_HOST_MODEL") != "off"

    def _most_blocks(self) -> int:
        return blocks.most_pieces(len(self._model.trained), self._model.trained_bytes)

    def begin_update(self, told: answers.OnHost | None, side: int) -> Means | None:
        """Takes what the peer says about the team of a step, and returns the means, unless the script is in no team."""
        self.heap.step()
        self._forks.drop_snapshot()
        self._end_loan()
        if told is None:
            self._leave()
            self._use_huge_pages()
            return None
        if "team" in told:
            self._enter(told["team"])

        self._has_updated = False
        self._means = means = self._map(None if "means" in told and self._team else side)
        if means.watch.is_written(pages.count_faults()):
            means.watch.forget_writes()
        return means

    def _use_huge_pages(self) -> None:
        """Gives them to a model that this script has for itself, once. The file of a team has them already."""
        if not self._wants_huge_pages or self._link.trained.is_covered:
            return
        self._wants_huge_pages = False

        peer = self._link.peer
        huge.join_used(peer.weights, 0, self._model.trained_bytes)
        if peer.lendable is not None:
            for offset in self._gradients.buffers_at:
                huge.join_used(peer.lendable, offset, self._model.trained_bytes)

    def _map(self, side: int | None) -> Means:
        """Returns the means in one of this peer's buffers, or for None those of the team."""
        if side in self._mapped and not self._mapped[side].is_given_away:
            return self._mapped[side]

        peer = self._link.peer
        if side is None:
            assert self._team is not None
            self._mapped[side] = Means(self._model, self._team.file, self._team_means_at)
        else:
            self._mapped[side] = Means(self._model, peer.memory_file, self._gradients.buffers_at[side])
        return self._mapped[side]

    def _enter(self, told: answers.Team) -> None:
        self._close_team()
        file = self._link.peer.receive_file()
        self._team = joined = Team(file, told["member"], told["members"], told["room"], self._most_blocks())
        self._team_means_at = told["means"]
        self._is_disturbed = False

        if self._hosted is None:
            joined.compare(NO_STORE)
        elif self._hosted.continue_with(joined):
            return
        self._change_store(Store(f"/proc/self/fd/{file.fileno()}", joined.arrays_at))

    def _change_store(self, store: Store) -> Hosted:
        self._close_store()
        self._hosted = Hosted(self._model, self._link.trained, store, self._free)
        return self._hosted

    def lend(self, state: serial.Unpacked) -> bytes | None:
        """Returns the token by which a newcomer maps the weights and a state, or None if it needs a copy."""
        self._end_loan()
        if self._hosted is None or not self._hosted.lend():
            return None
        token, self._loan = loans.write(state, self._hosted.store)
        return token

    def borrow(self, token: bytes) -> serial.Unpacked | None:
        """Maps the weights of a loan, and returns the rest of its state. With None, nothing has changed."""
        loan = loans.read(token) if self._hosted is None and self.may_share() else None
        if loan is None:
            return None
        state, store = loan
        self._change_store(store).borrow()
        return state

    def _end_loan(self) -> None:
        if self._loan is not None:
            loans.end(self._loan)
            self._loan = None

    def _free(self, address: int, length: int) -> None:
        """Returns the memory that a tensor has left, so that the host does not hold the state twice while it moves."""
        taken = self._taken()
        if taken is not None and 0 <= address - pages.address_of(taken) < len(taken):
            pages.remove(address, length)
            return

        self._freed += length
        if self._freed >= TRIM_BYTES:
            self.heap.trim()
            self._freed = 0

    def _close_team(self) -> None:
        if self._team is not None:
            self._team.file.close()
        self._team = self._means = None
        self._mapped.pop(None, None)

    def _close_store(self) -> None:
        hosted, self._hosted = self._hosted, None
        if hosted is None:
            return
        if hosted.is_own:
            self._taken = weakref.ref(hosted.store.private)
        self._moved.update((id(tensor), tensor) for tensor in hosted.tensors())
        hosted.store.file.close()

    def _leave(self) -> None:
        """Gives all tensors memory of their own. The last survivor of a team keeps the Store for that."""
        if self._hosted is None or self._hosted.is_own:
            return
        self._close_team()
        self._mapped.clear()
        if self._hosted.take_over():
            return

        self._close_store()
        self._link.trained.uncover()
        for tensor in list(self._moved.values()):
            if Users(tensor).count() == 1:  # a view could not move along
                tensor.data = tensor.detach().clone()
        self._moved.clear()

    def cuts_updates(self) -> bool:
        """Returns whether step computes by blocks. Outside of a team, several threads do better with whole tensors."""
        return self._team is not None or (bool(self._large) and torch.get_num_threads() == 1)

    def step(
        self, optimizer: torch.optim.Optimizer, plain: Callable[[], object], steps: int, factor: torch.Tensor | None = None
    ) -> None:
        """Makes the step of an optimizer. Its hooks and its bookkeeping run as ever; only its arithmetic is divided.

        factor multiplies the gradients. It needs an optimizer for which clipping.can_defer holds.
        """
        if factor is None and not self.cuts_updates():
            plain()
            return

        self._has_updated = False
        with contextlib.ExitStack() as stack:
            for name, count in FUNCTIONS.items():
                _wrap(stack, sys.modules[f"torch.optim.{name}"], name, functools.partial(self._update, count, steps, factor))
            if self._team is not None and self._large and not vars(optimizer).get("state", True):
                _wrap(stack, torch, "zeros_like", self._zeros_like)
            plain()

        self.end_step(
            f"the optimizer is {type(optimizer).__name__}, and only the updates of SGD, Adam and AdamW can be divided "
            "among the peers"
        )

    def _zeros_like(self, function: Callable[..., torch.Tensor], /, *args: Any, **options: Any) -> torch.Tensor:
        """Stands for torch.zeros_like in an optimizer's first step. Its state then takes no memory before it is shared."""
        p = args[0] if len(args) == 1 else None
        if p is None or id(p) not in self._large or not p.is_cpu or options != {"memory_format": torch.preserve_format}:
            return function(*args, **options)
        return self._model.view(0, p, p.dtype, pages.zeros(p.numel() * p.element_size()))

    def _update(
        self,
        count: int,
        steps: int,
        factor: torch.Tensor | None,
        function: Callable[..., None],
        /,
        *lists: Any,
        **options: Any,
    ) -> None:
        """Stands for one of the FUNCTIONS."""
        self._has_updated = True
        if len(lists) != count:
            self._disturb(f"ringrun does not support the internal optimizer interface of torch {torch.__version__}")
        elif torch.is_grad_enabled() or not all(each is None or isinstance(each, (int, float)) for each in options.values()):
            self._disturb("the optimizer is differentiable, or has an option that is not a plain number")
        elif not lists[0] or self._update_blocks(blocks.Call(function, lists, options, factor), steps):
            return

        if factor is not None:
            lists = lists[0], [gradient * factor for gradient in lists[1]], *lists[2:]
        function(*lists, **options)

    def _update_blocks(self, call: blocks.Call, steps: int) -> bool:
        """Makes a call with the team, or else alone. Returns False if it has changed nothing."""
        if self._team is not None and self._hosted is not None and self._means is not None:
            try:
                if self._hosted.update(self._team, call, self._means, steps) is Outcome.UNLIKE:
                    self._disturb("the peers' optimizers have different options")
                return True
            except Disturbance as disturbance:
                self._disturb(str(disturbance))

        is_one_pass = call.options.get("fused") and call.factor is None
        return not is_one_pass and call.apply_alone()

    def end_step(
        self, why: str = "the script adds up the gradients of several batches, or updates the weights itself"
    ) -> None:
        """Is called after a step in which the script got means. Other members may be waiting for its update."""
        if not self._has_updated:
            self._disturb(why)

    def _disturb(self, why: str) -> None:
        if self._team is None:
            return
        self._team.end()
        if why and not self._is_disturbed:
            self._is_disturbed = True
            self._link.extra["disturbance"] = why


def _wrap(stack: contextlib.ExitStack, module: object, name: str, wrapper: Callable[..., Any]) -> None:
    """Replaces a function of a module until a stack is closed. The wrapper gets the function as its first argument."""
    function = getattr(module, name)
    stack.callback(setattr, module, name, function)
    setattr(module, name, functools.partial(wrapper, function))
