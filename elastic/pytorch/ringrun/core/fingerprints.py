"""Checks that the peers have the same data, from a few samples.

Each sample is read twice with the same seeds. Random augmentation then gives the same result on all peers. A field that
differs even so has a generator of its own, and is not compared.
"""

from __future__ import annotations

import dataclasses
import json
import zlib
from typing import Any, Iterable, Iterator, Mapping

import torch
from torch.utils.data import DataLoader

from .errors import note_once, refusal, script_line
from .seeds import generators, seeded
from .serial import is_numpy, is_tensor

PROBED = 32  # samples of a data set
TOLERANCE = 1e-3  # CPUs and image libraries round differently


@dataclasses.dataclass
class Fingerprint:
    """The data of one feed.

    Attributes:
        fields: For each field of a sample, or each variable, a pair of numbers for each sample that was read.
        line: Where the script has named the data.
        turns: The counters of the loops around that line. Data that is made in a loop may change with them.
    """

    fields: dict[str, list[list[float]]]
    line: str
    turns: str


def of_loader(loader: DataLoader, turns: str = "") -> tuple[Fingerprint, list[str]]:
    """Returns the fingerprint of a loader's data set, and the global generators that its samples draw from."""
    count = len(loader.dataset)
    indices = sorted({(i * count + count * (i * 7 % 11) // 11) // PROBED for i in range(PROBED)})
    probe = _Probe(loader.dataset, indices, loader.batch_sampler is None)

    # A data set that is meant for workers may open files when it is first read, which a fork must not inherit.
    with seeded(0):
        if loader.num_workers:
            options = {"worker_init_fn": loader.worker_init_fn, "multiprocessing_context": loader.multiprocessing_context}
            (report,) = DataLoader(probe, batch_size=None, num_workers=1, **options)
        else:
            report = probe[0]

    fields, used = json.loads(report)
    return Fingerprint(fields, script_line(), turns), used


def of_samples(samples: list[Any]) -> Fingerprint:
    """Returns the fingerprint of the first samples of a stream."""
    return Fingerprint(_summaries(samples[:PROBED]), script_line(), "")


def _summaries(samples: Iterable[Any]) -> dict[str, list[list[float]]]:
    fields: dict[str, list[list[float]]] = {}
    for sample in samples:
        for name, value in fields_of(sample, "sample"):
            fields.setdefault(name, []).append(summary(value))
    return fields


@dataclasses.dataclass
class _Probe:
    """A data set whose only item describes some samples of another."""

    dataset: Any
    indices: list[int]
    takes_lists: bool

    def __len__(self) -> int:
        return 1

    def __getattr__(self, name: str) -> Any:  # for a worker_init_fn
        if name.startswith("__") or name == "dataset":
            raise AttributeError(name)
        return getattr(self.dataset, name)

    def __getitem__(self, _: int) -> str:
        used: set[str] = set()
        try:
            first, second = self._read(used), self._read(used)
        except Exception:  # the script's own loop reports a sample that cannot be read, if it ever needs it
            return json.dumps([{}, sorted(generators())])
        return json.dumps([{name: numbers for name, numbers in first.items() if second.get(name) == numbers}, sorted(used)])

    def _read(self, used: set[str]) -> dict[str, list[list[float]]]:
        with seeded(0):
            before = {name: generator.digest() for name, generator in generators().items()}
            fields = _summaries(self.dataset[[index] if self.takes_lists else index] for index in self.indices)
            used.update(name for name, generator in generators().items() if generator.digest() != before.get(name))
        return fields


def fields_of(sample: Any, name: str) -> Iterator[tuple[str, Any]]:
    """Yields the parts of a sample that can be compared, with their names."""
    if isinstance(sample, Mapping):
        for key, item in sample.items():
            yield from fields_of(item, f"{name}[{key!r}]")
    elif isinstance(sample, list) and sample and all(isinstance(item, (int, float)) for item in sample):
        yield name, torch.tensor(sample)
    elif isinstance(sample, (tuple, list)):
        for i, item in enumerate(sample[:16]):
            yield from fields_of(item, f"{name}[{i}]")
    elif isinstance(sample, str) and "/" in sample:  # a path, whose folder may differ between hosts
        yield name, sample.rpartition("/")[2]
    elif is_tensor(sample) or is_numpy(sample) or isinstance(sample, (int, float, str)):
        yield name, sample


def summary(value: Any) -> list[float]:
    """Returns a number that depends on all elements and their order, and by how much it may differ."""
    if isinstance(value, (int, str)):
        return [zlib.crc32(repr(value).encode()), 0]

    tensor = (
        value.detach().cpu()
        if isinstance(value, torch.Tensor)
        else torch.tensor(value.tolist() if is_numpy(value) else value)
    )
    is_exact = not (tensor.is_floating_point() or tensor.is_complex() or tensor.dtype == torch.uint8)
    flat = (tensor.abs() if tensor.is_complex() else tensor).flatten().double().nan_to_num(0, 0, 0)
    weights = torch.arange(1, len(flat) + 1, device="cpu") * 7919 % 251 - 125.5
    terms = flat * weights
    return [float(terms.sum()), float(terms.norm()) * (1e-12 if is_exact else TOLERANCE)]


def digest(fingerprints: Iterable[Fingerprint]) -> str:
    """Returns a text that is equal for equal data, also if hosts round differently. It is empty if nothing is known."""
    numbers = []
    for fingerprint in fingerprints:
        for _, summaries in sorted(fingerprint.fields.items()):
            numbers += [f"{number:.1e}" for number, _ in summaries]
    return " ".join(numbers)


def compare(own: Fingerprint, other: Fingerprint, whose: str) -> None:
    """Refuses data that differ from those of another peer, or of the run."""
    for name in sorted(own.fields.keys() & other.fields.keys()):
        pairs = list(zip(own.fields[name], other.fields[name]))
        differing = sum(abs(a - b) > max(slack_a, slack_b) for (a, slack_a), (b, slack_b) in pairs)

        # An augmentation with its own generator may strike too rarely to be noticed as one.
        if differing <= len(pairs) // 16:
            continue

        text = (
            f"the data differ from those of {whose}, in {name}: all peers need the same samples in the same order. "
            "Seed any code that shuffles or splits them, such as random_split, and sort lists of files and classes"
        )
        if own.turns == other.turns:
            raise refusal(text, own.line)
        note_once(f"{text}. Ignore this if the data change from epoch to epoch", own.line)
