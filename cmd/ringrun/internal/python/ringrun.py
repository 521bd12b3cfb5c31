"""Train a PyTorch model with other peers: ringrun -n 4 python3 train.py

    ring = ringrun.join(model, optimizer)                        # instead of DistributedDataParallel
    batches = ring.sampler(len(data), batch=256)                 # instead of DistributedSampler
    for epoch in range(5):
        for x, y in DataLoader(data, batch_sampler=batches):
            optimizer.zero_grad()
            loss(model(x), y).backward()                         # leaves the mean over all peers in p.grad
            optimizer.step()
    ring.save(lambda: torch.save(model.state_dict(), "m.pt"))    # one peer writes

Started as python3 train.py, the script trains alone, on the same batches.

This module needs torch and nothing else. All that needs a network is in a child process, the peer;
weights and gradients lie in memory that both map. To see the loop, join wraps three functions:
torch.autograd.backward, the step of each optimizer, and DataLoader.__iter__.

    join, Ring, Sampler   what a script calls
    _Loop                 follows the script from batch to batch
    _Model                weights, gradients and buffers in the shared memory
    _State                what else newcomers and checkpoints get
    _SameBits             arithmetic that rounds alike on all processors
    _prefetch             the workers of a DataLoader
    _Peer, _Alone         the child process, and what stands for it without ringrun
"""
import atexit
import collections
import contextlib
import ctypes
import functools
import gc
import itertools
import json
import mmap
import multiprocessing
import os
import shutil
import signal
import socket
import stat
import subprocess
import sys
import tempfile
import threading
import types
import warnings
import zlib

import torch
from torch.utils.data import DataLoader, RandomSampler, SequentialSampler

__all__ = ["join", "Ring", "Sampler", "Error"]


class Error(RuntimeError):
    """The run has failed on this peer, or the script does something that cannot be distributed."""


def join(*parts, keep=(), staged=False):
    """Joins the run, and returns the Ring.

    parts are the models and their optimizers, or lists of them. All peers begin with the weights of one
    of them. Each of keep is given to Ring.keep. staged treats tensors on the processor like those on a GPU.
    """
    flat = [x for part in parts for x in (part if isinstance(part, (list, tuple)) else [part])]
    models = [x for x in flat if isinstance(x, torch.nn.Module)]
    optimizers = [x for x in flat if isinstance(x, torch.optim.Optimizer)]
    if not models or not optimizers:
        got = ", ".join(type(x).__name__ for x in flat) or "nothing"
        raise Error(f"ringrun.join(model, optimizer) needs both, and has got {got}")
    if any(isinstance(x, torch.optim.LBFGS) for x in optimizers):
        raise Error("LBFGS cannot be distributed: its line search follows the loss of one peer. Take another optimizer")
    if _Loop.current:
        raise Error("ringrun.join is called a second time, and a process is in one run: "
                    "give all models and optimizers to one call, or start a run for each training")
    if "RINGRUN_JOINED" in os.environ:
        raise Error("ringrun.join is called in a child of a script that has joined, such as a worker of a DataLoader: "
                    'put the training under if __name__ == "__main__":')
    ring = Ring(models, optimizers, staged)
    for x in flat:
        if not isinstance(x, (torch.nn.Module, torch.optim.Optimizer)):
            ring.keep(x)
    for x in keep if isinstance(keep, (list, tuple)) else [keep]:
        ring.keep(x)
    return ring


class Ring:
    """This peer among the others.

    rank, size   its place, and the number of peers; 0 and 1 before the first batch. Both change in a run
    steps        the batches that the run has trained on, before the current one
    loss         what backward was first called on in the last batch, averaged over all peers
    """

    def __init__(self, models, optimizers, staged):
        self.rank, self.size, self.steps, self.loss = 0, 1, 0, float("nan")
        self._samplers = []
        self._loop = _Loop(self, _Model(models, optimizers, staged), optimizers)

    def sampler(self, count, batch, *, seed=0, steps=0, shard=0):
        """Returns a batch_sampler: this peer's part of each batch, every one of count samples once an epoch.

        batch is that of all peers together. With steps, a loop over the sampler lasts for so many batches
        instead of an epoch. With shard, a peer computes at most so many samples at once; the gradients of
        these passes add up, and optimizer.step and schedulers take effect after the last.
        """
        spec = {"count": count, "batch": batch, "seed": seed, "steps": steps, "shard": shard}
        for name, value in spec.items():
            least = 1 if name in ("count", "batch") else 0
            if not hasattr(value, "__index__") or value < least:
                raise Error(f"ring.sampler: {name} is {value!r:.40}, want a whole number from {least} on, "
                            "as in ring.sampler(len(data), batch=256)")
            spec[name] = int(value)
        spec["shard"] = min(spec["shard"], spec["batch"])
        self._samplers.append(Sampler(self._loop, spec))
        return self._samplers[-1]

    def loader(self, loader, **options):
        """Returns a DataLoader like the given one, with a sampler for its batch_size; options are those of sampler."""
        data = loader.dataset
        whole = isinstance(loader.sampler, (RandomSampler, SequentialSampler)) and len(loader.sampler) == len(data)
        if not whole or not loader.batch_size or getattr(loader.sampler, "replacement", False):
            raise Error("ring.loader needs a DataLoader with batch_size that takes each sample once, and this one has a "
                        f"{type(loader.sampler).__name__}: choose the samples with torch.utils.data.Subset")
        same = ["num_workers", "collate_fn", "pin_memory", "timeout", "worker_init_fn", "generator"]
        if loader.num_workers:
            same += ["multiprocessing_context", "prefetch_factor", "persistent_workers"]
        return DataLoader(data, batch_sampler=self.sampler(len(data), loader.batch_size, **options), **{k: getattr(loader, k) for k in same})

    def epochs(self, epochs):
        """Is range(epochs), or the given range, but a peer that joins or resumes begins where the run is."""
        if not self._samplers:
            raise Error("ring.epochs needs a sampler: call ring.sampler before it")
        for epoch in range(epochs) if hasattr(epochs, "__index__") else epochs:
            if not self._loop.skips_epoch(self._samplers[0].spec):
                yield epoch

    def keep(self, what):
        """Adds something to what newcomers and checkpoints get, and returns it. Call it before the first batch.

        what has state_dict and load_state_dict, or is a dict, or an object with attributes. It must be equal
        on all peers. Schedulers and a GradScaler are kept without this.
        """
        if self._loop.spec:
            raise Error("ring.keep after the first batch: call it before the loop")
        if not isinstance(what, dict) and not hasattr(what, "__dict__"):
            raise Error(f"ring.keep: a {type(what).__name__} cannot be changed in place: put it into a dict")
        self._loop.state.kept.append(what)
        return what

    def save(self, write):
        """Calls write on one peer. All peers call save.

        After an epoch they wait until write has returned, and the next peer writes if that one dies.
        Within an epoch rank 0 writes, and nobody waits.
        """
        if not callable(write):
            raise Error('ring.save wants a function: ring.save(lambda: torch.save(model.state_dict(), "m.pt"))')
        self._loop.save(write)


class Sampler:
    """Yields lists of indices. A loop over it without a backward pass, as for evaluation, gets all samples."""

    def __init__(self, loop, spec):
        self.spec, self._loop = spec, loop
        self._feed = None  # see _prefetch

    def __len__(self):
        return self.spec["steps"] or -(-self.spec["count"] // self.spec["batch"])

    def __iter__(self):
        return self._feed() if self._feed else self._loop.iterate(self.spec)

    def set_epoch(self, epoch):
        """Does nothing: each epoch has another order anyway."""


class _Message:
    """An answer of the peer, or a part of one; message.go describes the fields. Those that it leaves out are None."""
    order = bytes = epoch = unstage = over = error = passes = means = ahead = None
    samples = alone = local = homes = first = more = last = early = mixed = unused = rows = rates = None

    def __init__(self, fields):
        self.__dict__ = fields


class _Pass:
    """A batch in the hands of the script. plan is from the peer; None in a dry pass, which only moves the script on."""

    def __init__(self, plan):
        self.plan = plan
        self.backwards = self.updates = 0
        self.peers = 1      # over which its gradients were averaged
        self.muted = False  # optimizers do not step
        self.undo = None    # schedulers and gradients, as they must be after a muted pass
        self.same_bits = None


class _Phase:
    """Where a loop is in its cycle of updates, if it accumulates gradients or steps optimizers at different rates."""

    def __init__(self, batches=0, since=0, most=0, longest=0):
        self.batches = batches  # in this epoch
        self.since = since      # batches since the last one with the most updates
        self.most, self.longest = most, longest

    def count(self, updates):
        self.batches += 1
        if updates and updates >= self.most:
            self.most, self.since = updates, 0
        else:
            self.since += 1
            self.longest = max(self.longest, self.since)

    def matches(self, run):
        if run.since >= run.batches:  # the first cycle of this epoch
            return self.batches >= run.batches
        return self.since < self.batches and self.most >= run.most and self.since == run.since


class _Loop:
    """Follows the script, and keeps its counters in line with the run.

    The loop of a newcomer begins at its first epoch, whatever the run has done. So it gets one dry batch
    for each epoch that it has missed, and as many as it takes to reach the run's phase of accumulation.
    Only then the state that it has received replaces that of its optimizers and schedulers.
    """
    current = None

    def __init__(self, ring, model, optimizers):
        self.ring, self.model, self.optimizers = ring, model, optimizers
        self.state = _State(self.model, optimizers)
        self.spec = None                # of the sampler that trains
        self.epoch = self.run_epoch = 0
        self.trained = False            # there was a backward pass in this epoch
        self.ended = False              # the peer is between two epochs
        self.phase = _Phase()           # of this script; state.phase is that of the run
        self.plans = collections.deque()  # the passes that the peer waits for
        self.now = None                 # the _Pass in progress
        self.own_loss = 0.0             # of the local steps that the peer has not heard of, weighted
        self.took = None                # the last plan that is done, until the peer has heard of it
        self.reading = collections.deque()  # the batches left in a loop that does not train
        self.own_gradients = False      # from a backward pass outside of a batch
        self.in_backward = self.seeded = False
        self.stdout = None              # while it is silenced

        exe = _find_ringrun()
        self.alone = exe is None
        self.peer = _Alone() if self.alone else _Peer(exe, self.model.memory_needed(), self.obey)
        if not self.alone:
            layout = self.model.move_to(self.peer.memory)
            self.ask("join", model=dict(layout, rounding=_SameBits.probe(self.model.params[0].device)))
            self.model.tell_ready = lambda ready: self.peer.tell({"op": "ready", "ready": ready})
            atexit.register(self.leave)
        self.wrap()
        _Loop.current = self

    def wrap(self):
        def backward(tensors, *args, **kwargs):
            self.backward(lambda: plain_backward(tensors, *args, **kwargs), tensors)

        def wrap_step(optimizer, plain):
            def step(_, closure=None, **kwargs):
                return self.update(optimizer, lambda: plain(**kwargs), closure)
            optimizer.step = types.MethodType(functools.wraps(type(optimizer).step)(step), optimizer)
            vars(step).update({k: v for k, v in vars(plain).items() if k != "__wrapped__"})  # marks of schedulers

        plain_backward, plain_iter = torch.autograd.backward, DataLoader.__iter__
        torch.autograd.backward = functools.wraps(plain_backward)(backward)
        DataLoader.__iter__ = lambda loader: _iterate_loader(loader, plain_iter, self.alone)
        for optimizer in self.optimizers:
            wrap_step(optimizer, optimizer.step)

    def ask(self, op, **fields):
        fields["op"] = op
        answer = self.peer.ask(fields)
        if answer.unstage:
            self.model.unstage()
        if answer.error:
            raise Error(answer.error)
        if answer.over and op != "leave":  # drained, or the run has ended without this peer
            raise SystemExit(0)
        if op in ("next", "step"):
            self.ring.rank, self.ring.size, self.ring.steps = answer.rank, answer.size, answer.steps
        self.run_epoch = max(self.run_epoch, answer.epoch or 0, self.state.epoch)
        return answer

    def obey(self, order, payload):
        """Does what the peer needs before it can answer."""
        if order == "get":
            return self.state.dump(self.epoch, self.ring.loss)
        if order == "set":
            self.state.receive(payload)
        else:
            self.model.stage()

    # Epochs.

    def behind(self):
        return self.epoch < self.run_epoch

    def begin_epoch(self, spec):
        self.end_pass()
        if self.spec is None:
            self.spec = spec
            self.state.find_schedulers()
        if self.trained:
            self.epoch, self.trained = self.epoch + 1, False
            self.state.phase.batches = 0
        self.phase.batches = 0

    def look(self):
        """Asks for the next pass, unless there is one or the run is in a later epoch."""
        if self.plans or self.behind():
            return
        self.state.at_epoch_end, took = None, self.took
        fields = self.report() if took else {"samples": self.spec}
        self.plans.extend(self.ask("next", epoch=self.epoch, **fields).passes or ())
        self.ended = not self.plans
        if took and took.local and took.last:
            self.model.take_buffers()

    def report(self):
        """Returns what the peer must hear of local steps."""
        took, loss, self.took, self.own_loss = self.took, self.own_loss, None, 0.0
        return {"took": True, "loss": repr(loss)} if took and took.alone and not self.plans else {}

    def skips_epoch(self, spec):
        self.begin_epoch(spec)
        self.look()
        if not self.behind() or self.state.received and self.state.epoch == self.epoch:
            return False
        self.epoch += 1
        return True

    def iterate(self, spec):
        if not torch.is_grad_enabled() or self.spec not in (None, spec):
            yield from self.read(spec, ())
            return
        self.begin_epoch(spec)
        self.reading.clear()
        for plan in self.passes():
            samples, now = self.begin_pass(plan), self.now
            try:
                yield samples
                if self.now is not now:
                    raise Error("a loop over ring.sampler() goes on after another has begun inside it: evaluate under torch.no_grad()")
                if self.trained and not now.backwards:
                    self.skipped()
            finally:
                if self.now is now:
                    self.end_pass()
            if not self.trained:
                yield from self.read(spec, samples)
                return

    def read(self, spec, given):
        """Yields the samples but those given, to a loop that does not train."""
        given, size = set(given), spec["shard"] or spec["batch"]
        rest = [i for i in range(spec["count"]) if i not in given]
        self.reading = batches = collections.deque(rest[i:i + size] for i in range(0, len(rest), size))
        while batches:
            yield batches.popleft()

    def passes(self):
        """Yields the plans of this epoch, and None for each dry pass."""
        given = False
        while True:
            self.look()
            self.silence(self.behind() and not given)
            if self.behind() or not self.plans:
                break
            if self.state.received:
                run = self.state.received_phase()
                for _ in range(2 * run.longest + 2 if run.longest else 0):
                    if self.phase.matches(run):
                        break
                    yield None
                self.ring.loss = self.state.restore()
            given = True
            yield self.plans[0]
        if not given:
            yield None  # scripts divide by the number of batches, and print the last loss
        if self.state.received and self.state.epoch <= self.epoch:
            self.ring.loss = self.state.restore()
        self.model.take_buffers()
        self.state.end_epoch()

    def silence(self, on):
        """Drops what the script prints about epochs that it has missed."""
        if on and self.stdout is None:
            _note(f"the run has done {self.run_epoch} epochs; this script goes through them without training or printing")
            self.stdout, sys.stdout = sys.stdout, open(os.devnull, "w")
        elif not on and self.stdout is not None:
            sys.stdout, self.stdout = self.stdout, None

    def upcoming(self, batches):
        """Predicts the batches after the current one."""
        if self.now is None:
            return [self.reading[i] for i in range(min(batches, len(self.reading)))]
        if self.now.plan is None:
            return []
        count = batches * max(len(self.now.plan.samples or ()), 1)
        soon = [plan.samples for plan in itertools.islice(self.plans, 1, batches + 1)]
        if len(soon) < batches:
            soon += self.ask("ahead", count=count).ahead or ()
        return [self.model.at_least(samples) for samples in soon]

    # One pass.

    def begin_pass(self, plan):
        self.now, self.own_gradients = _Pass(plan), False
        self.state.begin_pass()
        if plan is None or plan.alone and not plan.samples:
            self.mute()
            self.model.show([None] * len(self.model.params))
        elif not self.seeded and self.ring.rank + self.ring.steps > 0 and not self.alone:
            torch.manual_seed((torch.initial_seed() + (self.ring.rank << 32) + self.ring.steps) % 2**63)  # its own dropout and noise
        if plan:
            self.seeded, self.state.local = True, plan.local
        if plan and plan.homes:
            self.model.map_gradients(plan.homes)
        if plan and plan.mixed:
            self.now.same_bits = _SameBits(self.now)
            self.now.same_bits.__enter__()
        return self.model.at_least(plan and plan.samples)

    def mute(self):
        """Makes the rest of this pass leave no trace."""
        self.now.muted, self.now.undo = True, (self.state.snapshot(), self.model.gradients())
        warnings.filterwarnings("ignore", r"Detected call of `lr_scheduler\.step\(\)` before")

    def backward(self, run, loss):
        now = self.now
        if self.in_backward:  # activation checkpointing
            return run()
        if now is None:
            self.own_gradients = True
            return run()
        plan, first = now.plan, now.backwards == 0
        if not first and plan and self.spec["shard"]:
            raise Error("a second backward pass for one batch, and a sampler with shard: add the losses up, or leave shard out")
        self.in_backward = True
        try:
            if plan is None or plan.alone or not first and (now.muted or now.peers == 1):
                run()
                if first and plan:
                    self.ring.loss = _number(loss)
            elif first:
                self.reduce(run, loss)
            else:
                self.reduce_again(run)
        finally:
            self.in_backward = False
        now.backwards += 1
        self.trained = True

    def reduce(self, run, loss):
        now, plan, model = self.now, self.now.plan, self.model
        unused, sent = model.collect(run, plan.side, plan.weight, plan.first, plan.early, model.tables)
        if plan.last:
            model.give_buffers()
        loss = _number(loss) * plan.weight if plan.samples else 0.0
        answer = self.ask("step", unused=unused, ready=sent.ready, rows=sent.rows, whole=sent.whole, loss=repr(loss), rates=self.state.rates())
        if plan.last and not plan.local:
            model.take_buffers()
        if answer.means is None:
            self.mute()
            model.show_zeros(answer.side)
            return
        now.peers, self.ring.loss = answer.means.peers, float(answer.means.loss)
        self.state.set_rates(answer.means.rates)
        model.show_means(answer.side, answer.means.unused, answer.means.rows)

    def reduce_again(self, run):
        spare = 1 - self.model.shown
        unused, _ = self.model.collect(run, spare, self.now.plan.weight, True, False, {})
        means = self.ask("again", unused=unused).means
        if means is None:
            self.now.muted = True
        else:
            self.model.add_means(spare, means.unused)

    def update(self, optimizer, step, closure):
        loss = None
        if closure:
            with torch.enable_grad():
                loss = closure()
        now = self.now
        if now is None and self.own_gradients and not self.alone:
            raise Error("optimizer.step() with gradients that are of no batch of ring.sampler(), and so of this peer alone: "
                        "train on one sampler, and call backward before its next batch is fetched")
        if now and not now.backwards:  # gradients that the script has set itself
            self.backward(self.model.claim_gradients(), None)
        if now:
            now.updates += 1
        if not (now.muted if now else self.behind()):
            if not self.alone and not (now and now.plan.alone and not now.plan.last):
                self.model.spend(optimizer)
            step()
        if now is None and not self.alone:
            self.model.carry()
        return loss

    def skipped(self):
        """The script has left out a batch. The other peers wait for this one, and may update."""
        self.backward(lambda: None, None)
        if self.now.peers > 1 and not self.state.phase.longest and any(g is not None for g in self.model.gradients()):
            for optimizer in self.optimizers:
                optimizer.step()

    def end_pass(self):
        now, self.now = self.now, None
        if now is None:
            return
        plan = now.plan
        if now.same_bits:
            now.same_bits.__exit__(None, None, None)
        if now.undo:
            self.state.roll_back(now.undo[0])
            self.model.show(now.undo[1])
        self.state.end_pass()
        if not now.backwards:  # the script has only looked at the batch, and gets it again
            return
        if not (plan and plan.more):
            self.phase.count(now.updates)
        if plan is None:
            return
        self.took = self.plans.popleft()
        if plan.alone:
            if plan.samples:
                self.ring.steps += 1
                self.own_loss += self.ring.loss * plan.weight
            if plan.last:
                self.model.give_buffers()
        elif not now.undo:
            self.model.carry()
            if not plan.local:
                self.state.phase.count(now.updates)

    # The end.

    def save(self, write):
        if self.behind():
            return
        if self.ended and self.now is None and not self.alone:
            self.peer.write = write
            self.ask("save")
        elif self.ring.rank == 0:
            write()

    def leave(self):
        if not self.peer.is_open():
            return
        self.end_pass()
        self.silence(False)
        if self.behind():
            _note(f"the script has ended in epoch {self.epoch + 1}, and the run is in epoch {self.run_epoch + 1}: it was asked for "
                  "fewer epochs, or has stopped early in those that it has missed. With `for epoch in ring.epochs(n)` it skips these")
        elif not self.trained and self.epoch == 0:
            _note("the script has ended without a backward pass on a batch of ring.sampler(), so it has not trained with the others")
        try:
            self.ask("leave", **self.report())
        except Error as e:
            _note(e)
            _exit(1)


def _number(loss):
    return loss.item() if isinstance(loss, torch.Tensor) and loss.numel() == 1 else 0.0


def _sparse(indices, values, shape):
    """A sparse tensor, whose indices are not checked."""
    return torch.ops.aten._sparse_coo_tensor_unsafe(indices, values, shape, dtype=values.dtype, layout=torch.sparse_coo, device=values.device)


def _note(text):
    print("ringrun:", text, file=sys.stderr, flush=True)


def _exit(status):
    sys.stdout.flush()
    if status < 0:  # the launcher is to see the signal that has ended the peer
        with contextlib.suppress(OSError, ValueError):
            signal.signal(-status, signal.SIG_DFL)
        os.kill(os.getpid(), -status)
    os._exit(status)


class _Model:
    """The tensors of the models in the shared memory.

    Weights on the processor move there. Others, on a GPU or in 16 bits, are staged: copied there when the
    peer needs them, and back. Each gradient has two buffers there. Autograd's result is written to one,
    from which the peers read it, and p.grad is then the other one, with the mean. A sparse gradient and its
    mean pass through a third place, as rows and their numbers.
    """
    EARLY_BYTES = 256 << 10  # of gradients, that are worth waking the peer

    def __init__(self, models, optimizers, staging):
        self.staging = staging
        named, self.frozen, self.buffers = {}, [], []
        for k, model in enumerate(models):
            prefix = f"{k}." if len(models) > 1 else ""
            for name, p in model.named_parameters():
                named.setdefault(p, prefix + name)
            for path, module in model.named_modules():
                for name, b in module._buffers.items():
                    if b is not None and b.numel() and name not in module._non_persistent_buffers_set:
                        averaged = b.dim() == 0 or b.dim() == 1 and b.is_floating_point()
                        place = functools.partial(module._buffers.get, name)
                        (self.buffers if averaged else self.frozen).append((f"{prefix}{path}.{name}".lstrip("."), place))
        for p in (p for o in optimizers for group in o.param_groups for p in group["params"]):
            named.setdefault(p, f"parameter {len(named)}")
        for p, name in named.items():
            if isinstance(p, torch.nn.parameter.UninitializedParameter):
                raise Error(f"{name} has no shape yet: run the model once before ringrun.join")
            if p.layout != torch.strided or p.requires_grad and not p.is_floating_point():
                raise Error(f"{name} is {p.dtype}, {p.layout}: only dense tensors of real numbers can be trained")
        self.names, self.optimizers = named, optimizers
        self.params = [p for p in named if p.requires_grad and p.numel()]
        self.frozen += [(name, lambda p=p: p) for p, name in named.items() if p.numel() and not p.requires_grad]
        if not self.params:
            raise Error("no parameter of the model requires a gradient")
        self.index = {id(p): i for i, p in enumerate(self.params)}
        sparse = {id(m.weight) for model in models for m in model.modules()
                  if isinstance(m, (torch.nn.Embedding, torch.nn.EmbeddingBag)) and m.sparse}
        self.sparse = [id(p) in sparse for p in self.params]
        self.batch_norm = any(isinstance(m, torch.nn.modules.batchnorm._BatchNorm) for model in models for m in model.modules())

        self.placed, self.averaged = [], []  # (tensor's getter, its shared memory); of buffers also this peer's own
        self.homes = self.target = self.tell_ready = None
        self.tables = {}  # by the index of an embedding with sparse gradients: the memory for numbers and rows
        self.nodes = []  # of autograd, whose hooks live as long as they do
        self.shown = 0
        self.filled = [False] * len(self.params)  # the gradient is in its buffer, in this step
        self.spent = [False] * len(self.params)   # an optimizer has used the gradient
        self.pending = {}                         # gradients that the script accumulates, by index

    @staticmethod
    def travels_as(p):
        return torch.float64 if p.dtype == torch.float64 else torch.float32

    def memory_needed(self):
        """Room for weights, two gradients, the sum of a round of local steps, and padding. Unused pages cost nothing."""
        trained = sum(p.numel() * max(p.element_size(), 4) + 64 for p in self.params)
        others = sum(t().numel() * t().element_size() + 64 for _, t in self.frozen)
        buffers = sum(16 * b().numel() for _, b in self.buffers)
        rows = sum(8 * len(p) + p.numel() * max(p.element_size(), 4) + 64 for p, sparse in zip(self.params, self.sparse) if sparse)
        return (4 * trained + others + buffers + rows + (2 << 20)) >> 20 << 20

    def view(self, at, like, dtype):
        flat = torch.frombuffer(self.memory, dtype=dtype, count=like.numel(), offset=at)
        return flat.as_strided(like.shape, torch.empty_like(like, device="meta").stride())

    def move_to(self, memory):
        """Puts the tensors into the memory, and returns their layout."""
        self.memory, at = memory, 0

        def reserve(name, shape, size, length):
            nonlocal at
            place, at = at, at + -(-length // 64) * 64
            return {"name": name, "shape": shape, "size": size, "at": place}

        def place(get, name, dtype, trained):
            t = get()
            size = torch.empty(0, dtype=dtype).element_size()
            length = t.numel() * size
            if trained:
                entry = reserve(name, list(t.shape) or [1], size, length)
            else:
                entry = reserve(f"{name} {tuple(t.shape)} {str(dtype)[6:]}, frozen", [-(-length // 4)], 4, length)
            shared = self.view(entry["at"], t, dtype)
            shared.copy_(t.detach())
            if t.device.type == "cpu" and t.dtype == dtype and not self.staging:
                t.data = shared
            self.placed.append((get, shared))
            return entry

        layout = {"trained": [place(lambda p=p: p, self.names[p], self.travels_as(p), True) for p in self.params],
                  "frozen": [place(get, name, get().dtype, False) for name, get in self.frozen]}
        for i, p in enumerate(self.params):
            if self.sparse[i] and p.is_contiguous():
                entry = layout["trained"][i]
                entry["rows"] = reserve("", [], 8, 8 * len(p) + p.numel() * entry["size"])["at"]
                numbers = torch.frombuffer(memory, dtype=torch.int64, count=len(p), offset=entry["rows"])
                self.tables[i] = numbers, self.view(entry["rows"] + 8 * len(p), p, self.travels_as(p))
        count = sum(get().numel() for _, get in self.buffers)
        if count:
            shared, own = (reserve("buffers, such as running statistics", [count], 8, 8 * count) for _ in range(2))
            layout.update(buffers=shared, own=own)
            offset = 0
            for _, get in self.buffers:
                self.averaged.append((get, *(self.view(x["at"] + offset, get(), torch.float64) for x in (shared, own))))
                self.averaged[-1][1].copy_(get())
                offset += 8 * get().numel()
        return dict(layout, free=at)

    def staged(self):
        return ((t, shared) for t, shared in ((get().data, shared) for get, shared in self.placed) if t.data_ptr() != shared.data_ptr())

    def stage(self):
        for t, shared in self.staged():
            shared.copy_(t)

    def unstage(self):
        for t, shared in self.staged():
            t.copy_(shared)

    def give_buffers(self):
        for get, _, own in self.averaged:
            own.copy_(get().data)

    def take_buffers(self):
        for get, shared, _ in self.averaged:
            b = get().data
            b.copy_(shared if b.is_floating_point() else shared.round())

    def at_least(self, samples):
        """A batch that the script can compute. A peer without samples gets some that do not count."""
        samples = samples or [0]
        return samples * 2 if len(samples) == 1 and self.batch_norm else samples

    # Gradients.

    def map_gradients(self, homes):
        self.homes = [[self.view(at[side], p, self.travels_as(p)) for p, at in zip(self.params, homes)] for side in (0, 1)]
        for i, p in enumerate(self.params):
            trained, complete = p.requires_grad, functools.partial(self.complete, i)
            p.requires_grad_(True)  # the script may have frozen it for now
            if hasattr(p, "register_post_accumulate_grad_hook"):  # since torch 2.1
                p.register_post_accumulate_grad_hook(complete)
            else:
                self.nodes.append(p.expand_as(p).grad_fn.next_functions[0][0])  # accumulates p.grad
                self.nodes[-1].register_hook(complete)
            p.requires_grad_(trained)

    def gradients(self):
        return [p.grad for p in self.params]

    def show(self, gradients):
        for p, g in zip(self.params, gradients):
            p.grad = g

    def collect(self, run, side, weight, first, early, tables):
        """Runs a backward pass whose gradients go to the buffers, or as rows to the tables.

        Returns the unused parameters, and what the peer has yet to hear of the others.
        """
        before = [(p, p.grad) for p in self.params if p.grad is not None]
        for p, _ in before:
            p.grad = None
        if first:
            self.filled = [False] * len(self.params)
        self.target = target = types.SimpleNamespace(homes=self.homes[side], weight=weight, early=early, tables=tables,
                                                     ready=[], bytes=0, rows={}, whole=[])
        try:
            run()
        finally:
            self.target = None
            for p, g in before:
                p.grad = g
        return [i for i, filled in enumerate(self.filled) if not filled], target

    def complete(self, i, *_):
        """Moves a gradient from autograd to its buffer, weighted by this peer's samples."""
        p, to = self.params[i], self.target
        if to is None:
            return
        g, p.grad, home = p.grad, None, to.homes[i]
        if g is None or not to.weight:
            return
        if i in to.tables and i not in to.rows and g.is_sparse and g.sparse_dim() == 1 and g._nnz() <= len(p):
            numbers, rows = (x[:g._nnz()] for x in to.tables[i])
            numbers.copy_(g._indices()[0])
            torch.mul(g.detach()._values().to(rows), to.weight, out=rows)
            to.rows[i] = len(numbers)
        else:
            if g.requires_grad or g.is_sparse or self.is_staged(p, home):
                g = g.detach().to(home, copy=True).to_dense()
            if i in to.tables:
                to.whole.append(i)
            if self.filled[i]:
                home.add_(g, alpha=to.weight)
            else:
                torch.mul(g, to.weight, out=home)
        self.filled[i] = True
        if to.early and i not in to.tables:  # the peer adds their rows after the pass
            to.ready.append(i)
            to.bytes += 4 * home.numel()
            if to.bytes >= self.EARLY_BYTES:
                self.tell_ready(to.ready)
                to.ready, to.bytes = [], 0

    def claim_gradients(self):
        """Returns a backward pass that yields what is in p.grad now."""
        def run():
            self.show(gradients)
            for i in range(len(gradients)):
                self.complete(i)
        gradients = self.gradients()
        self.show([None] * len(gradients))
        return run

    def is_staged(self, p, shared):
        return self.staging or p.dtype != shared.dtype or not p.is_cpu

    def as_gradient(self, i, mean, rows=None):
        """Returns what p.grad is for a mean. With rows, that is so many rows of its table."""
        p = self.params[i]
        if rows is not None:
            numbers, values = self.tables[i]
            return _sparse(numbers[None, :rows].to(p.device, copy=True), values[:rows].to(p, copy=True), p.shape)._coalesced_(True)
        if self.sparse[i]:
            return mean.to(p).to_sparse(1)
        return mean.to(p, copy=True) if self.is_staged(p, mean) else mean

    def show_means(self, side, unused, rows):
        self.shown = side
        self.add_means(side, unused, rows)

    def add_means(self, side, unused, rows=None):
        """Adds means to p.grad, as a backward pass would. p.grad never lies in the buffer of the next one."""
        unused = set(unused or ())
        for i, (p, mean, shown) in enumerate(zip(self.params, self.homes[side], self.homes[self.shown])):
            if i in unused:
                continue
            self.spent[i], count = False, rows and getattr(rows, str(i), None)
            if p.grad is not None:
                p.grad.add_(self.as_gradient(i, mean, count))
            else:
                p.grad = self.as_gradient(i, mean if mean is shown else shown.copy_(mean), count)

    def show_zeros(self, side):
        self.show([self.as_gradient(i, home, 0) if i in self.tables else self.as_gradient(i, home.zero_())
                   for i, home in enumerate(self.homes[side])])

    def spend(self, optimizer):
        for group in optimizer.param_groups:
            for p in group["params"]:
                i = self.index.get(id(p))
                if i is not None:
                    self.spent[i] = True
                elif p.grad is not None and p.numel():
                    raise Error(f"{self.names.get(p, 'a parameter')} was frozen or not in the model at ringrun.join, and is trained now: "
                                "join first, and then freeze what is to be unfrozen later")

    def adopt(self, pending):
        """Takes the accumulated gradients of the run."""
        self.pending = {i: self.as_gradient(i, g) for i, g in pending.items()}
        self.show([self.pending.get(i) for i in range(len(self.params))])
        self.spent = [False] * len(self.params)

    def carry(self):
        """After a step: keeps the gradients that an optimizer has yet to use, outside of the buffers."""
        self.pending, optimized = {}, None
        for i, p in enumerate(self.params):
            if not self.spent[i] and p.grad is not None:
                optimized = optimized or {id(q) for o in self.optimizers for group in o.param_groups for q in group["params"]}
                if id(p) in optimized:
                    in_buffer = self.homes and p.grad is self.homes[self.shown][i]
                    p.grad = self.pending[i] = p.grad.clone() if in_buffer else p.grad
                    continue
            p.grad = None


class _State:
    """What peers hold in common besides the tensors of the model: optimizers, schedulers, and what the script keeps.

    It is saved as a line of JSON and the bytes of the tensors that this names. Pickle would not do: equal
    states must give equal bytes, and a file must not run code.
    """
    VERSION = 1

    def __init__(self, model, optimizers):
        self.model, self.optimizers = model, optimizers
        self.kept = []
        self.phase = _Phase()
        self.received = None      # (head, bytes) of a state that waits for the script to get there
        self.epoch = 0            # of the last one
        self.local = False        # peers take local steps, so what they have accumulated is their own
        self.at_epoch_end = None  # a snapshot; who loads this state runs the script's code after the epoch again
        self.first_rates = None   # at the start of the pass, before the script may set its own

    def find_schedulers(self):
        schedule = torch.optim.lr_scheduler
        schedulers = (getattr(schedule, "LRScheduler", schedule._LRScheduler), schedule.ReduceLROnPlateau)
        scaler = getattr(torch.amp, "GradScaler", torch.cuda.amp.GradScaler)
        gc.collect()
        found = [x for x in gc.get_objects()
                 if issubclass(type(x), scaler) and x.is_enabled()
                 or issubclass(type(x), schedulers) and any(getattr(x, "optimizer", None) is o for o in self.optimizers)]
        found = [x for x in found if not any(x is k for k in self.kept)]
        self.kept += sorted(found, key=lambda x: (type(x).__name__, json.dumps(_encode(x.state_dict(), []))))

    def groups(self):
        return [group for o in self.optimizers for group in o.param_groups]

    def rates(self):
        return [float(group.get("lr") or 0) for group in self.groups()]

    def set_rates(self, rates):
        if rates:
            for group, own, rate in zip(self.groups(), self.rates(), rates):
                if own != rate:
                    group["lr"] = rate

    def begin_pass(self):
        self.first_rates = [group.get("lr") for group in self.groups()]
        for x in self.kept:  # an epoch in which a peer has died may have one more batch
            if isinstance(x, torch.optim.lr_scheduler.OneCycleLR):
                x.last_epoch = min(x.last_epoch, x.total_steps - 1)

    def end_pass(self):
        self.first_rates = None

    def end_epoch(self):
        self.at_epoch_end = self.snapshot()

    def settings(self):
        """What the script itself may change: the options of the optimizers, and what is kept."""
        groups = [{k: v for k, v in sorted(group.items()) if k != "params"} for group in self.groups()]
        return groups, [x if isinstance(x, dict) else x.state_dict() if hasattr(x, "state_dict") else vars(x) for x in self.kept]

    def snapshot(self):
        tensors = []
        return _encode(self.settings(), tensors), [t.clone() for t in tensors]

    def roll_back(self, snapshot):
        own = self.settings()
        groups, kept = _decode(*snapshot, own)
        if (len(groups), len(kept)) != tuple(map(len, own)):
            raise Error(f"the run has {len(groups)} parameter groups and keeps {len(kept)} schedulers and the like, this script has "
                        f"{len(own[0])} and {len(own[1])}: start all peers with the same script and options, or use -checkpoint-anew")
        for group, saved in zip(self.groups(), groups):
            group.update(saved)
        for x, saved in zip(self.kept, kept):
            if isinstance(x, dict):
                x.update(saved)
            elif hasattr(x, "state_dict"):
                x.load_state_dict(saved)
            else:
                vars(x).update(saved)

    def moments(self):
        """What optimizers keep for each parameter, and accumulated gradients."""
        states = [o.state_dict()["state"] for o in self.optimizers]
        return [{i: dict(sorted(s[i].items())) for i in sorted(s, key=str) if s[i]} for s in states], self.model.pending

    def dump(self, epoch, loss):
        """Returns the state in pieces."""
        if self.received:
            return [self.received[1]]
        if self.at_epoch_end:
            settings, tensors = self.at_epoch_end[0], list(self.at_epoch_end[1])
        else:
            groups, kept = self.settings()
            for group, rate in zip(groups, self.first_rates or ()):
                group["lr"] = rate
            tensors = []
            settings = _encode((groups, kept), tensors)
        head = {"version": self.VERSION, "epoch": epoch, "loss": loss, "phase": vars(self.phase),
                "optimizers": [type(o).__name__ for o in self.optimizers], "settings": settings, "moments": _encode(self.moments(), tensors)}
        tensors = [t.to_dense().cpu().contiguous() for t in tensors]
        head["tensors"] = [[str(t.dtype)[6:], list(t.shape)] for t in tensors]
        pieces = []
        for piece in [json.dumps(head).encode() + b"\n", *map(_bytes_of, tensors)]:
            pieces += [piece, bytes(-len(piece) % 16)]
        return pieces

    def receive(self, payload):
        head = json.loads(payload[:payload.index(b"\n")])
        own = [type(o).__name__ for o in self.optimizers]
        if head["version"] != self.VERSION:
            raise Error(f"the state of the run has version {head['version']}, and this ringrun reads {self.VERSION}: take a newer one")
        if head["optimizers"] != own:
            raise Error(f"the run trains with {', '.join(head['optimizers'])}, this script with {', '.join(own)}: "
                        "start all peers with the same script and options, or use -checkpoint-anew")
        self.received, self.epoch = (head, payload), head["epoch"]

    def received_phase(self):
        return _Phase(**self.received[0]["phase"])

    def restore(self):
        """Makes the received state that of the script, and returns the last loss of the run."""
        self.phase = self.received_phase()
        (head, payload), self.received = self.received, None
        tensors, at = [], payload.index(b"\n") + 1
        for dtype, shape in head["tensors"]:
            at += -at % 16
            tensors.append(torch.empty(shape, dtype=getattr(torch, dtype)))
            to = _bytes_of(tensors[-1])
            to[:] = memoryview(payload)[at:at + len(to)]
            at += len(to)
        del payload
        states, pending = _decode(head["moments"], tensors, None)
        for optimizer, state in zip(self.optimizers, states):
            groups = list(optimizer.param_groups)  # scripts and schedulers hold on to them
            optimizer.load_state_dict(dict(optimizer.state_dict(), state=state))
            optimizer.param_groups[:] = groups
        self.roll_back((head["settings"], tensors))
        if not self.local:
            self.model.adopt(pending)
        self.model.take_buffers()
        return head["loss"]


def _bytes_of(tensor):
    """The memory of a contiguous tensor, which lives as long as the result."""
    length = tensor.numel() * tensor.element_size()
    if not length:
        return memoryview(bytearray())
    array = (ctypes.c_ubyte * length).from_address(tensor.data_ptr())
    array.tensor = tensor
    return memoryview(array).cast("B")


def _encode(x, tensors):
    """Returns x for JSON, and appends its tensors. Functions and other objects stay behind: each peer keeps its own."""
    if isinstance(x, torch.Tensor):
        tensors.append(x.detach())
        return {"tensor": len(tensors) - 1}
    if isinstance(x, dict):
        return {"dict": [[_encode(k, tensors), _encode(v, tensors)] for k, v in x.items()]}
    if isinstance(x, (list, tuple)):
        return {"list" if isinstance(x, list) else "tuple": [_encode(v, tensors) for v in x]}
    if x is None or isinstance(x, (bool, int, float, str)):
        return x
    if type(x).__module__ == "numpy" and hasattr(x, "shape"):
        return {"numpy": _encode(torch.from_numpy(x.copy()), tensors)} if x.shape else x.item()
    return {"own": None}


def _decode(x, tensors, own):
    """The reverse of _encode. own is what this peer has in the same place."""
    if not isinstance(x, dict):
        return x
    (kind, items), = x.items()
    if kind == "tensor":
        return tensors[items].to(own.device) if isinstance(own, torch.Tensor) else tensors[items]
    if kind == "dict":
        own = own if isinstance(own, dict) else {}
        result = type(own)() if type(own) in (collections.Counter, collections.OrderedDict) else {}
        for k, v in items:
            k = _decode(k, tensors, None)
            result[k] = _decode(v, tensors, own.get(k))
        return result
    if kind == "numpy":
        return _decode(items, tensors, None).numpy()
    if kind == "own":
        return own
    own = own if isinstance(own, (list, tuple)) else ()
    result = [_decode(v, tensors, own[i] if i < len(own) else None) for i, v in enumerate(items)]
    return result if kind == "list" else tuple(result)


class _SameBits(torch.overrides.TorchFunctionMode):
    """Makes clipping and optimizers give the same bits on all processors, once a pass has its mean gradient.

    Torch computes a + b*c with one rounding or with two, and adds up a norm in an order, that depend on the
    processor and the threads. Here each operation rounds by itself, and norms and roots are taken in 64 bits.
    """
    TERMS = {  # what each function adds to its first argument
        "add": lambda x, other, alpha=1: other * alpha,
        "sub": lambda x, other, alpha=1: other * -alpha,
        "addcmul": lambda x, tensor1, tensor2, value=1: (tensor1 * value).mul_(tensor2),
        "addcdiv": lambda x, tensor1, tensor2, value=1: (tensor1 * value).div_(tensor2),
        "lerp": lambda x, end, weight: (end - x).mul_(weight),
    }
    WIDE = ("norm", "vector_norm", "linalg_vector_norm", "sqrt", "rsqrt")

    def __init__(self, now):
        super().__init__()
        self.now = now

    @staticmethod
    def probe(device):
        """Returns a number that is equal on peers that need none of this."""
        a, b, c = ((torch.arange(1, 100001) * k % 10007 + 1).float().div(4099).to(device) for k in (7919, 613, 3571))
        results = [a.add(b, alpha=0.3), a.addcmul(b, c, value=0.3), a.addcdiv(b, c, value=0.3), a.lerp(b, 0.3), a.sqrt(),
                   *(x[:n].norm().reshape(1) for x in (a, b, c) for n in (100, 1000, 100000))]
        return zlib.crc32(_bytes_of(torch.cat(results).cpu()), zlib.crc32(torch.__version__.encode()))

    def __torch_function__(self, func, classes, args=(), kwargs=None):
        name, kwargs = getattr(func, "__name__", ""), kwargs or {}
        short = name[len("_foreach_"):] if name.startswith("_foreach_") else name
        op = short.rstrip("_")
        if not self.now.backwards or not args or kwargs.get("out") is not None or op not in self.TERMS and op not in self.WIDE:
            return func(*args, **kwargs)
        if short == name:
            return self.compute(func, op, short != op, args, kwargs)
        return [self.compute(getattr(torch.Tensor, short), op, short != op, [a[i] if isinstance(a, (list, tuple)) else a for a in args], kwargs)
                for i in range(len(args[0]))]

    def compute(self, func, op, in_place, args, kwargs):
        tensors = [a for a in args if isinstance(a, torch.Tensor)]
        x = args[0]
        if (not tensors or x is not tensors[0] or not x.is_floating_point() or op in ("add", "sub") and "alpha" not in kwargs
                or any(t.is_sparse or t.dim() and t.shape != x.shape or t.requires_grad and torch.is_grad_enabled() for t in tensors)):
            return func(*args, **kwargs)
        if op in self.WIDE:
            result = func(x.double(), *args[1:], **kwargs).to(x.dtype) if not kwargs.get("dtype") else func(*args, **kwargs)
            return x.copy_(result) if in_place else result
        term = self.TERMS[op](*args, **kwargs)
        return x.add_(term) if in_place else x + term


def _iterate_loader(loader, plain_iter, alone):
    """Stands for DataLoader.__iter__."""
    sampler = loader.batch_sampler if loader.batch_sampler is not None else loader.sampler
    if isinstance(loader.sampler, Sampler) and sampler is not loader.sampler:
        raise Error("ring.sampler() yields whole batches: write DataLoader(data, batch_sampler=batches), without sampler and batch_size")
    if loader.num_workers and not alone and not isinstance(loader.worker_init_fn, _WorkerInit):
        loader.worker_init_fn = _WorkerInit(loader.worker_init_fn)
    if loader.num_workers and isinstance(sampler, Sampler):
        return _prefetch(loader, sampler, plain_iter)
    return plain_iter(loader)


def _prefetch(loader, sampler, plain_iter):
    """Yields the batches of a DataLoader with workers.

    Who gets which samples is known only when a step begins, and workers must read ahead. So they get
    predictions, which hold as long as peers and their shares stay the same. What turns out wrong is dropped.
    """
    ahead = 4 * loader.num_workers * loader.prefetch_factor
    asked, planned = collections.deque(), collections.deque()  # the batches that workers have, and will get
    loaded = last = None

    def feed():
        nonlocal loaded, last
        while True:
            if not planned:
                soon = sampler._loop.upcoming(ahead)
                planned.extend(soon[soon.index(last) + 1:] if last is not wanted and last in soon else soon)
            if not planned:
                exhausted.append(True)
                return
            last = planned.popleft()
            asked.append(last)
            yield last

    for wanted in sampler:
        if wanted not in asked:
            planned.clear()
            planned.append(wanted)
            if loaded is None or exhausted:
                asked.clear()
                loaded, exhausted, sampler._feed = None, [], feed
                try:
                    loaded = plain_iter(loader)
                finally:
                    sampler._feed = None
        while True:
            batch = next(loaded)
            if asked.popleft() == wanted:
                break
        yield batch


class _WorkerInit:
    """Takes a DataLoader's worker out of the process group, whose SIGTERM asks this peer to finish its step."""

    def __init__(self, init):
        self.init = init

    def __call__(self, worker):
        os.setpgid(0, 0)
        if self.init:
            self.init(worker)


def _take_secrets():
    """Removes the secret variables from the environment, which all children inherit, and returns all taken so far.

    They are kept beside the authkey of multiprocessing, so that a process which it starts can still be the one
    that joins, also by spawn. _Peer clears them.
    """
    taken = multiprocessing.current_process()._config.setdefault("ringrun", {})
    taken.update({name: os.environ.pop(name) for name in ("RINGRUN_SECRET", "RINGRUN_TURN") if name in os.environ})
    return taken


def _find_ringrun():
    """Returns the program that is to be the peer, or None if this script is alone."""
    env = {**_take_secrets(), **os.environ}
    if "RINGRUN_EXE" in env:
        return os.path.expanduser(env["RINGRUN_EXE"])
    for_peer = ("RINGRUN_SECRET", "RINGRUN_FOUND", "RINGRUN_JOIN", "RINGRUN_CHECKPOINT_DIR")
    if not any(name in env for name in for_peer) and env.get("WORLD_SIZE", "1") == "1":
        return None
    exe = shutil.which("ringrun")
    if not exe:
        raise Error("another launcher has started this script as a peer, and there is no ringrun in PATH: put it there, or set RINGRUN_EXE")
    return exe


@contextlib.contextmanager
def _coarse_timers():
    """Lets the timers of a child be half a millisecond late. Go's runtime else interrupts each sum every 20 µs."""
    set_timer_slack, prctl = 29, getattr(ctypes.CDLL(None), "prctl", lambda *_: None)
    prctl(set_timer_slack, ctypes.c_ulong(500000))
    try:
        yield
    finally:
        prctl(set_timer_slack, ctypes.c_ulong(0))  # the default


def _memory_file():
    """Returns a file that is never written to a disk, if the system has such. conda's Python lacks os.memfd_create."""
    close_on_exec, allow_sealing = 1, 2
    create = getattr(ctypes.CDLL(None), "memfd_create", None)
    fd = create(b"ringrun", close_on_exec | allow_sealing) if create else -1
    return open(fd, "r+b") if fd >= 0 else tempfile.TemporaryFile()


class _Peer:
    """The child process. The messages are described in message.go, beside this file in ringrun's source."""

    def __init__(self, exe, size, obey):
        self.obey, self.write = obey, None
        self.pid, self.over, self.drain = os.getpid(), False, False
        self.claimed = False  # see claim_ctrl_c
        self.lock = threading.Lock()  # autograd has a thread for each GPU
        file = _memory_file()
        self.socket, theirs = socket.socketpair()
        with file, theirs:
            file.truncate(size)
            self.memory = mmap.mmap(file.fileno(), size)
            fds, env = [theirs.fileno(), file.fileno()], {**_take_secrets(), **os.environ}
            command = [exe, "_python", *map(str, fds), *sys.argv[1:]]
            try:  # the launcher's pipe for reports, unless a wrapper has closed it
                if not stat.S_ISFIFO(os.fstat(int(env["RINGRUN_REPORT"])).st_mode):
                    raise OSError
                fds.append(int(env["RINGRUN_REPORT"]))
            except (KeyError, OSError):
                env.pop("RINGRUN_REPORT", None)
            with _coarse_timers():
                self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=fds, env=env)
        os.environ["RINGRUN_JOINED"] = "1"
        _take_secrets().clear()
        self.socket.settimeout(None)
        self.lines = open(self.socket.fileno(), "rb", closefd=False)
        self.encode, self.decode = json.JSONEncoder().encode, json.JSONDecoder(object_hook=_Message).raw_decode
        if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.signal(signal.SIGTERM, self.on_sigterm)
        self.excepthook, sys.excepthook = sys.excepthook, self.on_exception

    def is_open(self):
        return not self.over and os.getpid() == self.pid

    def on_sigterm(self, *_):
        if not self.is_open():
            _exit(-signal.SIGTERM)
        self.drain = True

    def claim_ctrl_c(self):
        """Asks for Ctrl-C as SIGINT once the script has its own handler; see signalForCtrlC in ringrun's source."""
        if self.claimed or signal.getsignal(signal.SIGINT) in (signal.default_int_handler, signal.SIG_DFL, signal.SIG_IGN):
            return
        if threading.current_thread() is threading.main_thread():
            self.claimed = True
            if signal.getsignal(signal.SIGURG) == signal.SIG_DFL:
                signal.signal(signal.SIGURG, lambda *_: None)

    def on_exception(self, kind, error, traceback):
        self.excepthook(kind, error, traceback)
        if self.is_open():
            self.over = True
            self.tell({"op": "fail", "error": f"{kind.__name__}: {error}"})
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.wait(5)  # it tells the others, and the launcher

    def tell(self, message, pieces=()):
        if self.drain:
            message["drain"] = True
        try:
            with self.lock:
                for piece in (self.encode(message).encode() + b"\n", *pieces):
                    self.socket.sendall(piece)
        except ConnectionError:
            pass  # ask notices that the peer has ended

    def ask(self, request):
        if not self.is_open():
            raise Error("this process has left the run")
        self.claim_ctrl_c()
        self.tell(request)
        failure = None
        while True:
            try:
                line = self.lines.readline()
            except ConnectionError:
                line = b""
            if not line.endswith(b"\n"):
                _exit(self.process.wait() or 1)
            answer, _ = self.decode(line.decode())
            if answer.over:
                self.over = True
                self.process.wait()
                if failure:
                    raise failure
            if not answer.order:
                return answer
            if answer.order == "write":
                try:
                    self.write()
                except Exception as e:  # the next peer writes, and this one fails
                    failure = e
                self.tell({"op": "done", "error": f"{type(failure).__name__}: {failure}" if failure else ""})
                continue
            payload = self.lines.read(answer.bytes or 0)
            if len(payload) == (answer.bytes or 0):
                pieces = self.obey(answer.order, payload) or ()
                self.tell({"op": "done", "bytes": sum(map(len, pieces))}, pieces)


class _Alone:
    """Stands for the peer in a script that no launcher has started. It deals the batches of ringrun -n 1."""

    def __init__(self):
        self.steps, self.spec = 0, None
        self.walk, self.order = -1, None  # through the data

    def ask(self, request):
        self.spec = spec = request.get("samples", self.spec)
        answer = {"rank": 0, "size": 1, "steps": self.steps}
        size = spec["batch"]
        per_walk = -(-spec["count"] // size)
        walk, first = divmod(self.steps, per_walk)
        left = (spec["steps"] or per_walk) * (request.get("epoch", -1) + 1) - self.steps
        if left > 0:
            if walk != self.walk:
                self.walk, self.order = walk, _shuffled(spec["count"], spec["seed"], walk)
            answer["passes"] = [_Message({"samples": self.order[i * size:(i + 1) * size], "weight": 1, "alone": True})
                                for i in range(first, min(first + left, per_walk))]
            self.steps += len(answer["passes"])
        return _Message(answer)


def _shuffled(count, seed, epoch):
    """The order of an epoch, as in elastic/internal/sampler/order.go: a Feistel network, in signed 64-bit integers."""
    def signed(x):
        return (x + 2**63) % 2**64 - 2**63

    def mix(x):
        x = x + signed(0x9e3779b97f4a7c15)
        for shift, factor in ((30, 0xbf58476d1ce4e5b9), (27, 0x94d049bb133111eb), (31, 1)):
            x = (x ^ (x >> shift) & (2**(64 - shift) - 1)) * signed(factor)
        return x

    def integers(*values):
        return torch.tensor([signed(v) for v in values], device="cpu")

    half = (max(count - 1, 1).bit_length() + 1) // 2
    key, mask = mix(integers(seed)) ^ mix(integers(epoch + 0x9e3779b97f4a7c15)), 2**half - 1
    order = torch.arange(count, device="cpu")
    left = order.clone()  # the positions whose sample is not found yet
    while len(left):
        l, r = order[left] >> half, order[left] & mask
        for i in range(6):
            l, r = r, l ^ mix(r ^ key ^ (i << 56)) & mask
        order[left] = l << half | r
        left = left[order[left] >= count]
    return order.tolist()


# A copy beside the script may be of another version than the ringrun that has started it, whose module then counts.
if os.environ.get("RINGRUN_MODULE", __file__) != __file__ and os.path.isfile(os.environ["RINGRUN_MODULE"]):
    __file__ = os.environ["RINGRUN_MODULE"]
    with open(__file__, "rb") as _source:
        exec(compile(_source.read(), __file__, "exec"))
else:
    _take_secrets()
