"""What a script calls."""

from __future__ import annotations

import math
import os
from collections.abc import Iterable, Iterator
from typing import Any, Callable, SupportsFloat, SupportsIndex, TypeVar

import torch
from torch.utils.data import DataLoader

from ..core import compatibility, devices, rounds, sums, world
from ..core.environment import check_accelerate, find_ringrun
from ..core.errors import refusal, whole_number
from ..core.model import Model
from ..core.optimizers import NO_LBFGS
from . import constants, drawn, loaders
from .advice import advice
from .local import LocalLoop
from .loop import Loop
from .patches import patch_sync_batch_norm
from .samplers import STREAM, Privacy, Sampler, Spec
from .streams import Window
from .together import TogetherLoop
from .watcher import Watcher

T = TypeVar("T")

join_was_called = False  # sitecustomize.py reads it
_ring: Ring | None = None


def join(
    *parts: Any, keep: Any = (), staged: bool = False, average_buffers: bool = False, per_site: Any = (), common: Any = ()
) -> Ring:
    """Joins this process to the training run as a peer. Call it once, before the training loop.

    When join returns, the model has the run's weights. If no launcher has started the script, it trains alone.
    docs/pytorch/join.md is the manual, and lists the cases in which the model differs without a note.

    Args:
        *parts: The models and their optimizers, or lists of them. A script that updates its weights by hand, or that only
            predicts, needs no optimizer.
        keep: An object to pass to Ring.keep, or a list of such objects.
        staged: Copies CPU tensors through the staging buffer that is otherwise used for GPU tensors.
        average_buffers: Averages over the peers any buffers that a forward pass changes, even if a single process would
            compute different values. By default, every peer computes whole batches in that case, which is exact but gives
            no speed-up.
        per_site: With named data sets, the buffers and frozen parameters that stay at their site while they are constant.
            Each is a tensor, its name in the state_dict, or the name of a submodule.
        common: Likewise, those of which all sites get the first peer's values.

    Returns:
        The Ring, whose loader method divides the batches among the peers.

    Raises:
        Error: If the model cannot be distributed, or the run cannot be joined.

    What join does to a script:
        It parses the script's source, searches its variables, and sets them as a debugger would. It replaces these
        functions of torch: backward, the optimizers' constructor and step, zero_grad, DataLoader.__iter__,
        SyncBatchNorm.forward, Tensor.register_hook, GradScaler.scale, the scaling within clip_grad_norm_, and torch.save.
        While a new worker catches up, open, print and other functions that write are replaced too.

        Hand-written updates, a second stage with a new optimizer, tqdm, python3 -m and the script's own code to resume need
        no change. Some of these need more memory; see docs/reference/memory.md. For a Trainer of transformers, pass it the
        joined optimizer and return the wrapped loader from get_train_dataloader, or use ringrun -elastic instead. A script
        that reads WORLD_SIZE or opens a process group gets a note, and a replacement cannot enter that group.

    What is restored in a replacement or a resumed run:
        - It gets the weights, buffers, optimizers, schedulers, GradScaler and generators, and what was passed to Ring.keep.
        - It gets the numbers and tensors that training has changed, in the variables of the running functions and in the
          objects that these refer to, also those of libraries. Its clock stays its own, and so does a count of all its
          samples that is only printed.
        - It reproduces a choice, such as a function or an enum in a variable, and an iterator that advances in each step,
          by passing through every batch. It is refused if the choice comes out differently, or if skipped epochs leave the
          iterator behind.
        - It keeps its own version of other changed values, with a note if that differs. Examples are a text that could be
          a path, a growing list of objects, another iterator, total in `total += learn(next(batches))`, and a library's
          object that holds a file or a thread.
        - It lacks changes within a container of more than 1,024 objects. The line after the first step names the container.
        - Without a note, it lacks the global variables of libraries, native objects, and the containers of a Dataset. The
          search can also miss a change to a few elements of an array with more than 65,536.

        The search runs no code of the objects that it finds, so a lazy table stays unread. With more epochs than its
        checkpoint had, a scheduler such as OneCycleLR follows the longer schedule, with a note.

    How a new worker catches up:
        The script starts at its first line, with the latest weights, while the other peers keep training. It passes through
        each finished epoch, usually with one small batch, and repeats the evaluation unless it loops over Ring.epochs. It
        needs a small batch for every finished step if its loop is within an installed framework, or has iterators or
        choices as above. On its way:

        - print, logging below ERROR, and Ring.save do nothing. Neither do TensorBoard, wandb.log and MLflow's log_metric,
          of which only TensorBoard is tested.
        - Python, torch, safetensors, tokenizers, OpenCV and the writers of Parquet files write scratch copies of files.
          Renaming, removing and listings apply to these. New folders are created. If the script later reads such a file on
          a host that lacks it, it gets the scratch copy, with a note.
        - In an SQLite database, insertions, updates and deletions are dropped, and an empty table gets a scratch copy. A
          pending transaction is committed first. A deletion from a virtual table fails.
        - Commands run and connections are opened, with a note. For a command, files that exist only as scratch copies are
          created until the next batch.
        - Native code other than torch, torchvision, safetensors and OpenCV reads the real file in place of a scratch copy,
          and fails if there is none. Use Ring.epochs, or a folder from tempfile.
        - Writes through other native code, such as h5py or an open memory map, happen without a note. Put them into
          Ring.save.

        Code before the training loop runs as in any start, except that torch.save of the model does not replace a file
        there, after join. The code after the checkpoint's last step runs again, so that epoch's record can appear twice.

    When a step is repeated:
        The loop body runs again for a batch after a death, and when ringrun checks a loss or a generator. The script's
        variables are reset first. In-place changes before backward are undone for numbers, a momentum encoder, and up to 16
        numpy arrays or tensors with at most 65,536 elements each. They may be applied twice to further or larger ones, and
        to a tensor that first changes in the current epoch. The same holds for a number that first changes in the current
        epoch, if more than 64 of the script's dicts and objects hold numbers.

        A loop cannot repeat a batch that comes through islice, zip with a range, or a queue, nor the last batch if the loop
        prefetches.

    Differences from one process that get a note:
        - Batch norm normalises over each peer's part, and its running statistics are averaged. Use SyncBatchNorm, which
          works on the CPU too. With -secure or shard=, use GroupNorm or LayerNorm.
        - Mixup pairs samples within a part. Take the partners from Ring.gather.
        - Hooks on parameters see one part if p.grad is set from torch.autograd.grad. Call backward.
        - A loss inside torch.compile or a custom autograd function counts as a mean over the samples. Use Ring.weigh.
        - In a loop that prefetches or calls next, a continue that depends on the samples makes all peers skip the batch if
          one does, or stop if they end up at different batches. Base it on Ring.gather.
        - Different samples can get the same random numbers after a seed in the loop body. So they can from a seeded
          generator with -local, -secure or shard=, or in a loop that cannot repeat a batch. Use torch's global generator.
        - A sampler that reacts to the training within an epoch reacts only in the next. Use shorter epochs.
        - The script's own iterator skips an item in a repeated step. Compute the item from a counter.
        - If the learning rate follows a peer's own accuracy or clock, all peers use the oldest peer's rate. Use Ring.sum.
        - After a death in a loop that cannot repeat a batch, the lost samples go into a later batch. Loop over
          enumerate(loader).

        With -on-divergence stop, the last two cases end the run.

    Random numbers:
        Within a step, torch's global generator has another seed on each peer. Other seeded generators, of random, numpy or
        torch, yield the same numbers on all peers, as a draw for the whole batch needs. If a step draws enough to serve
        each sample, ringrun repeats it with other sizes of the parts. A generator whose use depends on the size then gets a
        seed for each peer too, for all its draws within steps.

    Gradients and hooks:
        - Keeping p.grad without a copy costs one more copy in each step. Some views of parameters need more memory too.
        - Hooks on a parameter run at the end of backward, and get zeros in a pass that does not count. They may call an
          optimizer, but save no memory. With -local they get the peer's own gradient.
        - Hooks on activations or modules get this peer's rows, at the scale that these have in the whole batch.
        - No gradients are sent for a frozen layer, and the peers of a host share one copy of it. If you unfreeze a layer
          later, freeze it after join, so that its gradients can travel during the backward pass.
        - An embedding sends only the used rows, except in a second backward pass for one batch.
    """
    global join_was_called, _ring
    join_was_called = True
    compatibility.check_join()
    drawn.watch.stop()

    given = []
    for part in parts:
        given += _as_list(part)
    models = [each for each in given if isinstance(each, torch.nn.Module)]
    optimizers = [each for each in given if isinstance(each, torch.optim.Optimizer)]
    _check_join(given, models, optimizers)
    compatibility.note_untested_versions()

    model = Model(models, optimizers, staged)
    if not model.names:
        raise refusal("the model has no parameters")
    if optimizers and not model.trained:
        raise refusal("no parameter of the model requires a gradient")
    constants.declare(model, _as_list(per_site), _as_list(common))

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
        raise refusal(f"ringrun.join(model, optimizer) needs a model, but got {got}")
    if any(isinstance(each, torch.optim.LBFGS) for each in optimizers):
        raise refusal(NO_LBFGS)
    if _ring is not None:
        raise refusal(
            "ringrun.join is called a second time, but a process can join only one run: "
            "pass all models and optimizers to one call, or start a separate run for each training job"
        )
    if "RINGRUN_JOINED" in os.environ and world.has_group():
        raise refusal(f"the script has joined the run already, by torch.distributed.init_process_group: {world.REMEDY}")
    if "RINGRUN_JOINED" in os.environ:
        raise refusal(
            "ringrun.join is called in a child process of a script that has already joined, such as a DataLoader worker: "
            'put the training under if __name__ == "__main__":'
        )
    check_accelerate()


def _start(model: Model, optimizers: list[torch.optim.Optimizer], average_buffers: bool) -> Loop:
    program = find_ringrun()
    if program is None:
        loop = Loop(model)
    elif rounds.are_wanted():
        loop = LocalLoop(model, optimizers, program)
    else:
        loop = TogetherLoop(model, optimizers, program, average_buffers)

    loop.patch_backward()
    Watcher(loop)
    loaders.patch_iter()
    patch_sync_batch_norm(loop.sharers)
    return loop


class Ring:
    """This process's handle on the training run. ringrun.join returns it."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop

    @property
    def rank(self) -> int:
        """This peer's index, from 0 to size - 1. It can change when other peers leave.

        A peer that joins a run in progress never starts with rank 0.
        """
        return self._loop.rank

    @property
    def size(self) -> int:
        """The current number of peers. It changes when peers join or leave."""
        return self._loop.size

    @property
    def device(self) -> torch.device:
        """The accelerator that the model is on. While it is on none, this worker's own; see ringrun.device."""
        return devices.device_of(self._loop.model.names)

    @property
    def steps(self) -> int:
        """The number of batches in the run before the current batch."""
        return self._loop.shown_steps()

    @property
    def loss(self) -> float:
        """The loss of the most recent batch, over the samples of all peers.

        If the batch had several backward passes, this is the loss of the first. With epsilon=, it covers only this peer's
        samples.
        """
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
        verify: bool = False,
    ) -> Sampler:
        """Returns a Sampler that yields this peer's part of each batch, as a list of sample indices.

        Iterate over it directly, or pass it to a DataLoader as batch_sampler.

        Args:
            count: The number of samples in the data set. Each sample is used once per epoch.
            batch: The global batch size, which is divided among the peers.
            seed: The seed for the order of the samples.
            steps: If not 0, a loop over the sampler lasts this many batches instead of one epoch.
            shard: If not 0, the maximum number of samples that a peer computes at once. The loop body then runs several
                times for one batch, and only the last iteration updates the model. This accumulates gradients with a single
                exchange. The body must use one batch and one backward, and no SyncBatchNorm. After backward, the loss
                tensor does not hold the loss of the whole batch.
            shuffle: Whether the samples are reshuffled in each epoch. If False, they come in index order.
            drop_last: Whether an incomplete last batch is dropped.
            set: A name for this peer's data set, if the peers hold different data. count is then the size of that set,
                and each batch takes the same fraction of every set. Peers with the same name must hold the same samples.
            epsilon: Turns on sample-level differential privacy. The value is the total privacy budget for all runs on
                this data set. Batches are then drawn secretly and vary in size, and backward leaves a noisy gradient in
                p.grad. It needs set and clip.
            clip: With epsilon, the norm to which each sample's gradient is clipped.
            delta: With epsilon, the delta of the (epsilon, delta) guarantee. The default is 1e-5.
            epochs: With epsilon, the number of epochs over which the budget is spread. A script that loops over
                Ring.epochs does not need it.
            verify: With epsilon, refuses a step in which ringrun cannot follow each sample to the loss. By default such a
                step trains with a warning, and epsilon is marked as not verified.

        Raises:
            Error: If a number is out of range.
        """
        options = {"count": count, "batch": batch, "seed": seed, "steps": steps, "shard": shard}
        privacy = {"epsilon": epsilon, "clip": clip, "delta": delta, "epochs": epochs, "verify": verify}
        sampler = self._sampler({**options, **privacy, "shuffle": shuffle, "drop_last": drop_last, "set": set})
        self._loop.inspect_data(sampler)
        return sampler

    def _sampler(self, options: dict[str, Any], custom: Any = None) -> Sampler:
        options["set"] = _name_of_set(options.get("set"))
        for name in ("count", "batch", "seed", "steps", "shard"):
            least = 1 if name == "batch" or (name == "count" and not options["set"]) else 0
            options[name] = whole_number(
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
        """Wraps a DataLoader, and returns one that yields only this peer's part of each batch.

        A peer whose part is empty gets a sample that does not count. With num_workers, the loader prefetches what this
        peer is expected to get, and drops that when the peers or their shares change.

        A custom sampler is listed at the start of each epoch, so that the peers can compare it. If it yields more than
        twice the data set, or the data set has more than 2,097,152 samples, it runs only about a hundred batches ahead of
        the loop. So it may be endless.

        Args:
            loader: The DataLoader to divide. Its batch_size is the global batch size. It may have any sampler or batch
                sampler, except one that already divides the data, such as DistributedSampler.
            **options: Keyword arguments of Ring.sampler, such as seed, steps, shard and set.

        Raises:
            Error: If the loader cannot be divided, for example an IterableDataset without set=.
        """
        arguments, custom = loaders.describe(loader, options)
        sampler = self._sampler({**arguments, **options}, custom)
        result = loaders.like(loader, sampler, custom)
        self._loop.inspect_data(sampler, result)
        return result

    def epochs(self, epochs: int | Iterable[Any]) -> Iterator[Any]:
        """Iterates like range(epochs), but a peer that joins or resumes a run skips the finished epochs.

        Args:
            epochs: The number of epochs, or a range of epoch numbers.

        Raises:
            Error: If the script has not called Ring.loader or Ring.sampler yet.
        """
        if self._loop.first_sampler is None:
            raise refusal("ring.epochs needs a sampler: call ring.sampler before it")
        return self._loop.epochs(range(epochs) if isinstance(epochs, SupportsIndex) else epochs)

    def keep(self, what: T) -> T:
        """Adds an object to the training state, which is saved in checkpoints and sent to peers that join later.

        Most scripts do not need this: ringrun finds the numbers and tensors that training changes in their variables.

        Args:
            what: A dict, an object with state_dict and load_state_dict, or an object with attributes. It must be equal on
                all peers.

        Returns:
            The same object.

        Raises:
            Error: If the first batch has already been fetched, or the object cannot be changed in place.
        """
        if self._loop.has_fetched:
            raise refusal("ring.keep was called after the first batch: call it before the training loop")
        if not isinstance(what, dict) and not hasattr(what, "__dict__"):
            raise refusal(f"ring.keep: a {type(what).__name__} cannot be changed in place: put it into a dict")
        self._loop.kept.append(what)
        return what

    def weigh(self, amount: float | torch.Tensor) -> None:
        """Declares that the loss of the next backward pass is a mean over this many items.

        ringrun then weights this peer's gradient by that number. Use it for a loss that ringrun cannot inspect, such as
        one inside torch.compile, or to average the peers' losses even though that differs from the loss of the whole
        batch.

        Args:
            amount: The number of items in this peer's part of the batch, such as samples or tokens.

        Raises:
            Error: If the amount is negative or not finite.
        """
        stated = float(amount)
        if not 0 <= stated < math.inf:
            raise refusal(
                f"ring.weigh: the amount is {stated}, expected a finite count of at least 0, such as this peer's number of "
                "tokens"
            )
        self._loop.step.stated = stated

    def gather(self, part: T, dim: int = 0) -> T:
        """Combines the peers' per-sample values into a tensor for the whole current batch. All peers must call it.

        It does not work with set=, shard= or -local.

        Args:
            part: A tensor, or a tuple or list of tensors, with values for this peer's samples, such as predictions or the
                hidden state of an LSTM.
            dim: The batch dimension.

        Returns:
            The same structure as part, for the whole batch, detached from autograd.

        Raises:
            Error: If the size of that dimension is not this peer's number of samples.
        """
        tensors = _as_list(part)
        if not all(isinstance(tensor, torch.Tensor) and tensor.dim() for tensor in tensors):
            raise refusal("ring.gather needs tensors with a value for each sample, as in ring.gather(out.argmax(1) == y)")
        whole: Any = self._loop.gather([tensor.detach() for tensor in tensors], dim)
        result: Any = tuple(whole) if isinstance(part, tuple) else whole if isinstance(part, list) else whole[0]
        return result

    def sum(self, function: Callable[[list[int]], Any], count: int, batch: int = 256, *, set: str | None = None) -> Any:
        """Divides an evaluation among the peers, and returns the same total on each. All peers must call it.

        Each sample is counted once. If a peer dies, the remaining peers call the function again for its batches.

            def score(indices):
                return (model(test_x[indices]).argmax(1) == test_y[indices]).sum()

            correct = ring.sum(score, len(test_x), batch=500)

        For batch prediction, call ringrun.join without an optimizer, and let the function write one file for each batch.

        Args:
            function: Is called under torch.no_grad with a list of consecutive sample indices. It returns sums over these
                samples: numbers, tensors or arrays, a tuple, list or dict of them, or None.
            count: The number of samples.
            batch: The maximum number of indices in one call of the function.
            set: A name for this peer's samples, if the peers hold different data. The total then covers every set that a
                current peer holds. If the run trains on named sets and this argument is omitted, nothing is sent, and
                each peer gets the total of its own samples. The same holds for every sum once a loader has epsilon=.

        Returns:
            The total, in the structure that the function returns. Tensors are float64 or int64, on the CPU.

        Raises:
            Error: If the results of two batches have different shapes.
        """
        example = "ring.sum(score, len(test), batch=500)"
        if not callable(function):
            hint = advice.with_gather(". For results of a training batch use ring.gather", "")
            raise refusal(f"ring.sum needs a function that takes sample indices, as in {example}{hint}")
        count = whole_number(count, 1 if set is None else 0, "ring.sum: count", example)
        batch = whole_number(batch, 1, "ring.sum: batch", example)

        with torch.no_grad():
            return self._loop.sum(sums.Task(function, count, batch, _name_of_set(set))).value()

    def save(self, write: Callable[[], object]) -> None:
        """Calls write on only one peer, for example to save the model. All peers must call save.

        Outside the loop over the batches, the other peers wait until write has returned, and the next peer takes over if
        the writer dies. Inside that loop, rank 0 writes and no peer waits. In a run with named data sets (set=), one peer
        of each guest site also calls write.

        Args:
            write: A function without arguments.

        Raises:
            Error: If write is not a function.
        """
        if not callable(write):
            raise refusal('ring.save needs a function, as in ring.save(lambda: torch.save(model.state_dict(), "m.pt"))')
        self._loop.save(write)


def _take_privacy(options: dict[str, Any], custom: Any) -> Privacy | None:
    """Removes the arguments for private training from those of Ring.sampler, and checks them."""
    epsilon, delta, clip, epochs, verify = (options.pop(name, None) for name in Privacy._fields)
    if (epsilon, delta, clip, epochs) == (None,) * 4 and not verify:
        return None

    example = 'ring.loader(loader, set="north", epsilon=3, clip=1)'
    delta = 1e-5 if delta is None else delta
    for name, value, limit in ("epsilon", epsilon, math.inf), ("clip", clip, math.inf), ("delta", delta, 1):
        if not isinstance(value, SupportsFloat) or not 0 < float(value) < limit:
            raise refusal(f"{name} is {value!r:.40}, expected a number above 0 and below {limit}, as in {example}")
    if not options["set"]:
        raise refusal(f"epsilon= needs set=, which names the data set whose privacy budget is tracked, as in {example}")
    if custom is not None or options["shard"]:
        raise refusal(
            "with epsilon= ringrun draws the batches itself: "
            "use a map-style data set, without a custom sampler and without shard="
        )

    options["drop_last"] = False  # all batches have the same expected size
    return Privacy(
        float(epsilon), float(delta), float(clip), whole_number(epochs or 0, 0, "epochs", "epochs=10"), bool(verify)
    )


def _name_of_set(name: Any) -> str:
    if name is not None and not (isinstance(name, str) and name):
        raise refusal(f'set is {name!r:.40}, expected a name for this peer\'s data, as in set="north"')
    return name or ""
