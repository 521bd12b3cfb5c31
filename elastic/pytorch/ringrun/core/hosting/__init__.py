"""One model on each host. Go's package host has the same protocol.

The files:

    host, hosted            when the update is shared, and the tensors in the host's file
    store, loans            that file, which outlasts a team, and how a newcomer maps it
    means                   the mean gradients, as the script sees them
    team, blocks, clipping  dividing the update, and clipping within it
    adam                    the operations of Adam on a block
    forks                   what a child process sees of the host's memory
"""
