"""The step that all peers make together. Every Python of a run loads this file, so it imports no torch.

The core reads neither the source nor the variables of a script, and replaces no function of torch for good, except
for the writers of files in writers.py.

Replica:

    replica, scaling              what a script calls, and its GradScaler
    pieces, order                 its micro-batches, and the global batches that they are cut from
    reader, workers               loading their rows
    streams, samples              the rows of an IterableDataset, and the values in a row that can be compared
    training_order                how a new process reaches the run's batch
    session, peer_session         its updates, alone and in a run
    accumulation                  a gradient that stays in this process
    salvage                       what the last survivor keeps of an interrupted one
    skips                         an update that drops its gradient
    evaluation, gathering         its evaluations, and their results in order
    jobs                          dividing evaluations and saves within an update
    early_saves, kept_files       saves before the loop, and putting back the files that they replace
    writers                       noticing the files that libraries write
    locks                         keeping other workers from the same files, also without flock
    declared, storable, committed its state, the values in that, and what the peer sees of it
    supplement, layouts           what travels beside that state, such as strides and ties
    unlisted, extras, inventory   non-persistent buffers, extra state, and changes of the model's structure
    first_values, chance          the settings that a checkpoint replaces, and values that differ in every start
    schedules                     following a schedule of another length after resuming
    outlines                      how the states of two peers differ

One step:

    stepper, ballots              averaging a backward pass, and checking that it covers the batch
    gradients, buffers            p.grad, and what the forward pass changes
    lending, hooks                gradients that the script keeps, and its hooks on them
    lookups                       the gradient of a large embedding, as rows
    batchnorm, same_bits, seeds   SyncBatchNorm, equal rounding, and random numbers
    sums, fingerprints            the results of an evaluation, and comparing the peers' data
    unlike                        which peers leave when their scripts differ

Local steps:

    local_session, roll_call      the rounds of a Replica, and agreeing on their ends
    rounds                        rounds whose samples the peer deals out

Accelerators:

    devices                       this worker's device, its generator, its precision and its streams
    transfers, offloading         copies in flat buckets, and those of the gradients

One model on each host:

    host, hosted                  when the update is shared, and the tensors in the host's file
    store, loans                  that file, which outlasts a team, and how a newcomer maps it
    means                         the mean gradients, as the script sees them
    team, blocks, clipping        dividing the update, and clipping within it
    adam                          the operations of Adam on a block
    fused, avx                    fused Adam on a block as one loop, and its assembler
    frozen, regions, pages, heap  frozen parameters, and the memory under all this
    huge                          huge pages for the weights and gradients
    forks                         what a child process sees of that memory
    capacity                      whether the host has enough memory

The peer, and basics:

    peer, link                    the child process that does everything that needs a network, and its orders
    answers                       the types of its messages
    signals, environment          what the launcher sends to the script
    stacks                        where the script is, for a step that hangs
    trials                        how the runs of ringrun check differ
    executable                    the peer's program, which must have the version of this package
    sources                       reporting the files of code that a script loads
    own_code                      importing the launcher's code on a host that has another version
    model, serial, optimizers     tensors in shared memory and as bytes, and the state of optimizers
    catalog                       where a checkpoint has each tensor of the state_dict
    aliases                       what else refers to the memory of a tensor
    imports, modes                waiting for the import of a package, and intercepting the operations of torch
    compatibility, errors         the tested versions and the private names that torch must have, and messages
"""
