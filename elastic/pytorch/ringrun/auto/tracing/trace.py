"""Labels the results of a script's operations, and records where weights meet samples.

A dispatch mode sees each ATen operation, from the fetch of a batch to its backward pass. A function mode sees what never
reaches ATen, such as tolist. After the backward pass the function mode goes on alone, and labels what the script keeps.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import itertools
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Callable

import torch
from torch.autograd.function import BackwardCFunction
from torch.utils._python_dispatch import TorchDispatchMode  # documented under this name; tried with 1.13 and 2.16

from ...core.errors import is_ours, is_script_file, script_line
from ...core.imports import when_imported
from ...core.modes import Mode
from . import collation, rules
from .chunks import Chunks
from .escapes import Escapes, Origin
from .idioms import Idioms
from .labels import (
    KEPT,
    REGROUPED,
    Label,
    Labels,
    Mixed,
    Noise,
    Rows,
    Single,
    Total,
    gravest,
    is_chunk,
    is_rows,
    is_secret,
    is_shown_mixed,
    memory_key,
    nodes_below,
    storage_of,
    tensors_in,
    unfollowed,
)
from .padding import PADDED, PaddingCheck
from .rules import Call, Operation

ESCAPED = (
    "this line depends on numbers of a batch that have left torch, as through item(), numpy() or an if, and that may come "
    "from other samples: compute with the loader's tensors, and use such values only for logging"
)
COUNTED = (
    "this line computes with the size of the batch, which depends on the other samples: "
    "use len(x) only for shapes, and to divide the sum of the per-sample losses"
)
IN_PLACE = "this line writes samples into a tensor that was computed from weights: use torch.cat or torch.where instead"
IN_BUFFER = "this line writes samples into a part of a tensor that holds other samples: use torch.cat or torch.stack"
HOOKED = "this hook gives a sample a gradient that may depend on other samples: remove it"
OWN_GRADIENT = (
    "this gradient is not known to keep a sample apart from the other samples: "
    "give autograd.grad a sum of losses and the inputs, without create_graph, hooks or autograd functions"
)
OF_MEAN = (
    "the gradient of a mean depends on the size of the batch: "
    'use only its sign(), or give autograd.grad a loss with reduction="sum"'
)

# These give no tensor, and no value of a sample. An optimizer calls most of them several times in each step.
PASSED = {"backward", "_set_grad_enabled", "is_sparse", "requires_grad", "dtype", "device", "data_ptr"}
PASSED |= {"_record_function_enter_new", "_record_function_exit._RecordFunction", "dim", "is_complex", "is_floating_point"}

EXPORTS = {"tolist", "numpy", "__array__", "__dlpack__"}
NUMBERS = {"item", "__float__", "__int__", "__bool__", "__index__"}
SIZES = {"shape", "size", "__len__", "numel", "nelement"}
CONSTRUCTORS = {"tensor", "as_tensor", "new_tensor"}
RECURRENT = {"lstm", "gru", "rnn_tanh", "rnn_relu", "lstm_cell", "gru_cell", "rnn_tanh_cell", "rnn_relu_cell"}
ARITHMETIC_IN_PLACE = {"add_": torch.add, "sub_": torch.sub, "mul_": torch.mul, "div_": torch.div}
ARITHMETIC = {"add", "sub", "rsub", "mul", "div", "pow", "clamp", "clamp_min", "clamp_max", "lerp", "gt", "ge", "lt", "le"}
UNINITIALISED = {"empty", "new_empty"}
FACTORIES = {"empty", "ones", "zeros", "rand", "randn"}
OVERWRITES = {"copy", "fill", "zero", "normal", "uniform"}

# The numbers that these functions read from tensors do not reach the script.
OWN_INDEX = "indexing"
KEEP_NUMBERS = {"one_hot", "cross_entropy", "__repr__", OWN_INDEX}

# These modules of torch stand between a script and the modes.
GLUE = {"torch._compile", "torch._dynamo.eval_frame", "torch._tensor", "torch.overrides", "torch.utils._python_dispatch"}

SEES_INDEXING = not torch.__version__.startswith("1.")  # whether a function mode sees x[i] and x[i] = y

Array = tuple[torch.Tensor, Label, dict[int, collation.Padding]]  # a field, its label and its padded dimensions
Edge = tuple[Any, int]  # a node of autograd's graph, and the number of one of its outputs


@dataclasses.dataclass(eq=False)
class Use:
    """A call in which weights meet samples.

    Attributes:
        label: That of the result.
        before: A copy of the first argument, if the call has changed it.
        versions: Those of the call's tensors, which show whether they have changed since.
        edge: Where autograd delivers the gradient of the tensor that holder returns.
        gradient: That of the result, after the backward pass.
    """

    call: Call
    weights: list[torch.Tensor]
    label: Rows | Single
    before: torch.Tensor | None
    versions: list[int]
    edge: Edge = (None, 0)
    gradient: Any = None

    def holder(self) -> torch.Tensor:
        """Returns the result or, if the call has changed a view, the base of that view, for which autograd records it."""
        result = self.call.results[0]
        return result._base if self.before is not None and result._base is not None else result


class Dispatch(TorchDispatchMode):
    """Passes each ATen operation to a function."""

    def __init__(self, run: Callable[[Any, Sequence[Any], dict[str, Any]], Any]) -> None:
        super().__init__()
        self._run = run

    def __torch_dispatch__(self, func: Any, classes: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        return self._run(func, args, kwargs or {})


class Trace(Mode):
    """Follows the samples of one batch after another. modules returns those that may be called with a padded batch.

    Attributes:
        edges: The labels of the inputs and outputs of the script's own autograd functions.
        faults: The reasons to refuse or to doubt the step that the label of the loss does not show.
        has_hooks: Whether the script has registered a hook on a tensor of this batch.
        is_paused: Whether operations pass unseen.
    """

    def __init__(self, set_size: int, modules: Callable[[], Iterable[torch.nn.Module]]) -> None:
        super().__init__()
        self.labels = Labels()
        self.uses: list[Use] = []
        self.edges: dict[Edge, Label] = {}
        self.faults: list[Mixed] = []
        self.has_hooks = False
        self.is_paused = False
        self.padding = PaddingCheck(self.labels, self.paused, modules)

        self._set_size = set_size
        self._modules = modules
        self._chunks = Chunks()
        self._separate: set[int] = set()  # the memory of the fields that hold one sample each
        self._lists: dict[int, tuple[Any, torch.Tensor]] = {}  # the results of tolist and numpy by id, with labelled copies
        self._escapes = Escapes()
        self._idioms = Idioms(self.labels, self.padding, self._escapes, self.paused)
        self._texts: list[list[str]] = []  # the fields of the batch that have a string for each sample
        self._operations: dict[int, Operation] = {}
        self._dispatch: Dispatch | None = None
        self._function = ""  # the running Python function of torch
        self._indices: list[int] = []  # the samples, if the script reads them itself
        self._arrays: list[Array] = []  # the fields of the batch that the script may make tensors of
        self._exports: list[tuple[torch.Tensor, torch.Tensor, int, str]] = []
        self._last_use: Use | None = None  # until autograd has given its result a node
        os.register_at_fork(after_in_child=self.stop)
        _watch_checkpoints()

    def begin(self, samples: list[int], batch: Any, layout: collation.Layout | None = None) -> None:
        """Starts to follow a batch.

        Args:
            samples: The indices of its samples.
            batch: What the script gets. With Ring.sampler that is the list of samples itself.
            layout: Where the samples are, if a collate_fn of the script has made the batch.
        """
        self.stop()
        self.labels.begin_batch(len(samples))
        self.faults = []
        self.has_hooks = False
        self._indices = list(samples) if batch is samples else []
        self._arrays = []
        self._chunks = Chunks()
        self._separate = set()
        self.padding = PaddingCheck(self.labels, self.paused, self._modules)
        self._idioms = Idioms(self.labels, self.padding, self._escapes, self.paused)

        fields = self._label_fields(batch, layout)
        self._escapes.begin_batch(fields)
        self._texts = layout.texts if layout else [list(each) for each in fields if collation.is_texts(each, len(samples))]
        if self._texts:
            _watch_tokenizers()

        self._start_dispatch()
        self.start()

    def _label_fields(self, batch: Any, layout: collation.Layout | None) -> list[Any]:
        """Labels the tensors of a batch, and returns its other fields."""
        fields = []
        for path, value in collation.fields_of(batch):
            label = layout.labels.get(path) if layout else self._stacked()
            paddings = layout.paddings.get(path, {}) if layout else {}
            if not isinstance(value, torch.Tensor):
                if value is not None and not isinstance(value, (int, str)):  # those have no identity of their own
                    fields.append(value)
                if (array := collation.as_tensor(value)) is not None:
                    self._arrays.append((array.clone(), label, paddings))
            elif label is not None:
                if layout:  # it may share its memory with other fields, or with the data set
                    value.data = value.detach().clone()
                self.labels.set(value, label)
                for dim, padding in paddings.items():
                    self.padding.mark(value, dim, padding)
                if isinstance(label, Single) and self.labels.count > 1:
                    self._separate.add(memory_key(value))
        return fields

    def tokenize(self, tokenizer: Callable[..., Any], args: Sequence[Any]) -> Any:
        """Calls a tokenizer. If it gets the texts of the batch, it is checked like a collate_fn."""
        has_texts = args and all(collation.is_texts(each, self.labels.count) and list(each) in self._texts for each in args)
        is_in_forward = self._dispatch is not None and not self.is_paused
        if not (has_texts and is_in_forward and _is_called_by_script() and self._escapes.depends_only_on(len(args))):
            return tokenizer(*args)

        with self.paused():
            collate = collation.CheckedCollate(lambda samples: tokenizer(*map(list, zip(*samples))))
            tokens, layout = collate(list(zip(*args)))
            if not self._label_fields(tokens, layout):
                self._escapes.note_tensor()
        return tokens

    def end_forward(self, loss: torch.Tensor) -> None:
        """Completes uses, edges and faults."""
        self._attach_last_use()
        self._note_edges([loss])
        if self._escapes.is_chosen():
            self.faults.append(unfollowed(ESCAPED))
        for tensor, copy, version, line in self._exports:
            if tensor._version == version and not collation.is_equal(tensor, copy):  # it was changed through the array
                self.faults.append(unfollowed(ESCAPED, line))

    def stop_dispatch(self) -> None:
        """Stops applying the rules. From now on, whatever the script computes from the batch is only marked as secret."""
        if self._dispatch is not None:
            self._dispatch.__exit__(None, None, None)
            self._dispatch = None

    def forget_graph(self) -> None:
        """Releases the tensors of the forward pass."""
        self.stop_dispatch()
        self.uses = []
        self.edges = {}
        self._exports = []
        self._lists = {}
        self._last_use = None
        if self.is_started and not SEES_INDEXING:
            self._start_dispatch()

    def stop(self) -> None:
        super().stop()
        self.forget_graph()

    @contextlib.contextmanager
    def paused(self, is_paused: bool = True) -> Iterator[bool]:
        """Sets is_paused for a while, and yields its earlier value."""
        before = self.is_paused
        self.is_paused = is_paused
        try:
            yield before
        finally:
            self.is_paused = before

    def labelled_copy(self, tensor: torch.Tensor, label: Label) -> torch.Tensor:
        """Returns a copy of a tensor with a label."""
        with self.paused():
            copy = tensor.clone(memory_format=torch.contiguous_format)
            self.labels.set(copy, label)
        return copy

    def _start_dispatch(self) -> None:
        self._dispatch = Dispatch(self._run_operation)
        self._dispatch.__enter__()

    def _stacked(self) -> Label:
        return self.labels.batch if self.labels.count > 1 else Single(0)

    # Python functions.

    def call(self, func: Any, name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        name = getattr(func.__self__, "__name__", "") if name == "__get__" else name
        if self.is_paused or name in PASSED or (name == "grad" and type(args[0]) is torch.nn.Parameter):
            return func(*args, **kwargs)
        if name == "__set__" and args[1] is None:  # as in zero_grad
            return func(*args)
        if name in SIZES:
            self._note_size(name, args[0], args[1] if len(args) > 1 else kwargs.get("dim"))
            return func(*args, **kwargs)

        tensors = tensors_in([*args, *kwargs.values()])
        if self._dispatch is None:
            return self._call_after_backward(functools.partial(func, *args, **kwargs), name, tensors)

        self._note_edges(tensors)
        self._note_exports(name, args)
        self._function = name
        try:
            result = self._call_in_forward(func, name, args, kwargs)
        finally:
            self._function = ""

        self._attach_last_use()
        if isinstance(result, torch.Tensor):
            self._escapes.note_tensor()
        elif name in ("tolist", "numpy") and args[0].dim() and is_rows(label := self.labels.of(args[0])):
            if not self.padding.dims_of(args[0]) and not is_chunk(label):
                self._lists[id(result)] = result, self.labelled_copy(args[0].detach(), label)
        elif name in ("split", "chunk", "tensor_split") and is_chunk(self.labels.of(result[0])):
            self._escapes.note(Origin.SIZE)  # for the number of chunks
        return result

    def _call_in_forward(self, func: Any, name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        first = args[0]
        if name in RECURRENT:
            return self._call_recurrent(func, list(args), kwargs)
        if func is torch.autograd.grad and self._weighs_rows(first, kwargs):
            (factors,) = tensors_in([kwargs["grad_outputs"]])
            args = [((first[0] * factors.detach()).sum(),), *args[1:]]
            kwargs = {**kwargs, "grad_outputs": None}
        if func is torch.autograd.grad and self._is_gradient_of_each_sample(args[0], args[1], kwargs):
            return self._call_grad(args[0], args[1], kwargs)
        if func is torch.autograd.grad:
            return self._call_other_grad(args[0], args[1], kwargs)
        if name in ("tensor", "as_tensor") and self._lists and not isinstance(first, torch.Tensor):
            return self._call_constructor(functools.partial(func, *args, **kwargs), first)
        if name == "__getitem__" and (own := self._owner_of_index(args[1])):
            self._function = OWN_INDEX
            result = func(*args)
            if self.labels.of(result) != own:
                self.labels.pin(
                    result, own if self.labels.of(result) is None and not result.requires_grad else unfollowed(ESCAPED)
                )
            return result
        if name == "register_hook" and is_secret(label := self.labels.of(first)):
            self.has_hooks = True
            return func(first, functools.partial(self._run_hook, args[1], label, script_line()))

        # The gradient of a weight cannot be found once that weight has been overwritten.
        if name in ARITHMETIC_IN_PLACE and first.grad_fn is not None and not self._has_secrets([first]):
            return first.copy_(ARITHMETIC_IN_PLACE[name](first.clone(), *args[1:], **kwargs))

        if name == "_pad_packed_sequence" and isinstance(rows := self.labels.of(first), Rows):
            with self.paused():
                padded, lengths = func(*args, **kwargs)
            rows = self.labels.rows(0, rows.listed(len(lengths)))
            self.labels.set(padded, rows.along(0 if args[2] else 1))
            self.labels.set(lengths, rows)
            self._note_unpacked(padded, int(args[2]), lengths, rows)
            return padded, lengths
        return self._idioms.call(func, name, args, kwargs)

    def _note_unpacked(self, padded: torch.Tensor, dim: int, lengths: torch.Tensor, rows: Rows) -> None:
        """Notes the padding from pad_packed_sequence, unless total_length has fixed it."""
        with self.paused():
            own = dict(zip(rows.listed(len(lengths)), lengths.tolist()))
        width = padded.shape[dim]
        if min(own.values()) < width and _caller().f_locals.get("total_length") is None:
            self.padding.mark(
                padded, dim, collation.Padding(width, tuple(own.get(i, width) for i in self.labels.batch.owners))
            )

    def _call_constructor(self, construct: Callable[[], torch.Tensor], values: Any) -> torch.Tensor:
        """Makes a tensor. If the values are the unchanged result of tolist or numpy, they get their label back."""
        _, known = self._lists.get(id(values), (None, None))
        if known is not None and (_is_called_by_script() or _caller().f_code.co_name == "pack_padded_sequence"):
            with self.paused():
                tensor = construct()
                if collation.is_equal(tensor, known):
                    self.labels.set(tensor, self.labels.of(known))
                    self._escapes.note_restoring(True)
                    return tensor

        self._escapes.note_restoring(False)
        return construct()

    def _weighs_rows(self, outputs: Any, options: dict[str, Any]) -> bool:
        """Returns whether autograd.grad with grad_outputs asks for the gradient of a weighted sum of rows."""
        tensors = tensors_in([outputs, options.get("grad_outputs")])
        if len(outputs) != 1 or len(tensors) != 2 or options.get("create_graph") or not torch.is_grad_enabled():
            return False

        rows, factors = tensors
        return rows.shape == factors.shape and not rows.is_complex() and isinstance(self.labels.of(rows), Rows)

    def _is_gradient_of_each_sample(self, outputs: Any, inputs: Any, options: dict[str, Any]) -> bool:
        """Returns whether autograd.grad asks how a sum over the samples depends on their rows, by torch's derivatives."""
        if len(outputs) != 1 or options.get("create_graph") or options.get("grad_outputs") is not None or self.has_hooks:
            return False
        if not all(isinstance(each, torch.Tensor) for each in (*outputs, *inputs)):
            return False

        total = self.labels.of(outputs[0])
        if not isinstance(total, Total) or total.part or not total.divisions:
            return False
        has_rows = all(isinstance(label, Rows) and not is_chunk(label) for label in map(self.labels.of, inputs))
        return has_rows and not any(isinstance(node, BackwardCFunction) for node in nodes_below(outputs[0].grad_fn))

    def _call_grad(self, outputs: Any, inputs: Any, options: dict[str, Any]) -> tuple[Any, ...]:
        """Runs autograd.grad. Only a sample's own term depends on its rows, so a gradient has the label of its input."""
        total = self.labels.of(outputs[0])
        assert isinstance(total, Total)
        with self.paused():
            gradients = list(torch.autograd.grad(outputs, inputs, **options))

        for i, source in enumerate(inputs):
            if gradients[i] is None:
                continue
            gradients[i] = self.labelled_copy(gradients[i], self.labels.of(source))
            for dim, padding in self.padding.dims_of(source).items():
                self.padding.mark(gradients[i], dim, padding)
            if 0 not in total.divisions and isinstance(memory := self.labels.of_memory(gradients[i]), Rows):
                self.labels.set(gradients[i], Mixed(OF_MEAN, signs=memory, is_shown=False))
        return tuple(gradients)

    def _call_other_grad(self, outputs: Any, inputs: Any, options: dict[str, Any]) -> tuple[Any, ...]:
        """Runs autograd.grad under the rules. These take the derivative of a sum for a statistic, which shows nothing."""
        gradients: tuple[Any, ...] = torch.autograd.grad(outputs, inputs, **options)
        sources = tensors_in([outputs, options.get("grad_outputs")])
        if any(is_shown_mixed(self.labels.of(each)) for each in sources):
            return gradients

        for source, gradient in zip(inputs, gradients):
            is_of_weight = isinstance(source, torch.nn.Parameter)
            if gradient is not None and not is_of_weight and isinstance(self.labels.of(gradient), (Mixed, Total)):
                self.labels.set(gradient, unfollowed(OWN_GRADIENT))
        return gradients

    def _owner_of_index(self, index: Any) -> Single | None:
        """Returns the label of an index whose numbers come from one sample, as in states[i, : lengths[i]]."""
        items = index if isinstance(index, tuple) else [index]
        tensors = tensors_in([item.start, item.stop] if isinstance(item, slice) else item for item in items)
        if not tensors or any(tensor.dim() for tensor in tensors):
            return None
        first, *others = set(map(self.labels.of, tensors))
        return first if isinstance(first, Single) and not others else None

    def _call_recurrent(self, func: Any, args: list[Any], kwargs: dict[str, Any]) -> Any:
        """Runs a recurrent layer as plain operations, and with an initial state that belongs to the samples."""
        rows = self.labels.of(args[0])
        is_packed = isinstance(args[1], torch.Tensor) and not args[1].is_floating_point()
        at = 2 if is_packed else 1
        is_cell = self._function.endswith("_cell")
        if isinstance(rows, Rows) and rows.dim != (0 if is_packed or is_cell or args[-1] else 1):
            rows = Mixed("this layer takes the dimension of the samples for time or features: check its batch_first")

        states = tensors_in([args[at]])
        if is_secret(rows):
            count = states[0].shape[-2]
            label = self.labels.rows(0, rows.listed(count)) if isinstance(rows, Rows) else rows
            if isinstance(rows, Rows) and is_chunk(rows):
                label = rows.along(0)
            zeros = self.labelled_copy(states[0].new_zeros(count, 1), label)
            states = [zeros + state for state in states]
            args[at] = states[0] if isinstance(args[at], torch.Tensor) else states

        backends = torch.backends
        before = backends.mkldnn.enabled, backends.cudnn.enabled
        backends.mkldnn.enabled = backends.cudnn.enabled = False
        self.labels.allows_parts = is_packed
        try:
            return func(*args, **kwargs)
        finally:
            backends.mkldnn.enabled, backends.cudnn.enabled = before
            self.labels.allows_parts = False

    def _call_after_backward(self, run: Callable[[], Any], name: str, tensors: list[torch.Tensor]) -> Any:
        result = run()
        if name in ("to", "type_as", "view_as", "expand_as", "reshape_as"):
            tensors = tensors[:1]
        if name in rules.SHAPED_BY_ARGUMENTS or name.endswith("_like"):
            return result

        changed = tensors[:1] if name == "__setitem__" else tensors_in([result])
        is_in_place = name == "__setitem__" or (name.endswith("_") and not name.endswith("__"))
        if self._has_secrets(tensors):
            if name in EXPORTS or name in NUMBERS:
                self._note_values(tensors)
        elif not (changed and self._escapes.recent and _is_called_by_script()):
            return result
        elif Origin.VALUES not in (self._escapes.of_operation() or Origin.NOTHING):
            return result

        # A view of a weight stays what it is.
        shared = {storage_of(each)._cdata for each in tensors if each.layout == torch.strided and not is_in_place}
        for tensor in changed:
            is_new = tensor.layout == torch.strided and storage_of(tensor)._cdata not in shared
            if is_new and not isinstance(self.labels.of_memory(tensor), Mixed):
                self.labels.set(tensor, Mixed(KEPT))
        return result

    def _has_secrets(self, tensors: list[torch.Tensor]) -> bool:
        return any(is_secret(self.labels.of_memory(tensor)) for tensor in tensors)

    def _note_values(self, tensors: list[torch.Tensor]) -> None:
        """Notes that the elements of some tensors leave torch."""
        origin = Origin.VALUES
        for tensor in tensors:
            label = self.labels.of(tensor)
            if is_shown_mixed(label) or isinstance(label, Total):
                origin |= Origin.STATISTIC | Origin.MIXTURE if tensor.is_floating_point() else Origin.STATISTIC
        self._escapes.note(origin)

    def _note_size(self, name: str, tensor: torch.Tensor, dim: int | None) -> None:
        rows = self.labels.of(tensor)
        if rows is None or not _is_called_by_script():
            return
        if isinstance(rows, Mixed):  # as in len(y.unique())
            if rows.cause != KEPT:
                self._escapes.note(Origin.VALUES)
        elif memory_key(tensor) in self._separate:
            self._escapes.note(Origin.LENGTH)
        elif isinstance(rows, Rows):
            origins = dict.fromkeys(self.padding.dims_of(tensor), Origin.WIDTH)
            is_selection = len(rows.owners) != self.labels.count and not is_chunk(rows)
            origins[rows.dim] = Origin.VALUES | Origin.STATISTIC if is_selection else Origin.SIZE
            for each, origin in origins.items():
                dims = each, each - tensor.dim()
                if name in ("shape", "size") and dim is None:
                    self._escapes.note(origin, dims)
                elif name in ("numel", "nelement") or (dim or 0) in dims:
                    self._escapes.note(origin)

    def _note_exports(self, name: str, args: Sequence[Any]) -> None:
        if name in CONSTRUCTORS and isinstance(args[-1], (list, tuple)) and self._has_secrets(tensors_in(args[-1])):
            self._note_values(tensors_in(args[-1]))
        elif name in EXPORTS and self._has_secrets([args[0]]):
            self._note_values([args[0]])
            tensor = args[0].detach()
            self._exports.append((tensor, self.labelled_copy(tensor, None), tensor._version, script_line()))

    def _note_edges(self, tensors: list[torch.Tensor]) -> None:
        """Keeps the labels of tensors that come from an autograd function of the script, or may go into one."""
        for tensor in tensors:
            node = tensor.grad_fn
            if isinstance(node, BackwardCFunction) or (node is not None and not torch.is_grad_enabled()):
                self.edges[node, tensor.output_nr] = self.labels.of(tensor)

    def _run_hook(self, hook: Callable[[Any], Any], label: Label, line: str, gradient: Any) -> Any:
        if gradient is None or self._dispatch is None:
            return hook(gradient)

        gradient = self.labelled_copy(gradient, label)
        with self.paused(False):
            result = hook(gradient)
        result = gradient if result is None else result
        if self.labels.of(result) != label or is_chunk(label):
            self.faults.append(Mixed(HOOKED, line, is_shown=is_shown_mixed(self.labels.of(result))))
        return result

    # ATen operations.

    def _run_operation(self, func: Any, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        if self.is_paused or func.namespace == "profiler":
            return func(*args, **kwargs)
        if id(func) not in self._operations:
            self._operations[id(func)] = Operation(func)
        operation = self._operations[id(func)]

        self.is_paused = True  # TorchScript gets here with the function mode still active
        try:
            return self._view(operation, args, kwargs) if operation.is_view else self._compute(operation, args, kwargs)
        finally:
            self.is_paused = False

    def _view(self, operation: Operation, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        source = args[0]
        result = operation.func(*args, **kwargs)

        # Such a view has a label of its own, since the choice of its elements depends on samples.
        is_chosen = self._escapes.recent and Origin.VALUES in (self._escapes.of_operation() or Origin.NOTHING)
        if is_chosen or self.labels.is_pinned(source):
            label = self.labels.of(source)
            for view in tensors_in([result]):
                is_mixed = isinstance(label, Mixed) and not label.signs
                self.labels.pin(view, label if is_mixed or not is_chosen else unfollowed(ESCAPED))
        return result

    def _compute(self, operation: Operation, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        self._attach_last_use()
        tensors = tensors_in([*args, *(value for name, value in kwargs.items() if name not in operation.written)])
        if operation.written == ["self"] and operation.name in OVERWRITES and not is_rows(self.labels.of(args[0])):
            tensors = tensors[1:]
        inputs = {id(tensor): self.labels.of(tensor) for tensor in tensors}
        call = Call(operation, args, kwargs, tensors, inputs, self.labels, self._function)

        has_secrets = any(map(is_secret, inputs.values()))
        weights = call.weights() if has_secrets else []
        written = tensors_in(call[name] for name in operation.written)
        if written:
            result, label, before = self._compute_in_place(call, written, bool(weights))
        else:
            result, before = operation.func(*args, **kwargs), None
            call.results = tensors_in([result])
            if operation.name in UNINITIALISED:  # its rows must be alike, if the script fills it column by column
                result.zero_()
            label = self._label(call) if call.results else None
            self._label_results(call, label)

        if has_secrets and isinstance(result, (int, float, complex)):
            self._note_number(result, tensors)
        if weights and isinstance(label, (Rows, Single)) and self.labels.count > 1:
            self._last_use = Use(call, weights, label, before, [tensor._version for tensor in tensors])
        return result

    def _compute_in_place(self, call: Call, written: list[torch.Tensor], has_weights: bool) -> tuple[Any, Label, Any]:
        """Runs a call that changes tensors. Returns its result, its label, and the earlier value that a Use needs."""
        before = written[0].clone() if has_weights else None

        # The rules look at the values of constants, so they come first. An argument out= has no shape until afterwards.
        is_out = call.operation.written != ["self"]
        result = call.operation.func(*call.args, **call.kwargs) if is_out else None
        call.results = tensors_in([result]) or list(written)
        label = unfollowed(IN_BUFFER) if self._fills_buffer(call, written[0]) else self._label(call)
        for tensor in {id(each): each for each in written + call.results}.values():
            self._label_written(call, tensor, label)

        return result if is_out else call.operation.func(*call.args, **call.kwargs), label, before

    def _fills_buffer(self, call: Call, part: torch.Tensor) -> bool:
        """Returns whether a call writes samples into memory that has its label from other parts, as in out[i] = y."""
        if part.layout != torch.strided or part.numel() * part.element_size() == storage_of(part).nbytes():
            return False

        memory = self.labels.of_memory(part)
        sources = [label for key, label in call.inputs.items() if key != id(part) and is_secret(label)]
        if not sources or any(is_shown_mixed(label) or isinstance(label, Total) for label in sources):
            return False
        if isinstance(memory, Mixed):
            return memory.cause == KEPT and call.operation.name in OVERWRITES
        return isinstance(memory, Single) and memory not in sources

    def _label(self, call: Call) -> Label:
        name = call.operation.name
        label: Label = None
        if any(map(is_secret, call.inputs.values())):
            label = rules.result_of(call)
        elif name in FACTORIES and (rows := self._rows_of_new(call.results[0])):
            label = rows
        elif call.operation.is_random or any(call.inputs.values()):
            label = Noise()
        elif name in (rules.FRESH, "stack", "cat") and (known := self._recognise(call.results[0])):
            return known

        # What arange yields is checked where it meets the samples.
        if not is_shown_mixed(label) and name != "arange":
            checked = self._check_numbers(call, label)
            label = gravest([label, checked]) or checked

        revised = self._chunks.revise(call, label)
        if isinstance(label, Mixed) and isinstance(revised, Total):  # two parts were added up
            revised = self._check_numbers(call, revised)
        return self.padding.revise(call, revised)

    def _check_numbers(self, call: Call, label: Label) -> Label:
        """Returns the label of a result, given the origin of the Python numbers in its call."""
        is_fresh = call.operation.name == rules.FRESH
        has_numbers = is_fresh or bool(call.numbers())
        if not has_numbers and not self._escapes.affects_all:
            return label

        origin = self._escapes.of_operation()
        if origin is None:  # without source, any number may be one that has left torch
            scaled = rules.scaled_by_count(call) if isinstance(label, Total) else None
            if scaled:
                return scaled if scaled.divisions == rules.SUM else label
            return unfollowed(ESCAPED) if has_numbers and self._escapes.recent else label

        # A number from other samples may also serve as a length or to skip needless work, which changes no result.
        is_arithmetic = has_numbers and call.operation.name in ARITHMETIC and call.tensors[0].is_floating_point()
        if Origin.VALUES in origin or (has_numbers and Origin.FIELD in origin):
            is_shown = (is_arithmetic and Origin.STATISTIC in origin) or (is_fresh and Origin.MIXTURE in origin)
            return Mixed(ESCAPED, is_shown=is_shown)
        if isinstance(label, Mixed):  # it may be the sum of the losses, which is rightly divided by the size
            return label
        if has_numbers and Origin.WIDTH in origin and is_secret(label) and call.operation.is_elementwise:
            return Mixed(PADDED, is_shown=is_arithmetic)
        is_shape = is_fresh and self.labels.count in call.results[0].shape  # as in range(len(x))
        if has_numbers and Origin.SIZE in origin and not is_shape and self.labels.count > 1:
            return rules.scaled_by_count(call) or Mixed(COUNTED, is_shown=is_arithmetic)
        return label

    def _rows_of_new(self, tensor: torch.Tensor) -> Label:
        """Returns the label of a tensor that the script creates with a row for each sample, as in torch.ones(len(x))."""
        count = self.labels.count
        if count < 2 or [size for size in tensor.shape if size % count == 0] != [count] or not _is_called_by_script():
            return None
        has_size = self._escapes.of_operation() in (Origin.SIZE, Origin.SIZE | Origin.WIDTH)
        return self.labels.batch.along(tensor.shape.index(count)) if has_size else None

    def _recognise(self, tensor: torch.Tensor) -> Label:
        """Returns the label of a new tensor that equals a field of the batch, or the samples' rows in the script's data."""
        if not (self._arrays and self.labels.count in tensor.shape):
            return None

        rows = collation.rows_of_variables(self._indices, self._set_size) if self._indices else ()
        for known, label, paddings in itertools.chain(self._arrays, ((each, self._stacked(), {}) for each in rows)):
            if collation.is_equal(tensor, known):
                for dim, padding in paddings.items():
                    self.padding.mark(tensor, dim, padding)
                return label
        return None

    def _label_results(self, call: Call, label: Label) -> None:
        if label is None:
            return
        for result in call.results:
            # Some operations also return workspace for their backward pass.
            fits = not isinstance(label, Rows) or result.shape[: label.dim + 1] == call.results[0].shape[: label.dim + 1]
            self.labels.set(result, label if fits else unfollowed(REGROUPED, ""))

    def _label_written(self, call: Call, tensor: torch.Tensor, label: Label) -> None:
        """Labels the memory of a tensor that a call changes. The rest of that memory must fit the new label."""
        labels = self.labels
        old = labels.of_memory(tensor)
        if label is None and old is None:
            return
        if tensor.layout != torch.strided:
            labels.set(tensor, label)
            return

        length = storage_of(tensor).nbytes() // tensor.element_size()
        is_whole = tensor.numel() == length
        loses_weights = tensor.requires_grad and not is_secret(old) and not (is_whole and call.operation.name == "copy")
        if loses_weights and is_rows(label) and labels.count > 1:
            labels.set(tensor, unfollowed(IN_PLACE))
        elif is_whole or isinstance(label, Mixed):
            labels.set(tensor, label)
        elif is_secret(old):
            self._write_among_samples(tensor, label)
        else:
            labels.set(tensor, label or old)
            vector = tensor.as_strided([length], [1], 0)
            memory = labels.of(vector)
            fits = isinstance(memory, Rows) and labels.of(tensor) == label and (old or rules.is_alike(vector, memory))
            if isinstance(label, Rows) and (is_chunk(label) or not fits):
                labels.set(tensor, unfollowed(rules.BY_POSITION))

    def _write_among_samples(self, part: torch.Tensor, label: Label) -> None:
        """Is _label_written for a part of memory that already depends on samples."""
        labels = self.labels
        own = labels.of(part)
        if isinstance(own, Mixed):
            labels.set(part, own.without_signs())
        elif is_chunk(own) and not is_chunk(labels.of_memory(part)):
            labels.set(part, unfollowed(REGROUPED))
        elif is_secret(label) and label != own:
            labels.set(part, Mixed(rules.PAIRED))
        elif isinstance(own, Single) and own != labels.of_memory(part) and not self._escapes.is_in_loop():
            labels.set(part, unfollowed(REGROUPED))

    def _note_number(self, number: Any, sources: list[torch.Tensor]) -> None:
        """Notes that an operation has returned a number. Libraries use truth values for checks and for shortcuts."""
        is_harmless = isinstance(number, bool) or self.labels.count == 1
        if self._function not in KEEP_NUMBERS and (not is_harmless or _is_called_by_script()):
            self._note_values(sources)

    def _attach_last_use(self) -> None:
        """Notes the node of the last Use, before an operation in place can replace it."""
        use = self._last_use
        self._last_use = None
        if use is not None and (holder := use.holder()).grad_fn is not None:
            use.edge = holder.grad_fn, holder.output_nr
            self.uses.append(use)


@functools.cache
def _watch_tokenizers() -> None:
    """Sends the tokenizers of transformers through the running Trace. Tried with transformers 5."""

    def patch(module: Any) -> None:
        plain = module.PreTrainedTokenizerBase.__call__

        @functools.wraps(plain)
        def call(tokenizer: Any, *args: Any, **kwargs: Any) -> Any:
            if trace := _running_trace():
                return trace.tokenize(functools.partial(plain, tokenizer, **kwargs), args)
            return plain(tokenizer, *args, **kwargs)

        module.PreTrainedTokenizerBase.__call__ = call

    when_imported("transformers.tokenization_utils_base", patch)


@functools.cache
def _watch_checkpoints() -> None:
    """Replaces the reentrant form of checkpoint, whose inner backward pass cannot be followed. Tried with 1.13 and 2.16."""

    def patch(module: Any) -> None:
        plain = module.CheckpointFunction.apply

        def apply(function: Any, preserves_rng: bool, *args: Any) -> Any:
            # Unless an input needs a gradient, the reentrant form gives the weights none.
            if _running_trace() and any(isinstance(each, torch.Tensor) and each.requires_grad for each in args):
                return module.checkpoint(function, *args, use_reentrant=False, preserve_rng_state=preserves_rng)
            return plain(function, preserves_rng, *args)

        module.CheckpointFunction.apply = staticmethod(apply)

    when_imported("torch.utils.checkpoint", patch)


def _running_trace() -> Trace | None:
    return next((mode for mode in torch.overrides._get_current_function_mode_stack() if isinstance(mode, Trace)), None)


def _is_called_by_script() -> bool:
    """Returns whether the script itself has called the running function of torch, and not through a library."""
    return is_script_file(_caller().f_code.co_filename)


def _caller() -> Any:
    """Returns the frame that has called the running function of torch."""
    frame: Any = sys._getframe(1)
    while frame.f_back is not None and (is_ours(frame) or frame.f_globals.get("__name__") in GLUE):
        frame = frame.f_back
    return frame
