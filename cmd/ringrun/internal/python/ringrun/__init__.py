"""Train a PyTorch model with other peers: ringrun -n 4 python3 train.py

    ring = ringrun.join(model, optimizer)                        # instead of DistributedDataParallel
    loader = ring.loader(loader)                                 # instead of DistributedSampler
    for epoch in range(5):
        for x, y in loader:
            optimizer.zero_grad()
            loss(model(x), y).backward()                         # leaves the gradient of the whole batch in p.grad
            optimizer.step()
    ring.save(lambda: torch.save(model.state_dict(), "m.pt"))    # one peer writes

Call join first. It returns a Ring, whose methods divide batches and evaluations among the peers. The loader's batch size
is the global batch size, so the learning rate does not depend on the number of peers.

The script trains the same model as a single process would, up to rounding; docs/pytorch.md lists the exceptions. If
ringrun detects something that cannot be distributed, the script stops with an Error that names the line and the remedy,
but it does not detect every case. Started as python3 train.py, the script trains alone on the same batches. torch is this
package's only dependency.
"""

# The modules of this package, by subject.
#
# What a script calls:
#
#     api                           join and Ring
#     samplers, loaders             the batches of one process, and DataLoaders for them
#     sets, streams                 batches over the data of several sites, and of an IterableDataset
#     sums                          the results of ring.sum
#
# Following the script:
#
#     loop                          which batch a backward pass belongs to; all that a script needs alone
#     member, together, local       the loop of a peer: in general, in step with the others, and with local steps
#     source, place                 the loops that the script is in
#     variables, holders, values    what its variables hold
#     carried                       which of them hold a peer's own samples
#     catchup, repeat, iterators    moving its loop forward to the run, and back by one batch
#     arrival, finishing, leaving   how it enters the run, completes a step that was saved early, and leaves
#
# One step:
#
#     reducer, ballots              averaging a backward pass, and checking that it covers the batch
#     remedies                      what the peers do if it does not
#     terms, losses, weigher        the weight of each peer's loss
#     mixing                        statistics over the batch that the script computes itself
#     private, clipping             differential privacy for each sample
#     tracing, sample_gradients     following each sample to the loss, and its gradient
#     gradients, buffers            p.grad, and what the forward pass changes
#     lending, hooks                gradients that the script keeps, and its hooks on them
#     totals                        training metrics that cover only one peer's samples
#     batchnorm, seeds, datacheck   SyncBatchNorm, random numbers, and comparing the peers' data
#
# The state for newcomers and checkpoints:
#
#     state, snapshots              what it has, and copies of it
#     stored, link                  its bytes, and their way to and from the peer
#     sharing, constants            which of it may go to another site
#     optimizers, schedules         the script's optimizers and schedulers
#
# One model on each host:
#
#     host, hosted                  when the update is shared, and the tensors in the host's file
#     team, blocks                  dividing the update
#     frozen, regions, pages, heap  frozen parameters, and the memory under all this
#
# The lower half, which does not depend on join:
#
#     peer, signals, environment    the child process that does everything that needs a network
#     executable, version           its program, which must have the version of this package
#     model, serial, same_bits      tensors in shared memory, as bytes, and with equal rounding
#     aliases                       what else refers to the memory of a tensor
#     imports, modes                patching other packages, and intercepting the operations of torch
#     compatibility                 the tested versions, and the private names that torch must have
#     output, errors, advice        what the script writes, messages, and the remedies that fit the run
#
# The packages ranks, horovod and recovery build on that half, for scripts that were written for torchrun or horovodrun.

import importlib.util as _importlib_util
import os as _os
import sys as _sys

__all__ = ["Error", "Ring", "Sampler", "join"]


def _is_command() -> bool:
    """Returns whether python -m ringrun imports the package. The command needs no torch, and must inherit the secrets."""
    importer = _sys._getframe(1).f_back
    while importer is not None and importer.f_code.co_filename.startswith("<frozen importlib"):
        importer = importer.f_back
    return importer is not None and importer.f_globals.get("__name__") == "runpy"


def _missing_torch(name: str) -> None:
    """Is the package's __getattr__ where torch is not installed."""
    if name in __all__:
        raise ModuleNotFoundError(f"ringrun.{name} needs torch: {_sys.executable} -m pip install torch", name="torch")
    raise AttributeError(f"module 'ringrun' has no attribute {name!r}")


# A copy beside the script may be of another version than the ringrun that has started it, whose package then counts.
_redirect = _os.environ.get("RINGRUN_MODULE", "")
_original = _os.path.join(_os.path.dirname(_redirect), "ringrun", "__init__.py")

if _os.path.isfile(_redirect) and _os.path.abspath(__file__) != _os.path.abspath(_original):
    __file__ = _redirect
    with open(_redirect, "rb") as _source:
        exec(compile(_source.read(), _redirect, "exec"))
else:
    from .errors import Error
    from .version import __version__ as __version__

    if _importlib_util.find_spec("torch") is None:
        globals()["__getattr__"] = _missing_torch  # hidden from type checkers, which would accept any name
    elif not _is_command():
        from .compatibility import check_join as _check_join

        _check_join()  # the next import uses some of the names
        from .api import Ring, join
        from .environment import hide_ranks_from_accelerate as _hide_ranks_from_accelerate
        from .environment import take_secrets as _take_secrets
        from .samplers import Sampler
        from .samplers import shuffled as _shuffled  # noqa: F401

        _take_secrets()
        _hide_ranks_from_accelerate()
