"""What a driver tells a Run about its framework."""

from __future__ import annotations

import dataclasses
from typing import Any, Protocol

import torch

from ...core.state import attributes
from ...core.state.attributes import Root, Roots
from ...core.state.variables import is_script_code, is_unwatched, script_variables_of
from .metrics import metrics_of
from .reach import is_watched
from .settings import Settings


class Driver(Protocol):
    """What a Run needs of a framework."""

    def state_dict(self) -> dict[str, Any]:
        """Returns the framework's counters, logs and callbacks."""

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        """Is the reverse of state_dict."""

    def set_reporter(self, reports: bool) -> None:
        """Turns the framework's progress bar and loggers on or off."""

    def kept_files(self) -> list[str]:
        """Returns the files and folders that the script may read later, such as its best checkpoint."""


@dataclasses.dataclass
class Setup:
    """What a framework trains.

    Attributes:
        name: That of the framework, for checkpoints.
        accumulation: The name of its setting for gradient accumulation.
        declared: Its schedulers and its scaler.
        owner: The object that has the script's step, and root the script's attributes of it.
        stopping: The flags by which a step asks the framework to stop.
        helpers: The script's callbacks and the like, by name.
        loggers: See Recorder.
        settings: The arguments and hyperparameters, which the peers compare.
        first_step: The updates that it has loaded from a checkpoint of its own.
        early_stoppers: The callbacks whose patience is in the state of the Driver, by name.
        objection: Why batches must stay whole, if that is known without a probe.
        functions: The script's functions that the framework calls within a step, by name.
    """

    name: str
    accumulation: str
    model: torch.nn.Module
    optimizer: torch.optim.Optimizer
    declared: dict[str, Any]
    owner: Any
    root: Root
    stopping: Root
    helpers: dict[str, Any]
    loggers: list[tuple[Any, str]]
    settings: Settings
    first_step: int
    early_stoppers: dict[str, Any] = dataclasses.field(default_factory=dict)
    objection: str = ""
    functions: dict[str, Any] = dataclasses.field(default_factory=dict)


def roots_of(setup: Setup) -> tuple[Roots, Roots]:
    """Returns the attributes that a step may change, and those that a new peer gets."""
    internal = vars(torch.nn.Module())
    metrics = set(map(id, metrics_of(setup.model).values()))
    of_steps = {type(setup.owner).__name__: setup.root}
    others = {name: Root(vars(helper)) for name, helper in setup.helpers.items()}

    for name, module in setup.model.named_modules(prefix="model"):
        if module is setup.owner or id(module) in metrics:
            continue
        if attributes.is_script_class(type(module)):
            of_steps[name] = Root.without(module, internal)
        else:  # its settings, such as the rate of a dropout
            numbers = {key for key, value in vars(module).items() if type(value) in (int, float, bool)} - internal.keys()
            others[name] = Root(vars(module), numbers.__contains__)

    owners = [setup.owner, *setup.model.modules()]
    everything = {"the model": Root({"itself": setup.model}), **of_steps, **others}  # the model has metrics
    everything.update(attributes.globals_of([*owners, *setup.helpers.values()]))
    everything.update(_closures([*owners, *setup.helpers.values()], setup))
    return {**of_steps, **attributes.globals_of(owners), **_further_roots(setup, of_steps)}, everything


def known_objects(setup: Setup) -> list[Any]:
    """Returns the objects that every process has, and whose state_dict travels without Carried."""
    helpers = [*setup.declared.values(), *setup.helpers.values()]
    return [*setup.model.modules(), *setup.model.parameters(), setup.optimizer, setup.owner, *helpers]


def _closures(owners: list[Any], setup: Setup) -> Roots:
    """Returns the closures, class attributes and global variables that the script's hooks reach through its functions."""
    users = {f"the variables of {name}": type(each) for name, each in attributes.by_class(_one_of_each(owners)).items()}
    users.update((f"the variables of {name}", each) for name, each in setup.functions.items())
    for name, module in setup.model.named_modules(prefix="model"):
        for i, hook in enumerate([*module._forward_pre_hooks.values(), *module._forward_hooks.values()]):
            users[f"the variables of hook {i} of {name}"] = hook
    return {name: Root(script_variables_of(each)) for name, each in users.items() if is_script_code(each)}


def _one_of_each(owners: list[Any]) -> list[Any]:
    return list({type(each): each for each in owners}.values())


def _further_roots(setup: Setup, known: Roots) -> Roots:
    """Returns the other places in which a step may find a metric."""
    internal = vars(torch.nn.Module())
    metrics = set(map(id, metrics_of(setup.model).values()))
    others = {**setup.functions, **setup.helpers, type(setup.owner).__name__: type(setup.owner)}
    roots = {name: _objects_in(helper) for name, helper in setup.helpers.items() if not is_watched(helper)}

    for name, module in setup.model.named_modules(prefix="model"):
        others[f"the hooks of {name}"] = [*module._forward_pre_hooks.values(), *module._forward_hooks.values()] or None
        if id(module) in metrics:
            continue

        is_listed = is_unwatched(type(module).__module__)
        if name not in known and module is not setup.owner:
            roots[name] = _objects_in(module) if is_listed else Root.without(module, internal)
        if not is_listed:
            others[type(module).__name__] = type(module)
            roots[f"the unsaved buffer {name}"] = Root(module._buffers, module._non_persistent_buffers_set.__contains__)

    roots["the script"] = Root({name: each for name, each in others.items() if each is not None})
    return {name: dataclasses.replace(root, is_input=False) for name, root in roots.items() if root.entries}


def _objects_in(owner: Any) -> Root:
    """Returns a Root with the objects that a script has attached to an object of a framework."""
    return Root({name: each for name, each in vars(owner).items() if is_watched(each) and not isinstance(each, dict)})
