"""The global generators of random numbers, and seeds that are the same in every process."""

from __future__ import annotations

import contextlib
import dataclasses
import random
import sys
import zlib
from collections.abc import Iterator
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
def seeded(seed: int) -> Iterator[None]:
    """Seeds the global generators, and afterwards lets them continue where they were."""
    chosen = list(generators().values())
    states = [generator.get_state() for generator in chosen]
    for i, generator in enumerate(chosen):
        generator.seed(mix(seed, i))
    try:
        yield
    finally:
        for generator, state in zip(chosen, states):
            generator.set_state(state)
