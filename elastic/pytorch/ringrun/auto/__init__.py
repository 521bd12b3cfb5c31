"""ringrun.join, which finds out a script's state, its batches and the weight of its loss, and drives the core's step.

What a script calls:

    api                           join and Ring
    samplers, loaders             the batches of one process, and DataLoaders for them
    sets, streams                 batches over the data of several sites, and of an IterableDataset

Following the script:

    loop                          which batch a backward pass belongs to; all that a script needs alone
    member, together, local       the loop of a peer: in general, in step with the others, and with local steps
    watcher, patches              the steps of its optimizers, and other functions of torch that are replaced
    source, place                 the loops that the script is in
    variables, holders, values    what its variables hold
    opaque, doubts                what cannot be restored, and how the user learns of it
    carried                       which of them hold a peer's own samples
    catchup, repeat, iterators    moving its loop forward to the run, and back by one batch
    arrival, finishing, leaving   how it enters the run, completes a step that was saved early, and leaves
    output, quarantine, overlay   what it writes in passes that do not count
    databases                     the same for SQLite
    advice                        the remedies that fit the run

One step:

    reducer, remedies             describing a backward pass to the core, and what to do if it does not cover the batch
    terms, losses, weigher        the weight of each peer's loss
    scalers                       the loss behind a scaled one, and the state of a GradScaler
    mixing, totals                statistics and metrics that cover only one peer's samples
    draws, division               random numbers for each sample, and work that the script divides itself
    private, clipping             differential privacy for each sample
    tracing, sample_gradients     following each sample to the loss, and its gradient
    unverified                    the gradients of samples that cannot be followed
    datacheck                     finding the data that the peers compare

The state for newcomers and checkpoints:

    state, snapshots              what it has, and copies of it
    stored, handover              its bytes, and their way to and from the peer
    facts                         what a newcomer must know before it has the state
    sharing, constants            which of it may go to another site
    origins, drawn                where the constants of a model come from
"""
