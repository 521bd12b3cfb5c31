"""What a script calls."""

from __future__ import annotations

import math
import os
from typing import Any, Callable, Iterable, Iterator, SupportsFloat, SupportsIndex, TypeVar

import torch
from torch.utils.data import DataLoader

from . import batchnorm, loaders, sums
from .environment import check_accelerate, find_ringrun
from .errors import refusal
from .local import LocalLoop
from .loop import Loop
from .model import Model
from .optimizers import NO_LBFGS, Watcher
from .samplers import STREAM, Privacy, Sampler, Spec
from .streams import Window
from .together import TogetherLoop

T = TypeVar("T")

join_was_called = False  # sitecustomize.py reads it
_ring: Ring | None = None


def join(*parts: Any, keep: Any = (), staged: bool = False, average_buffers: bool = False) -> Ring:
    """Joins the run. When it returns, the rank, the size and the weights are those of the run.

    Args:
        *parts: The models and their optimizers, or lists of them. A script that updates its weights by hand, or that
            only predicts, needs no optimizer.
        keep: An object for Ring.keep, or a list of them.
        staged: Treats tensors on the CPU like those on a GPU.
        average_buffers: Lets the peers average the buffers that a forward pass changes, even if that mean is not what one
            process would have. Otherwise each peer then computes whole batches.

    Returns:
        This peer among the others.

    Raises:
        Error: If the model cannot be distributed, or the run cannot be joined.
    """
    global join_was_called, _ring
    join_was_called = True

    given = []
    for part in parts:
        given += _as_list(part)
    models = [each for each in given if isinstance(each, torch.nn.Module)]
    optimizers = [each for each in given if isinstance(each, torch.optim.Optimizer)]
    _check_join(given, models, optimizers)

    model = Model(models, optimizers, staged)
    if not model.names:
        raise refusal("the model has no parameters")
    if optimizers and not model.trained:
        raise refusal("no parameter of the model requires a gradient")

    _ring = Ring(_start(model, optimizers, average_buffers))
    others = [each for each in given if not isinstance(each, (torch.nn.Module, torch.optim.Optimizer))]
    for each in others + _as_list(keep):
        _ring.keep(each)
    return _ring


def _as_list(value: Any) -> list[Any]:
    return list(value) if isinstance(value, (list, tuple)) else [value]


def _check_join(given: list[Any], models: list[Any], optimizers: list[Any]) -> None:
    if not models:
        got = ", ".join(type(each).__name__ for each in given) or "nothing"
        raise refusal(f"ringrun.join(model, optimizer) needs a model, and has got {got}")
    if any(isinstance(each, torch.optim.LBFGS) for each in optimizers):
        raise refusal(NO_LBFGS)
    if _ring is not None:
        raise refusal(
            "ringrun.join is called a second time, and a process is in one run: "
            "give all models and optimizers to one call, or start a run for each training"
        )
    if "RINGRUN_JOINED" in os.environ:
        raise refusal(
            "ringrun.join is called in a child of a script that has joined, such as a worker of a DataLoader: "
            'put the training under if __name__ == "__main__":'
        )
    check_accelerate()


def _start(model: Model, optimizers: list[torch.optim.Optimizer], average_buffers: bool) -> Loop:
    program = find_ringrun()
    if program is None:
        loop = Loop(model)
    elif os.environ.get("RINGRUN_LOCAL", "").strip() not in ("", "1"):
        loop = LocalLoop(model, optimizers, program)
    else:
        loop = TogetherLoop(model, optimizers, program, average_buffers)

    loop.patch_backward()
    Watcher(loop)
    loaders.patch_iter(protect_workers=program is not None)
    batchnorm.patch_forward(loop.sharers)
    return loop


class Ring:
    """This peer among the others. join returns it."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop

    @property
    def rank(self) -> int:
        """This peer's place among the peers. It changes when others leave. A newcomer does not begin with rank 0."""
        return self._loop.rank

    @property
    def size(self) -> int:
        """The number of peers. It changes during a run."""
        return self._loop.size

    @property
    def steps(self) -> int:
        """The number of batches of the run before the current one."""
        return self._loop.shown_steps()

    @property
    def loss(self) -> float:
        """The first loss of the last batch, over the samples of all peers; with epsilon=, of this one."""
        return self._loop.loss

    def sampler(
        self,
        count: int,
        batch: int,
        *,
        seed: int = 0,
        steps: int = 0,
        shard: int = 0,
        shuffle: bool = True,
        drop_last: bool = False,
        set: str | None = None,
        epsilon: float | None = None,
        clip: float | None = None,
        delta: float | None = None,
        epochs: int | None = None,
    ) -> Sampler:
        """Returns this peer's part of each batch, as lists of indices. It also serves as the batch_sampler of a DataLoader.

        Args:
            count: The number of samples. Each comes once in an epoch.
            batch: The global batch size: that of all peers together.
            seed: Chooses the order of the samples.
            steps: Makes a loop over the sampler last for so many batches instead of an epoch.
            shard: The most samples that a peer computes at once. It then goes through the body of the loop several times
                for one batch, and only the last time updates anything.
            shuffle: Whether each epoch has another order. Otherwise the samples come in the order of their indices.
            drop_last: Whether a last batch of fewer samples is left out.
            set: Names this peer's data, if the peers hold different data. count is then the size of that set, and each batch
                takes the same fraction of every set. Peers with the same name must hold the same samples.
            epsilon: Makes the training differentially private for each sample. It is the budget of all runs on this set.
                Batches are then drawn in secret and vary in size, and backward leaves a noisy gradient.
            clip: With epsilon, the norm to which the gradient of each sample is scaled down.
            delta: With epsilon, its delta. The default is 1e-5.
            epochs: With epsilon, the number of loops over the sampler, unless Ring.epochs gives it.

        Raises:
            Error: If a number is out of range.
        """
        options = {"count": count, "batch": batch, "seed": seed, "steps": steps, "shard": shard}
        privacy = {"epsilon": epsilon, "clip": clip, "delta": delta, "epochs": epochs}
        sampler = self._sampler({**options, **privacy, "shuffle": shuffle, "drop_last": drop_last, "set": set})
        self._loop.inspect_data(sampler)
        return sampler

    def _sampler(self, options: dict[str, Any], custom: Any = None) -> Sampler:
        options["set"] = _name_of_set(options.get("set"))
        for name in ("count", "batch", "seed", "steps", "shard"):
            least = 1 if name == "batch" or (name == "count" and not options["set"]) else 0
            options[name] = _whole_number(
                options.get(name, 0), least, f"ring.sampler: {name}", "ring.sampler(len(data), batch=256)"
            )
        options["shard"] = min(options["shard"], options["batch"])
        options["privacy"] = _take_privacy(options, custom)

        if isinstance(custom, Window):
            options["count"] = STREAM
        elif custom is not None:
            options["custom"] = True
        return self._loop.new_sampler(Spec(**options), custom)

    def loader(self, loader: DataLoader, **options: Any) -> DataLoader:
        """Returns a DataLoader that yields this peer's part of each batch of the given one.

        Args:
            loader: Its batch_size is the global batch size. It may have any sampler or batch sampler.
            **options: Further arguments of Ring.sampler.

        Raises:
            Error: If it has an IterableDataset, and set= does not name that.
        """
        arguments, custom = loaders.describe(loader, options)
        sampler = self._sampler({**arguments, **options}, custom)
        result = loaders.like(loader, sampler, custom)
        self._loop.inspect_data(sampler, result)
        return result

    def epochs(self, epochs: int | Iterable[Any]) -> Iterator[Any]:
        """Is range(epochs), or the given range, but a peer that joins or resumes leaves out the finished epochs.

        Raises:
            Error: If the script has no sampler yet.
        """
        if self._loop.first_sampler is None:
            raise refusal("ring.epochs needs a sampler: call ring.sampler before it")
        return self._loop.epochs(range(epochs) if isinstance(epochs, SupportsIndex) else epochs)

    def keep(self, what: T) -> T:
        """Gives an object to newcomers and checkpoints, whole. What training changes in variables is found without this.

        Args:
            what: A dict, an object with state_dict and load_state_dict, or one with attributes. It must be equal on all
                peers.

        Returns:
            The same object.

        Raises:
            Error: After the first batch, or if the object cannot be changed in place.
        """
        if self._loop.has_fetched:
            raise refusal("ring.keep after the first batch: call it before the loop")
        if not isinstance(what, dict) and not hasattr(what, "__dict__"):
            raise refusal(f"ring.keep: a {type(what).__name__} cannot be changed in place: put it into a dict")
        self._loop.kept.append(what)
        return what

    def weigh(self, amount: float | torch.Tensor) -> None:
        """States that the loss of the next backward pass is a mean over so many things, such as this peer's tokens.

        It is for a loss that ringrun cannot look into, and for one that is to be averaged over the peers although that is
        not the loss of the whole batch.

        Raises:
            Error: If the amount is negative or not finite.
        """
        stated = float(amount)
        if not 0 <= stated < math.inf:
            raise refusal(f"ring.weigh: the amount is {stated}, want a count such as that of this peer's tokens")
        self._loop.step.stated = stated

    def gather(self, part: T, dim: int = 0) -> T:
        """Returns a tensor for the whole current batch, from each peer's tensor for its samples. All peers call it.

        Args:
            part: A tensor, or a tuple or list of tensors, such as predictions or the hidden state of an LSTM.
            dim: The dimension that has the samples.

        Returns:
            The same structure, detached from autograd.

        Raises:
            Error: If that dimension is not as long as this peer's part.
        """
        tensors = _as_list(part)
        if not all(isinstance(tensor, torch.Tensor) and tensor.dim() for tensor in tensors):
            raise refusal("ring.gather wants tensors with a value for each sample: ring.gather(out.argmax(1) == y)")
        whole: Any = self._loop.gather([tensor.detach() for tensor in tensors], dim)
        result: Any = tuple(whole) if isinstance(part, tuple) else whole if isinstance(part, list) else whole[0]
        return result

    def sum(self, function: Callable[[list[int]], Any], count: int, batch: int = 256, *, set: str | None = None) -> Any:
        """Divides an evaluation among the peers, and returns the same total on each. All peers call it.

        Each sample counts once, also if a peer dies; the function is then called again for that peer's batches.

        Args:
            function: Gets consecutive indices, and runs under torch.no_grad. It returns sums over these samples: numbers,
                tensors or arrays, a tuple, list or dict of them, or None.
            count: The number of samples.
            batch: The most indices in one call.
            set: Names this peer's samples, if the peers hold different ones. The total is over all sets that have a peer.
                In a run with named sets a call without it sends nothing: each peer gets the total of its own samples.

        Returns:
            The total, in the structure that the function returns. Tensors are float64 or int64, on the CPU.

        Raises:
            Error: If the results of two batches have different shapes.
        """
        example = "ring.sum(score, len(test), batch=500)"
        if not callable(function):
            raise refusal(
                f"ring.sum wants a function of indices: {example}. For results of a training batch use ring.gather"
            )
        count = _whole_number(count, 1 if set is None else 0, "ring.sum: count", example)
        batch = _whole_number(batch, 1, "ring.sum: batch", example)

        with torch.no_grad():
            return self._loop.sum(sums.Task(function, count, batch, _name_of_set(set))).value()

    def save(self, write: Callable[[], object]) -> None:
        """Calls write on one peer. All peers call save.

        Outside of the loop over the batches they wait until write has returned, and the next peer writes if that one dies.
        Within that loop rank 0 writes, and nobody waits. With named sets one peer of each guest writes too.

        Raises:
            Error: If write is not a function.
        """
        if not callable(write):
            raise refusal('ring.save wants a function: ring.save(lambda: torch.save(model.state_dict(), "m.pt"))')
        self._loop.save(write)


def _take_privacy(options: dict[str, Any], custom: Any) -> Privacy | None:
    """Removes the arguments for private training from those of Ring.sampler, and checks them."""
    epsilon, delta, clip, epochs = (options.pop(name, None) for name in Privacy._fields)
    if (epsilon, delta, clip, epochs) == (None,) * 4:
        return None

    example = 'ring.loader(loader, set="north", epsilon=3, clip=1)'
    delta = 1e-5 if delta is None else delta
    for name, value, limit in ("epsilon", epsilon, math.inf), ("clip", clip, math.inf), ("delta", delta, 1):
        if not isinstance(value, SupportsFloat) or not 0 < float(value) < limit:
            raise refusal(f"{name} is {value!r:.40}, want a number above 0 and below {limit}, as in {example}")
    if not options["set"]:
        raise refusal(f"epsilon= needs a name under which the budget of the data is kept, as in {example}")
    if custom is not None or options["shard"]:
        raise refusal("with epsilon= ringrun draws the batches: take a data set with indices, no sampler, and no shard=")

    options["drop_last"] = False  # all batches have the same expected size
    return Privacy(float(epsilon), float(delta), float(clip), _whole_number(epochs or 0, 0, "epochs", "epochs=10"))


def _name_of_set(name: Any) -> str:
    if name is not None and not (isinstance(name, str) and name):
        raise refusal(f'set is {name!r:.40}, want a name for this peer\'s data, as in set="north"')
    return name or ""


def _whole_number(value: Any, least: int, name: str, example: str) -> int:
    if not hasattr(value, "__index__") or value < least:
        raise refusal(f"{name} is {value!r:.40}, want a whole number from {least} on, as in {example}")
    return int(value)
