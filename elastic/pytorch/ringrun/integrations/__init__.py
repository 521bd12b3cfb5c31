"""Scripts that were written for other launchers. Every Python of a run loads this file, so it imports no torch.

trainers   -elastic: the Trainers of transformers and Lightning
ranks      torch.distributed, as under torchrun
horovod    horovod.torch
recovery   -recover: a spare copy of the process of each rank
written    which files any script writes
fanotify   what Linux knows about that
check      what ringrun check changes in a script, with check_layers
checkup    the training of ringrun doctor -devices
"""
