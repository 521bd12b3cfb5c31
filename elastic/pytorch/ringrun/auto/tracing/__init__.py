"""Follows the samples of a private batch from the loader to the loss.

Clipping bounds the effect of a sample only if the gradients of the other samples do not depend on it. So every tensor that
comes from the batch has a label, which says which sample each element belongs to. An operation keeps that label only if a
rule allows it. Any other result is labelled as mixed: the script may log it, but a loss that depends on it is not verified.
If the samples were seen to affect each other, that loss is refused.

    labels     the labels, and where they are kept
    rules      the allowed operations
    escapes    values and sizes that leave torch as Python numbers
    collation  the labels of a new batch
    chunks     a batch that is computed in parts
    idioms     usual calls that the rules alone would refuse
    trace      applies all these to the operations of a script
    padding    checks that a model ignores padding whose length depends on other samples
    backward   the backward pass, with the script's hooks and autograd functions
"""
