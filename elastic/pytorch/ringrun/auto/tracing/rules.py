"""The operations that keep samples apart. An operation that is not listed here cannot be followed.

The names are those of ATen, the few hundred operations to which torch reduces all layers and functions. Most rules only say
which dimension of the result each dimension of an argument becomes. The tests check them against real gradients.
"""

from __future__ import annotations

import bisect
import collections
import dataclasses
import functools
import math
from collections.abc import Iterable, Sequence
from typing import Any, Callable, Optional

import torch

from ...core.errors import script_line
from .labels import (
    REGROUPED,
    Label,
    Labels,
    Mixed,
    Rows,
    Single,
    Total,
    gravest,
    is_chunk,
    is_rows,
    is_secret,
    is_shown_mixed,
    tensors_in,
    unfollowed,
)

PLAIN_MEAN = (
    "the loss must be the plain mean of the per-sample losses, so that no sample changes the weight of another: "
    'write loss_function(…, reduction="sum") / len(x)'
)
PENALTY = "each term of the loss must belong to a sample: replace a weight penalty with the optimizer's weight_decay"
STATISTIC = (
    "no sample may depend on the other samples of its batch: replace the batch statistic on this line with constants, "
    "and divide a sum of losses only by len(x)"
)
PAIRED = "this line combines a sample with other samples, as mixup and contrastive losses do: compute each sample by itself"
BY_POSITION = (
    "this line combines the batch with a tensor that differs from row to row, and does not come from the batch: "
    "check which dimension has the samples, let the loader return all values of a sample, and draw random numbers with torch"
)

# For each dimension of an argument: the dimension of the result, SUMMED, or None if the operation mixes along it.
Dims = Sequence[Optional[int]]
SUMMED = -1

SUM, MEAN = frozenset([0]), frozenset([1])  # as Total.divisions
NO_REDUCTION, MEAN_REDUCTION = 0, 1  # the argument reduction of torch's losses


class Operation:
    """What the schema of an ATen operation says. Its private name was tried with torch 1.13 and 2.16.

    Attributes:
        name: Is the same for the variant that works in place.
        written: The arguments that the operation changes.
        operands: The arguments in which a Python number is a value, and not a size or a dimension.
    """

    def __init__(self, func: Any) -> None:
        schema = func._schema
        self.name = schema.name.replace("aten::", "").strip("_")

        # Torch 1.13 passes k | 1 to the overload for two tensors, which does not accept it back.
        self.func = func.overloadpacket if self.name in ("bitwise_or", "bitwise_xor") else func
        self.positions = {each.name: i for i, each in enumerate(schema.arguments)}
        self.defaults = {each.name: each.default_value for each in schema.arguments}
        self.written = [each.name for each in schema.arguments if each.alias_info and each.alias_info.is_write]

        numeric = ("Tensor", "number", "float", "Optional[number]", "Optional[float]")
        self.operands = [each.name for each in schema.arguments if str(each.type) in numeric]

        tags = {tag.name for tag in func.tags}
        returns_alias = any(each.alias_info for each in schema.returns) and not self.written
        self.is_view = (returns_alias or "inplace_view" in tags or self.name in UNDECLARED_VIEWS) and self.name != FRESH
        self.is_random = "nondeterministic_seeded" in tags and self.name != "randperm"
        self.rule = RULES.get(self.name, _elementwise if "pointwise" in tags else None)
        self.is_elementwise = self.rule is _elementwise


@dataclasses.dataclass(eq=False)
class Call:
    """One call of an operation. Indexing it gives an argument by name.

    Attributes:
        inputs: The labels of the tensors among the arguments, by id.
        function: The name of the Python function of torch that makes this call.
        axes: The dimension in which each argument lines up with the samples, by id. The rule sets it.
    """

    operation: Operation
    args: Sequence[Any]
    kwargs: dict[str, Any]
    tensors: list[torch.Tensor]
    inputs: dict[int, Label]
    labels: Labels
    function: str
    results: list[torch.Tensor] = dataclasses.field(default_factory=list)
    axes: dict[int, int] = dataclasses.field(default_factory=dict)

    def __getitem__(self, name: str) -> Any:
        position = self.operation.positions.get(name, len(self.args))
        return self.args[position] if position < len(self.args) else self.kwargs.get(name, self.operation.defaults.get(name))

    def label(self, value: Any) -> Label:
        """Returns the label that an argument had before the call."""
        return self.inputs.get(id(value))

    def numbers(self) -> list[float]:
        """Returns the Python numbers with which the call computes."""
        operands = [(self[name], self.operation.defaults[name]) for name in self.operation.operands]
        return [value for value, default in operands if isinstance(value, (int, float)) and value != default]

    def weights(self) -> list[torch.Tensor]:
        """Returns the arguments that need a gradient and do not depend on samples."""
        found = {id(each): each for each in self.tensors if each.requires_grad and not is_secret(self.label(each))}
        return list(found.values()) if torch.is_grad_enabled() else []


def result_of(call: Call) -> Label:
    """Returns the label for the result of a call, of whose arguments at least one depends on samples."""
    label = _apply_rules(call)
    if not isinstance(label, Mixed) or call.operation.name not in TAKE_INDICES:
        return label

    # Indices into the whole batch, as in batched graphs, depend on the other samples. What they select need not.
    indices = set(map(id, tensors_in(call[name] for name in ("index", "indices", "offsets"))))
    of_values = [each for key, each in call.inputs.items() if key not in indices]
    has_statistic = any(is_shown_mixed(each) or isinstance(each, Total) for each in of_values)
    return label if has_statistic or call["scale_grad_by_freq"] else unfollowed(label.cause, label.line)


def _apply_rules(call: Call) -> Label:
    name = call.operation.name
    labels = [label for label in call.inputs.values() if is_secret(label)]
    kinds = set(map(type, labels))
    if name in SHAPED_BY_ARGUMENTS or (kinds == {Single} and name in ("zeros_like", "ones_like", "full_like")):
        return None

    if name in ("repeat_interleave", "block_diag") and Mixed not in kinds:  # the former only computes indices
        return unfollowed(REGROUPED)

    # The order of the samples has no effect on the sum of their gradients, so it may depend on all of them.
    if name in ("index", "index_select") and (reordered := _reorder(call)):
        return reordered
    if name in BAGS and (bags := _ragged_bags(call)):
        return bags
    if mixed := gravest(labels):
        found = call.labels.of_signs(call["self"]) if name in ("sign", "sgn") else None
        return found if isinstance(found, Rows) and not is_chunk(found) else mixed.without_signs()
    if Total in kinds:
        return _of_totals(call, labels)
    if name == "index_put" and _puts_selection_back(call):
        return call.label(call["self"])
    if Single in kinds:
        return _of_singles(call, labels)

    if call.operation.rule is None:
        return unfollowed(
            f"the operation {name} is not known to keep a sample apart from the other samples: "
            "use other operations, or apply it in the data set's __getitem__"
        )
    label = call.operation.rule(call)
    return Mixed(PENALTY) if isinstance(label, Total) and call.weights() else label


def scaled_by_count(call: Call) -> Total | None:
    """Returns the label for the result of a call that multiplies or divides by the number of samples, if it is one."""
    label = call.label(call["self"])
    number = call["other"]
    if call.operation.name not in ("mul", "div") or not isinstance(number, (int, float)) or call["rounding_mode"]:
        return None

    total = Total(SUM, script_line()) if is_rows(label) else label
    for power in (1, -1):
        if isinstance(total, Total) and math.isclose(abs(number), call.labels.count**power, rel_tol=1e-6):
            more = power if call.operation.name == "div" else -power
            return Total(frozenset(each + more for each in total.divisions), total.line, total.widths)
    return None


def is_alike(tensor: torch.Tensor, rows: Rows) -> bool:
    """Returns whether a tensor has the same values at the place of each sample."""
    if tensor.stride(rows.dim) == 0:
        return True
    if tensor.shape[rows.dim] % (len(rows.owners) * rows.run):
        return False

    parts = tensor.detach().movedim(rows.dim, 0).unflatten(0, (-1, len(rows.owners), rows.run))
    first = parts[:, :1].expand_as(parts)
    if tensor.requires_grad:  # a product of matrices may round its rows differently
        return bool(torch.allclose(parts, first, rtol=1e-5, atol=1e-6))
    return bool(torch.equal(parts, first))


def _of_totals(call: Call, labels: list[Label]) -> Label:
    """Allows linear operations, after which a sum over the samples is still one."""
    name = call.operation.name
    totals = [label for label in labels if isinstance(label, Total)]
    first = totals[0]
    if len(totals) < len(labels):
        return Mixed(STATISTIC, first.line)
    if call.weights():
        return Mixed(PENALTY)

    if name in LINEAR and call.results[0].dtype.is_floating_point == call.tensors[0].dtype.is_floating_point:
        divisions = first.divisions.intersection(*(total.divisions for total in totals))
        return Total(divisions, first.line, sum((total.widths for total in totals), ()))

    # Label smoothing divides by the same count as its other term, which _nll_loss checks.
    if name == "div" and call.function == "cross_entropy":
        return Total(MEAN, first.line)

    has_constant = not is_secret(call.label(call["other"])) or (name == "mul" and not is_secret(call.label(call["self"])))
    if name in ("mul", "div") and has_constant and not call["rounding_mode"]:
        scaled = scaled_by_count(call) or first
        return Total(first.divisions | scaled.divisions, first.line, first.widths)
    return Mixed(STATISTIC, totals[-1].line)


def _of_singles(call: Call, labels: list[Label]) -> Label:
    """Allows everything within one sample."""
    name = call.operation.name
    first = labels[0]
    if not isinstance(first, Single) or any(label != first for label in labels):
        return _join_samples(call) if name in ("cat", "stack") else Mixed(PAIRED)

    is_sum = name == "sum" or call["reduction"] not in (None, NO_REDUCTION, MEAN_REDUCTION)
    return Total(SUM, script_line()) if first.is_selection and is_sum and not call.results[0].dim() else first


def _align(call: Call, arguments: Iterable[tuple[Any, Dims]], rows: Rows | None = None, known: Sequence[Any] = ()) -> Label:
    """Returns the label of a result in which the samples of all arguments must come to lie in the same places.

    Args:
        call: The call. Its arguments that are not named here must not depend on samples.
        arguments: Arguments with their Dims. Those that are not tensors are ignored.
        rows: The label that follows from the arguments in known, which the caller has checked.
    """
    listed = [(tensor, dims) for tensor, dims in arguments if isinstance(tensor, torch.Tensor)]
    covered = [id(tensor) for tensor, _ in listed] + list(map(id, known))
    secret = [id(tensor) for tensor in call.tensors if is_secret(call.label(tensor))]
    if any(secret.count(key) > covered.count(key) for key in secret):
        return _across(call)

    for tensor, dims in listed:
        label = call.label(tensor)
        if isinstance(label, Rows):
            dim = dims[label.dim]
            if dim is None:
                return _across(call)
            if rows not in (None, label.along(dim)):
                return Mixed(PAIRED)
            rows = label.along(dim)
        elif is_secret(label):
            return label if isinstance(label, Mixed) else Mixed(PAIRED)
    assert rows is not None

    # The position of a sample depends on which others were drawn, so a constant must be the same for all positions.
    for tensor, dims in listed:
        if rows.dim in dims and tensor.shape[dims.index(rows.dim)] > 1:
            axis = call.axes[id(tensor)] = dims.index(rows.dim)
            if call.label(tensor) is None and (tensor.is_sparse or not is_alike(tensor, rows.along(axis))):
                return unfollowed(BY_POSITION)
    return Total(SUM, script_line()) if rows.dim == SUMMED else rows


def _across(call: Call) -> Mixed:
    return Mixed(
        f"{call.function.strip('_') or call.operation.name} works along the dimension of the samples, so that each depends "
        "on other samples: check the order of the dimensions, and replace batch statistics with constants"
    )


def _broadcast(tensors: Iterable[Any], dims: Dims) -> list[tuple[Any, Dims]]:
    """Returns the Dims of tensors that are lined up at their last dimension."""
    return [(each, dims[len(dims) - each.dim() :]) for each in tensors if isinstance(each, torch.Tensor)]


def _without(rank: int, mixed: Iterable[int]) -> Dims:
    """Returns the Dims of an argument whose dimensions keep their places, and of which some are mixed."""
    excluded = {dim % max(rank, 1) for dim in mixed}
    return [None if dim in excluded else dim for dim in range(rank)]


def named_dims(call: Call) -> list[int]:
    """Returns the dimensions that a call names. If it names none, it works on all."""
    rank = call.tensors[0].dim()
    dims = call["dims"] or call["dim"]
    return [dim % max(rank, 1) for dim in ([dims] if isinstance(dims, int) else dims or range(rank))]


def _mean(call: Call, rows: Rows, terms: int) -> Label:
    """Returns the label of a mean of so many terms, of which each sample must have equally many."""
    if is_chunk(rows):
        return Mixed("this line takes the mean of a part of the batch: add up the sums of all parts, and divide by len(x)")

    if rows.owners != call.labels.batch.owners:
        counts = collections.Counter(rows.owners)
        if len(counts) < call.labels.count or len(set(counts.values())) > 1:
            return Mixed(PLAIN_MEAN, "")
    return Total(MEAN, script_line(), (terms // call.labels.count,))


def _elementwise(call: Call) -> Label:
    return _align(call, _broadcast(call.tensors, range(call.results[0].dim())))


def _along_dims(call: Call) -> Label:
    """The rule for an operation that mixes only along the dimensions that it names, such as softmax."""
    label = _align(call, _broadcast(call.tensors, _without(call.results[0].dim(), named_dims(call))))
    if isinstance(label, Rows) and len({each.shape[label.dim] for each in call.tensors if each.dim() > label.dim}) > 1:
        return unfollowed(REGROUPED)  # gather and scatter accept an index for only the first rows
    return label


def _along_last(count: int, call: Call) -> Label:
    """The rule for an operation that mixes only along so many of the last dimensions, such as pooling."""
    return _align(call, _broadcast(call.tensors, _without(call.results[0].dim(), range(-count, 0))))


def _batch_first(count: int, call: Call) -> Label:
    """The rule for a layer of which so many arguments have a batch in their first dimension."""
    return _align(call, [(each, _without(each.dim(), range(1, each.dim()))) for each in call.args[:count]])


def _convolution(call: Call) -> Label:
    label = _batch_first(1, call)
    may_group_samples = call["groups"] % call.labels.count == 0 and len(call["input"]) == 1
    return unfollowed(label.cause) if isinstance(label, Mixed) and may_group_samples else label


def _reduction(call: Call) -> Label:
    if call["other"] is not None:  # max and min of two tensors
        return _elementwise(call)

    source = call.args[0]
    rows = call.label(source)
    reduced = named_dims(call)
    if isinstance(rows, Rows) and rows.dim in reduced:
        if call.operation.name == "mean":
            return _mean(call, rows, math.prod(source.shape[dim] for dim in reduced))
        return Total(SUM, script_line()) if call.operation.name in ("sum", "nansum") else Mixed(STATISTIC)

    kept = [dim for dim in range(source.dim()) if call["keepdim"] or dim not in reduced]
    return _align(call, [(source, [kept.index(dim) if dim in kept else None for dim in range(source.dim())])])


def _reduce_loss(call: Call, label: Label, terms: int) -> Label:
    if not isinstance(label, Rows) or call["reduction"] == NO_REDUCTION:
        return label
    return _mean(call, label, terms) if call["reduction"] == MEAN_REDUCTION else Total(SUM, script_line())


def _elementwise_loss(call: Call) -> Label:
    largest = max(call.tensors, key=lambda each: (each.dim(), each.numel()))
    return _reduce_loss(call, _align(call, _broadcast(call.tensors, range(largest.dim()))), largest.numel())


def _margin_loss(call: Call) -> Label:
    return _reduce_loss(call, _batch_first(2, call), len(call["self"])) if call["self"].dim() == 2 else _across(call)


def _nll_loss(call: Call) -> Label:
    scores, target, weight = call.args[:3]
    dims = [0, None, *range(1, target.dim())] if target.dim() else [None]
    rows = _align(call, [(scores, dims), (target, range(target.dim()))])
    if not isinstance(rows, Rows) or call["reduction"] != MEAN_REDUCTION:
        return _reduce_loss(call, rows, target.numel())

    # The mean divides by the weights of the targets that are not ignored.
    counted = target != call["ignore_index"]
    terms = int(counted.sum())
    has_weights = weight is not None and bool((weight != weight[0]).any())
    if has_weights or (terms < target.numel() and not is_alike(counted, rows)):
        return Mixed(PLAIN_MEAN, "")
    return _mean(call, rows, terms)


def _ctc_loss(call: Call) -> Label:
    scores, targets, *lengths = call.args[:4]
    if targets.dim() != 2 or len(tensors_in(lengths)) != 2:
        return unfollowed("ctc_loss needs a row of targets for each sample, and tensors as lengths: pad the targets")
    return _align(call, [(scores, [None, 0, None]), (targets, [0, None]), *_broadcast(lengths, [0])])


def _product(left: Dims, right: Dims, call: Call) -> Label:
    *added, first, second = call.args
    label = _align(call, [(first, left), (second, right), *_broadcast(added, range(call.results[0].dim()))])
    return _across(call) if added and isinstance(label, Total) else label


def _bilinear(call: Call) -> Label:
    return _align(call, [(call["i1"], [0, None]), (call["i3"], [0, None])]) if call.function == "bilinear" else _across(call)


def _distances(call: Call) -> Label:
    *batch, row, column = range(call.results[0].dim())
    return _align(call, _broadcast(call.args[:1], [*batch, row, None]) + _broadcast(call.args[1:2], [*batch, column, None]))


def _layer_norm(call: Call) -> Label:
    source = call.args[0]
    return _align(call, [(source, _without(source.dim(), range(-len(call["normalized_shape"]), 0)))])


def _batch_norm(call: Call) -> Label:
    """Allows fixed statistics, and instance norm, for which torch moves the samples into the channels."""
    source = call.args[0]
    if call["training"] and call["running_mean"] is not None:
        mixed = Mixed(STATISTIC)
        for statistic in tensors_in([call["running_mean"], call["running_var"]]):  # the schema omits that they change
            call.labels.set(statistic, mixed)

    dims = _without(source.dim(), [0, *range(2, source.dim())] if call["training"] else [])
    return _align(call, [(source, dims), *((each, [1]) for each in call.tensors[1:])])


def _embedding(call: Call) -> Label:
    if call["scale_grad_by_freq"]:
        return Mixed("scale_grad_by_freq counts the tokens of the other samples: remove it")
    return _align(call, [(call["indices"], range(call["indices"].dim()))])


def _embedding_bag(call: Call) -> Label:
    """Allows bags of equal size that belong to one sample each."""
    rows = _align(call, [(call["indices"], [0]), (call["per_sample_weights"], [0])])
    if not isinstance(rows, Rows):
        return rows
    if call["scale_grad_by_freq"] or call["offsets"].tolist() != list(range(0, len(call["indices"]), rows.run)):
        return _across(call)
    return Rows(0, 1, rows.owners)


def _ragged_bags(call: Call) -> Label:
    """Allows offsets of any origin, if they give each sample a bag with exactly its own indices."""
    indices, offsets, factors = call["indices"], call["offsets"], call["per_sample_weights"]
    rows = call.label(indices)
    if not isinstance(rows, Rows) or call["scale_grad_by_freq"] or is_secret(call.label(call["weight"])):
        return None
    if factors is not None and call.label(factors) != rows:
        return None

    owners = rows.listed(len(indices))
    starts = [bisect.bisect_left(owners, i) for i in range(call.labels.count + bool(call["include_last_offset"]))]
    if owners != sorted(owners) or offsets.tolist() != starts:
        return None
    call.axes.update({id(each): 0 for each in tensors_in([indices, factors])})
    return call.labels.batch


def _pad(call: Call) -> Label:
    padded = [-1 - i // 2 for i, amount in enumerate(call["pad"]) if amount]
    return _align(call, [(call["self"], _without(call["self"].dim(), padded))])


def _patches(call: Call) -> Label:
    """The rule for unfold and fold, whose images may come without a batch dimension."""
    return _batch_first(1, call) if max(call.args[0].dim(), call.results[0].dim()) == 4 else _across(call)


def _cat(call: Call) -> Label:
    rank = call.results[0].dim()
    dim = call["dim"] % rank
    if any(isinstance(label, Rows) and label.dim == dim for label in call.inputs.values()):
        return _join_samples(call)
    return _align(call, [(each, range(rank)) for each in call.tensors if each.numel()])


def _stack(call: Call) -> Label:
    rank = call.results[0].dim()
    return _align(call, _broadcast(call.tensors, [dim for dim in range(rank) if dim != call["dim"] % rank]))


def _join_samples(call: Call) -> Label:
    """The rule for cat and stack along the dimension of the samples."""
    dim = call["dim"] % call.results[0].dim()
    is_cat = call.operation.name == "cat"
    owners = []
    for tensor in call.tensors:
        label = call.label(tensor)
        if isinstance(label, Single):
            owners += [label.sample] * (tensor.shape[dim] if is_cat else 1)
        elif isinstance(label, Rows) and is_cat and label.dim == dim:
            owners += label.listed(tensor.shape[dim])
        else:
            return unfollowed(REGROUPED)

    rows = call.labels.rows(dim, owners)
    return rows if rows.owners == call.labels.batch.owners or call.labels.allows_parts else unfollowed(REGROUPED)


def _sort(call: Call) -> Label:
    rows = call.label(call["self"])
    if not isinstance(rows, Rows) or call["self"].dim() > 1:
        return _along_dims(call)

    order = call.results.pop()
    call.labels.set(order, _across(call))
    return _permuted(call, rows, order, 0)


def _pack(call: Call) -> Label:
    dims = [0, None] if call["batch_first"] else [None, 0]
    rows = _align(call, [(call["input"], dims + [None] * (call["input"].dim() - 2)), (call["lengths"], [0])])
    if not isinstance(rows, Rows):
        return rows

    owners = []
    for size in call.results.pop().tolist():  # these batch sizes only describe the layout
        owners += rows.listed(size)
    return call.labels.rows(0, owners)


def _indices(call: Call) -> list[Any]:
    if call["indices"] is not None:
        return list(call["indices"])
    return [None] * (call["dim"] % max(call["self"].dim(), 1)) + [call["index"]]


def indexed_dims(call: Call) -> tuple[Dims, Dims]:
    """Returns the Dims of an indexed tensor, and of its indices."""
    indexed: list[int] = []
    dim = 0
    width = int(call["indices"] is None)
    for index in _indices(call):
        covered = index.dim() if _is_mask(index) else 1
        if index is not None:
            indexed += range(dim, dim + covered)
            width = max(width, 1 if _is_mask(index) else index.dim())
        dim += covered

    # As in numpy, the dimensions of the indices come first unless the indexed dimensions are adjacent.
    start = indexed[0] if indexed[-1] - indexed[0] < len(indexed) else 0
    rank = call["self"].dim()
    places = iter([*range(start), *range(start + width, rank + width)])
    return [None if dim in indexed else next(places) for dim in range(rank)], range(start, start + width)


def _is_mask(index: Any) -> bool:
    return index is not None and index.dtype in (torch.bool, torch.uint8)


def _permuted(call: Call, rows: Rows, order: torch.Tensor, dim: int) -> Rows:
    owners = rows.listed(order.numel())
    return call.labels.rows(dim, [owners[i] for i in order.flatten().tolist()])


def _reorder(call: Call) -> Label:
    """Returns the label for an index that takes each row once, as in x[arange(len(x)), y], or None for other indices."""
    source = call["self"]
    rows = call.label(source)
    indices = _indices(call)
    if not isinstance(rows, Rows) or rows.dim >= len(indices) or any(map(_is_mask, indices)):
        return None

    order = indices.pop(rows.dim)
    size = source.shape[rows.dim]
    if order is None:
        return None

    if call.function == "repeat_interleave" and call.label(order) is None and len(order) % size == 0:  # in torch 1.13
        times = len(order) // size
        if times and order.tolist() == [i // times for i in range(len(order))]:
            return Rows(rows.dim, rows.run * times, rows.owners)
    if size not in order.shape or sorted(order.flatten().tolist()) != list(range(size)):
        return None

    dim = indexed_dims(call)[1][order.shape.index(size) - order.dim()]
    assert dim is not None
    return _align(call, _index_arguments(call, indices), _permuted(call, rows, order, dim), [source, order])


def _index_arguments(call: Call, indices: list[Any]) -> list[tuple[Any, Dims]]:
    """Returns the Dims of some indices, and of the values that are assigned."""
    of_source, of_indices = indexed_dims(call)
    rank = len(of_indices) + sum(dim is not None for dim in of_source)
    numbers = [index for index in indices if not _is_mask(index)]
    return _broadcast(numbers, of_indices) + _broadcast([call["values"]], range(rank))


def _index(call: Call) -> Label:
    indices = _indices(call)
    if len(indices) == 1 and _is_mask(indices[0]) and is_secret(call.label(indices[0])):
        return _select(call, indices[0])
    return _align(call, [(call["self"], indexed_dims(call)[0]), *_index_arguments(call, indices)])


def _masked_select(call: Call) -> Label:
    return _select(call, call["mask"]) if call["mask"].shape == call["self"].shape else _across(call)


def _select(call: Call, mask: torch.Tensor) -> Label:
    """The rule for x[mask], where each sample decides about its own elements."""
    rows = _align(call, [(each, range(each.dim())) for each in (call["self"], mask)], known=[call["values"]])
    if not isinstance(rows, Rows):
        return rows

    listed = rows.listed(mask.shape[rows.dim])
    owners = [listed[i] for i in mask.nonzero()[:, rows.dim].tolist()]
    return call.labels.rows(0, owners) if len(owners) > 1 else Single(sum(owners), is_selection=True)


def _puts_selection_back(call: Call) -> bool:
    """Returns whether a call has the form x[mask] = f(x[mask])."""
    target, (mask, *others), values = call.args[:3]
    if others or not _is_mask(mask) or not all(isinstance(call.label(each), Rows) for each in (target, mask)):
        return False

    selected = _select(call, mask)
    has_shape = values.dim() == target.dim() - mask.dim() + 1 or isinstance(selected, Single)  # torch drops a size of 1
    return has_shape and not isinstance(selected, Mixed) and selected == call.label(values)


def _index_put(call: Call) -> Label:
    target, indices, values = call.args[:3]
    if len(indices) == 1 and _is_mask(indices[0]) and not is_secret(call.label(values)):
        is_repeated = values.numel() == 1 or values.dim() <= target.dim() - indices[0].dim()
        return _align(call, [(each, range(each.dim())) for each in (target, indices[0])]) if is_repeated else _across(call)

    # A constant that gets a value in each row, such as a one-hot matrix, becomes a batch.
    if call.weights():
        return _across(call)
    if call.label(target) is None and len(target) == call.labels.count and is_alike(target, call.labels.batch):
        call.inputs[id(target)] = call.labels.batch

    label = _reorder(call) or _index(call)
    return call.label(target) if isinstance(label, Rows) and is_secret(call.label(target)) else _across(call)


def _index_along(call: Call) -> Label:
    return _align(call, _broadcast([call["self"], call["source"]], _without(call["self"].dim(), [call["dim"]])))


def _search(call: Call) -> Label:
    """The rule for looking each element up among constants, or in its own row."""
    if call["sorted_sequence"] is not None and call["sorted_sequence"].dim() > 1:
        return _along_last(1, call)

    elements = call["elements"] if call["self"] is None else call["self"]
    return _align(call, _broadcast([elements], range(call.results[0].dim())))


def _matrices(call: Call) -> Label:
    """The rule for linear algebra on a batch of matrices."""
    matrices = [each for each in call.tensors if each.dim()]
    rank = max(each.dim() for each in matrices)
    if call.operation.name == "linalg_solve_ex" and call["B"].shape == call["A"].shape[:-1]:  # a batch of vectors
        return _align(call, [(call["A"], _without(rank, [-2, -1])), (call["B"], _without(rank - 1, [-1]))])

    call.results = [each for each in call.results if each.numel()] or call.results  # svdvals leaves two of them empty
    return _align(call, _broadcast(matrices, _without(rank, [-2, -1])))


def _fractional_pool(call: Call) -> Label:
    source = call["self"]
    if source.dim() != len(call["kernel_size"]) + 2:
        return _across(call)
    return _align(call, [(each, _without(each.dim(), range(1, each.dim()))) for each in call.tensors])


def _time_first_convolution(call: Call) -> Label:
    return _align(call, [(call["self"], [None, 1, None])])


def _diag_embed(call: Call) -> Label:
    dims = _without(call.results[0].dim(), [call["dim1"], call["dim2"]])
    return _align(call, [(call["self"], [*(dim for dim in dims if dim is not None), None])])


def _scatter_into_view(call: Call) -> Label:
    dims = _without(call["self"].dim(), [call["dim1"], call["dim2"]] if call["dim"] is None else [call["dim"]])
    return _align(call, [(call["self"], dims), (call["src"], [*(dim for dim in dims if dim is not None), None])])


def _masked_scatter(call: Call) -> Label:
    """Allows a source in which each sample has as many elements as its part of the mask selects."""
    target, mask, source = call.args
    rows = _align(call, _broadcast([target, mask], range(target.dim())), call.labels.batch, [source])
    own = call.label(source)
    if not isinstance(rows, Rows) or not isinstance(own, Rows) or own.dim or call.weights():
        return _across(call)

    wanted = mask.expand_as(target).nonzero()[:, 0].cpu()
    given = torch.tensor(own.listed(len(source))).repeat_interleave(source[0].numel())
    return rows if len(target) == call.labels.count and torch.equal(wanted, given) else _across(call)


def _renorm(call: Call) -> Label:
    rank = call["self"].dim()
    return _align(call, [(call["self"], _without(rank, set(range(rank)) - {call["dim"] % rank}))])


def _take(call: Call) -> Label:
    return _align(call, [(call["index"], range(call["index"].dim()))])


FRESH = "lift_fresh"  # torch calls it on a tensor that it has made from Python numbers or from an array
BAGS = {"embedding_bag", "embedding_bag_forward_only"}
TAKE_INDICES = {"index", "index_select", "unsafe_index", "index_put", "index_add", "index_copy", "index_fill", "take"}
TAKE_INDICES |= {
    "index_reduce",
    "gather",
    "scatter",
    "scatter_add",
    "scatter_reduce",
    "masked_scatter",
    "masked_select",
    *BAGS,
}
UNDECLARED_VIEWS = {"unsafe_view", "unsafe_split", "unsafe_split_with_sizes"}
SHAPED_BY_ARGUMENTS = {"new_empty", "new_empty_strided", "new_full", "new_ones", "new_zeros"}
LINEAR = {"add", "sub", "rsub", "neg", "sum", "mean", "stack", "cat", "clone", "copy", "to_copy"}

# Torch 2 also has a tag for many of these.
ELEMENTWISE = """
    abs acos acosh add addcdiv addcmul angle asin asinh atan atan2 atanh bernoulli bitwise_and bitwise_not bitwise_or
    bitwise_xor ceil celu clamp clamp_max clamp_min clone complex copy cos cosh digamma div elu empty_like eq erf erfc erfinv
    exp exp2 expm1 exponential fill floor floor_divide fmax fmin fmod frac full_like ge gelu gt hardshrink hardsigmoid
    hardswish hardtanh hypot isinf isnan le leaky_relu lerp lgamma log log10 log1p log2 log_sigmoid_forward logaddexp
    logical_and logical_not logical_or logical_xor logit lt masked_fill maximum minimum mish mul nan_to_num native_dropout ne
    neg normal ones_like poisson polar pow prelu_kernel rand_like randint_like randn_like random reciprocal relu remainder
    repeat round rrelu_with_noise rsqrt rsub sgn sigmoid sign silu sin sinh softplus softshrink sqrt standard_gamma sub tan
    tanh threshold to_copy trunc uniform where xlogy zero zeros_like
    binomial cauchy copysign deg2rad fake_quantize_per_tensor_affine_cachemask gcd geometric heaviside i0 isneginf isposinf
    lcm log_normal logaddexp2 lshift mvlgamma polygamma rad2deg rshift signbit sinc special_entr special_erfcx special_i0e
    special_log_ndtr special_ndtri special_xlog1py
"""
REDUCTIONS = """
    all amax amin aminmax any argmax argmin count_nonzero kthvalue linalg_vector_norm logsumexp max mean median min mode
    nanmedian nansum norm prod std std_mean sum var var_mean
"""
ALONG_DIMS = """
    cummax cummin cumprod cumsum fft_c2c fft_c2r fft_r2c flip gather glu linalg_cross log_softmax logcumsumexp roll
    narrow_copy rot90 safe_softmax scatter scatter_add scatter_reduce slice_scatter softmax topk
"""
ALONG_LAST_1 = """
    multinomial reflection_pad1d replication_pad1d sample_dirichlet upsample_linear1d upsample_nearest1d
    upsample_nearest_exact1d
"""
ALONG_LAST_2 = """
    adaptive_avg_pool2d adaptive_max_pool2d avg_pool2d max_pool2d_with_indices max_unpool2d reflection_pad2d
    replication_pad2d scaled_dot_product_flash_attention_for_cpu scaled_dot_product_flash_attention
    scaled_dot_product_efficient_attention scaled_dot_product_cudnn_attention tril triu upsample_bicubic2d
    upsample_bicubic2d_aa upsample_bilinear2d upsample_bilinear2d_aa upsample_nearest2d upsample_nearest_exact2d
"""
ALONG_LAST_3 = """
    adaptive_avg_pool3d adaptive_max_pool3d avg_pool3d max_pool3d_with_indices max_unpool3d pixel_shuffle pixel_unshuffle
    reflection_pad3d replication_pad3d upsample_nearest3d upsample_nearest_exact3d upsample_trilinear3d
"""
MATRICES = """
    cholesky_inverse cholesky_solve linalg_cholesky_ex linalg_det linalg_eigh linalg_inv_ex linalg_lu_factor_ex
    linalg_matrix_exp linalg_pinv linalg_qr linalg_slogdet linalg_solve_ex linalg_solve_triangular linalg_svd
"""
LOSSES = "binary_cross_entropy binary_cross_entropy_with_logits huber_loss mse_loss smooth_l1_loss soft_margin_loss"

GROUPS: dict[str, Callable[[Call], Label]] = {
    ELEMENTWISE: _elementwise,
    REDUCTIONS: _reduction,
    ALONG_DIMS: _along_dims,
    ALONG_LAST_1: functools.partial(_along_last, 1),
    ALONG_LAST_2: functools.partial(_along_last, 2),
    ALONG_LAST_3: functools.partial(_along_last, 3),
    LOSSES: _elementwise_loss,
    "multi_margin_loss multilabel_margin_loss_forward": _margin_loss,
    "nll_loss_forward nll_loss2d_forward": _nll_loss,
    "affine_grid_generator channel_shuffle native_group_norm prelu": functools.partial(_batch_first, 1),
    "grid_sampler_2d grid_sampler_3d": functools.partial(_batch_first, 2),
    "mm addmm": functools.partial(_product, [0, SUMMED], [SUMMED, 1]),
    "bmm baddbmm": functools.partial(_product, [0, 1, SUMMED], [0, SUMMED, 2]),
    "mv addmv": functools.partial(_product, [0, SUMMED], [SUMMED]),
    "dot": functools.partial(_product, [SUMMED], [SUMMED]),
    "convolution": _convolution,
    "ctc_loss": _ctc_loss,
    "trilinear": _bilinear,
    "cdist_forward euclidean_dist": _distances,
    "native_layer_norm fused_rms_norm": _layer_norm,
    "native_batch_norm cudnn_batch_norm": _batch_norm,
    "embedding": _embedding,
    " ".join(BAGS): _embedding_bag,
    "constant_pad_nd": _pad,
    "im2col col2im": _patches,
    "cat": _cat,
    "stack": _stack,
    "sort": _sort,
    "pack_padded_sequence": _pack,
    "index index_select unsafe_index": _index,
    "masked_select": _masked_select,
    "index_put": _index_put,
    "index_add index_copy index_fill index_reduce": _index_along,
    "bucketize isin searchsorted": _search,
    "fractional_max_pool2d fractional_max_pool3d": _fractional_pool,
    "native_channel_shuffle": functools.partial(_batch_first, 1),
    "conv_tbc": _time_first_convolution,
    "diag_embed": _diag_embed,
    "diagonal_scatter select_scatter": _scatter_into_view,
    "masked_scatter": _masked_scatter,
    "renorm": _renorm,
    "take": _take,
    MATRICES: _matrices,
}
RULES: dict[str, Callable[[Call], Label]] = {}
for _names, _rule in GROUPS.items():
    RULES.update(dict.fromkeys(_names.split(), _rule))
