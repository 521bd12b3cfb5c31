"""The interface of Horovod 0.28.1 for torch. Under ringrun, ranks/hooks.py gives these modules Horovod's names.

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
