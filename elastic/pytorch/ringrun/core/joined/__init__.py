"""Resumes a Replica from a checkpoint of ringrun.join, which releases up to 0.7.0 had.

From the middle of an epoch the script continues exactly, apart from random numbers such as those of dropout. Otherwise a
note says what differs:

- After the last step of an epoch, the checkpoint lacks the effects of the script's code for the end of that epoch, which
  does not run again. A declared scheduler that counts the epochs is stepped, unless it is a ReduceLROnPlateau.
- From the middle of a step, as after break, it has the update, but not the effects of the code after it. A declared
  scheduler that counts the steps is stepped.
- The batches of an unfinished accumulation are computed again. With another batch size, replica.steps counts batches of the
  new size.
- With a sampler that has its own generator, the epoch goes on at the same batch number in another order, so a sample may
  come twice, or not at all.

The files:

    heir      what Committed calls, and the notes for the user
    stored    the format, and the optimizers
    owners    the place of each value in the converted script
    position  how far the run had come
    course    the same position in the loaders of the Replica
    walks     the order of the samples, which the run keeps
"""
