"""Replica: a training loop whose state the script declares."""

from __future__ import annotations

import contextlib
import math
import os
from collections.abc import Generator, Iterator, Mapping, Sequence
from typing import Any, Callable

import torch
from torch.optim import Optimizer
from torch.utils.data import DataLoader

from .. import compatibility, devices, opacus, rounds, world
from ..environment import check_accelerate, find_ringrun
from ..errors import Error, refusal, whole_number
from ..model import Model
from ..optimizers import NO_LBFGS
from ..sites import site as sites
from ..state.declared import Declared, check_declaration
from . import gathering, loaders
from .early_saves import EarlySaves
from .evaluation import Evaluation
from .local_session import LocalSession
from .loop_variables import LoopVariables
from .peer_session import PeerSession
from .pieces import Outcome, Pieces, Schedule
from .reader import Reader, reseed
from .scaling import Scaling
from .seeding import ScriptSeed, SeededOrder
from .session import INSIDE_IF, LoneSession, Piece, Progress, Session
from .skips import Skips

ONE_LOOP = (
    "a Replica has one loop over replica.batches: pass epochs= to it, and test replica.ends_epoch. "
    "To change the loader at some epochs, pass a dict, as in {0: first_loader, 3: second_loader}"
)


class Replica:
    """This process's copy of the training state.

        replica = ringrun.Replica(model, optimizer, scheduler=scheduler)
        for x, y in replica.batches(loader, epochs=4):
            if replica.backward(F.cross_entropy(model(x), y)):
                replica.step(max_grad_norm=1.0)
                scheduler.step()

    Declare the objects with a state_dict that training changes. The script's plain variables, and the attributes of its own
    objects, reach a new process without that. Change all of these only inside the if, since the code before the if may be
    repeated. Without a launcher the script trains alone.

    With ringrun -local K, each peer updates with the gradient of its own rows. So inside the if, p.grad, the weights, the
    statistics of batch norm and the optimizer's moments are this peer's own, while all properties of the Replica stay equal
    on all peers. A round ends in the step of its K-th update, of an epoch's last and of the loop's last, and at sum, gather,
    save and break. From there to the next batch, all peers have one model. A round that loses a peer is repeated from its
    declared state, with the code inside the if; only the optimizer's moments stay. A break in the interrupted update ends
    the run without the dead peer's rows of that round. A peer that leaves its loop alone returns to the model of the last
    round. A round that is cut to half of K or less gets no outer momentum. See docs/pytorch/local-steps.md.

    Args:
        model: The module to train. Put several into a ModuleList.
        optimizer: An optimizer, or a list of them.
        **state: Objects with state_dict and load_state_dict that training changes, or dicts. They go into
            checkpoints and to peers that join, and must stay equal on all peers. They may hold numbers, strings, bytes,
            tensors and numpy arrays, in lists, tuples, sets, deques and dicts. Tensors keep their memory format, and a view
            within another tensor stays its view.

    Raises:
        Error: If an argument is of another kind, or belongs to Opacus.

    What belongs to the model, here and with ringrun -elastic:
        - The training mode, and which parameters are frozen, are restored.
        - Buffers are restored. They must be equal on all peers after the if, apart from rounding and the statistics of
          batch norm. To follow the batch, compute them from replica.sums.
        - Buffers with persistent=False, and those that appear during training, are restored too, and all peers begin
          with the same values. A later difference is refused if the model had such a buffer at the start. Of those that
          never change, 16 MiB are copied; the others are compared, and refused if they differ.
        - If the forward pass changes such a buffer, as with a rotary table or a causal mask, it counts as a cache, and
          a repeated step does not undo the change. It may differ in its shape, or if it is overwritten before it is read.
        - The result of get_extra_state, and other entries of state_dict(), are restored. Extra state gets a note if it
          cannot be stored. It is refused if forward passes change it, or if it differs between the peers.
        - The structure, which is the set of modules and parameters, cannot be restored. With -checkpoint a change, as
          by pruning, is refused. Otherwise the peers train on with a note, and a replacement is refused unless it has made
          the same change by its first loss.

    Plain variables:
        A new process gets those that the loop has changed: the script's global variables, the local variables of the
        function with the loop and of its callers, and what they lead to in containers, closures, modules and the script's
        own objects. It also gets the assigned attributes of the data set and the sampler.
        - Numbers, strings, paths, tensors, arrays, random generators and containers are carried.
        - Files, loggers, timers, and caches that the loading of batches fills stay each process's own.
        - Of a variable of each micro-batch, such as x, it gets up to 4 KiB of one peer's tensors.
        - A process is refused when it uses any other changed value, such as copy.deepcopy(model), or an iterator that has
          advanced. Keep a state_dict() instead.
        - A change is not seen inside a library's object that has no state_dict, or inside an item of a container with over
          1000 items. Of a container with over 131,072 items only the length is seen, and of an array over 16 MiB a sample.

    Stopping:
        A peer that is asked to leave finishes its step with the whole if, and its loop then raises SystemExit. If all peers
        raise an exception inside the if, the update is incomplete, so the run resumes from its last regular checkpoint.

    Spot checks:
        The peers compare their states in the first steps and at least every 100 steps, on a sample of each large tensor.
        They compare 32 samples of the data set, all rows of the tensors that these come from, up to 33 million elements,
        and further samples after an epoch. They also look into objects, such as graphs and images. If these differ only in
        some attributes, or nothing can be compared, there is a note.
    """

    __module__ = "ringrun"

    def __init__(self, model: torch.nn.Module, optimizer: Optimizer | Sequence[Optimizer], **state: Any) -> None:
        self._optimizers: list[Optimizer] = list(optimizer) if isinstance(optimizer, (list, tuple)) else [optimizer]
        _check_parts(model, self._optimizers)
        for name, value in state.items():
            check_declaration(name, value)

        self._model = model
        self._state = state
        self._scaling = Scaling.among(state.values())
        self._seed = 0
        self._script_seed = ScriptSeed()
        self._variables: LoopVariables | None = None
        self._session: Session | None = None
        self._progress = Progress()
        self._piece: Piece | None = None
        self._pieces: Pieces | None = None
        self._order: SeededOrder | None = None
        self._has_plain_rows = True  # the rows of a batch are the samples of one loader, which all peers have
        self._awaits_backward = False
        self._is_in_job = False  # of sum, gather or save
        self._early_saves = EarlySaves()
        self._skips = Skips([])

    @property
    def device(self) -> torch.device:
        """The accelerator that the model is on. While it is on none, this worker's own; see ringrun.device."""
        return devices.device_of(self._model.parameters())

    @property
    def steps(self) -> int:
        """The number of updates in the run. Inside the if, it includes the present one."""
        return self._progress.steps

    @property
    def epoch(self) -> int:
        """The epoch of the present batch, from 0. After the loop, that of the last update."""
        if self._piece is not None:
            return self._piece.batch.epoch
        return self._progress.epoch - self.ends_epoch

    @property
    def ends_epoch(self) -> bool:
        """Whether the present global batch is the last of its epoch."""
        if self._piece is not None:
            return self._piece.batch.ends_epoch
        return self._progress.steps > 0 and self._progress.index == 0

    @property
    def steps_per_epoch(self) -> int:
        """The updates of the present epoch, from replica.batches on. With set= it depends on the sets of all sites."""
        steps = 0 if self._order is None else self._order.batches()
        if not steps:
            raise refusal("replica.steps_per_epoch is known after replica.batches, for one loader with a sampler of torch")
        return steps

    @property
    def turn(self) -> int:
        """With turns=, how many updates the present batch has had before this one."""
        if self._piece is None or self._order is None:
            raise refusal("replica.turn belongs into the loop over replica.batches")
        return self._piece.batch.index % self._order.turns

    @property
    def rows(self) -> slice:
        """The place of the present micro-batch in the global batch, as for taking its part of replica.gathered."""
        if self._piece is None or self._pieces is None or not self._has_plain_rows:
            raise refusal("replica.rows belongs into the loop over replica.batches, with one loader and without set=")
        rows = self._pieces.rows_of(self._piece)
        return slice(rows.start, rows.stop)

    @property
    def gathered(self) -> Any:
        """The value of backward's gather= for all rows of the global batch, inside the if. It is detached from autograd."""
        session = self._session
        if session is None or not session.is_updating or session.has_ended or not session.rows:
            raise refusal(f"replica.gathered belongs {INSIDE_IF}, and needs gather= in that call")
        return session.rows.value()

    @property
    def loss(self) -> float:
        """The weighted mean loss of the last global batch, without the scale of a GradScaler.

        With -local it is that of the last round that has ended, and until then that of the first batch. With epsilon= it
        covers only this peer's rows.
        """
        return self._progress.loss

    @property
    def sums(self) -> Any:
        """The total of backward's sums= over the global batch, inside the if. Its types are as for replica.sum."""
        session = self._session
        if session is None or not session.is_updating or session.has_ended:
            raise refusal(f"replica.sums belongs {INSIDE_IF}: keep what you need later in a declared dict")
        return session.sums.value()

    def batches(
        self,
        loader: DataLoader | Sequence[DataLoader] | Mapping[int, DataLoader | Sequence[DataLoader]],
        *,
        epochs: int | None = None,
        steps: int | None = None,
        micro_batch_size: int | None = None,
        seed: int | None = None,
        average_buffers: bool = False,
        sync_batchnorm: bool = True,
        turns: int = 1,
        set: str | None = None,
        per_site: Sequence[str] = (),
        common: Sequence[str] = (),
        epsilon: float | None = None,
        clip: float | None = None,
        delta: float | None = None,
    ) -> Iterator[Any]:
        """Joins the run, loads its state, and returns this peer's micro-batches from the run's position on.

        Call it once. The loop ends at either limit, or by a break inside the if. A run that ended by break resumes after
        that step, with a note. A peer that has no part of a batch gets a few rows that do not count.

        Args:
            loader: Each of its batches is the global batch of one update. With a list of loaders the loop gets a tuple
                with a part of each, and an epoch ends with the shortest. A dict has the loader, or the list, for the
                epochs from each key on. Several loaders share the workers of the one that has the most. Each peer gets the
                same fraction of every loader's batch, so with sizes of 64 and 96 at most 32 peers have work. A stream
                cannot be one of several loaders.
            epochs: The number of epochs of the whole run.
            steps: The number of updates of the whole run.
            micro_batch_size: The most rows that are computed at once. Batches are cut at its multiples, so the result
                does not depend on the number of peers even with dropout. Batch norm, and a loss that compares rows, see
                one micro-batch. By default each peer gets one piece, or the whole batch if its loss does not add up.
            seed: Determines the order of the data, and the global random numbers in the loop. The default is
                torch.initial_seed() of the run's first peer, which torch.manual_seed sets. New processes get that seed.
            average_buffers: Averages buffers that differ between peers after the forward pass. By default only the
                statistics of batch norm may differ.
            sync_batchnorm: Gives batch norm the statistics of the whole batch, for two exchanges in each layer and update.
                With False, each peer's rows have their own, and the model depends on the peers.
            turns: The number of updates in a row that get each batch, as 2 for a GAN. See replica.turn. Each turn has
                its own forward pass and random numbers, and counts in replica.steps.
            set: A name for this peer's data, if the sites hold different data; see docs/run/federated.md. Each global
                batch then takes the same fraction of every set.
            per_site: With set, the names of the buffers, frozen parameters, submodules and variables of which each site
                has its own.
            common: With set, the names of the constants that differ between the sites, and that all take from the first.
            epsilon: With set, the privacy budget for all runs on this data; see docs/run/privacy.md. Batches are then
                drawn in secret, the loop gets one row at a time, and the if gets a gradient with noise.
            clip: With epsilon, the norm to which the gradient of each row is clipped.
            delta: With epsilon, the delta of the guarantee. The default is 1e-5.

        Raises:
            Error: If the loader cannot be divided, the state cannot be stored, or the run cannot be joined.

        Options of the DataLoader:
            - shuffle, drop_last, a sampler or a batch sampler define the global batches. A sampler may be endless. ringrun
              calls set_epoch of samplers and data sets; one with its own generator must seed it there.
            - seed takes the place of the seed of generator.
            - collate_fn and __getitems__ get the rows of one micro-batch. __getitems__ gets single rows if it draws random
              numbers.
            - With num_workers, the workers prefetch the rows that this peer is expected to get. These are dropped when the
              peers or their shares change. Batches stay in order, also with in_order=False.
            - persistent_workers is as in torch, except that each epoch of a stream and each evaluation has new workers.
            - worker_init_fn, multiprocessing_context, prefetch_factor, timeout and pin_memory are as in torch.

        Streams:
            Every peer reads the whole of an IterableDataset, and collates its own part of each batch in the script's
            process. A new peer reads from the start of the epoch; between two epochs it may read the last one again, as a
            check. The stream must yield the same rows on every reading of an epoch, and must not overwrite them. If it
            keeps state from epoch to epoch, a newcomer or a resumed run is refused. With persistent_workers such a stream
            is refused after its first epoch.

        Steering the data:
            Declared state may steer a sampler, a stream or a data set. Change it when replica.ends_epoch is true, since
            ringrun reads ahead: 8,192 indices of a sampler, and one batch of a stream. A declared sampler, or a declared
            attribute such as sampler.weights, may change in any update, if the sampler reads it only when an epoch begins.
            Running workers do not see a change to their data set, so it is refused if it alters the next rows. Change a
            data set with persistent_workers only in its set_epoch.

        Random numbers:
            The global generators of torch, random and numpy are seeded from seed and the position in the run. Inside the
            if, all peers draw the same numbers.
        """
        if self._session is not None:
            raise refusal(ONE_LOOP)
        schedule = _schedule(epochs, steps, micro_batch_size, 0 if seed is None else seed, sync_batchnorm)
        turns = whole_number(turns, 1, "turns", "turns=2")
        script_seed = self._script_seed.read() if seed is None else None
        program = find_ringrun()
        site = sites.declare(set, per_site, common, epsilon, clip, delta, is_alone=program is None)

        stages = loader.values() if isinstance(loader, Mapping) else [loader]
        self._has_plain_rows = site is None and not any(isinstance(each, (list, tuple)) for each in stages)
        loader = loaders.combine(loader)
        if site is None:
            self._order = order = SeededOrder(loader, schedule.seed, self._state, script_seed)
            order.turns = turns
        else:
            self._order = order = site.order(loader, schedule.seed, self._state, script_seed, turns)

        self._session = session = self._open(program, schedule, average_buffers, site)
        self._progress = session.progress
        self._variables = LoopVariables(session, order.data()) if site is None else site.variables(session, order)
        if isinstance(session, PeerSession):
            session.carry(order, self._variables)
            session.describe(schedule.epochs, schedule.steps)
        session.enter(order)
        self._seed = schedule.seed = order.settle()
        self._early_saves.settle(has_run_begun=self.steps > 0)

        reader = Reader(loader, schedule.seed)
        if site is None:
            self._pieces = pieces = Pieces(session, order, reader, schedule)
        else:
            self._pieces = pieces = site.pieces(session, order, reader, schedule, self._variables)
        return Batches(pieces.around(self._variables.around(self._loop(session, pieces, self._watch_steps(session)))))

    def backward(
        self, loss: torch.Tensor, weight: float | torch.Tensor | None = None, *, sums: Any = None, gather: Any = None
    ) -> bool:
        """Adds the gradient of a micro-batch. Call it once for each; no zero_grad is needed.

        Args:
            loss: The loss of the micro-batch, written as for a whole batch. ringrun reads from it whether it is a sum or a
                mean, and over how many items. If the result is True, this tensor has the value of the global batch's loss,
                except with -local. A declared GradScaler scales it, unless the script has done so.
            weight: The number of items that loss is the mean of, such as tokens. It is needed only where ringrun cannot
                read that, as from a compiled loss. 0 leaves the micro-batch out of the loss.
            sums: Sums over the rows of the micro-batch: numbers, tensors or arrays, or a tuple, list or dict of them.
                They travel with the gradient, and replica.sums has their total. weight does not apply to them.
                With -local they cost an exchange in every update. Otherwise only an update that has more numbers than any
                before it needs a further exchange. All micro-batches of an update need the same keys and shapes. Each row
                counts once, also if a peer dies, and codecs do not apply.
            gather: A tensor with the rows of the micro-batch in its first dimension, or a tuple, list or dict of them.
                replica.gathered has them for the global batch. That costs an exchange in every update.

        Returns:
            Whether p.grad is now the gradient of the global batch, so that the script is to update. With -local it is
            that of this peer's rows.

        Raises:
            Error: If it is called twice for one micro-batch, or the run has failed.

        The test of the loss:
            To find out whether the losses of parts add up, the loop first yields up to 8 rows and then their parts, without
            dropout, and the result is False. That is repeated when the loss has other terms, after 64 updates, then every
            512, and in the last one. A later test that fails ends the run. An effect below 1 % of the gradient, or 10 % in
            16 bits, can pass, and five times that in later tests. With micro_batch_size= only a loss that is a sum, or
            divides one itself, is tested, on at most twice that many rows.

            A single batch also stays whole if its parts do not fit together, as when only some have a term, or if they have
            a padding that no test has covered.
        """
        if not self._awaits_backward or self._session is None or self._pieces is None or self._piece is None:
            raise refusal("call replica.backward once for each batch of replica.batches: add several losses up")
        if not isinstance(loss, torch.Tensor) or loss.numel() != 1:
            raise refusal("replica.backward needs a tensor with one element: pass a mean or a sum over the rows")
        stated = None if weight is None else float(weight)
        if stated is not None and not 0 <= stated < math.inf:
            raise refusal(f"weight is {stated}, expected a finite count of at least 0, as in weight=(y != -100).sum()")

        if self._variables is not None:
            self._variables.end_forward()
        self._awaits_backward = False
        self._skips.after_forward()
        scaled, plain, scale = self._scaling.scale(loss) if self._scaling else (loss, loss, 1.0)
        if not self._pieces.backward(self._piece, Outcome(plain, scaled, scale, stated, sums, gather)):
            return False

        # Scripts log loss.item(), and decide by it. With -local the peers have no common value for a single batch.
        if not self._session.takes_local_steps and (self._piece.is_cut or not self._piece.rows):
            scaled.data.fill_(self.loss * scale)
            plain.data.fill_(self.loss)
        reseed(self._seed, self.steps, "update")
        return True

    def step(self, *, max_grad_norm: float | None = None) -> float | None:
        """Clips the gradient, steps the optimizers and a declared GradScaler, and clears p.grad.

        A script may call optimizer.step, or scaler.step and scaler.update, itself instead. With -local that ends a round
        as this method does. But with a GradScaler, or before torch 2.0, the round then ends only after the if, or at the
        first sum, gather, save or break. To skip an update on purpose, call optimizer.zero_grad() in it.

        Args:
            max_grad_norm: The norm to which the gradient of all parameters is clipped.

        Returns:
            The norm before clipping, if max_grad_norm is given. With -local it differs between the peers.

        Raises:
            Error: If it is called outside of the if.
        """
        session = self._session
        if session is None or not session.is_updating or session.has_ended:
            raise refusal(f"replica.step belongs {INSIDE_IF}")
        if max_grad_norm is not None and not max_grad_norm > 0:
            raise refusal(f"max_grad_norm is {max_grad_norm}, expected a number above 0, or None for no clipping")
        session.before_step()

        norm = None
        if max_grad_norm is not None and self._scaling:  # the scaler steps the optimizers itself
            self._scaling.unscale(self._optimizers)
            norm = float(torch.nn.utils.clip_grad_norm_(list(session.model.names), max_grad_norm))
        elif max_grad_norm is not None:
            norm = session.clip(max_grad_norm)

        session.is_torn = True
        if self._scaling:
            self._scaling.step(self._optimizers)
        else:
            for optimizer in self._optimizers:
                session.step(optimizer)
        session.is_torn = False

        session.clear_gradients()
        session.after_step()
        return norm

    def sum(self, function: Callable[[Any], Any], loader: DataLoader) -> Any:
        """Adds up function(batch) over a loader, without gradients. The peers divide the batches.

        All peers call it, inside the if or after the loop. Before the loop each peer does all the work. With -local it ends
        the round, so it belongs after the step.

        Args:
            function: Returns sums over its batch: numbers, tensors or arrays, or a tuple, list or dict of them.
            loader: The data. After a failure a batch may be computed again, but it counts once.

        Returns:
            The total, which is equal on all peers. Tensors are float64 or int64, on the CPU. With set= it is the total over
            the loaders of all sites, and NaN if a peer is lost meanwhile. With epsilon= it is that of this peer alone.

        Raises:
            Error: If it is called elsewhere in the loop, or the results of two batches have different shapes.
        """
        with self._job("replica.sum", function) as session:
            may_be_empty = session is not None and session.may_lack_data
            with contextlib.closing(Evaluation(function, loader, self._seed, may_be_empty)) as evaluation:
                return session.sum(evaluation) if session else evaluation.compute_all()

    def gather(self, function: Callable[[Any], Any], loader: DataLoader) -> list[Any]:
        """Returns [function(batch) for batch in loader], without gradients. The peers divide the batches.

        All peers call it, inside the if or after the loop. Before the loop each peer does all the work. With -local it ends
        the round, so it belongs after the step.

        Args:
            function: Returns tensors, arrays, numbers or strings, or tuples, lists and dicts of them, of any sizes.
            loader: The data. After a failure a batch may be computed again.

        Returns:
            The whole list, on every peer. Tensors keep their types, and are on the CPU.

        Raises:
            Error: If it is called elsewhere in the loop, or with set=, or a result has another type.
        """
        with self._job("replica.gather", function) as session:
            with contextlib.closing(Evaluation(function, loader, self._seed)) as evaluation:
                return session.gather(evaluation) if session else gathering.alone(evaluation)

    def save(self, write: Callable[[], object]) -> None:
        """Returns when one peer has called write. After a failure several may call it.

        All peers call it, inside the if or after the loop. Before the loop each peer writes, but in a process that
        continues a run, the files that write has replaced are put back. With -local it ends the round, so it belongs
        after the step.

        Args:
            write: A function without arguments. It must not change the declared state.

        Raises:
            Error: If it is called elsewhere in the loop.
        """
        with self._job("replica.save", write) as session:
            if session:
                session.save(write)
            elif self._session is None or not (self._session.is_updating or self._session.has_ended):
                self._early_saves.save(write)
            else:
                write()

    def _open(self, program: str | None, schedule: Schedule, average_buffers: bool, site: sites.Site | None) -> Session:
        model = Model([self._model], self._optimizers, staging=False)
        if not model.trained:
            raise refusal("no parameter of the model requires a gradient")
        if site is not None:
            model.withheld = site.own_constants(model)
        declared = Declared(model, self._optimizers, self._state)

        compatibility.note_untested_versions()
        world.refuse_other_ranks()
        if "RINGRUN_JOINED" in os.environ:
            raise refusal(
                "this process or its parent has joined the run already: start a separate run for each training, "
                'and put the training under if __name__ == "__main__":'
            )
        check_accelerate()
        if program is None:
            return LoneSession(declared)
        if site is not None:
            return site.session(declared, program, average_buffers, schedule)
        if rounds.are_wanted():
            return LocalSession(declared, program, average_buffers, schedule.epochs, schedule.steps)
        return PeerSession(declared, program, average_buffers, [schedule.epochs, schedule.steps])

    def _watch_steps(self, session: Session) -> Skips:
        """Lets the session follow a script that calls its optimizers itself."""
        # Optimizers have hooks since torch 2.0. A wrapper may lack them.
        hooked = [each for each in self._optimizers if hasattr(each, "_optimizer_step_pre_hooks")]
        for optimizer in hooked:
            optimizer.register_step_pre_hook(lambda *_: session.before_step())
        self._skips = skips = Skips(self._optimizers)

        def after_step(*_: object) -> None:
            if skips.have_all_stepped() and not session.is_torn:  # replica.step reports its end itself
                session.after_step()

        # A GradScaler may skip the step on some peers only.
        if isinstance(session, LocalSession) and hooked == self._optimizers and not self._scaling:
            for optimizer in hooked:
                optimizer.register_step_post_hook(after_step)
        return skips

    def _loop(self, session: Session, pieces: Pieces, skips: Skips) -> Generator[Any, None, None]:
        script = os.getpid()
        try:
            for self._piece, data in pieces:
                self._awaits_backward = True
                if self._scaling:
                    self._scaling.watch()
                skips.before_forward(self.steps)
                yield data

                if self._awaits_backward:
                    raise refusal("a batch has had no replica.backward: to leave a batch out, pass weight=0")
                if session.is_updating:
                    skips.end_update(self.steps, self._scaling is not None and self._scaling.has_overflowed())
        except Error as error:
            session.failure = error
            raise
        finally:
            self._piece = None
            skips.close()
            if self._scaling:
                self._scaling.unwatch()
            if os.getpid() == script:
                pieces.close()
            if not session.has_ended:
                session.interrupt()

    @contextlib.contextmanager
    def _job(self, name: str, function: object) -> Iterator[Session | None]:
        """Surrounds an evaluation or a save. It yields None if this process must do all the work."""
        session = self._session
        if not callable(function):
            raise refusal(f"{name} needs a function, but got a {type(function).__name__}: pass a lambda")
        if session is not None and self._piece is not None and not session.is_updating:
            raise refusal(f"{name} belongs {INSIDE_IF}, or after the loop")
        is_shared = session is not None and (session.is_updating or session.has_ended) and not self._is_in_job

        # Each peer draws other random numbers in its part of the work, and all must go on alike.
        seed = torch.randint(1 << 62, (), device="cpu").item()
        was_in_job, self._is_in_job = self._is_in_job, True
        try:
            yield session if is_shared else None
        finally:
            self._is_in_job = was_in_job
            with self._script_seed.kept():
                reseed(seed)


class Batches:
    """The result of Replica.batches. It notices a break even if the script, or a progress bar, still refers to it."""

    def __init__(self, loop: Generator[Any, None, None]) -> None:
        self._loop = loop
        self._is_iterated = False

    def __iter__(self) -> Iterator[Any]:
        if self._is_iterated:
            raise refusal(ONE_LOOP)
        self._is_iterated = True
        yield from self._loop  # Python closes this generator at a break, and with it the loop

    def __next__(self) -> Any:
        return next(self._loop)


def _check_parts(model: Any, optimizers: list[Any]) -> None:
    if not isinstance(model, torch.nn.Module):
        raise refusal(
            f"Replica needs a Module as the model, but got a {type(model).__name__}: put several into a ModuleList"
        )
    for each in optimizers:
        if not isinstance(each, Optimizer):
            raise refusal(f"Replica needs an Optimizer, but got a {type(each).__name__}: give other objects a name=")
        if isinstance(each, torch.optim.LBFGS):
            raise refusal(NO_LBFGS)

    opacus.refuse(model.parameters(), optimizers)
    world.refuse_sharded(model)
    for module in model.modules():
        if isinstance(module, torch.nn.parallel.DistributedDataParallel):
            raise refusal("Replica averages the gradients itself: remove DistributedDataParallel")


def _schedule(epochs: Any, steps: Any, micro_batch_size: Any, seed: Any, sync_batchnorm: bool) -> Schedule:
    example = "replica.batches(loader, epochs=4)"
    if epochs is None and steps is None:
        raise refusal(f"replica.batches needs epochs= or steps=, as in {example}")

    def optional(value: Any, least: int, name: str) -> int | None:
        return None if value is None else whole_number(value, least, name, f"{name}=4")

    return Schedule(
        epochs=optional(epochs, 0, "epochs"),
        steps=optional(steps, 0, "steps"),
        micro_batch_size=optional(micro_batch_size, 1, "micro_batch_size"),
        seed=whole_number(seed, 0, "seed", "seed=1"),
        sync_batchnorm=bool(sync_batchnorm),
    )
