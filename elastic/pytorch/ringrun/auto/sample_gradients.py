"""The gradient of each sample, from the operations in which weights meet samples.

It is computed from that sample's rows in the arguments of an operation and in the gradient of its result, so a NaN in one
sample cannot reach another. Common operations have a formula. Any other is differentiated again for each sample.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterable, Iterator
from typing import Any, Callable, Union

import torch
import torch.nn.functional as F

from ..core.devices import for_float64
from ..core.errors import note_once
from .tracing.labels import Rows, Single, nodes_below
from .tracing.trace import Use

MEAN_OF_BAG, MAX_OF_BAG = 1, 2  # the argument mode of embedding_bag
WEIGHT_ONLY = [False, True, False]  # asks a backward operation for neither the input's gradient nor the bias's

Sums = dict[torch.Tensor, torch.Tensor]  # by parameter


class InputChanged(Exception):
    """The script has overwritten a tensor from which the gradients of its samples would be computed."""


@dataclasses.dataclass
class Dense:
    """The gradients of a weight, with the samples in the first dimension."""

    values: torch.Tensor

    def dense(self) -> torch.Tensor:
        return self.values

    def norms(self) -> torch.Tensor:
        # A long sum in float32 would be too inexact.
        values = self.values
        rows = torch.linalg.vector_norm(values.flatten(2), dim=2) if values.dim() > 2 else values.reshape(len(values), -1)
        return _norms(rows)

    def weighted_sum(self, factors: torch.Tensor, kept: Any) -> torch.Tensor:
        values = self.values[kept]
        return factors.to(values) @ values if values.dim() == 2 else torch.tensordot(factors.to(values), values, 1)


@dataclasses.dataclass
class Products:
    """The gradients of a matrix. That of sample i is left[i].T @ right[i], and its norm is found without computing it."""

    left: torch.Tensor
    right: torch.Tensor

    def dense(self) -> torch.Tensor:
        return self.left.mT @ self.right

    def is_compact(self) -> bool:
        """Returns whether this form takes less work than the dense one."""
        _, terms, height = self.left.shape
        width = self.right.shape[2]
        return bool(terms == 1 or 2 * terms * (height + width) < height * width)

    def norms(self) -> torch.Tensor:
        if self.left.shape[1] == 1:
            return _norms(self.left[:, 0]) * _norms(self.right[:, 0])

        # If large terms cancel, the rounding error of weighted_sum is what remains of them, so it counts too.
        left, right = for_float64(self.left).double(), for_float64(self.right).double()
        pairs = (left @ left.mT) * (right @ right.mT)
        rounding = torch.finfo(self.left.dtype).eps * pairs.diagonal(0, 1, 2).sqrt().sum(1)
        return pairs.sum((1, 2)).clamp(min=0).sqrt() + rounding

    def weighted_sum(self, factors: torch.Tensor, kept: Any) -> torch.Tensor:
        left = self.left[kept] * factors.to(self.left).view(-1, 1, 1)
        return left.flatten(0, 1).T @ self.right[kept].flatten(0, 1)


@dataclasses.dataclass
class Lookups:
    """The gradients of a table. Each of the values belongs to another pair of a sample and a row."""

    samples: torch.Tensor
    rows: torch.Tensor
    values: torch.Tensor
    shape: tuple[int, ...]  # of the dense form

    def dense(self) -> torch.Tensor:
        return self.values.new_zeros(self.shape).index_put_((self.samples, self.rows), self.values)

    def norms(self) -> torch.Tensor:
        squares = _norms(self.values).square()
        return squares.new_zeros(self.shape[0]).index_add_(0, self.samples.to(squares.device), squares).sqrt()

    def weighted_sum(self, factors: torch.Tensor, kept: Any) -> torch.Tensor:
        of_all = self.values.new_zeros(self.shape[0])
        of_all[kept] = factors.to(of_all)
        values = (self.values * of_all[self.samples, None]).nan_to_num_(0)
        return values.new_zeros(self.shape[1:]).index_add_(0, self.rows, values)


# The method weighted_sum of each takes an index of the samples to keep, and the factors of those.
Gradients = Union[Dense, Products, Lookups]


class Path:
    """The way from one weight of a Use down to the parameters from which it was computed."""

    def __init__(self, use: Use, weight: torch.Tensor, trained: set[torch.Tensor]) -> None:
        self._use = use
        self._weight = weight
        self._formula = _choose_formula(use, weight)

        nodes = list(nodes_below(weight.grad_fn))
        leaves = [node.variable for node in nodes if hasattr(node, "variable")] if nodes else [weight]
        self.parameters = [leaf for leaf in leaves if leaf in trained]

        steps = [type(node).__name__ for node in nodes[:-1]]
        self._is_direct = set(steps) <= {"TBackward0", "ToCopyBackward0"}
        self._is_transposed = steps.count("TBackward0") % 2 == 1 and weight.dim() == 2
        self.is_compact = self._is_direct and self._formula in (_matrix, _table, _bags)

    def gradients(self, samples: range) -> Iterator[tuple[torch.Tensor, Gradients]]:
        """Yields each parameter with the gradients that some samples give it on this path."""
        if self._formula is None:
            yield from self._pull_back(samples, (_differentiate(self._use, self._weight, i) for i in samples))
            return

        found = self._formula(Part(self._use, samples), self._weight)
        if not self._is_direct:
            yield from self._pull_back(samples, found.dense())
        elif not self._is_transposed:
            yield self.parameters[0], found
        elif isinstance(found, Products):
            yield self.parameters[0], Products(found.right, found.left)
        else:
            yield self.parameters[0], Dense(found.dense().mT)

    def _pull_back(self, samples: range, of_weight: Iterable[Any]) -> Iterator[tuple[torch.Tensor, Gradients]]:
        stacks = [widened(p.new_zeros(len(samples), *p.shape)) for p in self.parameters]
        for i, gradient in enumerate(of_weight):
            if gradient is None:
                continue
            found = torch.autograd.grad(self._weight, self.parameters, gradient, retain_graph=True, allow_unused=True)
            for stack, each in zip(stacks, found):
                if each is not None:
                    stack[i] = each.to_dense()
        return zip(self.parameters, map(Dense, stacks))


class Part:
    """The rows of some samples in a Use. Its tensors have a first dimension for the samples, before their own ones."""

    def __init__(self, use: Use, samples: range) -> None:
        assert isinstance(use.label, Rows)
        self.call = use.call
        self.count = len(samples)
        self._use = use
        self._rows = use.label
        self._samples = samples
        self.gradient = self.split(use.gradient, use.label.dim)

    def whole(self, tensor: torch.Tensor) -> torch.Tensor:
        """Returns an argument with the rows of all samples."""
        return _value_at_call(self._use, tensor)

    def argument(self, tensor: torch.Tensor) -> torch.Tensor:
        """Returns the rows of an argument that has the samples."""
        return self.split(self.whole(tensor), self.call.axes[id(tensor)])

    def split(self, tensor: torch.Tensor, dim: int) -> torch.Tensor:
        """Returns the rows of a tensor that has the samples in a dimension."""
        rows = self._rows
        labels = self.call.labels
        if rows.owners != labels.batch.owners:
            indices = _padded_indices(rows, tensor.shape[dim], labels.count).to(tensor.device)
            tensor = torch.cat([tensor, torch.zeros_like(tensor.narrow(dim, 0, 1))], dim).index_select(dim, indices)
            rows = Rows(dim, len(indices) // labels.count, labels.batch.owners)

        shape = tensor.shape
        if dim == 0 and shape[0] == labels.count * rows.run:
            parts = tensor.view(labels.count, rows.run, *shape[1:])
        else:
            parts = tensor.unflatten(dim, (-1, labels.count, rows.run)).movedim(dim + 1, 0).flatten(dim + 1, dim + 2)
        return widened(parts if self.count == labels.count else parts[self._samples.start : self._samples.stop])


def add_up(parts: list[Gradients]) -> Gradients:
    """Returns the sum of the gradients that one parameter has got on several paths, in the form that takes least work."""
    products = [part for part in parts if isinstance(part, Products)]
    if len(products) > 1:
        joined = Products(torch.cat([each.left for each in products], 1), torch.cat([each.right for each in products], 1))
        parts = [joined, *(part for part in parts if not isinstance(part, Products))]

    first = parts[0]
    if len(parts) == 1 and (not isinstance(first, Products) or first.is_compact()):
        return first
    return Dense(functools.reduce(torch.add, (part.dense() for part in parts)))


def clipping_factors(norms: torch.Tensor, most: float) -> torch.Tensor:
    """Returns the factors that scale gradients with these norms down to at most a norm. They are 0 for those not finite."""
    if not norms.isfinite().all():
        note_once("the gradient of a sample is not finite, so it is treated as zero")
    return (most / norms).clamp(max=1).nan_to_num(0)


def _norms(rows: torch.Tensor) -> torch.Tensor:
    return torch.linalg.vector_norm(for_float64(rows), dim=1, dtype=torch.complex128 if rows.is_complex() else torch.float64)


def widened(tensor: torch.Tensor) -> torch.Tensor:
    return tensor.float() if tensor.dtype in (torch.float16, torch.bfloat16) else tensor


@functools.lru_cache(maxsize=256)
def _padded_indices(rows: Rows, size: int, count: int) -> torch.Tensor:
    """Returns the indices of one sample after another. The index size fills each sample up to the same number."""
    own: list[list[int]] = [[] for _ in range(count)]
    for i, owner in enumerate(rows.listed(size)):
        own[owner].append(i)
    most = max(map(len, own))
    return torch.tensor([each + [size] * (most - len(each)) for each in own]).flatten()


def _value_at_call(use: Use, tensor: torch.Tensor) -> torch.Tensor:
    """Returns an argument, and checks what autograd would check: that it has not changed since."""
    call = use.call
    if use.before is not None and tensor is call.args[0]:
        return use.before

    is_changed = any(each is tensor and each._version != version for each, version in zip(call.tensors, use.versions))
    if is_changed and call.operation.name not in ("add", "sub", "cat", "stack", "copy"):
        raise InputChanged(
            f"an input of {call.function} was changed in place before backward, which needs it: change a clone"
        )
    return tensor


def _choose_formula(use: Use, weight: torch.Tensor) -> Callable[[Part, torch.Tensor], Gradients] | None:
    call = use.call
    name = call.operation.name
    is_scaled = call["alpha"] not in (None, 1) or call["beta"] not in (None, 1)
    is_repeated = sum(each is weight for each in call.tensors) > 1
    if isinstance(use.label, Single) or id(weight) in call.axes or is_scaled or is_repeated or use.gradient.is_complex():
        return None

    if name == "add" or (name == "addmm" and weight is call.args[0]):
        return _summand
    if name == "embedding_bag" and weight is call["weight"] and call["mode"] != MAX_OF_BAG:
        return _bags
    return FORMULAS.get(name)


def _sum_to(values: torch.Tensor, weight: torch.Tensor) -> Dense:
    """Undoes the broadcasting of a weight."""
    shape = [len(values), *[1] * (values.dim() - 1 - weight.dim()), *weight.shape]
    return Dense(values.sum_to_size(shape).reshape(len(values), *weight.shape))


def _sum_to_channels(values: torch.Tensor) -> Dense:
    return Dense(values.sum([1, *range(3, values.dim())]))


def _summand(part: Part, weight: torch.Tensor) -> Gradients:
    return _sum_to(part.gradient, weight)


def _factor(part: Part, weight: torch.Tensor) -> Gradients:
    (other,) = (part.argument(each) for each in part.call.tensors if each is not weight)
    missing = [1] * (part.gradient.dim() - other.dim())
    return _sum_to(part.gradient * other.view(part.count, *missing, *other.shape[1:]), weight)


def _matrix(part: Part, weight: torch.Tensor) -> Gradients:
    left, right = part.call.args[-2:]
    if weight is right:
        return Products(part.argument(left), part.gradient)
    return Products(part.gradient.mT, part.argument(right).mT)


def _table(part: Part, weight: torch.Tensor) -> Gradients:
    indices = part.argument(part.call["indices"]).reshape(part.count, -1)
    samples = torch.arange(part.count, device=indices.device)[:, None]
    return _lookups(part, weight, samples, indices, part.gradient)


def _bags(part: Part, weight: torch.Tensor) -> Gradients:
    call = part.call
    indices, offsets = part.whole(call["indices"]), part.whole(call["offsets"])
    bags = torch.bucketize(torch.arange(len(indices), device=indices.device), offsets.long(), right=True) - 1

    factors = (indices != call["padding_idx"]).to(part.gradient)
    if call["mode"] == MEAN_OF_BAG:
        factors /= bags.bincount(factors).clamp(min=1)[bags]
    if call["per_sample_weights"] is not None:
        factors *= part.whole(call["per_sample_weights"])

    # Find the row of each bag in part.gradient. The numbers start at 1, since split fills up with zeros.
    numbers = part.split(torch.arange(1, len(call.results[0]) + 1, device=bags.device), 0)
    places = bags.new_full([len(offsets) + 1], -1)
    places[numbers.flatten()] = torch.arange(numbers.numel(), device=bags.device)
    is_own = places[bags + 1] >= 0
    rows = places[bags + 1][is_own]

    samples = rows.div(numbers.shape[1], rounding_mode="floor")
    return _lookups(part, weight, samples, indices[is_own], part.gradient.flatten(0, 1)[rows] * factors[is_own, None])


def _lookups(part: Part, weight: torch.Tensor, samples: torch.Tensor, indices: torch.Tensor, terms: torch.Tensor) -> Lookups:
    """Adds up the terms that have the same sample and the same index."""
    height, width = weight.shape
    pairs, places = (samples * height + indices).flatten().unique(return_inverse=True)

    values = terms.new_zeros(len(pairs), width).index_add_(0, places, terms.reshape(-1, width))
    rows = pairs % height
    values[rows == part.call["padding_idx"]] = 0
    return Lookups(pairs.div(height, rounding_mode="floor"), rows, values, (part.count, height, width))


def _convolution(part: Part, weight: torch.Tensor) -> Gradients:
    call = part.call
    if weight is call["bias"]:
        return _sum_to_channels(part.gradient)

    # Each sample becomes a group of channels with a kernel of its own.
    source, gradient = (each.transpose(0, 1).flatten(1, 2) for each in (part.argument(call["input"]), part.gradient))
    kernels = gradient.new_empty(part.count * len(weight), *weight.shape[1:])
    options = [call[name] for name in ("stride", "padding", "dilation", "transposed", "output_padding")]
    groups = part.count * call["groups"]
    _, found, _ = torch.ops.aten.convolution_backward(gradient, source, kernels, None, *options, groups, WEIGHT_ONLY)
    return Dense(found.reshape(part.count, *weight.shape))


def _layer_norm(part: Part, weight: torch.Tensor) -> Gradients:
    call = part.call
    if weight is call["bias"]:
        return _summand(part, weight)
    return _sum_to(F.layer_norm(part.argument(call["input"]), weight.shape, eps=call["eps"]).mul_(part.gradient), weight)


def _group_norm(part: Part, weight: torch.Tensor) -> Gradients:
    call = part.call
    if weight is call["bias"]:
        return _sum_to_channels(part.gradient)

    # Torch gives a gradient for each channel, so the whole batch becomes the channels of one image.
    source = part.argument(call["input"])
    images = part.count * source.shape[1]
    flat = [each.reshape(1, -1, call["HxW"]).contiguous() for each in (part.gradient, source)]
    moments = [part.split(each, 0).reshape(1, -1) for each in call.results[1:]]
    sizes = 1, images * len(weight), call["HxW"], images * call["group"]
    _, found, _ = torch.ops.aten.native_group_norm_backward(*flat, *moments, source.new_ones(sizes[1]), *sizes, WEIGHT_ONLY)
    return Dense(found.view(part.count, -1, len(weight)).sum(1))


FORMULAS = {
    "mul": _factor,
    "mm": _matrix,
    "addmm": _matrix,
    "embedding": _table,
    "convolution": _convolution,
    "native_layer_norm": _layer_norm,
    "native_group_norm": _group_norm,
}


def _differentiate(use: Use, weight: torch.Tensor, sample: int) -> torch.Tensor | None:
    """Repeats a call with the rows of one sample, and returns the gradient of a weight, if that sample has one."""
    call = use.call
    label = use.label
    if sample not in (label.owners if isinstance(label, Rows) else [label.sample]):
        return None
    leaf = weight.detach().requires_grad_()

    def rows_in(tensor: torch.Tensor, rows: Rows) -> torch.Tensor:
        size = tensor.shape[rows.dim]
        indices = _padded_indices(rows, size, call.labels.count).view(call.labels.count, -1)[sample]
        return tensor.index_select(rows.dim, indices[indices < size].to(tensor.device))

    def argument(value: Any) -> Any:
        if isinstance(value, (list, tuple)):
            return [argument(item) for item in value]
        if not isinstance(value, torch.Tensor):
            return value

        tensor = leaf if value is weight else _value_at_call(use, value).detach()
        if isinstance(label, Rows) and id(value) in call.axes:
            own = call.label(value)
            return rows_in(tensor, own if isinstance(own, Rows) else label.along(call.axes[id(value)]))
        if isinstance(label, Rows) and value is call["offsets"]:  # of an EmbeddingBag
            ends = [len(argument(call["indices"]))] if call["include_last_offset"] else []
            return torch.cat([tensor[: len(gradient)], tensor.new_tensor(ends)])
        return tensor.clone() if call.operation.written else tensor

    gradient = rows_in(use.gradient, label) if isinstance(label, Rows) else use.gradient
    with torch.enable_grad():
        result = call.operation.func(*argument(call.args), **{name: argument(each) for name, each in call.kwargs.items()})
    result = result[0] if isinstance(result, tuple) else result
    found = torch.autograd.grad(result, leaf, gradient, allow_unused=True)[0] if result.requires_grad else None
    return found if found is None else found.to_dense()
