"""The state as bytes. It has two parts, each a line of JSON and the tensors that this names; see serial.py.

The first part is equal on all peers: the optimizers that were given to join, their schedulers, what the script keeps, and
accumulated gradients. The annex may differ between peers: where the script is, its variables, and its random generators.
Checkpoints of the first release with PyTorch have no annex.
"""

from __future__ import annotations

import dataclasses
from typing import Any

import torch
from torch import nn

from ..core import devices, optimizers, serial
from ..core.aliases import Addresses, extent
from ..core.buffers import BufferValues
from ..core.errors import Error, refusal
from ..core.model import parameters_of
from ..core.state.declared import SAME_SCRIPT
from . import opaque, sharing, values
from .catchup import Place
from .doubts import remedy_for
from .holders import HIDDEN, hidden_parts, holder_of
from .place import Here
from .scalers import is_scaler
from .snapshots import Moment, write_variable
from .state import State
from .variables import Frame, Path, Slot, describe, is_tally

VERSION = 1


# The part that is equal on all peers.


def dump_common(state: State) -> serial.Pieces:
    """Returns that part. The Mark must be in place."""
    moment = state.mark.moment
    moments = list(map(_moments, state.optimizers)), moment.pending if moment else {}
    if state.loop.withholds_moments:
        moments = [], {}

    groups, kept = _settings(state)
    for i, each in enumerate(state.loop.kept):
        if isinstance(each, nn.Module) and kept[i] is not None:
            kept[i] = sharing.without_constants(state, kept[i])

    tensors: list[torch.Tensor] = []
    head = {
        "version": VERSION,
        "optimizers": [type(optimizer).__name__ for optimizer in state.optimizers],
        "settings": serial.encode((groups, kept), tensors),
        "moments": serial.encode(moments, tensors),
    }
    return serial.pack(head, tensors)


def check_common(state: State, packed: bytes) -> None:
    """Refuses a state that is of another script."""
    head = serial.read_head(packed)
    own = [type(optimizer).__name__ for optimizer in state.optimizers]
    if "replica" in head:
        raise refusal(f"the run trains with ringrun.Replica, but this script calls ringrun.join: {SAME_SCRIPT}")
    if head["version"] != VERSION:
        raise refusal(
            f"the state of the run has format version {head['version']}, but this ringrun reads {VERSION}: upgrade ringrun"
        )
    if head["optimizers"] != own:
        raise refusal(
            f"the run trains with {', '.join(head['optimizers'])}, but this script with {', '.join(own)}: {SAME_SCRIPT}"
        )


def load_common(state: State, packed: bytes, settings: bool = True) -> dict[int, torch.Tensor]:
    """Loads the state of the optimizers and, unless settings is False, all else. Returns the accumulated gradients."""
    head = serial.read_head(packed)
    tensors = serial.read_tensors(packed, head, _homes_of_moments(state, head))
    if settings:
        _load_settings(state, head["settings"], tensors)

    moments, pending = serial.decode(head["moments"], tensors)
    for optimizer, saved in zip(state.optimizers, moments):
        own = optimizer.state_dict()
        if "state" in own:
            optimizers.load_in_place(optimizer, {**own, "state": saved})
    return dict(pending)


def _homes_of_moments(state: State, head: dict[str, Any]) -> dict[int, torch.Tensor]:
    """Returns the tensors of the optimizers that will get the saved ones. Reading into them saves a copy of the state."""
    markers = [torch.empty(0, device="cpu") for _ in head["tensors"]]
    numbers = {id(marker): i for i, marker in enumerate(markers)}
    moments, _ = serial.decode(head["moments"], markers)

    homes = {}
    for optimizer, saved in zip(state.optimizers, moments):
        writable = set(map(id, optimizers.writable_tensors(optimizer).values()))
        for key, own in _moments(optimizer).items():
            for name, marker in saved.get(key, {}).items():
                if id(marker) in numbers and id(own.get(name)) in writable:
                    homes[numbers[id(marker)]] = own[name]
    return homes


def _moments(optimizer: torch.optim.Optimizer) -> dict[Any, Any]:
    states = optimizer.state_dict().get("state", {})
    return {key: dict(sorted(states[key].items())) for key in sorted(states, key=str) if states[key]}


def _settings(state: State) -> tuple[list[dict[str, Any]], list[Any]]:
    groups = []
    for optimizer in state.optimizers:
        groups += optimizers.settings_of(optimizer)
    return groups, [_contents(each) if sharing.may_keep(state, each) else None for each in state.loop.kept]


def _contents(kept: Any) -> Any:
    if isinstance(kept, dict):
        return kept
    return kept.state_dict() if hasattr(kept, "state_dict") else vars(kept)


def _load_settings(state: State, encoded: Any, tensors: list[torch.Tensor]) -> None:
    own_groups, own_kept = own = _settings(state)
    groups, kept = serial.decode(encoded, tensors, own)
    if (len(groups), len(kept)) != (len(own_groups), len(own_kept)):
        raise refusal(
            f"the run has {len(groups)} parameter groups and keeps {len(kept)} schedulers or similar objects, but this "
            f"script has {len(own_groups)} and {len(own_kept)}: {SAME_SCRIPT}"
        )

    saved_groups = iter(groups)
    for optimizer in state.optimizers:
        for group in optimizer.param_groups:
            group.update(next(saved_groups))

    for each, saved in zip(state.loop.kept, kept):
        if saved is None:
            continue
        if hasattr(each, "state_dict") and not isinstance(each, dict):
            each.load_state_dict(saved)
        else:
            _contents(each).update(saved)


# The annex.


def dump_annex(state: State, moment: Moment, notes: dict[str, Any]) -> serial.Pieces:
    """Returns the annex, with notes that are JSON. The Mark must be in place."""
    tensors: list[torch.Tensor] = []
    unfinished = state.mark.unfinished
    changed = {i: value for i, value in moment.buffers.watched.items() if state.buffers.watched[i].has_changed}
    rest = {
        "loss": moment.loss,
        "tracks": moment.tracks,
        "feeds": {name: (feed.position, feed.held) for name, feed in moment.feeds.items()},
        "seeds": {**state.seeds.capture(everything=True), **moment.seeds},
        "buffers": (moment.buffers.vectors, changed),
        "uncleared": sorted(state.gradients.uncleared),
        "zeroed": sorted(state.gradients.zeroed),
        "trained": state.toggled(),
        "by_hand": state.by_hand,
        "unfinished": unfinished and vars(unfinished),
    }

    if state.loop.is_confidential:
        sharing.censor(state, rest)

    withheld: set[str] = set()
    present = state.variables.found
    state.variables.look(moment.roots)
    state.doubts.look()
    head = {
        "version": VERSION,
        "place": vars(moment.place),
        "notes": notes,
        "origins": state.seeds.origins,
        "rest": serial.encode(rest, tensors),
        "variables": _dump_variables(state, moment.place, tensors, withheld),
        "opaque": _dump_opaque(state, moment, withheld),
        "every_batch": state.doubts.need_every_batch,
        "withheld": sorted(withheld),
        "objects": _dump_objects(state, tensors),
        "first_values": state.first_values.stored,
    }
    if devices.in_use:
        head["on_device"] = serial.numbers_on_device(tensors)
    state.variables.found = present
    return serial.pack(head, tensors)


def _dump_variables(state: State, place: Place, tensors: list[torch.Tensor], withheld: set[str]) -> list[Any]:
    variables = state.variables
    kept = {id(each) for each in state.loop.kept if isinstance(each, nn.Module)}
    weights = state.model.weights()

    def stand_in(tensor: Any) -> Any:
        if not variables.is_weight(tensor):
            return tensor
        number = variables.weight_number(tensor) if values.is_tensor(tensor) else -1
        return serial.Given(number) if number >= 0 and values.is_same_view(weights[number], tensor) else ...

    entries = []
    for path, slot in variables.found.slots.items():
        if path not in variables.state or (id(slot.owner) in kept and isinstance(slot.value, nn.Parameter)):
            continue
        if _is_own_tally(state, path, slot):
            continue
        if state.loop.own_set is not None and not sharing.may_leave_site(state, place, path, slot):
            if sharing.would_be_missed(state, path, slot):
                withheld.add(describe(path[:2]))
        elif values.has_only_words(slot.value):
            encoded = serial.encode(values.export(slot.value, stand_in), tensors)
            entries.append([path, path in variables.changed, encoded])
    return entries


def _is_own_tally(state: State, path: Path, slot: Slot) -> bool:
    """Returns whether a variable reports what this process or its site has computed, rather than the run."""
    if slot.frame is None or not is_tally(slot.frame, str(path[-1]), slot.value):
        return False
    return state.loop.own_set is not None or path[-1] in slot.frame.scope.own_tallies


def _dump_opaque(state: State, moment: Moment, withheld: set[str]) -> list[Any]:
    """Returns the digests of the changed values that the annex lacks."""
    variables = state.variables
    entries = state.doubts.dump(moment.positions, is_within_step=not state.mark.fresh)
    for path, slot in variables.found.slots.items():
        if path in variables.changed and variables.found.is_read_again(path) and not values.has_only_words(slot.value):
            entries.append([path, opaque.Kind.OTHER.value, opaque.digest(slot.value)])

    if state.loop.own_set is None:
        return entries

    # Even a digest may reveal a site's data.
    withheld.update(describe(path[:2]) for path, kind, _ in entries if kind != opaque.Kind.OTHER)
    return []


def restored_names(state: State, place: Place) -> list[str]:
    """Returns what the state has at present, for the user."""
    variables = state.variables
    found = variables.found
    named = {id(each): describe(path) for path, each in found.objects.items() if len(path) == 2 and path[0] != "ringrun"}
    scalers = {path: slot.value for path, slot in found.slots.items() if is_scaler(slot.value)}
    named.update((id(each), describe(path[:2])) for path, each in scalers.items() if path[0] != "ringrun")
    objects = [*state.model.models, *(each for each in state.loop.kept if sharing.may_keep(state, each))]
    if not state.loop.withholds_moments:
        objects += state.all_optimizers()
    names = [named.get(id(each), f"a {type(each).__name__}") for each in objects]

    for path, slot in found.slots.items():
        if path not in variables.state or path[0] == "ringrun" or not found.is_read_again(path):
            continue
        may_leave = state.loop.own_set is None or sharing.may_leave_site(state, place, path, slot)
        if may_leave and not _is_own_tally(state, path, slot) and values.has_only_words(slot.value):
            names.append(describe(path[:2]))
    return names


def _dump_objects(state: State, tensors: list[torch.Tensor]) -> list[Any]:
    entries = []
    for path, each in state.variables.found.objects.items():
        saved = None
        if isinstance(each, torch.optim.Optimizer) and "state" in vars(each):
            is_common = each in state.optimizers and not optimizers.inner_optimizers(each)
            saved = (
                None
                if is_common or state.loop.withholds_moments
                else (optimizers.settings_of(each), optimizers.export_state(each))
            )
        entries.append([path, _kind(each), serial.encode(saved, tensors)])
    return entries


def _kind(value: Any) -> str:
    if isinstance(value, torch.optim.Optimizer):
        return f"{type(value).__name__} of {len(list(parameters_of(value)))} parameters"
    return type(value).__name__


@dataclasses.dataclass
class Location:
    """Where a path leads in this script."""

    frame: Frame
    holder: Any
    value: Any


class Annex:
    """An annex that came from another peer, or from a checkpoint."""

    def __init__(self, packed: bytes) -> None:
        self.head = serial.read_head(packed)
        if self.head["version"] != VERSION:
            raise refusal(
                f"the script's variables in the state of the run have format version {self.head['version']}, which this "
                "ringrun cannot read: upgrade ringrun"
            )
        self._tensors = serial.read_tensors(packed, self.head)
        self.rest: dict[str, Any] = serial.decode(self.head["rest"], self._tensors)
        self.first_values: str = self.head.get("first_values", "")  # older checkpoints lack them

    def load(self, state: State, here: Here) -> None:
        """Makes it that of the script, which is at the same place."""
        state.look(here)
        self._load_objects(state, here)
        unplaced = self.load_variables(state, here, only_tensors=False)
        self._reset_others(state, here)
        if self.head.get("withheld"):
            sharing.note_withheld(state, self.head["withheld"])

        state.buffers.restore(BufferValues(*self.rest["buffers"]))
        state.gradients.uncleared = set(self.rest["uncleared"])
        state.gradients.zeroed = set(self.rest["zeroed"])
        for i, trained in self.rest["trained"].items():
            state.gradients.parameters[i].requires_grad_(trained)
        state.by_hand = self.rest["by_hand"]
        state.loop.loss = self.rest["loss"]
        self.load_seeds(state)

        state.look(here)
        unplaced = list(filter(state.variables.found.is_read_again, unplaced))
        for level in here.site.levels:  # the interpreter holds the old values of these, out of reach
            unplaced += [(level.name, name) for name in sorted(level.scope.pending_at(level.line))]
        has_skipped = state.loop.steps < self.head["place"]["steps"]
        state.doubts.check(self.head.get("opaque", []), unplaced, has_skipped, here.site.where())

    def load_seeds(self, state: State) -> None:
        """Continues the random numbers that the peers share."""
        state.seeds.origins = self.head["origins"]
        state.seeds.restore(self.rest["seeds"])

    def _load_objects(self, state: State, here: Here) -> None:
        roots = _roots_by_name(state, here)
        changing = {tuple(path[:2]) for path, changed, _ in self.head["variables"] if changed}

        for path, kind, encoded in self.head["objects"]:
            location = _locate(roots, path)
            own = location.value if location else None
            if own is None and encoded is None and tuple(path[:2]) not in changing:
                continue
            if own is None or _kind(own) != kind:
                raise _missing(path, kind, "nothing" if own is None else _kind(own))

            if encoded is not None:
                groups, moments = serial.decode(encoded, self._tensors, (optimizers.settings_of(own), None))
                with optimizers.keeping_tensors(own):
                    optimizers.import_state(own, moments)
                for group, saved in zip(own.param_groups, groups):
                    group.update(saved)

    def load_variables(self, state: State, here: Here, only_tensors: bool) -> list[Path]:
        """Sets the script's variables and attributes. Returns the changed attributes for which it has no object."""
        variables = state.variables
        roots = _roots_by_name(state, here)
        tensors = self._tensors + state.model.weights()[::-1]
        gradients = Addresses(extent(each) for each in state.gradients.current().values() if not each.is_sparse)

        unplaced = []
        for keys, changed, encoded in self.head["variables"]:
            path = tuple(keys)
            location = _locate(roots, path)
            new = serial.decode(encoded, tensors, location and location.value, self.head.get("on_device"))
            has_tensors = any(tensor.dim() and not variables.is_weight(tensor) for tensor in values.tensors_in(new))
            if location is None and changed and has_tensors and not only_tensors and path[0] in roots:
                raise _missing(path, "a tensor", "nothing")
            if location is None or not values.is_data(location.value) or not values.has_only_words(new):
                if changed and len(path) > 2 and path[0] in roots:
                    unplaced.append(path)
                continue
            if only_tensors and (changed or not has_tensors):
                continue

            is_replaced = len(path) == 2 and path[1] in location.frame.scope.loop_variables

            def may_overwrite(tensor: torch.Tensor, is_replaced: bool = is_replaced) -> bool:
                is_view = tensor._base is not None  # perhaps of the data; the attribute is in torch 1.13 to 2.13
                is_view = is_view and not gradients.overlaps(extent(tensor))
                return not (is_replaced or is_view or tensor.is_inference() or variables.is_weight(tensor))

            _write(here, path, location, values.adopt(location.value, new, may_overwrite))
            variables.state.add(path)
            if changed:
                variables.changed.add(path)
        return unplaced

    def _reset_others(self, state: State, here: Here) -> None:
        """Undoes the changes to numbers that the run has never changed."""
        variables = state.variables
        roots = _roots_by_name(state, here)
        theirs = {tuple(path) for path, _, _ in self.head["variables"]}
        owners = {path[:-1] for path in theirs}

        for path in (variables.changed & variables.found.slots.keys()) - theirs:
            location = _locate(roots, path)
            first = variables.baselines.get(path)
            if location is not None and len(path) > 2 and path[:-1] in owners and type(first) in (bool, int, float):
                _write(here, path, location, first)


def _missing(path: Path, theirs: str, own: str) -> Error:
    return refusal(
        f"{describe(path)} is {theirs} in the run, but {own} in this script, which has fast-forwarded through the finished "
        f"batches: create it on all peers, before the loop or under a condition on the epoch. {remedy_for(path)}"
    )


def _roots_by_name(state: State, here: Here) -> dict[Any, tuple[Frame, dict[str, Any]]]:
    return {root[0].name: root for root in [*state.roots(here), state.variables.given()]}


def _locate(roots: dict[Any, tuple[Frame, dict[str, Any]]], path: Any) -> Location | None:
    if path[0] not in roots or any(str(key).startswith("__") for key in path[1:]):
        return None
    frame, holder = roots[path[0]]
    if path[1] in frame.own or (path[1] not in holder and path[1] not in frame.scope.loop_variables):
        return None

    value = holder.get(path[1])
    for key in path[2:]:
        holder = holder_of(value)
        if key == HIDDEN and not (type(holder) is dict and key in holder):
            value = hidden_parts(value)
            continue
        if holder is None or (isinstance(holder, (list, tuple)) and key not in range(len(holder))):
            return None
        value = holder[key] if isinstance(holder, (list, tuple)) else holder.get(key)
    return Location(frame, holder, value)


def _write(here: Here, path: Path, location: Location, value: Any) -> None:
    if value is location.value and value is not None:
        return
    if len(path) > 2 and not isinstance(location.holder, tuple):
        location.holder[path[-1]] = value
    elif len(path) == 2 and location.frame.depth >= 0:
        write_variable(here, location.frame, str(path[1]), value)
