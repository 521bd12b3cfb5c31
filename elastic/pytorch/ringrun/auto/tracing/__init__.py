"""Follows the samples of a private batch from the loader to the loss.

Clipping bounds the effect of a sample only if the gradients of the other samples do not depend on it. So every tensor that
comes from the batch has a label, which says which sample each element belongs to. An operation keeps that label only if a
rule allows it. Any other result is labelled as mixed: the script may log it, but a loss that depends on it is not verified.
If the samples were seen to affect each other, that loss is refused.

Besides most layers, these forms are verified in a step:

    augmentation           each sample by itself, with torch's random numbers
    the size of the batch  len(x) only in shapes, and to divide the sum of the losses
    padding                pad_sequence or x[:, : lengths.max()] on the inputs; lengths.tolist() for pack_padded_sequence
    tokenizing             a tokenizer of transformers, with the batch's texts as positional arguments
    routing to experts     out[rows] = expert(x[rows]), with a mask or, from torch 2 on, its indices from torch.where
    chunks of a batch      the same code for each chunk, then torch.cat, or + for the sums of their losses
    adversarial inputs     autograd.grad of a summed loss, or the sign() of a mean's gradient
    checkpoint             it always runs with use_reentrant=False

Samples count as mixed even if their effects on each other cancel later, as in the diagonal of x @ y.T, or in
scores - scores.max() before a softmax. Write (x * y).sum(1), and take the maximum of each row.

The modules are:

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
