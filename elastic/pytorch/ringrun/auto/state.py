"""The state of the run as this script holds it, for newcomers, checkpoints and repeated steps.

That state is always the one after the last committed step, whatever the script has done since. A Mark remembers it, and
puts it in place for as long as the peer reads it. So peers with equal steps have equal states, and a script that loads
one runs the code after that step again, such as a scheduler's step at the end of an epoch.
"""

from __future__ import annotations

import contextlib
import dataclasses
import gc
import json
import sys
from collections.abc import Iterator
from typing import Any

import torch
from torch import nn

from ..core.buffers import Buffers
from ..core.devices import GradScaler
from ..core.errors import refusal
from ..core.gradients import Gradients
from ..core.model import parameters_of
from ..core.seeds import Seeds
from ..core.serial import encode, is_numpy
from ..core.state.first_values import FirstValues, name_optimizers
from ..core.state.schedules import SCHEDULERS, is_scheduler
from . import scalers, values
from .catchup import Place
from .doubts import Doubts
from .loop import Loop
from .place import Here
from .snapshots import FeedValues, Moment, Snapshot, Targets
from .variables import Path, Roots, Variables, is_tally

SMALL = 1 << 16  # elements of a constant value that is copied all the same, in case the script is about to change it
MOST_HOLDERS = 64  # dicts and objects that are copied in every step, though their numbers have not changed yet
MOST_ARRAYS = 16  # small tensors and arrays of the script that are copied in every step

WEIGHTS: Path = ("weights",)  # stands for the model among the witnesses
FROZEN: Path = ("frozen",)  # and for its frozen parameters, which the script may update by hand, as those of a teacher

FEW_FROZEN = 1 << 24  # elements of frozen parameters that are copied all the same; see SMALL


@dataclasses.dataclass
class Unfinished:
    """A step whose gradients were averaged, while the script had not come to its next batch.

    A script that loads such a state runs the step once more, and makes only the updates that are missing.

    Attributes:
        updated: The variables whose tensors the script had updated, as the first two keys of their paths.
        losses, gathered: The results of the step's backward passes, and of its calls of Ring.gather.
        buffers: The watched buffers that the script had changed since the last of those passes, as they were then.
        overflowed: Whether a GradScaler had skipped an update, and lowered its scale.
        unscaled: The gradients that a GradScaler had prepared for a missing update, each with its former scale.
    """

    updates: int
    updated: list[Path]
    losses: list[float]
    gathered: list[list[torch.Tensor]]
    buffers: dict[int, torch.Tensor] = dataclasses.field(default_factory=dict)
    overflowed: bool = False
    unscaled: dict[int, float] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass
class Mark:
    """The state after the last committed step.

    Attributes:
        tensors: Copies of all the rest, if the script has left its loop and may change anything.
        stored: The state and its annex as bytes, if they came from another peer or a checkpoint.
        fresh: Whether the script has not run since.
    """

    moment: Moment | None
    tensors: Snapshot | None = None
    unfinished: Unfinished | None = None
    stored: tuple[bytes, bytes] | None = None
    fresh: bool = False


class State:
    """Everything that the script trains and counts.

    Attributes:
        optimizers: Those that were given to join.
        by_hand: Whether no optimizer has made a step, so that the script may update the weights itself.
        counted: Whether the script has made a step that the Mark does not have yet.
        has_stepped: Whether it has made any step that counts.
    """

    def __init__(self, loop: Loop, optimizers: list[torch.optim.Optimizer]) -> None:
        self.loop = loop
        self.model = loop.model
        self.optimizers = optimizers
        self.gradients = Gradients(self.model)
        self.buffers = Buffers(self.model)
        self.variables = Variables(self.model, loop.kept)
        self.doubts = Doubts(self.variables)
        self.seeds = Seeds()
        self.first_values = FirstValues(follows_unrecorded=True)
        self.mark = Mark(None)
        self.by_hand = True
        self.counted = False
        self.has_stepped = False

        self._trained_at_first: list[bool] = []
        self._frozen_samples: dict[int, str] = {}  # by id, at the first batch
        self._changing_frozen: dict[int, torch.Tensor] = {}  # by id
        self._cheap = Targets()  # what a Moment copies
        self._arrays = Targets()  # what copy_arrays always copies
        self._changes_early: set[Path] = set()  # see note_early_changes
        self._witnesses: list[tuple[Path, torch.Tensor]] = []

    def begin(self) -> None:
        """Is called at the first batch, when the script has set itself up."""
        kept = self.loop.kept
        kept += [each for each in _find_schedulers(self.optimizers) if not any(each is known for known in kept)]
        self.seeds = Seeds()
        self._trained_at_first = [p.requires_grad for p in self.gradients.parameters]
        self._frozen_samples = {id(p): repr(values.sample(p)) for p in self.model.frozen}

    def note_first_values(self, here: Here) -> None:
        """Is called after the first search, before a state is loaded."""
        objects = name_optimizers(self.all_optimizers())
        for i, each in enumerate(self.loop.kept):
            name = type(each).__name__
            if is_scheduler(each):
                objects[f"{name} {i + 1}" if name in objects else name] = each

        # The script has its own loop, so any argument may decide its length. A site's arguments stay there.
        is_shared = self.loop.own_set is None and not self.loop.is_confidential
        self.first_values.begin(lambda: objects, here.first_epoch(), sys.argv[1:] if is_shared else None)

    def check_buffers(self, changed: dict[int, torch.Tensor]) -> None:
        """Refuses watched buffers that a forward pass has changed, on a confidential peer."""
        if changed and self.loop.is_confidential:
            name = self.buffers.watched[min(changed)].entry.name
            raise refusal(
                f"the forward pass changes the buffer {name}, which would reveal this site's samples: keep it constant"
            )

    def toggled(self) -> dict[int, bool]:
        """Returns requires_grad of the parameters that the script has frozen or unfrozen since its first batch."""
        pairs = enumerate(zip(self.gradients.parameters, self._trained_at_first))
        return {i: p.requires_grad for i, (p, at_first) in pairs if p.requires_grad != at_first}

    def roots(self, here: Here) -> Roots:
        """Returns the variables of the running functions."""
        return self.variables.roots(here, bool(self.loop.holding))

    def all_optimizers(self) -> list[torch.optim.Optimizer]:
        """Returns the optimizers that were given to join, and those that the last search has found."""
        found = [each for each in self.variables.found.objects.values() if isinstance(each, torch.optim.Optimizer)]
        return [each for each in dict.fromkeys(self.optimizers + found) if hasattr(each, "param_groups")]

    def look(self, here: Here, thorough: bool = False) -> None:
        """Finds out what a Moment must copy from now on. thorough includes the attributes that have not changed yet."""
        variables = self.variables
        variables.look(self.roots(here))
        self.doubts.look()
        self.gradients.find_staged()
        self.gradients.hooks.look()
        self._look_at_frozen()
        slots = variables.found.slots

        cheap = Targets()
        arrays = []
        mappings = [*self._groups(), *(variables.found.holders.values() if thorough else self._holders_of_numbers())]
        for path, slot in slots.items():
            has_changed = path in variables.changed
            if slot.frame is None and (has_changed or isinstance(slot.owner, SCHEDULERS)):
                mappings.append(slot.holder)
            is_replaced = slot.frame is not None and path[-1] in slot.frame.scratch
            may_change = has_changed or (thorough and _is_small(slot.value))
            if may_change and not is_replaced and not isinstance(slot.owner, (nn.Module, *SCHEDULERS)):
                cheap.add(slot.value, cheaply=True)
                if _is_small_array(slot.value) and not variables.is_weight(slot.value):
                    arrays.append(path)

        arrays.sort(key=lambda path: (path not in variables.changed, len(path)))
        self._arrays = Targets()
        for path in arrays[:MOST_ARRAYS]:
            self._arrays.add(slots[path].value, cheaply=False)

        candidates = [*self.loop.kept, *(slot.value for slot in slots.values())]
        cheap.scalers = list(dict.fromkeys(filter(scalers.is_scaler, candidates)))
        cheap.mappings = list({id(each): each for each in mappings if not isinstance(each, (list, tuple))}.values())
        cheap.tensors = [tensor for tensor in cheap.tensors if not variables.is_weight(tensor)]
        self._cheap = cheap
        self._witnesses = self._choose_witnesses()

    def _look_at_frozen(self) -> None:
        for p in self.model.frozen:
            if id(p) in self._frozen_samples and repr(values.sample(p)) != self._frozen_samples[id(p)]:
                self._changing_frozen[id(p)] = p

    def _frozen_by_hand(self, constants: bool) -> list[torch.Tensor]:
        """Returns the frozen parameters that have changed. With constants these follow the others, unless they are many."""
        found = list(self._changing_frozen.values())
        if constants:
            most = max(FEW_FROZEN, 2 * sum(p.numel() for p in self.model.trained))
            others = [p for p in self.model.frozen if id(p) not in self._changing_frozen]
            found = others + found if sum(p.numel() for p in others) <= most else found
        return [p for p in found if not p.requires_grad]

    def _holders_of_numbers(self) -> list[dict[Any, Any]]:
        """Returns the script's own dicts and objects that have numbers, in case it begins to change one of these."""
        least_nested_first = sorted(self.variables.found.slots.items(), key=lambda item: len(item[0]))

        holders = {}
        for _, slot in least_nested_first:
            is_own = slot.frame is None and not str(type(slot.owner).__module__).startswith("torch.")
            if is_own and type(slot.value) in (int, float) and type(slot.holder) is dict:
                holders[id(slot.holder)] = slot.holder
        return list(holders.values())[:MOST_HOLDERS]

    def _groups(self) -> list[dict[str, Any]]:
        found = []
        for optimizer in self.all_optimizers():
            found += optimizer.param_groups
        return found

    def tensors_by_variable(self) -> dict[Path, list[tuple[Path, torch.Tensor]]]:
        """Returns the tensors of the state that a Moment does not copy."""
        cheap = set(map(id, self._cheap.tensors))
        found: dict[Path, list[tuple[Path, torch.Tensor]]] = {}
        for path, slot in self.variables.found.slots.items():
            for tensor in values.tensors_in(slot.value) if path in self.variables.state else ():
                is_number = not tensor.dim() and not isinstance(slot.owner, nn.Module)
                if not (is_number or id(tensor) in cheap or tensor.is_inference() or self.variables.is_weight(tensor)):
                    found.setdefault(path[:2], []).append((path, tensor))
        if self.model.frozen:
            found[FROZEN] = [(FROZEN, p) for p in self._frozen_by_hand(constants=True)]
        if self.by_hand:
            found[WEIGHTS] = [(WEIGHTS, p) for p in self.model.names if p.requires_grad]
        return found

    def _choose_witnesses(self) -> list[tuple[Path, torch.Tensor]]:
        chosen = []
        for variable, tensors in self.tensors_by_variable().items():
            changed = [tensor for path, tensor in tensors if path in self.variables.changed]
            chosen += [(variable, tensor) for tensor in (changed or [tensor for _, tensor in tensors])[-1:]]
        return chosen

    def capture(self, here: Here, place: Place) -> Moment:
        """Returns the Moment at which the script is."""
        feeds = {}
        for name, feed in self.loop.feeds.items():
            cursor = feed.cursor
            is_open = cursor is not None and not cursor.stopped and not cursor.closed
            position = (cursor.walk, cursor.position, cursor.index) if cursor and is_open else feed.resume
            feeds[name] = FeedValues(cursor, position, [batch.span for batch in feed.held])

        roots = self.roots(here)
        return Moment(
            site=here.site,
            place=place,
            loss=self.loop.loss,
            roots=roots,
            objects=Snapshot(self._cheap),
            witnesses=[(variable, tensor, values.sample(tensor)) for variable, tensor in self._witnesses],
            buffers=self.buffers.capture(),
            seeds=self.seeds.capture(everything=place.ends),
            pending=self.gradients.pending,
            tracks={kind: dict(vars(track)) for kind, track in self.loop.tracks.items()},
            feeds=feeds,
            positions=self.doubts.positions(roots),
        )

    def note_early_changes(self, start: Moment) -> None:
        """Finds the variables whose tensors have changed between the start of a step and its backward pass."""
        for variable, tensor, was in start.witnesses:
            if variable != WEIGHTS and variable not in self._changes_early and values.sample(tensor) != was:
                self._changes_early.add(variable)

    def copy_arrays(self, everything: bool) -> Snapshot | None:
        """Returns copies of the tensors and arrays that the script may change before its backward pass.

        These are small ones, and those that it has changed there before, such as a momentum encoder.
        """
        tensors = list(self._arrays.tensors)
        if everything or self._changes_early:
            for variable, found in self.tensors_by_variable().items():
                if variable != WEIGHTS and (everything or variable in self._changes_early):
                    tensors += [tensor for _, tensor in found]
        return Snapshot(Targets(tensors=tensors)) if tensors else None

    def refreshed(self, moment: Moment) -> Moment:
        """Returns a Moment with what the script has now loaded from another peer."""
        objects = Snapshot(moment.objects.targets)
        return dataclasses.replace(moment, objects=objects, buffers=self.buffers.capture(), pending=self.gradients.pending)

    def snapshot(self, weights: bool = True, constants: bool = True) -> Snapshot:
        """Returns copies of all that the script may change besides the state of its optimizers.

        Args:
            weights: Whether to copy the parameters.
            constants: Whether to copy what has not changed so far.
        """
        variables = self.variables
        targets = Targets(mappings=[*self._cheap.mappings, *(variables.found.holders.values() if constants else ())])
        for path in variables.found.slots if constants else variables.state & variables.found.slots.keys():
            slot = variables.found.slots[path]
            value = slot.holder.get(path[-1]) if isinstance(slot.holder, dict) else slot.value
            if type(value) in values.SCALARS or not (path in variables.state or _is_small(value)):
                continue
            if constants or slot.frame is None or not is_tally(slot.frame, str(path[-1]), value):
                targets.add(value, cheaply=False)

        targets.scalers = self._cheap.scalers
        targets.tensors = [each for each in targets.tensors if not variables.is_weight(each)]
        targets.tensors += [gradient for gradient in self.gradients.pending.values() if not gradient.is_sparse]
        targets.tensors += self._frozen_by_hand(constants)
        if weights:
            targets.tensors += self.model.trained + [p for p in self.model.frozen if p.requires_grad]
        return Snapshot(targets)

    def freeze(self) -> None:
        """Completes the Mark, because the script has left its loop."""
        if self.mark.tensors is None and self.mark.moment is not None:
            self.mark.tensors = self.snapshot()

    def mark_unfinished(self, start: Moment, unfinished: Unfinished) -> None:
        """Sets the Mark to a step that the script is still in."""
        unfinished.updated = [variable for variable, tensor, was in start.witnesses if values.sample(tensor) != was]
        if not self.by_hand and WEIGHTS in unfinished.updated:
            unfinished.updated.remove(WEIGHTS)
        if not self.loop.is_confidential:
            watched = self.buffers.watched
            unfinished.buffers = {i: watched[i].agreed for i in self.buffers.changed() if watched[i].limited is None}
        self._note_scalers(start, unfinished)
        self.gradients.carry()

        # The updates that were made are not made again, so what they have counted in the optimizer stays.
        own = {id(each) for each in self._groups() + [vars(each) for each in self.all_optimizers()]}
        for mapping, old in zip(start.objects.targets.mappings, start.objects.mappings):
            if id(mapping) in own:
                old.update((key, value) for key, value in mapping.items() if key not in ("lr", "momentum", "betas"))

        moment = dataclasses.replace(start, buffers=self.buffers.capture(), pending=self.gradients.pending)
        self.mark = Mark(moment, self.snapshot(), unfinished)

    def _note_scalers(self, start: Moment, unfinished: Unfinished) -> None:
        numbers = self.gradients.numbers
        for scaler, earlier in zip(start.objects.targets.scalers, start.objects.scalers):
            unfinished.overflowed |= scalers.has_backed_off(scaler, earlier)
            for optimizer in scalers.unscaled_by(scaler, self.all_optimizers()):
                joined = [numbers[id(p)] for p in parameters_of(optimizer) if id(p) in numbers]
                unfinished.unscaled.update(dict.fromkeys(joined, scaler.get_scale()))

    @contextlib.contextmanager
    def mark_in_place(self) -> Iterator[None]:
        """Gives the script's objects the values of the Mark for a while."""
        mark = self.mark
        with contextlib.ExitStack() as stack:
            if mark.tensors is not None and not mark.fresh:
                stack.enter_context(mark.tensors.in_place())

            if mark.moment is not None and not mark.fresh:
                stack.enter_context(mark.moment.objects.in_place())  # that may bring back a buffer that was replaced
                buffers = self.buffers.earlier(mark.moment.buffers)
                stack.enter_context(Snapshot.of_values(buffers).in_place())
            yield


def _find_schedulers(optimizers: list[torch.optim.Optimizer]) -> list[Any]:
    """Returns the schedulers of some optimizers, and any GradScaler, in the same order on all peers."""
    gc.collect()
    everything = gc.get_objects()
    kinds = {kind for kind in set(map(type, everything)) if issubclass(kind, (GradScaler, *SCHEDULERS))}

    found = []
    for each in everything:
        if type(each) not in kinds:
            continue
        if each.is_enabled() if isinstance(each, GradScaler) else getattr(each, "optimizer", None) in optimizers:
            found.append(each)
    return sorted(found, key=lambda each: (type(each).__name__, json.dumps(encode(each.state_dict(), []))))


def _is_small_array(value: Any) -> bool:
    return (values.is_tensor(value) or is_numpy(value)) and bool(value.shape) and _is_small(value)


def _is_small(value: Any) -> bool:
    if values.is_tensor(value):
        return bool(value.numel() <= SMALL)
    if is_numpy(value):
        return bool(value.size <= SMALL)
    if values.is_container(value):
        return len(values.contents(value)) <= SMALL and sum(tensor.numel() for tensor in values.tensors_in(value)) <= SMALL
    return True
