"""A Replica with set=, whose peers hold different data. Replica attaches it through site.py.

Only sums over the sets leave a site, and values that depend on no sample. The peer holds a confidential script to that: it
masks the sums, and refuses any exchange that is not on the short list in session.py.

What a script sees:

- If the samples of a step are missed, the if still runs. Every p.grad is None, and replica.loss stays as it was.
- replica.sum and replica.sums are NaN if a peer is lost while they are added up. Before the loop, replica.sum covers only
  this site.
- While a set is absent or a stream has ended, a summed loss is scaled up to the full batch size.
- A new process has the first value of a variable in per_site=. Declared state must not steer the sampler.
- With -local, replica.loss is NaN until the first round has ended, and sums= is refused. With a secure sum, a buffer or a
  declared tensor may change only when a round has ended.
- With epsilon=, hooks on parameters get the noisy mean.

The files:

    site        the arguments of Replica.batches, and the parts that they select
    order       the batches of all sets together, and this site's rows in them
    pieces      its micro-batches, and their weights
    session     its updates, evaluations and state
    rounds      the same with -local
    constants   the buffers and frozen parameters that may describe a site's data
    variables   the script's variables, which stay at their site
"""
