"""The seed of a run. By default it is the one that the script of its first peer has given to torch.

A process learns that seed only when it enters the run, and for that it must have read its first batch: the peers compare the
size of that batch, and the first rows of a stream. So all processes read it with the seed 0, and then begin again.
"""

from __future__ import annotations

import contextlib
import io
import os
import sys
from collections.abc import Iterator
from typing import Any, Callable

import torch
from torch.utils.data import DataLoader

from .. import fingerprints
from ..order import STATELESS
from ..state.attributes import ABSENT, Root
from ..state.loading import data_sets_in
from ..state.watch import Watch
from ..views import attributes_of
from .training_order import TrainingOrder


class ScriptSeed:
    """The seed that the script has given to torch, or that torch has taken from the system."""

    def __init__(self) -> None:
        self._replaced: dict[int, int] = {}  # the script's seed, by the one that ringrun has put in its place

    def read(self) -> int:
        """Returns it. Under ringrun check it is 0, so that all trials have the same batches with any script."""
        if "RINGRUN_TRIAL_SEED" in os.environ:
            return 0
        return self._replaced.get(torch.initial_seed(), torch.initial_seed())

    @contextlib.contextmanager
    def kept(self) -> Iterator[None]:
        """Surrounds a seeding by ringrun."""
        seed = self.read()
        yield
        self._replaced = {torch.initial_seed(): seed}


class SeededOrder(TrainingOrder):
    """A TrainingOrder that follows the seed of the run, unless script_seed is None.

    Attributes:
        seed: The seed of the run, as far as this process knows it.
        script_seed: The result of ScriptSeed.read, if the script has not passed seed=.
    """

    def __init__(self, loader: DataLoader, seed: int, state: dict[str, Any], script_seed: int | None) -> None:
        super().__init__(loader, seed, state)
        self.seed = seed
        self.script_seed = script_seed
        self._is_open = script_seed is not None  # whether the seed may still change
        self._has_seed = False

        readers = [each for each in self._samplers if type(each) not in STATELESS]
        readers += data_sets_in(loader.dataset) if self.is_stream else []
        roots = {str(i): Root(attributes_of(each)) for i, each in enumerate(readers) if self._is_open}
        self._unread: Watch | None = Watch(roots) if self.is_stream else _WholeWatch(roots)

        # What has been taken from an iterator or a file cannot be put back, so such a first epoch keeps the seed 0.
        held = [place.value for place in self._unread.places]
        self._keeps_first_epoch = any(isinstance(each, io.IOBase) or hasattr(type(each), "__next__") for each in held)

    @property
    def loader(self) -> DataLoader:
        """The loader whose epochs this order draws."""
        return self._loader

    def data(self) -> list[Any]:
        """Returns the loader's data sets and samplers."""
        return [*data_sets_in(self._loader.dataset), *self._samplers]

    def fingerprint(self) -> fingerprints.Fingerprint:
        found = super().fingerprint()
        self.take_seed(self.script_seed or 0)
        return found

    def take_seed(self, seed: int) -> None:
        """Begins again with another seed. It has no effect after settle."""
        seed %= 2**32
        self._has_seed = True
        if not self._is_open or seed == self.seed:
            return

        self.seed = seed
        if self._epoch < 0 or (self._keeps_first_epoch and self._epoch == 0):
            return
        self.close()
        self._undo_reading()
        self._start(0)

    def draw_with(self, source: Callable[[int], Iterator[Any] | None]) -> bool:
        """Begins again with the batches that source returns for each epoch, or the loader's where it returns None.

        It is called before settle. It returns False, and has no effect, if the samplers cannot be reset.
        """
        has_state = not self._is_stateless and not self.is_stream
        if self._keeps_first_epoch or (has_state and self.script_seed is None):
            return False

        self._other_source = source
        self.close()
        self._undo_reading()
        self._start(0)
        return True

    def has_batch(self, epoch: int, index: int) -> bool:
        """Returns whether an epoch has so many batches, and one more."""
        return self._read_to(epoch, index).index == index

    def settle(self) -> int:
        """Is called when this process has entered the run, or is alone. Returns the seed."""
        if not self._has_seed:
            self.take_seed(self.script_seed or 0)
        self._is_open = False
        self._unread = None
        return self.seed

    def _open(self, epoch: int) -> Iterator[Any]:
        self._seed = 0 if self._keeps_first_epoch and epoch == 0 else self.seed
        return super()._open(epoch)

    def _undo_reading(self) -> None:
        """Resets the samplers and the stream, which may count their epochs or shuffle in place."""
        assert self._unread is not None
        for place in self._unread.mutated():
            self._unread.undo_within(place)
        for place in self._unread.rebound():
            if place.value is ABSENT:
                del place.holder[place.path[-1]]
            else:
                place.holder[place.path[-1]] = place.value


class _WholeWatch(Watch):
    """A Watch that copies the indices of a sampler, however many they are."""

    most_copied = sys.maxsize
    most_elements = 1 << 28
