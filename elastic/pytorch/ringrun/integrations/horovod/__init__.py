"""The interface of Horovod 0.28.1 for torch. Under ringrun, ranks/hooks.py gives these modules Horovod's names.

They differ from Horovod in these ways:

- Asynchronous collectives make progress only during poll, synchronize and blocking calls, not in the background.
- Ranks that wait for different collectives get an error.
- SyncBatchNorm also works on the CPU.
- DistributedOptimizer keeps the state of the optimizer that it wraps. It also reduces the gradients of a closure that is
  passed to step, and those of parameters that are thawed or added later.
- TorchState also rolls schedulers, lists and dicts back to the last commit.
- With hvd.elastic, the local ranks have a gap while a worker is missing.

The files:

api            horovod.torch
basics, build  init, ranks and process sets; what Horovod was built with
blocking       the collectives that autograd can pass through
starting       their asynchronous forms
engine         runs a collective when all ranks have asked for its name
negotiation    finds out when that is
objects        broadcasts of models, optimizers and objects
optimizer      DistributedOptimizer
elastic        hvd.elastic
"""

__all__ = ["__version__"]
__version__ = "0.28.1"
