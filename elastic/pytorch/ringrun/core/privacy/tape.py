"""Records the functions of torch that a script calls for one row, so that they can be called again for other rows."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Sequence
from typing import Any, Callable

import torch
from torch import Tensor

from ..modes import Mode, is_compiling
from ..trees import leaves_of, map_leaves

# These tell a script only what all rows with the same form have in common.
FORM = frozenset(
    "shape size dim ndim ndimension numel nelement __len__ stride is_contiguous dtype device layout type element_size "
    "is_floating_point is_complex is_cpu is_cuda is_xpu is_mps is_meta is_sparse is_nested is_quantized "
    "requires_grad".split()
)


@dataclasses.dataclass(frozen=True)
class Slot:
    """Stands for a tensor of the row, or for the result of a Call."""

    number: int


@dataclasses.dataclass
class Call:
    """A call of a function of torch.

    Attributes:
        arguments: The positional ones and the named ones, with Slots. Any other tensor is a weight or a constant.
        results, forms: The Slot of each tensor in its result, and its shape and type.
        autocast: The type of the device and the type of the numbers, if that is on.
    """

    function: Callable[..., Any]
    arguments: tuple[Sequence[Any], dict[str, Any]]
    results: list[Slot]
    forms: list[tuple[torch.Size, torch.dtype]]
    has_grad: bool
    autocast: tuple[str, torch.dtype] | None

    def context(self) -> contextlib.ExitStack:
        """Returns the modes in which the script has made the call."""
        stack = contextlib.ExitStack()
        if not self.has_grad:
            stack.enter_context(torch.no_grad())
        if self.autocast is not None:
            stack.enter_context(torch.autocast(*self.autocast))
        return stack


@dataclasses.dataclass
class Tape:
    """One pass. The first Slots are the tensors of its row.

    Attributes:
        outputs: The loss, and then the values in sums=, with Slots.
        is_closed: Whether the row has reached them only through these calls, as far as torch shows that.
    """

    calls: list[Call] = dataclasses.field(default_factory=list)
    outputs: list[Any] = dataclasses.field(default_factory=list)
    is_closed: bool = True

    def form(self) -> list[Any]:
        """Returns what stays the same from step to step, while numbers such as a temperature may change."""
        return [(call.function, call.results, call.has_grad, call.autocast) for call in self.calls]

    def run(self, row: list[Tensor], call: Callable[[Call, Any, Any], Any] | None = None) -> list[Any]:
        """Returns the outputs for the tensors of another row. call may stand in for each function."""
        values: dict[Slot, Tensor] = {Slot(i): each for i, each in enumerate(row)}

        def look_up(value: Any) -> Any:
            if type(value) is slice:
                return slice(*map(look_up, (value.start, value.stop, value.step)))
            return values[value] if type(value) is Slot else value

        for each in self.calls:
            args, kwargs = map_leaves(look_up, each.arguments)
            with each.context():
                result = each.function(*args, **kwargs) if call is None else call(each, args, kwargs)
            values.update(zip(each.results, _tensors_in(result)))
        return list(map(look_up, self.outputs))


class Recorder(Mode):
    """Makes the Tape of a row, from start to finish."""

    def __init__(self, batch: Any, device: torch.device) -> None:
        super().__init__()
        row = _tensors_in(batch)
        self._tape = Tape()
        self._device = device.type
        self._tensors = list(row)  # by Slot. Holding a tensor keeps its id in use
        self._slots = {id(each): Slot(i) for i, each in enumerate(row)}
        self._tape.is_closed = len(self._slots) == len(row)

    def finish(self, outputs: list[Any]) -> Tape:
        """Ends the recording."""
        self.stop()
        self._tape.outputs = list(map(self._abstract, outputs))
        self._tensors = []
        return self._tape

    def __torch_function__(self, func: Any, classes: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if is_compiling() or not self.is_started:
            return func(*args, **kwargs)

        name = _name_of(func)
        if name in FORM and (name != "type" or len(args) + len(kwargs) == 1):
            return func(*args, **kwargs)

        arguments = map_leaves(self._abstract, (args, kwargs))
        outside = [each for each in _tensors_in(arguments) if not each.is_inference()]
        versions = [each._version for each in outside]
        result = func(*args, **kwargs)

        # A second call would change a tensor of the script again.
        if versions != [each._version for each in outside]:
            self._tape.is_closed = False
        self._add(func, name, arguments, result)
        return result

    def _add(self, func: Any, name: str, arguments: Any, result: Any) -> None:
        tensors = _tensors_in(result)
        if any(each.is_nested for each in tensors):
            self._tape.is_closed = False
            return
        if not tensors and name != "__setitem__":  # as for item(), numpy() or a hook
            uses_row = any(type(each) is Slot for each in leaves_of(arguments))
            self._tape.is_closed = self._tape.is_closed and not uses_row
            return

        slots = [Slot(len(self._tensors) + i) for i in range(len(tensors))]
        self._tensors += tensors
        weights = set(map(id, _tensors_in(arguments)))  # a conversion may return its argument, which stays what it is
        self._slots.update((id(each), slot) for each, slot in zip(tensors, slots) if id(each) not in weights)

        autocast = None
        if hasattr(torch, "get_autocast_dtype") and torch.is_autocast_enabled(self._device):  # since 2.4
            autocast = self._device, torch.get_autocast_dtype(self._device)
        forms = [(each.shape, each.dtype) for each in tensors]
        self._tape.calls.append(Call(func, arguments, slots, forms, torch.is_grad_enabled(), autocast))

    def _abstract(self, value: Any) -> Any:
        if type(value) is slice:
            return slice(*map(self._abstract, (value.start, value.stop, value.step)))
        if not isinstance(value, Tensor):
            return value

        # Such a tensor comes from code that has not been recorded, such as compiled code.
        if id(value) not in self._slots and value.grad_fn is not None:
            self._tape.is_closed = False
        return self._slots.get(id(value), value)


def _name_of(function: Any) -> str:
    name = getattr(function, "__name__", "")
    return getattr(function.__self__, "__name__", "") if name == "__get__" else name


def _tensors_in(value: Any) -> list[Tensor]:
    return [each for each in leaves_of(value) if isinstance(each, Tensor)]
