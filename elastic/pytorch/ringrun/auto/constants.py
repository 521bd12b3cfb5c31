"""Which constants of a model stay at their site, in a run with named sets.

A constant buffer may come from a site's own data, as a mean and a deviation do. So the state of the run has a blank in its
place, and each site makes it itself, as it does its other constants. A parameter that is created with
requires_grad=False counts as a buffer, unless it is the weight or the bias of a layer. Unless the script declares
otherwise, there are two exceptions, of which the sites need the same values just as they need the same initial weights:

    a buffer that is drawn at random, like a projection
    a buffer that the first peer has loaded from a file, and that all other sites have left at zeros or ones

The peers first make their models equal in ringrun.join, before the script has named its set. So the source code must show
whether it will, and what is drawn. Its answers are also the same in a replacement, and after a checkpoint. Draws that it
does not show are observed; see drawn.py.
"""

from __future__ import annotations

import ast
import contextlib
import itertools
import linecache
import os
from collections.abc import Iterable, Iterator
from typing import Any, Callable

import torch
from torch import nn

from ..core.buffers import Buffers, Norm, assign
from ..core.environment import is_peer
from ..core.errors import note_once, refusal
from ..core.model import Entry, Model, is_same
from . import drawn, source, values
from .holders import script_files
from .origins import Origin
from .place import Here

MOST_NAMES = 6  # in a message

KEEP_OWN = "If a constant describes this site's data, name it in ringrun.join(…, per_site=[…])"


class Constants:
    """Withholds the constants of a model, and reports what becomes of them. It is created before the peers meet."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._files = script_files() | {level.code.co_filename for level in Here().site.levels if level.is_script}
        self._origins: dict[Entry, Origin] = {}  # of those that are withheld without a declaration
        self._given: list[Entry] = []
        self._drawn: dict[Entry, torch.Tensor] = {}  # those that were seen being drawn, with their values after joining
        self._replaced: list[Entry] = []

        entries = model.vectors + model.matrices + model.empty + model.frozen_entries
        self._watched = [entry for entry in entries if values.is_tensor(entry.tensor)]
        if any(not isinstance(entry.module, Norm) for entry in entries) and _expects_sets(self._files):
            declared = model.per_site | model.common
            self._origins = {entry: origin for entry, origin in self._find_own() if entry not in declared}
        model.withheld = model.per_site | self._origins.keys()

    @contextlib.contextmanager
    def sharing_draws(self, buffers: Buffers) -> Iterator[None]:
        """Gives the state the constants that were seen being drawn, for a block in which the peers meet.

        They still count as withheld, since a checkpoint or another site may have a blank for them.
        """
        entries = [entry for entry in self._origins if drawn.watch.is_drawn(entry.tensor)]
        for entry in entries:
            buffers.fill_blank(entry)
        yield
        self._drawn = {entry: entry.tensor.detach().clone() for entry in entries if not buffers.is_blank(entry)}

    def withhold_overwritten(self, buffers: Buffers) -> None:
        """Takes back the draws that the script has since replaced, perhaps with statistics of its data."""
        for entry, joined in list(self._drawn.items()):
            if not is_same(entry.tensor, joined):
                buffers.make_blank(entry)
                del self._drawn[entry]
                self._replaced = [each for each in self._replaced if each is not entry]

    def begin(self) -> None:
        """Is called at the first batch. If training changes a withheld parameter after all, the state gets it."""
        model = self._model
        if model.per_site and not model.withheld:
            raise refusal('per_site= needs named data sets: name this site\'s data, as in ring.loader(loader, set="north")')
        model.baselines = {entry: entry.tensor.detach().clone() for entry in model.frozen_entries if entry in model.withheld}

    def give_loaded(self, buffers: Buffers, is_first_peer: bool, add_up: Callable[[list[int]], list[float]]) -> None:
        """Gives the state the constants that only the first peer has loaded. All first peers call it before they enter.

        add_up returns the sums of some numbers over the other sites that have data, or nothing. The sites reveal only
        which of their tensors are still placeholders.
        """
        entries = [entry for entry in self._watched if entry in self._origins and self._origins[entry].is_placeholder()]
        if not entries:
            return

        totals = add_up([int(not _is_unset(entry.tensor)) for entry in entries])
        for entry, others in zip(entries, totals if is_first_peer else []):
            if others == 0 and not _is_unset(entry.tensor) and self._origins[entry].is_only_loaded():
                buffers.fill_blank(entry)
                self._given.append(entry)

    def fill_copies(self, objects: Iterable[Any]) -> None:
        """Passes such constants on to the copies of the model that the script has made, such as a moving average."""
        received = [entry for entry in self._replaced if entry in self._origins and entry.module is not None]
        copies = [each for each in objects if isinstance(each, nn.Module) and each not in self._model.models]
        for entry, copy in itertools.product(received, copies):
            for name, buffer in copy.named_buffers():
                if f".{name}".endswith(f".{entry.name}") and buffer.shape == entry.tensor.shape and _is_unset(buffer):
                    assign(buffer, entry.tensor)

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Notes which buffers and frozen parameters get other values meanwhile, from the state of the run."""
        before = [repr(values.sample(entry.tensor)) for entry in self._watched]
        yield
        for entry, sample in zip(self._watched, before):
            if repr(values.sample(entry.tensor)) != sample and entry not in self._replaced:
                self._replaced.append(entry)

    def report(self, is_first_peer: bool, is_new_run: bool) -> None:
        """Writes what has become of the constants of a script that has named its set."""
        common = {*self._replaced, *self._given, *self._drawn}
        own = [entry for entry in self._watched if entry in self._origins and entry not in common]
        if own and is_first_peer and is_new_run:
            note_once(
                f"each site keeps its own values of these tensors while they are constant: {_names(own)}. "
                "If the sites need equal values, name them in ringrun.join(…, common=[…])"
            )
        if self._given and is_new_run:
            note_once(f"only this site has loaded {_names(self._given)}, so all sites get its values. {KEEP_OWN}")

        lost = [entry for entry in self._replaced if is_new_run or not isinstance(entry.module, Norm)]
        lost = [entry for entry in lost if entry not in self._model.common]
        if lost:
            note_once(f"this site now has the run's values of {_names(lost)} instead of its own. {KEEP_OWN}")

    def _find_own(self) -> Iterator[tuple[Entry, Origin]]:
        model = self._model
        for entry in model.vectors + model.matrices + model.empty:
            if not isinstance(entry.module, Norm):
                origin = Origin(entry.module, entry.key, self._files)
                if not origin.is_drawn():
                    yield entry, origin

        frozen = {entry.tensor: entry for entry in model.frozen_entries}
        for module in model.modules():
            for key, p in module.named_parameters(recurse=False):
                if p in frozen and key not in ("weight", "bias"):
                    origin = Origin(module, key, self._files)
                    if origin.is_never_trained() and not origin.is_drawn():
                        yield frozen[p], origin


def watch_draws() -> None:
    """Is called when a script imports the package. ringrun.join ends the watch."""
    if is_peer() and _expects_sets(script_files()):
        drawn.watch.start()


def _expects_sets(files: Iterable[str]) -> bool:
    is_secure = os.environ.get("RINGRUN_SECURE", "").strip() not in ("", "0")
    return is_secure or any(map(names_a_set, files))


def names_a_set(file: str) -> bool:
    """Returns whether a file passes an argument set=, directly or in the ** of a loader or a sampler."""
    if not any("set" in line for line in linecache.getlines(file)):
        return False

    nodes = list(ast.walk(source.module_scope(file).node))
    has_key = any(isinstance(node, ast.Constant) and node.value == "set" for node in nodes)
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        keywords = [keyword.arg for keyword in call.keywords]
        if "set" in keywords or (has_key and None in keywords and source.called(call) in ("loader", "sampler")):
            return True
    return False


def declare(model: Model, per_site: list[Any], common: list[Any]) -> None:
    """Notes these arguments of ringrun.join in the model, or refuses them."""
    model.per_site = _select(model, "per_site", per_site)
    model.common = _select(model, "common", common)
    if both := sorted(model.per_site & model.common, key=lambda entry: entry.name):
        raise refusal(f"{_names(both)} is in both per_site= and common=: remove it from one")


def _select(model: Model, argument: str, wanted: list[Any]) -> set[Entry]:
    """Returns the constants that some tensors or names stand for. The name of a submodule stands for all within it."""
    entries = model.vectors + model.matrices + model.empty + model.frozen_entries
    entries = [entry for entry in entries if not isinstance(entry.module, Norm)]

    selected: set[Entry] = set()
    for each in wanted:
        is_name = isinstance(each, str)
        found = [entry for entry in entries if entry.tensor is each or (is_name and f"{entry.name}.".startswith(f"{each}."))]
        if not found:
            given = repr(each) if is_name else f"a {type(each).__name__}"
            raise refusal(
                f"{argument}= has {given}, expected a persistent buffer or a frozen parameter, other than the statistics "
                f"of batch norm: the model has {_names(entries) or 'none'}"
            )
        selected.update(found)
    return selected


def _is_unset(tensor: torch.Tensor) -> bool:
    """Returns whether a tensor has the values of zeros, ones or eye."""
    if not tensor.any() or (tensor == 1).all():
        return True
    return bool(tensor.dim() == 2 and tensor.count_nonzero() == min(tensor.shape) and (tensor.diagonal() == 1).all())


def _names(entries: list[Entry]) -> str:
    more = f" and {len(entries) - MOST_NAMES} more" if len(entries) > MOST_NAMES else ""
    return ", ".join(entry.name for entry in entries[:MOST_NAMES]) + more
