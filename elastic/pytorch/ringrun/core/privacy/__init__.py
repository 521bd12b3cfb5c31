"""A Replica with epsilon=. The script's side clips; the peer draws the rows, adds the noise and keeps the budget.

The gradient of a row is computed from that row alone, in one of two ways:

    row by row   The loop gets each row as a batch of one.
    replayed     The loop gets one row of zeros, and its operations are recorded. torch.func.vmap repeats them for each row.

In the second way the script never sees a sample, so whatever it does, the gradient of a row depends on no other. It is
used once a step of the first has shown that the recording gives the same gradient.

The files:

    budget     the arguments of Replica.batches
    pieces     the passes of a step
    rows       the rows that were drawn for it
    shortcut   the choice between the two ways
    session    the exchange with the peer
    clipping   the sum of the clipped gradients
    tape       recording a pass
    replay     repeating it for all rows
"""
