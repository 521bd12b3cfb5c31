"""Random numbers that differ between peers where they should, and that a resumed run draws again.

Within a step torch has a seed of the step and the rank, for dropout and noise, on the CPU and on the model's device.
Between the loops it continues streams that all peers share, so that they shuffle and initialise alike. random and numpy
keep their streams if the script has seeded them alike on all peers, and otherwise get a seed for each step too.
"""

from __future__ import annotations

import contextlib
import dataclasses
import random
import sys
import zlib
from collections.abc import Iterable, Iterator
from typing import Any, Callable

import torch

from . import devices
from .serial import dumps


@dataclasses.dataclass
class Generator:
    """The functions of one global generator."""

    get_state: Callable[[], Any]
    set_state: Callable[[Any], object]
    seed: Callable[[int], object]

    def digest(self) -> int:
        """Returns a hash of the state."""
        return zlib.crc32(dumps(self.get_state()))


DEVICE_GENERATOR = Generator(devices.random_states, devices.set_random_states, devices.seed)


def generators() -> dict[str, Generator]:
    """Returns the host's global generators and, if the script uses an accelerator, that of its devices."""
    found = host_generators()
    if devices.in_use:
        found["device"] = DEVICE_GENERATOR
    return found


def host_generators() -> dict[str, Generator]:
    """Returns the global generators of torch, of Python and, if the script has imported it, of numpy."""
    found = {
        "torch": Generator(torch.get_rng_state, torch.set_rng_state, torch.default_generator.manual_seed),
        "random": Generator(random.getstate, random.setstate, random.seed),
    }
    if "numpy" in sys.modules:
        numpy = sys.modules["numpy"].random
        found["numpy"] = Generator(numpy.get_state, numpy.set_state, numpy.seed)
    return found


def mix(*numbers: object) -> int:
    """Returns a number of 32 bits that depends on all given values, and is the same in every process."""
    return zlib.crc32(repr(numbers).encode())


def mix_numbers(*numbers: object) -> int:
    """Is a faster mix for numbers and tuples of them, whose hashes are the same in every 64-bit Python since 3.8."""
    return hash(numbers) & 0xFFFFFFFF


@contextlib.contextmanager
def seeded(seed: int, names: Iterable[str] | None = None) -> Iterator[None]:
    """Seeds some global generators, or all, and afterwards lets them continue where they were."""
    chosen = [generator for name, generator in generators().items() if names is None or name in names]
    states = [generator.get_state() for generator in chosen]
    for i, generator in enumerate(chosen):
        generator.seed(mix(seed, i))
    try:
        yield
    finally:
        for generator, state in zip(chosen, states):
            generator.set_state(state)


class Seeds:
    """The global generators of a peer.

    Attributes:
        origins: A hash of each generator's state when the first peer of the run began to train.
    """

    def __init__(self) -> None:
        self._generators = host_generators()
        self._own = {name: generator.digest() for name, generator in self._generators.items()}
        self.origins = dict(self._own)
        self._shared_streams: dict[str, Any] | None = None  # torch's states, while it has the seed of a step

        # A generator that the script has not drawn from costs no time in a step. These are its name and its last state.
        self._idle = {name: generator.get_state() for name, generator in self._generators.items() if name != "torch"}
        self._used = set(self._idle)

    def look(self) -> None:
        """Finds out which generators the script draws from."""
        for name, state in list(self._idle.items()):
            if _same_state(state, self._generators[name].get_state()):
                self._used.discard(name)
            else:
                self._used.add(name)
                del self._idle[name]

    def shared(self) -> dict[str, Generator]:
        """Returns the generators that keep their streams within a step."""
        names = [name for name in self._generators if name != "torch" and self._own[name] == self.origins.get(name)]
        return {name: self._generators[name] for name in names}

    def begin_step(self, *step: int) -> None:
        """Seeds the generators that are this peer's own, with numbers that identify the step and the peer."""
        self.seed_torch(mix(self.origins["torch"], step))
        for name in self._used:
            if self._own[name] != self.origins.get(name):
                self._generators[name].seed(mix(self._own[name], step))
                if name in self._idle:
                    self._idle[name] = self._generators[name].get_state()

    def seed_torch(self, seed: int) -> None:
        """Leaves the streams of torch that all peers share."""
        if self._shared_streams is None:
            self._shared_streams = _torch_states()
        torch.default_generator.manual_seed(seed)
        devices.seed(seed)

    def end_loop(self) -> None:
        """Returns to those streams."""
        if self._shared_streams is not None:
            self.restore(self._shared_streams)

    def capture(self, everything: bool = False) -> dict[str, Any]:
        """Returns the states of the streams that the peers share."""
        states = dict(self._shared_streams or _torch_states())
        for name in self._generators if everything else self._used:
            if name != "torch" and self._own[name] == self.origins.get(name):
                states[name] = self._generators[name].get_state()
        return states

    def restore(self, states: dict[str, Any]) -> None:
        """Is the reverse of capture, also for the states of another peer."""
        self._shared_streams = None
        for name, state in states.items():
            if name == "device":
                devices.set_random_states(state)
            elif name == "torch" or self._own.get(name) == self.origins.get(name):
                self._generators[name].set_state(state)


def _torch_states() -> dict[str, Any]:
    states = {"torch": torch.get_rng_state()}
    if devices.in_use:
        states["device"] = devices.random_states()
    return states


def _same_state(a: Any, b: Any) -> bool:
    return all(x.tobytes() == y.tobytes() if hasattr(x, "tobytes") else x == y for x, y in zip(a, b))
