"""DistributedOptimizer. It reduces gradients in buckets that are the same in each step, so that runs repeat bit for bit."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import functools
import warnings
import weakref
import zlib
from collections.abc import Iterable, Iterator
from typing import Any, Callable

import torch

from ...core import frozen
from ...core.model import parameters_of
from ..ranks import lifetime
from ..ranks.collectives import Group, bucket_numbers
from ..ranks.updates import updates
from .basics import ProcessSet, engine, global_process_set, place, size, team_of
from .blocking import grouped_allreduce
from .compression import Compression
from .reductions import Adasum, Average, Sum
from .starting import sparse_allreduce_async, start_allreduce, synchronize

BUCKET_BYTES = 8 << 20

_all_gradients: weakref.WeakSet[Gradients] = weakref.WeakSet()


@dataclasses.dataclass
class Options:
    """The arguments of DistributedOptimizer."""

    compression: Any
    passes: int
    op: int
    predivide: float
    sparse_as_dense: bool
    process_set: ProcessSet


@dataclasses.dataclass
class Bucket:
    """Parameters whose gradients are reduced together.

    Attributes:
        complete: How many of these gradients have had all passes of the step.
        finishers: Once the reduction has begun, the functions that wait for it and store its results.
        vector: Has room for all these gradients, if they are alike.
        moved: The parameters whose gradients of this step are in it.
    """

    name: str
    parameters: list[torch.Tensor]
    number: int = dataclasses.field(default_factory=lambda: next(bucket_numbers))
    complete: int = 0
    finishers: list[Callable[[], None]] = dataclasses.field(default_factory=list)
    vector: torch.Tensor | None = None
    views: dict[torch.Tensor, torch.Tensor] = dataclasses.field(default_factory=dict)
    moved: set[torch.Tensor] = dataclasses.field(default_factory=set)

    def fits_one_vector(self) -> bool:
        """Returns whether the gradients are dense, on the CPU, and of one type that can be divided before the sum."""
        dtype = self.parameters[0].dtype
        is_alike = all(p.dtype == dtype and p.is_cpu and p.is_contiguous() and not p.grad.is_sparse for p in self.parameters)
        return is_alike and dtype in (torch.float32, torch.float64)

    def make_vector(self, group: Group) -> None:
        """Sets vector, and its views in the shapes of the parameters."""
        counts = [p.numel() for p in self.parameters]
        shared = group.new_vector(sum(counts), self.parameters[0].dtype)
        self.vector = self.parameters[0].new_empty(sum(counts)) if shared is None else shared
        self.views = {p: part.view(p.shape) for part, p in zip(self.vector.split(counts), self.parameters)}


class Gradients:
    """The gradients of one optimizer.

    Attributes:
        passes: How many backward passes have reached each parameter in this step.
    """

    def __init__(self, names: dict[torch.Tensor, str], options: Options) -> None:
        self.options = options
        self.passes: collections.Counter[torch.Tensor] = collections.Counter()
        self._names: dict[torch.Tensor, str] = {}
        self._buckets: list[Bucket] = []
        self._hooks: dict[torch.Tensor, tuple[Any, Any]] = {}  # autograd drops a node, with its hooks, when nobody has it
        _all_gradients.add(self)
        updates.add_model(names)

        self._add(names)
        self._first_buckets = len(self._buckets)

    def _add(self, names: dict[torch.Tensor, str]) -> None:
        """Gives some parameters buckets of their own, since the others may be under way."""
        self._names.update(names)
        for bucket in _divide(names):
            self._buckets.append(bucket)
            for p in filter(lambda p: p.requires_grad, bucket.parameters):
                with torch.enable_grad():
                    node = p.view_as(p).grad_fn.next_functions[0][0]
                hook = functools.partial(_call_if_alive, weakref.WeakMethod(self._count), bucket, p)
                self._hooks[p] = node, node.register_hook(hook)

    def _count(self, bucket: Bucket, p: torch.Tensor) -> None:
        if size() == 1:
            return
        self.passes[p] += 1
        if self.passes[p] > self.options.passes:
            raise AssertionError(
                f"{self._names[p]} has received a gradient more than backward_passes_per_step={self.options.passes} times "
                "since the last step(): raise that number to accumulate gradients"
            )

        if self.passes[p] == self.options.passes:
            bucket.complete += 1
            if bucket.vector is not None and p.grad is not None and p.type() == bucket.vector.type():
                self._move(bucket, p)  # it is still in the cache, and the pass can use its memory again
        if bucket.complete == len(bucket.parameters):
            self._start(bucket)

        # Over a network the sums overlap with the pass. A spare could not repeat the timing of that.
        if not place().shares_memory and not lifetime.is_recovered():
            engine().advance()

    def _start(self, bucket: Bucket) -> None:
        for p in bucket.parameters:
            if p.grad is None:
                p.grad = torch.zeros_like(p)

        is_plain = self.options.compression is Compression.none and not self.options.sparse_as_dense
        if bucket.moved or (is_plain and bucket.fits_one_vector()):
            self._start_vector(bucket)
        else:
            self._start_each(bucket)

    def _move(self, bucket: Bucket, p: torch.Tensor) -> None:
        """Moves a complete gradient into the vector of its bucket, and divides it on the way."""
        options = self.options
        factor = 1 / len(options.process_set.ranks) if options.op == Average else 1
        gradient = p.grad.to_dense() if p.grad.is_sparse else p.grad.detach()  # it was dense, or missing, in an earlier step
        p.grad = torch.mul(gradient, factor, out=bucket.views[p]).data
        bucket.moved.add(p)

    def _start_vector(self, bucket: Bucket) -> None:
        """Reduces the gradients where they lie after _move."""
        options = self.options
        if bucket.vector is None or bucket.vector.dtype != bucket.parameters[0].dtype:
            bucket.make_vector(team_of(options.process_set).group)
        for p in bucket.views.keys() - bucket.moved:
            self._move(bucket, p)

        op = Sum if options.op == Average else options.op
        handle = start_allreduce(bucket.vector, bucket.name, op, (1, 1), options.process_set, bucket.number)
        bucket.finishers.append(functools.partial(synchronize, handle))

    def _start_each(self, bucket: Bucket) -> None:
        options = self.options
        dense = []
        for p in bucket.parameters:
            if p.grad.is_sparse and not options.sparse_as_dense:
                result = sparse_allreduce_async(p.grad, self._names[p], options.op, options.process_set)
                bucket.finishers.append(functools.partial(_store_sparse, p, result))
            else:
                dense.append(p)

        packed = [options.compression.compress(p.grad.to_dense() if p.grad.is_sparse else p.grad) for p in dense]
        factors = 1 / options.predivide, options.predivide
        tensors = [tensor for tensor, _ in packed]
        handle = start_allreduce(tensors, bucket.name, options.op, factors, options.process_set, bucket.number)

        def finish() -> None:
            synchronize(handle)
            for p, (tensor, context) in zip(dense, packed):
                mean = options.compression.decompress(tensor, context)
                p.grad = mean.to_sparse(p.grad.sparse_dim()) if p.grad.is_sparse else mean

        bucket.finishers.append(finish)

    def synchronize(self, names: dict[torch.Tensor, str]) -> None:
        """Reduces the gradients of these parameters, also those that the passes have not completed."""
        unknown = [p for p in names if p not in self._names]
        self._add({p: names[p] for p in unknown if p.requires_grad or p.grad is not None})

        # With a gradient of zeros, momentum and weight decay would move a layer that has been frozen again.
        refrozen = [p for p in self._late_parameters() if not p.requires_grad and p.grad is None]
        for bucket in self._buckets:
            if not bucket.finishers and size() > 1:
                self._start(bucket)

        finishers = [finish for bucket in self._buckets for finish in bucket.finishers]
        self.forget_step()
        for finish in finishers:
            finish()
        for p in refrozen:
            p.grad = None

    def forget_late_parameters(self) -> None:
        """Returns to the buckets that a new rank begins with."""
        for p in self._late_parameters():
            del self._names[p]
            if p in self._hooks:
                self._hooks.pop(p)[1].remove()
        del self._buckets[self._first_buckets :]

    def _late_parameters(self) -> Iterator[torch.Tensor]:
        """Yields the parameters that were thawed or added after the optimizer was wrapped."""
        for bucket in self._buckets[self._first_buckets :]:
            yield from bucket.parameters

    def forget_step(self) -> None:
        """Prepares for the first pass of a step."""
        self.passes.clear()
        for bucket in self._buckets:
            bucket.complete = 0
            bucket.finishers = []
            bucket.moved.clear()


def forget_steps() -> None:
    """Drops the step that all optimizers are in, because the ranks change."""
    for gradients in _all_gradients:
        gradients.forget_step()
        gradients.forget_late_parameters()


def _call_if_alive(method: Any, bucket: Bucket, p: torch.Tensor, *_: Any) -> None:
    count = method()
    if count is not None:
        count(bucket, p)


def _store_sparse(p: torch.Tensor, result: Callable[[], torch.Tensor]) -> None:
    p.grad = result()


def _divide(names: dict[torch.Tensor, str]) -> list[Bucket]:
    """Fills buckets in the order of the names, since ranks may have their parameters in different orders."""
    groups: list[list[torch.Tensor]] = []
    filled = BUCKET_BYTES
    for p in sorted(names, key=names.__getitem__):
        if filled >= BUCKET_BYTES:
            groups.append([])
            filled = 0
        groups[-1].append(p)
        filled += p.numel() * p.element_size()

    buckets = []
    for group in groups:
        digest = zlib.crc32(repr([(names[p], tuple(p.shape)) for p in group]).encode())
        buckets.append(Bucket(f"{len(group)} gradients from {names[group[0]]} on, {digest:08x}", group))
    return buckets


class _Distributed:
    """What DistributedOptimizer adds to the class of an optimizer."""

    _plain: Any  # that class
    _gradients: Gradients
    _given_names: dict[torch.Tensor, str]
    _reduces: bool  # whether this rank reduces gradients
    param_groups: list[dict[str, Any]]
    _unshared: Iterable[torch.Tensor] = ()  # until the first step, by which the script has broadcast them
    _is_synchronized = False
    _skips = False

    @property
    def backward_passes_per_step(self) -> int:
        return self._gradients.options.passes

    def set_backward_passes_per_step(self, passes: int) -> None:
        """Changes how many passes add up their gradients before these are reduced."""
        self._gradients.options.passes = passes

    def synchronize(self) -> None:
        """Waits for the reduced gradients, as is needed before clipping them."""
        self._reduce()
        self._is_synchronized = True

    def _reduce(self) -> None:
        self._gradients.synchronize(self._name_parameters() if self._reduces else {})

    def _name_parameters(self) -> dict[torch.Tensor, str]:
        """Returns the present parameters. One without a given name is matched by its position."""
        return {p: self._given_names.get(p) or f"parameter {i:05}" for i, p in enumerate(parameters_of(self))}

    @contextlib.contextmanager
    def skip_synchronize(self) -> Iterator[None]:
        """Lets step use the gradients as they are, after a call of synchronize."""
        self._skips = True
        try:
            yield
        finally:
            self._skips = False

    def step(self, closure: Any = None) -> Any:
        """Updates the parameters with the reduced gradients."""
        if self._unshared:
            frozen.share_parameters(self._unshared)
            self._unshared = ()

        if self._gradients.options.op == Adasum:
            return self._step_by_adasum(closure)

        if self._is_synchronized and not self._skips:
            warnings.warn(
                "optimizer.step() called without optimizer.skip_synchronize() after optimizer.synchronize(), "
                "so the gradients are reduced a second time",
                stacklevel=2,
            )

        def compute_and_reduce() -> Any:
            loss = closure()
            self._reduce()
            return loss

        if not self._skips and (closure is None or self._gradients.passes):
            self._reduce()
        self._is_synchronized = False
        return (
            self._plain.step(self)
            if closure is None
            else self._plain.step(self, closure if self._skips else compute_and_reduce)
        )

    vars(step)["hooked"] = True  # or torch would run its hooks around this step and around the inner one

    def _step_by_adasum(self, closure: Any) -> Any:
        """Combines the changes of the parameters, and not the gradients."""
        options = self._gradients.options
        names = self._name_parameters()
        trained = sorted((p for p in names if p.requires_grad), key=names.__getitem__)
        before = [p.detach().clone() for p in trained]
        loss = self._plain.step(self, closure)

        with torch.no_grad():
            own = [p - old for p, old in zip(trained, before)]
            changes = grouped_allreduce(own, compression=options.compression, op=Adasum, process_set=options.process_set)
            for p, old, change in zip(trained, before, changes):
                p.copy_(old + change)
        return loss

    def zero_grad(self, *args: Any, **kwargs: Any) -> None:
        if self._gradients.passes:
            raise AssertionError(
                "optimizer.zero_grad() was called after backward(), while gradients are being reduced: "
                "call step() or synchronize() first"
            )
        self._plain.zero_grad(self, *args, **kwargs)


def step_alone(optimizer: Any) -> None:
    """Makes a step with this rank's gradients."""
    getattr(optimizer, "_plain", type(optimizer)).step(optimizer)


def DistributedOptimizer(
    optimizer: torch.optim.Optimizer,
    named_parameters: Iterable[tuple[str, torch.Tensor]] | None = None,
    compression: Any = Compression.none,
    backward_passes_per_step: int = 1,
    op: int = Average,
    gradient_predivide_factor: float = 1.0,
    num_groups: int = 0,
    groups: Any = None,
    sparse_as_dense: bool = False,
    process_set: ProcessSet = global_process_set,
) -> Any:
    """Wraps an optimizer, so that step reduces the gradients over the ranks before it updates the parameters.

    Args:
        optimizer: The optimizer to wrap. Its parameters and its state are kept. Parameters may be thawed or added later.
        named_parameters: The names by which the ranks match their parameters; by default their positions.
        compression: How gradients are compressed for sending, such as hvd.Compression.fp16.
        backward_passes_per_step: How many passes add up their gradients before a step.
        op: The reduction.
        gradient_predivide_factor: The gradients are divided by this before a mean, and multiplied after it.
        num_groups: Has no effect, since the buckets are always fixed.
        groups: Has no effect either.
        sparse_as_dense: Whether sparse gradients are sent as dense tensors.
        process_set: The ranks that reduce. On any other rank the optimizer uses only the local gradients.

    Raises:
        ValueError: If a parameter has no name or shares it, or the arguments do not fit together.
    """
    if gradient_predivide_factor != 1 and op != Average:
        raise ValueError("gradient_predivide_factor needs op=hvd.Average")
    if backward_passes_per_step < 1:
        raise ValueError(f"backward_passes_per_step is {backward_passes_per_step}: expected at least 1")
    named = None if named_parameters is None else list(named_parameters)
    given_names = {} if named is None else _check_names(optimizer, named)

    plain = type(optimizer)
    result: Any = object.__new__(type(plain.__name__, (_Distributed, plain), {"_plain": plain}))
    vars(result).update(vars(optimizer))
    vars(result).pop("step", None)  # a scheduler has bound it to the other optimizer
    result._given_names = given_names
    names = result._name_parameters()
    result._unshared = list(dict.fromkeys([*names, *(p for _, p in named or ())]))
    result.process_set = process_set
    result.op = op

    result._reduces = reduces = process_set.included() and op != Adasum
    options = Options(compression, backward_passes_per_step, op, gradient_predivide_factor, sparse_as_dense, process_set)
    result._gradients = Gradients({p: name for p, name in names.items() if reduces and p.requires_grad}, options)
    return result


def _check_names(optimizer: torch.optim.Optimizer, pairs: list[Any]) -> dict[torch.Tensor, str]:
    """Returns the name of each parameter in named_parameters."""
    if not all(isinstance(pair, tuple) for pair in pairs):
        raise ValueError("named_parameters must have pairs of a name and a parameter, as model.named_parameters() has")
    repeated = [name for name, count in collections.Counter(name for name, _ in pairs).items() if count > 1]
    if repeated:
        raise ValueError(f"named_parameters has duplicates: {', '.join(repeated)}. Give each model's names a prefix")

    names = {p: name for name, p in pairs}
    missing = [tuple(p.shape) for p in parameters_of(optimizer) if p not in names]
    if missing:
        raise ValueError(f"named_parameters lacks parameters of the optimizer, with the shapes {missing}")
    return names
