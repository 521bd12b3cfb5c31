"""Replica, and the sessions that -elastic drives too.

The files:

    replica, scaling          what a script calls, and its GradScaler
    loaders                   several loaders as one
    batch_rows                what the script gathers for the rows of a batch
    pieces, reader            its micro-batches, and loading their rows
    weighing, probing         the weight of a micro-batch, and the test whether its loss adds up
    whole_batches             agreeing that it does not
    statistics                batch norm over the whole batch
    training_order            how a new process reaches the run's batch
    steering, edits           a sampler, and a data set, that training changes after they were read
    seeding                   the seed of the run
    loop_variables            the script's variables, for a new process
    session, peer_session     its updates, alone and in a run
    local_session, roll_call  its rounds with -local, and agreeing on their ends
    accumulation              a gradient that stays in this process
    salvage                   what the last survivor keeps of an interrupted gradient
    skips                     refusing a script's own accumulation
    committed                 what the peer sees of its state
    evaluation, gathering     its evaluations, and their results in order
    jobs                      dividing evaluations and saves within an update
    early_saves               saves before the loop
"""
