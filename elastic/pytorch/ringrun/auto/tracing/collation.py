"""Finds the samples in a new batch.

A collate_fn may use any library, and may run in a worker, so its operations cannot be followed. It is also called with each
sample alone, and each part of the batch must equal the result for that sample, apart from padding.
"""

from __future__ import annotations

import copy
import dataclasses
import itertools
import secrets
import zlib
from collections.abc import Iterator, Mapping
from typing import Any, Callable, NamedTuple

import torch
from torch.nn.utils.rnn import PackedSequence

from ...core.seeds import generators, seeded
from ...core.serial import bytes_of, is_numpy
from .escapes import script_frames
from .labels import Label, Mixed, Rows, Single, unfollowed

MIXES = (
    "the loader's collate_fn gives a sample values that depend on the other samples of its batch: "
    "let it only stack and pad, and move the rest into the data set's __getitem__"
)
REARRANGES = (
    "the loader's collate_fn returns a field in which a sample cannot be told from the other samples: "
    "let it only stack and pad, and move the rest into the data set's __getitem__"
)

Path = tuple[Any, ...]  # the keys that lead to a field of a batch


class Padding(NamedTuple):
    """The size of a padded dimension, and how much of it each sample fills."""

    width: int
    lengths: tuple[int, ...]
    is_in_front: bool = False


@dataclasses.dataclass
class Layout:
    """The labels of the fields of a batch, their padded dimensions, and the fields with a string for each sample."""

    labels: dict[Path, Label] = dataclasses.field(default_factory=dict)
    paddings: dict[Path, dict[int, Padding]] = dataclasses.field(default_factory=dict)
    texts: list[list[str]] = dataclasses.field(default_factory=list)


class Collated(NamedTuple):
    """What a loader yields in place of a batch that was checked."""

    batch: Any
    layout: Layout


@dataclasses.dataclass
class CheckedDataset:
    """Stands for a data set that is indexed with all samples of a batch, and for the collate_fn that follows it."""

    original: Any
    convert: Callable[[Any], Any]

    def __getattr__(self, name: str) -> Any:  # for a worker_init_fn
        if name.startswith("__") or name == "original":
            raise AttributeError(name)
        return getattr(self.original, name)

    def __getitem__(self, samples: list[int]) -> Collated:
        return CheckedCollate(lambda some: self.convert(self.original[some]))(samples)


@dataclasses.dataclass
class CheckedCollate:
    """Stands for a collate_fn."""

    collate: Callable[[Any], Any]

    def __call__(self, samples: Any) -> Collated:
        if len(samples) == 1:
            batch = self.collate(samples)
            return Collated(batch, Layout(dict.fromkeys(_tensors(batch), Single(0)), texts=list(_texts(batch, 1).values())))

        before = _random_state()
        singles = [self.collate([_copy(sample)]) for sample in samples]
        alone = list(map(_tensors, singles))
        is_random = _random_state() != before
        sizes = [sum(tensor.numel() for tensor in each.values()) for each in alone]

        # Random results cannot be compared. Unless the function is meant to mix, those for single samples replace them.
        replaces = is_random and self._ignores_others(samples, sizes.index(max(sizes)), places=1)
        if replaces:
            for order in _usual_orders(sizes):
                batch = self.collate(list(map(_copy, samples)))
                layout = _layout(batch, [alone[i] for i in order], replaces)
                layout.texts = _own_texts(batch, [singles[i] for i in order])

                # A field that is not replaced could have another order than the others.
                if not _count_mixed(layout):
                    return Collated(batch, layout)

        mixes = is_random and not replaces and not self._ignores_others(samples, sizes.index(max(sizes)), len(samples))
        batch = self.collate(samples)
        layouts = []
        for order in _orders(batch, alone, sizes):
            layouts.append(_layout(batch, [alone[i] for i in order], replaces=False))
            layouts[-1].texts = _own_texts(batch, [singles[i] for i in order])
            if not _count_mixed(layouts[-1]):
                break

        layout = min(layouts, key=_count_mixed)
        for path, whole in _tensors(batch).items():
            if isinstance(layout.labels[path], Mixed):
                parts = [each[path] for each in alone if path in each]
                if mixes or (not is_random and _has_new_values(whole, parts)):
                    layout.labels[path] = Mixed(MIXES, "")
        return Collated(batch, layout)

    def _ignores_others(self, samples: list[Any], longest: int, places: int) -> bool:
        """Returns whether, with the same random numbers, the longest sample stays the same when the others change.

        It is given first, and is looked for in so many places, since the function may sort the batch.
        """
        first = samples[longest]
        others = samples[:longest] + samples[longest + 1 :]
        seed = secrets.randbits(63)
        results = []
        for rest in (others, [first] * len(others)):
            with seeded(seed):
                results.append(_tensors(self.collate([_copy(each) for each in (first, *rest)])))

        for one, other in zip(results[0].values(), results[1].values()):
            dims = [dim for dim, size in enumerate(one.shape) if size == len(samples)]
            rows = itertools.product(dims, range(places), range(places))
            if dims and not any(is_equal(one.select(dim, i), other.select(dim, j)) for dim, i, j in rows):
                return False
        return True


def fields_of(batch: Any, path: Path = (), whole: Any = ()) -> Iterator[tuple[Path, Any]]:
    """Yields the parts of a batch. A list of strings or numbers is one part, and so is a value of the type whole."""
    if isinstance(batch, whole):
        yield path, batch
        return

    items: Any
    if isinstance(batch, Mapping):
        items = batch.items()
    elif isinstance(batch, (list, tuple)) and not all(isinstance(item, (str, int, float)) for item in batch):
        items = enumerate(batch)
    elif hasattr(batch, "__dict__") and not isinstance(batch, torch.Tensor) and len(path) < 3:
        items = vars(batch).items()
    else:
        yield path, batch
        return

    for key, item in items:
        yield from fields_of(item, (*path, key), whole)


def as_tensor(value: Any) -> torch.Tensor | None:
    """Returns a tensor, an array or a list of numbers as a tensor, and None for anything else."""
    if not isinstance(value, (torch.Tensor, list, tuple)) and not is_numpy(value):
        return None
    try:
        return torch.as_tensor(value)
    except (TypeError, ValueError, RuntimeError):
        return None


def is_texts(value: Any, count: int) -> bool:
    """Returns whether a value is a list or a tuple of so many strings."""
    return isinstance(value, (list, tuple)) and len(value) == count and all(isinstance(item, str) for item in value)


def is_equal(one: torch.Tensor, other: torch.Tensor) -> bool:
    """Returns whether two tensors are equal, apart from their type and from rounding."""
    if one.shape != other.shape:
        return False
    other = other.to(one)
    return bool(torch.equal(one, other) or (one.is_floating_point() and torch.allclose(one, other, 1e-5, 1e-7, True)))


def rows_of_variables(samples: list[int], set_size: int) -> Iterator[torch.Tensor]:
    """Yields the rows for some samples, from each array, list and data set that the running code of the script names."""
    for frame in script_frames():
        names = frame.f_code.co_names
        values: list[Any] = [*map(frame.f_globals.get, names), *frame.f_locals.values()]
        for owner in list(values):
            members = owner if isinstance(owner, dict) else getattr(owner, "__dict__", {})
            values += [members[name] for name in names + frame.f_code.co_consts if isinstance(name, str) and name in members]

        for value in {id(each): each for each in values}.values():
            if (isinstance(value, torch.Tensor) or is_numpy(value)) and value.shape[:1] == (set_size,):
                yield from _tensors(value[samples]).values()
            elif isinstance(value, (list, torch.utils.data.Dataset)) and _length(value) == set_size:
                try:
                    yield from _tensors(torch.utils.data.default_collate([value[i] for i in samples])).values()
                except (TypeError, RuntimeError):  # its items do not stack, so the script has not stacked them either
                    continue


def _length(value: Any) -> int:
    return len(value) if hasattr(value, "__len__") else -1


def _tensors(batch: Any) -> dict[Path, torch.Tensor]:
    return {path: tensor for path, value in fields_of(batch) if (tensor := as_tensor(value)) is not None}


def _texts(batch: Any, count: int) -> dict[Path, list[str]]:
    return {path: list(value) for path, value in fields_of(batch) if is_texts(value, count)}


def _own_texts(batch: Any, singles: list[Any]) -> list[list[str]]:
    """Returns the fields in which each sample has the same string as when it is alone."""
    found = []
    for path, texts in _texts(batch, len(singles)).items():
        if all(_texts(single, 1).get(path) == [text] for single, text in zip(singles, texts)):
            found.append(texts)
    return found


def _usual_orders(sizes: list[int]) -> list[list[int]]:
    """Returns the samples as given, and with the longest first."""
    given = list(range(len(sizes)))
    return [given, sorted(given, key=lambda i: -sizes[i])]


def _orders(batch: Any, alone: list[dict[Path, torch.Tensor]], sizes: list[int]) -> Iterator[list[int]]:
    """Yields the orders that the samples may have: as given, sorted by a size, or as the values of the batch suggest."""
    given = list(range(len(alone)))
    tried = _usual_orders(sizes)
    yield from tried

    of_fields = [tuple(each[path].numel() if path in each else 0 for each in alone) for path in alone[0]]
    for key in dict.fromkeys([tuple(sizes), *of_fields]):
        rising = sorted(given, key=key.__getitem__)
        for order in rising, rising[::-1], sorted(given, key=key.__getitem__, reverse=True):
            if order not in tried:
                tried.append(order)
                yield order
    yield _order_of_values(_tensors(batch), alone)


def _order_of_values(fields: dict[Path, torch.Tensor], alone: list[dict[Path, torch.Tensor]]) -> list[int]:
    """Pairs the rows of a batch with the samples, by their elements other than 0."""
    given = range(len(alone))
    paths = [path for path, whole in fields.items() if whole.shape[:1] == (len(alone),) and whole.layout == torch.strided]
    paths = [path for path in paths if all(path in each for each in alone)]

    def signature(parts: list[torch.Tensor]) -> list[int]:
        return [zlib.crc32(bytes_of(part.detach()[part != 0].cpu())) for part in parts]

    rows = sorted(given, key=lambda i: signature([fields[path][i] for path in paths]))
    samples = sorted(given, key=lambda i: signature([alone[i][path] for path in paths]))
    return [sample for _, sample in sorted(zip(rows, samples))]


def _copy(sample: Any) -> Any:
    """Returns a copy that a collate_fn may change. deepcopy alone would copy all the data of which a tensor is a view."""
    clones = {id(value): value.clone() for _, value in fields_of(sample) if isinstance(value, torch.Tensor)}
    return copy.deepcopy(sample, clones)


def _random_state() -> list[Any]:
    return [generator.digest() for generator in generators().values()]


def _has_new_values(whole: torch.Tensor, parts: list[torch.Tensor]) -> bool:
    """Returns whether a field has real numbers, besides one for padding, that no sample has by itself.

    New integers show nothing, since they may be indices into the batch.
    """
    if not parts or not whole.is_floating_point() or whole.layout != torch.strided:
        return False
    own = torch.cat([part.flatten() for part in parts]).double().nan_to_num()
    values = whole.double().nan_to_num().unique()
    return int(torch.isin(values, own, invert=True).sum()) > 1


def _count_mixed(layout: Layout) -> int:
    return sum(isinstance(label, Mixed) for label in layout.labels.values())


def _layout(batch: Any, alone: list[dict[Path, torch.Tensor]], replaces: bool) -> Layout:
    layout = Layout()
    fields = _tensors(batch)
    for path, whole in fields.items():
        parts = [each[path] for each in alone if path in each]
        label = _find_single(path, fields, alone)
        if label is None and len(parts) == len(alone):
            if all(is_equal(whole, part) for part in parts):
                layout.labels[path] = None
                continue
            label = _find_rows(whole, parts, replaces, layout.paddings.setdefault(path, {})) or _find_joined(whole, parts)
        layout.labels[path] = label or unfollowed(REARRANGES, "")

    for path, value in fields_of(batch, whole=PackedSequence):
        if isinstance(value, PackedSequence) and (rows := _find_packed(value, [each.get((*path, 0)) for each in alone])):
            layout.labels[(*path, 0)] = rows
            layout.labels[(*path, 1)] = None  # these batch sizes only describe the layout
            layout.paddings.pop((*path, 0), None)
    return layout


def _find_packed(packed: PackedSequence, parts: list[Any]) -> Label:
    """Returns the label for the data of a PackedSequence, if that has the samples' own parts."""
    order = list(range(len(parts))) if packed.sorted_indices is None else packed.sorted_indices.tolist()
    owners: list[int] = []
    for size in packed.batch_sizes.tolist():
        owners += order[:size]
    if len(owners) != len(packed.data) or sorted(order) != list(range(len(parts))):
        return None

    listed = torch.tensor(owners)
    if not all(part is not None and is_equal(packed.data[listed == sample], part) for sample, part in enumerate(parts)):
        return None
    return Rows(0, 1, tuple(owners))


def _find_single(path: Path, fields: dict[Path, torch.Tensor], alone: list[dict[Path, torch.Tensor]]) -> Label:
    """Returns the label of a field in a list that has an item for each sample."""
    for depth, key in enumerate(path):
        first, second = ((*path[:depth], i, *path[depth + 1 :]) for i in (0, 1))
        if key in range(len(alone)) and second in fields and second not in alone[key] and first in alone[key]:
            return Single(key) if is_equal(fields[path], alone[key][first]) else None
    return None


def _find_rows(whole: torch.Tensor, parts: list[torch.Tensor], replaces: bool, paddings: dict[int, Padding]) -> Label:
    """Returns the label of a field that consists of the samples' own parts, and adds its padding to paddings."""
    for dim, size in enumerate(whole.shape):
        run, rest = divmod(size, len(parts))
        shaped = [part.unsqueeze(dim) if part.dim() == whole.dim() - 1 else part for part in parts]  # after a squeeze
        if rest or not run or any(part.dim() != whole.dim() or part.shape[dim] != run for part in shaped):
            continue

        rows = whole.split(run, dim)
        for at_end in (False, True):
            windows = [_window(row, part, at_end) for row, part in zip(rows, shaped)]
            if not _has_constant_padding(rows, windows):
                continue
            for row, window, part in zip(rows, windows, shaped):
                if replaces and row[window].shape == part.shape:
                    row[window] = part
            if all(is_equal(row[window], part) for row, window, part in zip(rows, windows, shaped)):
                paddings.update(_paddings(rows[0].shape, windows))
                return Rows(dim, run, tuple(range(len(parts))))
    return None


def _find_joined(whole: torch.Tensor, parts: list[torch.Tensor]) -> Label:
    """Returns the label of a field in which parts of any length follow each other, as for an EmbeddingBag."""
    if any(not part.dim() or part.shape[1:] != whole.shape[1:] for part in parts) or not is_equal(whole, torch.cat(parts)):
        return None

    owners = []
    for sample, part in enumerate(parts):
        owners += [sample] * len(part)
    return Rows(0, 1, tuple(owners))


def _window(row: torch.Tensor, part: torch.Tensor, at_end: bool) -> tuple[slice, ...]:
    return tuple(slice(width - size, width) if at_end else slice(0, size) for width, size in zip(row.shape, part.shape))


def _has_constant_padding(rows: list[torch.Tensor], windows: list[tuple[slice, ...]]) -> bool:
    values = set()
    for row, window in zip(rows, windows):
        if row[window].shape != row.shape:
            outside = torch.ones_like(row, dtype=torch.bool)
            outside[window] = False
            values.update(row[outside].nan_to_num().unique().tolist())
    return len(values) <= 1


def _paddings(shape: torch.Size, windows: list[tuple[slice, ...]]) -> Iterator[tuple[int, Padding]]:
    for dim, ranges in enumerate(zip(*windows)):
        lengths = tuple(each.stop - each.start for each in ranges)
        if min(lengths) < shape[dim]:
            yield dim, Padding(shape[dim], lengths, any(each.start for each in ranges))
