"""Resumes a Replica from a checkpoint of ringrun.join, which releases up to 0.7.0 had.

The files:

    heir      what Committed calls, and the notes for the user
    stored    the format, and the optimizers
    owners    the place of each value in the converted script
    position  how far the run had come
    course    the same position in the loaders of the Replica
    walks     the order of the samples, which the run keeps
"""
