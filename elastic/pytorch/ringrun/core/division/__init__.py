"""Whether the rows of a batch may be computed in parts, and with which weights. Replica and -elastic both decide here.

Two things must hold. The first is read from the loss in every update, and the second is tested on a few rows now and then.

- The loss is made of sums or of means, and one weight for each part makes all their items count alike.
- No row affects the items of another.

The files:

    terms     the sums and means in the graph of a loss
    weights   the weight of a part, from its terms
    steady    random numbers that are the same for every row, for a trial
    probe     comparing the trial of some rows with those of their parts
"""
