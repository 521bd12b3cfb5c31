"""Checks that the peers have the same data, from a few samples.

Each sample is read twice with the same seeds. Random augmentation then gives the same result on all peers. A field that
differs even so has a generator of its own, and is not compared.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import zlib
from collections.abc import Iterable
from typing import Any

import torch
from torch.utils.data import DataLoader

from .environment import resumes_anyway
from .errors import note_once, refusal, script_line
from .samples import fields_of, is_array, object_fields_of
from .seeds import seeded
from .serial import is_numpy
from .workers import init_wrapped

PROBED = 32  # samples of a data set
TOLERANCE = 1e-3  # CPUs and image libraries round differently

# Begins the name of a field within an object. Such a field may be something that training never reads, such as a time.
IN_OBJECT = "the content of "

# Begins the name of a field whose summaries are those of blocks of rows, which cover the data set; see columns.py.
WHOLE = "some rows of "

# Begins the name of a field of the samples that the peers compare after an epoch.
FURTHER = "further rows of "

FAR = 4  # times the allowance for rounding. In these two kinds of fields, a single summary that is so far off counts

Fields = dict[str, list[list[float]]]


@dataclasses.dataclass
class Fingerprint:
    """The data of one feed.

    Attributes:
        fields: For each field of a sample, or each variable, a pair of numbers for each sample that was read.
        line: Where the script has named the data.
    """

    fields: dict[str, list[list[float]]]
    line: str


def of_keys(loader: DataLoader, keys: list[Any]) -> tuple[Fingerprint, list[str]]:
    """Returns the fingerprint of some samples as a Reader loads them, and the fields that differ between two readings."""
    fields, unsteady = _run(_Probe(loader, keys[:PROBED]), loader)
    return Fingerprint(fields, script_line()), unsteady


def of_samples(samples: list[Any]) -> Fingerprint:
    """Returns the fingerprint of the first samples of a stream."""
    return Fingerprint(_summaries(samples[:PROBED], "sample"), script_line())


def spread(count: int, epochs: int = 0) -> list[int]:
    """Returns the indices of the samples that are compared after so many epochs."""
    indices = {(i * count + count * (i * 7 % 11) // 11) // PROBED for i in range(PROBED)}
    return sorted((index + epochs) % max(count, 1) for index in indices)


def signature(row: Any) -> list[list[float]]:
    """Returns the summaries that identify a row of a stream."""
    values = [value for _, value in fields_of(row)] or [value for _, value in object_fields_of(row) if is_array(value)]
    return list(map(summary, values))


def _summaries(samples: Iterable[Any], name: str) -> dict[str, list[list[float]]]:
    fields: dict[str, list[list[float]]] = {}
    for sample in samples:
        for path, value in fields_of(sample):
            fields.setdefault(name + path, []).append(summary(value))
        for path, value in object_fields_of(sample):
            with contextlib.suppress(OverflowError, RuntimeError, ValueError):  # torch lacks some types of numpy
                fields.setdefault(IN_OBJECT + name + path, []).append(summary(value))
    return fields


def _run(probe: _Probe, loader: DataLoader) -> Any:
    # A data set that is meant for workers may open files when it is first read, which a fork must not inherit.
    with seeded(0):
        if not loader.num_workers:
            return json.loads(probe[0])

        options = {"worker_init_fn": init_wrapped, "multiprocessing_context": loader.multiprocessing_context}
        timeout = loader.timeout * loader.num_workers * (1 + 2 * PROBED / (loader.batch_size or 1))
        (report,) = DataLoader(probe, batch_size=None, num_workers=1, timeout=timeout, **options)
        return json.loads(report)


class _Probe:
    """A data set whose only item describes some samples of another.

    It also reads a data set that worker_init_fn completes, or that has only __getitems__.
    """

    def __init__(self, loader: DataLoader, keys: list[Any]) -> None:
        self.dataset = loader.dataset
        self._probed_keys = [[key] for key in keys] if loader.batch_sampler is None else keys
        self._sample_name = "sample"
        self._init_worker = loader.worker_init_fn

    def __len__(self) -> int:
        return 1

    def __getitem__(self, _: int) -> str:
        try:
            first, second = self._read(), self._read()
        except Exception:  # the script's own loop reports a sample that cannot be read, if it ever needs it
            return json.dumps([{}, []])

        steady = {name: numbers for name, numbers in first.items() if second.get(name) == numbers}
        return json.dumps([steady, sorted(first.keys() - steady.keys())])

    def init_worker(self, worker: int) -> None:
        attributes = getattr(self.dataset, "__dict__", {})
        before = dict(attributes)
        if self._init_worker is not None:
            self._init_worker(worker)

        # Under the usual name, older checkpoints describe the samples as they are without these changes.
        if any(value is not before.get(name) for name, value in attributes.items()):
            self._sample_name = "a worker's sample"

    def _read(self) -> dict[str, list[list[float]]]:
        with seeded(0):
            return _summaries(map(self._probed_sample, self._probed_keys), self._sample_name)

    def _probed_sample(self, key: Any) -> Any:
        try:
            return self.dataset[key]
        except (NotImplementedError, TypeError):
            return self.dataset.__getitems__([key])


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
        for name, summaries in sorted(fingerprint.fields.items()):
            if not name.startswith(IN_OBJECT):
                numbers += [f"{number:.1e}" for number, _ in summaries]
    return " ".join(numbers)


def compare(own: Fingerprint, other: Fingerprint, whose: str) -> None:
    """Refuses data that differ from those of another peer, or of the run."""
    if resumes_anyway():
        own = dataclasses.replace(own, fields={name: each for name, each in own.fields.items() if WHOLE not in name})
    if text := difference(own, other, whose):
        raise refusal(text, own.line)


def difference(own: Fingerprint, other: Fingerprint, whose: str = "another peer") -> str:
    """Returns in which field two data sets differ, with a remedy, or nothing. A doubtful difference only gets a note."""
    names = sorted(own.fields.keys() & other.fields.keys())
    differing = [name for name in names if _differ(name, own.fields[name], other.fields[name])]
    if not differing:
        return ""

    # Objects are surely other samples if all fields differ that tell one sample from the next.
    telling = [name for name in names if len({number for number, _ in own.fields[name]}) > 1]
    sure = telling if set(telling) <= set(differing) else []
    sure = [name for name in differing if not name.startswith(IN_OBJECT)] or sure
    text = (
        f"the data differ from those of {whose}, in {(sure or differing)[0]}: all peers need the same samples in the same "
        "order. Seed any code that shuffles or splits them, such as random_split, and sort lists of files and classes"
    )
    if sure:
        return text
    note_once(f"{text}. Ignore this if training does not depend on that value", own.line)
    return ""


def _differ(name: str, own: list[list[float]], other: list[list[float]]) -> bool:
    pairs = list(zip(own, other))
    if name.startswith((WHOLE, FURTHER)):
        return any(abs(a - b) > FAR * max(slack_a, slack_b) for (a, slack_a), (b, slack_b) in pairs)
    differing = sum(abs(a - b) > max(slack_a, slack_b) for (a, slack_a), (b, slack_b) in pairs)

    # An augmentation with its own generator may strike too rarely to be noticed as one.
    return differing > len(pairs) // 16
