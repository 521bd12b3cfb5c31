"""Checks that a loss ignores padding.

If a batch is padded to its longest sample, that sample decides how much padding the others get. So each module that the
script calls computes the shortest sample twice more, with and without its padding, and the results must be equal. Outside
of these modules the padded dimensions are followed from one operation to the next.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import itertools
import secrets
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Callable

import torch
from torch import nn

from ...core.seeds import seeded
from ...core.serial import is_numpy
from . import rules
from .collation import Padding, fields_of
from .labels import (
    Label,
    Labels,
    Mixed,
    Rows,
    Single,
    Total,
    memory_key,
    tensors_in,
    unfollowed,
)
from .rules import Call

PADDED = (
    "the loss of a sample depends on its padding, whose length the other samples decide: "
    "mask the padding, or pad all samples to one fixed length (in pad_packed_sequence with total_length)"
)
UNCHECKED = (
    "the other samples decide how much padding a sample has, and ringrun cannot check that this line ignores it: "
    "pad all samples to one fixed length, or pass the padded tensors to a forward method that accepts any length"
)

ALONG_NAMED_DIMS = {*rules.REDUCTIONS.split(), *rules.ALONG_DIMS.split()}
KEEP_POSITIONS = {"cat", "stack", "embedding", "gather", "scatter", "index", "index_select", "index_put", "masked_select"}
KEEP_POSITIONS |= {"constant_pad_nd", "pack_padded_sequence", "tril", "triu"}


class PaddingCheck:
    """Follows the padding of one batch.

    Attributes:
        fault: A reason to refuse the step, which the backward pass has found.
    """

    def __init__(
        self,
        labels: Labels,
        paused: Callable[[], contextlib.AbstractContextManager[bool]],
        modules: Callable[[], Iterable[nn.Module]],
    ) -> None:
        self.fault: Mixed | None = None
        self._labels = labels
        self._paused = paused
        self._modules = modules
        self._strides: dict[int, dict[int, Padding]] = {}  # of the padded dimensions, by memory_key
        self._widths: set[int] = set()  # of the padded dimensions in the modules' outputs
        self._own_forwards: dict[nn.Module, Any] = {}
        self._is_in_module = False
        self._inner: set[Padding] = set()  # the padding that the running module has added

    def watch(self) -> None:
        """Checks the calls of the modules until stop. A forward hook would get no keyword arguments in torch 1.13."""
        if self._own_forwards:
            return
        self._own_forwards = {each: vars(each).get("forward") for each in self._modules() if hasattr(each, "forward")}
        for module in self._own_forwards:
            checked = functools.partial(self._forward, module, module.forward)
            vars(module)["forward"] = functools.update_wrapper(checked, module.forward)

    def stop(self) -> None:
        """Leaves the modules as they were."""
        for module, forward in self._own_forwards.items():
            del vars(module)["forward"]
            if forward is not None:
                vars(module)["forward"] = forward
        self._own_forwards = {}

    def mark(self, tensor: torch.Tensor, dim: int, padding: Padding) -> None:
        """Notes that a dimension of a labelled tensor is padded."""
        self.watch()
        if self._is_in_module:
            self._inner.add(padding)
        else:
            self._strides.setdefault(memory_key(tensor), {})[tensor.stride(dim)] = padding

    def dims_of(self, tensor: torch.Tensor) -> dict[int, Padding]:
        """Returns the padded dimensions of a tensor. Within a module that is checked as a whole, there are none."""
        strides = self._strides_of(tensor)
        if not strides:
            return {}
        rows = self._labels.of(tensor)
        dims = [dim for dim, size in enumerate(tensor.shape) if size > 1 and dim != getattr(rows, "dim", None)]
        return {dim: strides[tensor.stride(dim)] for dim in dims if tensor.stride(dim) in strides}

    def revise(self, call: Call, label: Label) -> Label:
        """Returns the label of a result, given the label from rules that do not know about padding."""
        padded = [tensor for tensor in call.tensors if self._strides_of(tensor)]
        if not padded or label is None or isinstance(label, Mixed):
            return label
        if any(map(self._is_outer_end, padded)):
            return Mixed(PADDED)

        # For what comes from a module, the backward pass shows whether the loss uses the padding.
        name = call.operation.name
        is_known = call.operation.is_elementwise or name in KEEP_POSITIONS or name in ALONG_NAMED_DIMS
        comes_from_module = any(each.requires_grad and call.label(each) for each in call.tensors)
        if not comes_from_module and (call.weights() or not is_known) and any(map(self._spans_padding, padded)):
            return unfollowed(UNCHECKED)
        if isinstance(label, Total):
            return label

        for tensor in padded:
            for dim, padding in self.dims_of(tensor).items():
                is_along = name in ALONG_NAMED_DIMS and len(call.tensors) == 1 and dim in rules.named_dims(call)
                if is_along and not _ignores(call, dim, padding):
                    return Mixed(PADDED)
                kept = _dim_in_result(call, tensor, dim)
                if kept is not None and kept != getattr(label, "dim", None):
                    self.mark(call.results[0], kept, padding)
        return label

    def check_loss(self, widths: Iterable[int]) -> None:
        """Checks the number of terms for each sample in the means of a loss."""
        if any(width % padded == 0 for width, padded in itertools.product(widths, self._widths)):
            self.fault = Mixed(PADDED)

    def _strides_of(self, tensor: torch.Tensor) -> dict[int, Padding]:
        strides = self._strides.get(memory_key(tensor), {}) if self._strides and not self._is_in_module else {}
        if not strides or not isinstance(label := self._labels.of(tensor), Single):
            return strides

        # A view such as x[i, : lengths[i]] has no padding.
        sizes = {stride: size for stride, size in zip(tensor.stride(), tensor.shape) if size > 1}
        return {stride: each for stride, each in strides.items() if sizes.get(stride, 1) > each.lengths[label.sample]}

    def _spans_padding(self, tensor: torch.Tensor) -> bool:
        """Returns whether a view has several positions of a padded dimension, even if it is merged with another."""
        dims = itertools.product(self._strides_of(tensor), zip(tensor.shape, tensor.stride()))
        return any(stride <= padded < size * stride for padded, (size, stride) in dims)

    def _is_outer_end(self, tensor: torch.Tensor) -> bool:
        """Returns whether a view has only the position that the longest sample alone fills, as x[:, -1] does."""
        for stride, padding in self._strides_of(tensor).items():
            position = tensor.storage_offset() // stride % padding.width
            if position == (0 if padding.is_in_front else padding.width - 1) and not self._spans_padding(tensor):
                return isinstance(self._labels.of(tensor), Rows)
        return False

    def _forward(self, module: nn.Module, forward: Any, /, *args: Any, **kwargs: Any) -> Any:
        if self._is_in_module:
            return forward(*args, **kwargs)

        with self._paused() as was_paused:
            tensors = _tensors((args, kwargs)).values()
            dims = {id(tensor): self.dims_of(tensor) for tensor in tensors}
            is_lost = any(self._spans_padding(each) and not dims[id(each)] and not each.requires_grad for each in tensors)
            cause = PADDED if any(map(self._is_outer_end, tensors)) else UNCHECKED if is_lost else ""

        self._inner = set()
        with self._in_module():
            output = forward(*args, **kwargs)
        paddings = self._inner.union(*(each.values() for each in dims.values()))
        if was_paused or not (paddings or cause):
            return output

        with self._paused(), _evaluating(module):
            trial = Trial(self._labels, forward, (args, kwargs), dims, paddings)
            if cause or not self._compare(trial, output):
                for tensor in _tensors(output).values():
                    if not isinstance(self._labels.of(tensor), (Mixed, type(None))):
                        self._labels.set(tensor, Mixed(cause or UNCHECKED, is_shown=cause == PADDED))
        return output

    @contextlib.contextmanager
    def _in_module(self) -> Iterator[None]:
        self._is_in_module = True
        try:
            yield
        finally:
            self._is_in_module = False

    def _compare(self, trial: Trial, output: Any) -> bool:
        """Checks the outputs of a call, and returns whether that was possible."""
        for sample in trial.extremes(min):
            # The longest samples stay in the batch, since the module may pad to their length again.
            company = trial.with_longest(sample)
            with self._in_module():
                padded = trial.run(company)
                plain = trial.run_cropped(sample)
            if padded is None or plain is None:
                return False

            for path, tensor in _tensors(output).items():
                label = self._labels.of(tensor)
                if label is None or isinstance(label, Mixed):
                    continue
                if path not in plain:
                    self._labels.set(tensor, unfollowed(UNCHECKED))
                elif isinstance(label, Rows):
                    place = company.index(sample)
                    own = _take(padded[path], Rows(label.dim, label.run, tuple(range(len(company)))), [place, place])
                    self._compare_rows(tensor, label, sample, own, plain[path], trial)
                elif not isinstance(label, Total):
                    self._labels.set(tensor, unfollowed(UNCHECKED))
                elif not self._adds_up(trial, company, path, label, padded[path]):
                    self._labels.set(tensor, Mixed(PADDED))
        return True

    def _adds_up(self, trial: Trial, samples: list[int], path: Any, label: Total, total: torch.Tensor) -> bool:
        """Returns whether an output that is a sum or mean over some samples, such as a loss, ignores their padding."""
        with self._in_module():
            outputs = [trial.run_cropped(sample) for sample in samples]
        terms = [each[path] for each in outputs if each and each[path].shape == total.shape]
        if len(terms) < len(samples):
            return False

        mean = torch.stack(terms).sum(0) / len(samples)
        factors = [(len(samples) / 2) ** (1 - each) for each in label.divisions]  # each term is of two copies
        return any(not _changed(total, mean * factor, False).any() for factor in factors)

    def _compare_rows(
        self, output: torch.Tensor, rows: Rows, sample: int, padded: torch.Tensor, plain: torch.Tensor, trial: Trial
    ) -> None:
        """Refuses the step if the loss turns out to use an element of an output that the padding adds or changes."""
        fault = Mixed(PADDED)
        is_in_front = any(each.is_in_front for each in trial.paddings)
        if _take(output, rows, [sample, sample]).shape != padded.shape:
            self._labels.set(output, unfollowed(UNCHECKED))
            return

        # The positions may share the dimension of the samples, as after view(-1, classes).
        pieces = [_split_copies(each, rows) for each in (padded, plain)]
        changed = _changed(pieces[0], pieces[1], is_in_front).reshape(padded.shape)
        for dim, (width, length) in enumerate(zip(padded.shape, plain.shape)):
            if width != length:
                self._widths.add(width // 2 if dim == rows.dim else width)
                fitting = [each for each in trial.paddings if each.lengths[sample] == length]
                if len(fitting) == 1 and dim != rows.dim:
                    self.mark(output, dim, fitting[0])

        def check(gradient: torch.Tensor | None) -> None:
            if gradient is not None and bool((_take(gradient, rows, [sample, sample])[changed].abs() > 0).any()):
                self.fault = fault

        if output.requires_grad:
            output.register_hook(check)
        elif int(changed.sum()) > padded.numel() - plain.numel():
            self._labels.set(output, fault)
        elif changed.any() and not self.dims_of(output):
            self._labels.set(output, unfollowed(UNCHECKED))


class Trial:
    """Repeats the call of a module with some of its samples. dims has the padded dimensions of its inputs, by id."""

    def __init__(
        self, labels: Labels, forward: Any, inputs: Any, dims: dict[int, dict[int, Padding]], paddings: set[Padding]
    ) -> None:
        self.paddings = paddings
        self._labels = labels
        self._forward = forward
        self._inputs = inputs
        self._dims = dims
        self._seed = secrets.randbits(63)

        found = map(labels.of, _tensors(inputs).values())
        self._order = next((each.owners for each in found if isinstance(each, Rows)), ())

    def extremes(self, choose: Any) -> set[int]:
        """Returns the sample that min or max chooses by its length, for each padding."""
        return {choose(self._order or [0], key=each.lengths.__getitem__) for each in self.paddings}

    def with_longest(self, sample: int) -> list[int]:
        """Returns a sample and the longest samples, in the order of the inputs."""
        samples = [sample, *self.extremes(max)]
        return sorted(samples, key=self._order.index) if self._order else samples

    def run(self, samples: list[int], crop: Any = None) -> dict[Any, torch.Tensor] | None:
        """Returns the outputs, or None if the module needs inputs of other shapes."""
        try:
            args, kwargs = self._select(self._inputs, samples, crop)
            with seeded(self._seed):
                return _tensors(self._forward(*args, **kwargs)) if self._order else None
        except (RuntimeError, ValueError, IndexError, AssertionError, AttributeError, TypeError):
            return None

    def run_cropped(self, sample: int) -> dict[Any, torch.Tensor] | None:
        """Is run for a sample without its padding. It takes two copies, or squeeze would remove a dimension.

        If the module fails, masks that the script has made to fit the padding are cropped too. If it still fails, the
        sample may be too short for it, and loses only one position.
        """
        for is_slight, crops_masks in itertools.product((False, True), repeat=2):
            outputs = self.run([sample, sample], functools.partial(self._crop, sample, is_slight, crops_masks))
            if outputs is not None:
                return outputs
        return None

    def _crop(self, sample: int, is_slight: bool, crops_masks: bool, source: Any, part: torch.Tensor) -> torch.Tensor:
        dims = dict(self._dims.get(id(source), {}))
        if crops_masks and (not dims or source.dtype == torch.bool):
            for tensor in _tensors(self._inputs).values():
                for (padded, padding), dim in itertools.product(self._dims[id(tensor)].items(), range(source.dim())):
                    if source.shape[dim] == tensor.shape[padded] and dim != getattr(self._labels.of(source), "dim", None):
                        dims[dim] = self._dims[id(source)].get(dim, padding)

        for dim, padding in dims.items():
            part = _cropped(part, dim, padding, max(padding.lengths[sample], padding.width - 1 if is_slight else 1))
        return part

    def _select(self, value: Any, samples: list[int], crop: Any) -> Any:
        if isinstance(value, torch.Tensor):
            rows = self._labels.of(value)
            if rows is None and (dim := _dim_of_initial_state(value, len(self._order))) is not None:
                rows = Rows(dim, 1, self._order)
            part = _take(value.detach(), rows, samples) if isinstance(rows, Rows) else value
            return crop(value, part) if crop else part

        select = functools.partial(self._select, samples=samples, crop=crop)
        is_array = is_numpy(value) and value.ndim == 1
        is_column = is_array or (type(value) in (list, tuple) and all(isinstance(each, (int, str)) for each in value))
        if is_column and len(value) == len(self._order):  # such as a list of lengths
            places = list(map(self._order.index, samples))
            return value[places] if is_array else [value[i] for i in places]
        if isinstance(value, Mapping):
            return {key: select(item) for key, item in value.items()}
        if isinstance(value, (list, tuple)):
            items = list(map(select, value))
            return type(value)(*items) if hasattr(value, "_fields") else type(value)(items)
        if any(self._dims.get(id(each)) for each in _tensors(value).values()):  # the script's own class of batches
            value = copy.copy(value)
            vars(value).update(select(vars(value)))
        return value


@contextlib.contextmanager
def _evaluating(model: nn.Module) -> Iterator[None]:
    modes = {module: module.training for module in model.modules()}
    try:
        for module in modes:
            module.training = False
        yield
    finally:
        for module, mode in modes.items():
            module.training = mode


def _dim_of_initial_state(tensor: torch.Tensor, count: int) -> int | None:
    """Returns the dimension of the samples, if a constant looks like the initial state of a recurrent layer."""
    return 1 if tensor.dim() == 3 and tensor.shape[1] == count and not tensor.any() else None


def _ignores(call: Call, dim: int, padding: Padding) -> bool:
    """Returns whether an operation along a padded dimension gives the shortest sample the same without its padding."""
    rows = call.label(call.args[0])
    if not isinstance(rows, Rows):
        return False

    sample = min(rows.owners, key=padding.lengths.__getitem__)
    own = _take(call.args[0].detach(), rows, [sample])
    sources = own, _cropped(own, dim, padding, max(padding.lengths[sample], 1))
    try:
        padded, plain = (tensors_in([call.operation.func(each, *call.args[1:], **call.kwargs)])[0] for each in sources)
    except RuntimeError:  # the sample is too short by itself, as for topk
        return False
    return bool(_changed(padded, plain, padding.is_in_front).sum() == padded.numel() - plain.numel())


def _dim_in_result(call: Call, tensor: torch.Tensor, dim: int) -> int | None:
    """Returns the dimension of a result that a padded dimension of an argument becomes."""
    name = call.operation.name
    shape = call.results[0].shape
    if name in ("cat", "constant_pad_nd"):
        return dim
    if name in ALONG_NAMED_DIMS and len(shape) < tensor.dim():
        reduced = rules.named_dims(call)
        return None if dim in reduced else dim - sum(each < dim for each in reduced)

    if name in ("index", "index_select") and tensor is call.args[0]:
        return rules.indexed_dims(call)[0][dim]
    if name == "stack":
        return dim + int(dim >= call["dim"] % len(shape))
    if name in ("pack_padded_sequence", "masked_select") or (name == "index" and tensor.dtype == torch.bool):
        return None
    if name in ("mm", "bmm") and dim - tensor.dim() == (-1 if tensor is call.args[0] else -2):
        return None

    kept = dim + len(shape) - tensor.dim() if call.operation.is_elementwise else dim
    return kept if 0 <= kept < len(shape) and shape[kept] == tensor.shape[dim] else None


def _cropped(tensor: torch.Tensor, dim: int, padding: Padding, length: int) -> torch.Tensor:
    """Removes the padding beyond a length. The script may have added or removed some positions."""
    size = tensor.shape[dim]
    kept = min(size, length + max(size - padding.width, 0))
    return tensor.narrow(dim, size - kept if padding.is_in_front else 0, kept).contiguous()


def _changed(padded: torch.Tensor, plain: torch.Tensor, is_in_front: bool) -> torch.Tensor:
    """Returns which elements of a result the padding has added or changed."""
    changed = torch.ones_like(padded, dtype=torch.bool)
    window = tuple(slice(-size, None) if is_in_front else slice(size) for size in plain.shape)
    if padded.dim() != plain.dim() or padded[window].shape != plain.shape or not plain.numel():
        return changed

    if plain.is_floating_point():
        tolerance = max(1e-4, 4 * torch.finfo(plain.dtype).eps) * plain.nan_to_num(0, 0, 0).abs().max()
        changed[window] = (padded[window] - plain).abs() > tolerance
    else:
        changed[window] = padded[window] != plain
    return changed


def _split_copies(tensor: torch.Tensor, rows: Rows) -> torch.Tensor:
    """Gives the two copies of a sample a dimension of their own."""
    return tensor.unflatten(rows.dim, (-1, 2) if rows.run == 1 else (2, -1))


def _take(tensor: torch.Tensor, rows: Rows, samples: list[int]) -> torch.Tensor:
    """Returns a batch of some samples."""
    owners = torch.tensor(rows.listed(tensor.shape[rows.dim]), device=tensor.device)
    period = rows.run * len(rows.owners)
    indices = [(owners == sample).nonzero().view(max(len(owners) // period, 1), -1) for sample in samples]
    return tensor.index_select(rows.dim, torch.cat(indices, 1).flatten())


def _tensors(value: Any) -> dict[Any, torch.Tensor]:
    return {path: each for path, each in fields_of(value) if isinstance(each, torch.Tensor)}
