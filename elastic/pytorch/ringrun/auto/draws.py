"""Generators that all peers have seeded alike, other than torch's global one, and from which the script draws in a step.

A draw for the batch as a whole, such as the factor of mixup, must be the same on all peers. Draws for each sample, such as
noise, must differ. A probe tells them apart: with another number of samples, only the second kind leaves the generator in
another state. From then on that generator has a seed of the step and the rank within each step, as torch's has.
"""

from __future__ import annotations

import ast
import ctypes
import functools
import json
import struct
from collections.abc import Iterable
from typing import Any

import torch

from ..core.devices import is_default_generator
from ..core.errors import note_once
from ..core.seeds import Generator, generators, mix
from ..core.serial import bytes_of
from ..core.trials import VARIES_SEEDS
from . import source, values
from .place import Site
from .state import State
from .variables import describe

FLAG = 128  # in a ballot, beside those of ballots.Flag: this peer suspects a generator

MANY = 128  # words of 32 bits, beyond which draws are not counted
TWISTER_WORDS = 624
PCG_MULTIPLIER = 0x2360ED051FC65DA44385DF649FCCF645

GLOBAL_NAMES = {"random": "the module random", "numpy": "numpy.random"}
SEEDING = ("seed", "manual_seed", "set_seed", "seed_everything", "default_rng", "RandomState", "Random")


class Draws:
    """What a peer knows about such generators.

    Attributes:
        own: The names of those that serve each sample.
        cleared: For others, the most words that a step is known to have drawn for the whole batch.
    """

    def __init__(self, state: State) -> None:
        self.own: set[str] = set()
        self.cleared: dict[str, int] = {}
        self._state = state
        self._generators: dict[str, Generator] = {}
        self._at_start: dict[str, Any] = {}  # their states when the step began
        self._shared: dict[str, Any] = {}  # the same, for those that have this peer's seed now

    def look(self) -> None:
        """Is called between two steps, after a search of the script's variables."""
        self.end_step()
        self._at_start = {}
        self._generators = {GLOBAL_NAMES[name]: _with_cache(each) for name, each in self._state.seeds.shared().items()}
        for path, slot in self._state.variables.found.slots.items():
            for i, value in enumerate(values.some_items(slot.value) if values.is_container(slot.value) else [slot.value]):
                if values.is_generator(value) and not _is_global(value):
                    self._generators[describe((*path, i) if i else path)] = _functions_of(value)

    def begin_step(self, *step: int) -> None:
        """Is called with numbers that identify the step and the peer."""
        self.end_step()
        self._at_start = {name: each.get_state() for name, each in self._generators.items()}
        if VARIES_SEEDS:
            self.own.update(self._generators)
        for name in self.own & self._generators.keys():
            generator = self._generators[name]
            self._shared[name] = self._at_start.pop(name)
            generator.seed(mix(generator.digest(), step))

    def rewind(self) -> None:
        """Is called before a step is repeated."""
        for name in self._at_start:
            self._generators[name].set_state(self._at_start[name])
        self._at_start = {}

    def end_step(self) -> None:
        """Returns to the streams that all peers share."""
        while self._shared:
            name, state = self._shared.popitem()
            self._generators[name].set_state(state)

    def drawn(self) -> dict[str, int]:
        """Returns about how many words each generator has yielded in this step, if any."""
        words = {name: _words_between(state, self._generators[name].get_state()) for name, state in self._at_start.items()}
        return {name: count for name, count in words.items() if count}

    def suspects(self, rows: int) -> list[str]:
        """Returns the generators that may have served each of so many samples."""
        least = min(rows - 1, MANY // 2)
        return [name for name, words in self.drawn().items() if words >= least and words > 2 * self.cleared.get(name, 0)]

    def digests(self) -> dict[str, int]:
        """Returns a hash of each generator that has been drawn from in this step."""
        return {name: self._generators[name].digest() for name in self.drawn()}

    def opinion(self, before: dict[str, int]) -> bytes:
        """Returns what this peer has seen in a probe, given the digests of the attempt before it."""
        now = self.digests()
        return json.dumps([[name for name in {**now, **before} if now.get(name) != before.get(name)], self.drawn()]).encode()

    def conclude(self, opinions: Iterable[bytes]) -> None:
        """Takes the opinions of all peers."""
        for differing, drawn in map(json.loads, opinions):
            self.own.update(differing)
            for name, words in drawn.items():
                self.cleared[name] = max(words, self.cleared.get(name, 0))

    def give_up(self, rows: int) -> None:
        """Names the suspects of a step that cannot be probed."""
        for name in self.suspects(rows):
            self.cleared[name] = MANY
            note_once(
                f"this step draws from {name}. If all peers have seeded that alike, different samples get the same "
                "numbers, unlike in a single process: draw for each sample with torch's global generator"
            )


def check_seeding(site: Site) -> None:
    """Writes a note if the body of a training loop sets a seed before its backward pass, which replaces the peer's."""
    if not site.loops or not site.loops[-1].level.is_script:
        return

    loop = site.loops[-1]
    for node in source.own_nodes(loop.node.body):
        if source.called(node) == "backward":
            return
        if isinstance(node, ast.Call) and source.called(node) in SEEDING and node.args and "rank" not in ast.dump(node):
            note_once(
                "if this seed is the same on all peers, different samples of a batch get the same random numbers, unlike "
                "in a single process: set it before the loop, or add ring.rank to it",
                loop.level.where(node.lineno),
            )


def _is_global(generator: Any) -> bool:
    """Returns whether a generator is a global one, which `from random import gauss` puts within reach."""
    if is_default_generator(generator):
        return True
    functions = [each.seed for each in generators().values()] + [each.get_state for each in generators().values()]
    return any(getattr(function, "__self__", None) is generator for function in functions)


def _with_cache(generator: Generator) -> Generator:
    """Reuses the state of numpy's global generator while its memory is unchanged. get_state would slow down every step."""
    owner = getattr(generator.get_state, "__self__", None)
    bits: Any = getattr(owner, "_bit_generator", None)  # in numpy 1 and 2
    if type(bits).__name__ != "MT19937":
        return generator

    known = b""
    state: Any = None
    had_spare = False  # a spare normal number is kept elsewhere, and a repeated step gets it back

    def get_state() -> Any:
        nonlocal known, state, had_spare
        memory = ctypes.string_at(bits.ctypes.state_address, 4 * (TWISTER_WORDS + 1))  # the table and the position
        if memory != known:
            known = memory
            state = generator.get_state()
            had_spare = bool(state[3])
        return generator.get_state() if had_spare else state

    return Generator(get_state, generator.set_state, generator.seed)


def _functions_of(generator: Any) -> Generator:
    def seed(number: int) -> None:
        if isinstance(generator, torch.Generator):
            generator.manual_seed(number)
        elif hasattr(generator, "bit_generator"):
            generator.bit_generator.state = type(generator.bit_generator)(number).state
        else:
            generator.seed(number)

    return Generator(functools.partial(values.get_state, generator), functools.partial(values.set_state, generator), seed)


def _words_between(before: Any, after: Any) -> int:
    """Returns a lower bound for the words between two states of a generator, up to MANY. Unknown kinds count as MANY."""
    if before is after:
        return 0
    if isinstance(before, dict):
        return _words_of_pcg(before, after)

    old, first = _twister(before)
    new, last = _twister(after)
    if old == new:
        return min(last - first, MANY)
    return min(TWISTER_WORDS - first + last, MANY)


def _twister(state: Any) -> tuple[Any, int]:
    """Returns a part of the table of a Mersenne Twister, and the position in it."""
    if isinstance(state, torch.Tensor):
        packed = bytes(bytes_of(state))
        if len(packed) < TWISTER_WORDS:  # that of a GPU is of another kind
            return packed, 0
        (left,) = struct.unpack_from("i", packed, 8)  # CPUGeneratorImplStateLegacy, in torch 1.13 to 2.16
        return packed[24:56], TWISTER_WORDS + 1 - left
    if isinstance(state[1], tuple):  # of random
        return state[1][:4], state[1][-1]
    return state[1][:4].tobytes(), state[2]


def _words_of_pcg(before: dict[str, Any], after: dict[str, Any]) -> int:
    if before["bit_generator"] != "PCG64":
        return 0 if values.fingerprint(before) == values.fingerprint(after) else MANY

    state = before["state"]["state"]
    for words in range(0, MANY, 2):
        if state == after["state"]["state"]:
            return words
        state = (state * PCG_MULTIPLIER + before["state"]["inc"]) % 2**128
    return MANY
