"""Resumes a Replica from a checkpoint of ringrun.join, which releases up to 0.7.0 had.

The files:

    heir      what Committed calls, and the notes for the user
    stored    the format, and the optimizers
    owners    the place of each value in the converted script
    position  how far the run had come
    walks     its order of the samples, which it keeps
"""
