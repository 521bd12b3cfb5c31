"""All that a restored model needs besides the values of its weights and of the declared state. It travels in the annex."""

from __future__ import annotations

from typing import Any, Callable, TypedDict

from torch import nn

from .. import layouts, serial
from ..errors import refusal
from ..layouts import Layout, Named
from ..model import Model
from . import outlines
from .extras import Extras, SavedExtras
from .inventory import Inventory, listed
from .storable import Encoder
from .unlisted import SavedModule, Unlisted


class Saved(TypedDict):
    """The stored form of a Supplement.

    Attributes:
        orders: The strides with which the state holds the bytes of each weight that is not contiguous.
    """

    changes: dict[str, str]
    orders: dict[str, list[int]]
    unlisted: dict[str, SavedModule]
    extras: SavedExtras
    layouts: dict[str, Layout]


class Supplement:
    """The structure, the further state and the layouts. contents returns the state_dicts of the declared objects."""

    def __init__(self, model: Model, objects: dict[str, Any], contents: Callable[[], dict[str, Any]]) -> None:
        self._model = model
        self._contents = contents
        self._modules = dict(model.named_modules())
        seen = set(self._modules.values())
        for name, each in objects.items():
            if isinstance(each, nn.Module):
                self._modules.update(each.named_modules(seen, prefix=f"({name})"))

        self.inventory = Inventory(model)
        self._unlisted = Unlisted(self._modules)
        self._extras = Extras(model)
        self._has_further_state = self._unlisted.exist() or bool(self._extras.states())
        self._before_forward: dict[str, outlines.Outline] = {}
        self._changed_by_forward: set[str] = set()

    def before_forward(self, is_watched: bool) -> None:
        """Is called when an attempt begins. If it is watched, the extra state is compared after the forward pass."""
        self._unlisted.before_forward()
        self._before_forward = _outlines(self._extras.states()) if is_watched else {}

    def after_forward(self) -> None:
        """Is called before the last backward pass of an attempt."""
        self._unlisted.after_forward()
        if not self._before_forward:
            return

        # A single change may be one by which a module completes itself in its first call.
        names = _differing(self._before_forward, _outlines(self._extras.states()))
        if repeated := [name for name in names if name in self._changed_by_forward]:
            raise refusal(
                f"the forward pass changes {listed(repeated)}, but it sees only this peer's rows, and may be repeated: "
                "change that state after the optimizer's step, or leave it out of get_extra_state"
            )
        self._changed_by_forward.update(names)

    def check_restored(self) -> None:
        """Refuses a model that a loaded state could not make equal to the run's."""
        self.inventory.check_restored()
        self._unlisted.check_restored()

    def extra_states(self) -> dict[str, Any]:
        """Returns the results of get_extra_state, by name."""
        return self._extras.states()

    def unlisted_buffers(self) -> dict[str, bool]:
        """Returns for each buffer that the state does not list whether anything but a forward pass has changed it."""
        return self._unlisted.are_updated()

    def compare(self, exchange: Callable[[str, Any], list[Any] | None], dismiss: Callable[..., object]) -> None:
        """Refuses further state that differs between the peers. All call it in an update, with methods of their Session."""
        if not self._has_further_state:
            return

        own = _outlines({**self._unlisted.changed(), **self._extras.states()})
        everybody = exchange("further state", (own, self._unlisted.untried())) or []
        untried: set[str] = set()
        for theirs, labels in everybody:
            untried.update(labels)
            self._unlisted.try_out(_differing(own, theirs))

        certain = [{name: each for name, each in theirs.items() if name not in untried} for theirs, _ in everybody]
        dismiss(certain, _describe_difference)

    def dump(self, with_caches: bool) -> Saved:
        """Returns the supplement. with_caches is for a loop that restores the modules' attributes, which describe caches."""
        return Saved(
            changes=self.inventory.changes(),
            orders=self._orders(),
            unlisted=self._unlisted.dump(with_caches),
            extras=self._extras.dump(),
            layouts=layouts.describe({**self._tensors_of_modules(), **self._tensors_of_state()}),
        )

    def before_load(self, saved: Saved) -> None:
        """Is called before the declared state is loaded."""
        own = self._orders()
        for name in {**own, **saved["orders"]}:
            if own.get(name) != saved["orders"].get(name):
                raise refusal(
                    f"{name} has other strides here than in the run, so its elements would be mixed up: "
                    "use the same memory format, such as channels_last, or -checkpoint-anew"
                )

        of_state = self._tensors_of_state()
        layouts.untie({**self._tensors_of_modules(), **of_state}, saved["layouts"], of_state)

    def load(self, saved: Saved, with_caches: bool, has_trained: bool) -> None:
        """Is the reverse of dump. The rest of the state must have been loaded."""
        self.inventory.expect(saved["changes"])
        self._unlisted.load(saved["unlisted"], with_caches)
        self._extras.load(saved["extras"], has_trained)
        layouts.restore({**self._tensors_of_modules(), **self._tensors_of_state()}, saved["layouts"])

    def _orders(self) -> dict[str, list[int]]:
        orders = {}
        for entry, shared in self._model.placed():
            if not shared.is_contiguous():
                orders[entry.name] = [stride for length, stride in zip(shared.shape, shared.stride()) if length > 1]
        return orders

    def _tensors_of_modules(self) -> Named:
        found = {name: p for p, name in self._model.names.items()}
        for path, module in self._modules.items():
            for key, tensor in [*module._parameters.items(), *module._buffers.items()]:
                if tensor not in self._model.names:
                    found.setdefault(f"{path}.{key}".lstrip("."), tensor)
        return {name: each for name, each in found.items() if serial.is_tensor(each) and not each.is_inference()}

    def _tensors_of_state(self) -> Named:
        encoder = Encoder(self._model.weights())
        for name, content in {**self._contents(), **self._extras.states()}.items():
            encoder.encode(content, f"({name})")
        return {name: each for name, each in encoder.originals.items() if not each.is_inference()}


def _outlines(contents: dict[str, Any]) -> dict[str, outlines.Outline]:
    return {name: outlines.rough_outline_of(content) for name, content in contents.items()}


def _differing(first: dict[str, outlines.Outline], second: dict[str, outlines.Outline]) -> list[str]:
    """Returns the names that both have, with different contents."""
    return [name for name in first if name in second and outlines.difference(first[name], second[name]) is not None]


def _describe_difference(first: dict[str, outlines.Outline], second: dict[str, outlines.Outline]) -> str:
    names = listed(_differing(first, second))
    return names and (
        f"{names} differs between the peers: compute it after the optimizer's step, from values that are equal on all "
        "peers; with a Replica, pass sums= to replica.backward and use replica.sums. If training does not depend on it, "
        "keep it in a plain attribute"
    )
