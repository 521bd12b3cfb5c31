"""A Replica with set=, whose peers hold different data. Replica attaches it through site.py.

Only sums over the sets leave a site, and values that depend on no sample. The peer holds a confidential script to that: it
masks the sums, and refuses any exchange that is not on the short list in session.py.

The files:

    site        the arguments of Replica.batches, and the parts that they select
    order       the batches of all sets together, and this site's rows in them
    pieces      its micro-batches, and their weights
    session     its updates, evaluations and state
    rounds      the same with -local
    constants   the buffers and frozen parameters that may describe a site's data
    variables   the script's variables, which stay at their site
"""
