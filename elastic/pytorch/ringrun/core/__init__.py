"""The step that all peers make together. Every Python of a run loads this file, so it imports no torch.

The core reads no source of a script, and replaces no function of torch for good, except for the writers of files in
writers.py.

These folders list their own files:

    replica                       Replica, and its sessions
    sites, privacy                what set= and epsilon= add to it
    division                      whether a batch may be computed in parts, and their weights
    state                         the state that a script declares
    joined                        resuming from a checkpoint of ringrun.join
    hosting                       one model on each host

Data and files:

    order, workers                the global batches of a DataLoader, and its workers
    streams, samples              the rows of an IterableDataset, and the values in a row that can be compared
    writers, kept_files           noticing the files that libraries write, and putting back those that a save replaces
    locks                         keeping other workers from the same files, also without flock

One step:

    stepper, ballots              averaging a backward pass, and checking that it covers the batch
    gradients, buffers            p.grad, and what the forward pass changes
    lending, hooks                gradients that the script keeps, and its hooks on them
    lookups                       the gradient of a large embedding, as rows
    batchnorm, same_bits, seeds   SyncBatchNorm, equal rounding, and random numbers
    sums, fingerprints            the results of an evaluation, and comparing the peers' data
    columns                       comparing all rows of a data set that is in memory
    unlike                        which peers leave when their scripts differ
    rounds                        rounds of local steps

Accelerators:

    devices                       this worker's device, its generator, its precision and its streams
    transfers, offloading         copies in flat buckets, and those of the gradients

Memory:

    frozen, regions, pages, heap  frozen parameters, and the memory under all tensors
    huge                          huge pages for the weights and gradients
    capacity                      whether the host has enough memory

The peer, and basics:

    peer, link                    the child process that does everything that needs a network, and its orders
    answers                       the types of its messages
    signals, environment          what the launcher sends to the script
    world, world_size             a script that acts on the number of ranks
    stacks                        where the script is, for a step that hangs
    trials                        how the runs of ringrun check differ
    executable                    the peer's program, which must have the version of this package
    sources                       reporting the files of code that a script loads
    own_code                      importing the launcher's code on a host that has another version
    model, serial, optimizers     tensors in shared memory and as bytes, and the state of optimizers
    catalog                       where a checkpoint has each tensor of the state_dict
    aliases, layouts              what else refers to the memory of a tensor, and its strides and ties
    trees                         the values in nested containers
    views                         the slots and closures of objects, for the search of a script's variables
    imports, modes                waiting for the import of a package, and intercepting the operations of torch
    compatibility, errors         the tested versions and the private names that torch must have, and messages
"""
