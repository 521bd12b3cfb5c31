"""Makes the result of each row independent of the others and of chance, for two runs of ringrun check.

Dropout and batch norm differ between one peer and two in any script, and by more than most faults do. The patches are for
the builtins that torch's layers call, so they also reach a function that the script has imported by name. model.eval()
would hide the terms that a loss has only in training. Tried with torch 1.13 and 2.16.
"""

from __future__ import annotations

import functools
from typing import Any, Callable

from ..core.trials import leave_sign

# The rate is the only float among the positional arguments of these, or has one of the keywords.
DROPOUTS = ("dropout", "feature_dropout", "alpha_dropout", "feature_alpha_dropout")
RECURRENT = ("lstm", "gru", "rnn_tanh", "rnn_relu")
ATTENTION = "scaled_dot_product_attention"
RATE_KEYWORDS = {"p", "dropout", "dropout_p"}


def simplify(torch: Any) -> None:
    """Switches dropout off, and lets batch norm normalise each row by itself."""

    def patch(owner: Any, name: str, replacement: Callable[..., Any]) -> None:
        plain = getattr(owner, name)

        @functools.wraps(plain)
        def patched(*args: Any, **kwargs: Any) -> Any:
            return replacement(plain, *args, **kwargs)

        # TorchScript could not compile the patch, and so keeps the plain operation.
        if hasattr(torch.jit, "script"):  # it is gone in torch 2.16
            torch.jit._builtins._register_builtin(patched, f"aten::{name}")
        setattr(owner, name, patched)

    for name in (*DROPOUTS, *(f"{each}_" for each in DROPOUTS), *RECURRENT):
        patch(torch, name, _without_rate)
        patch(torch._VF, name, _without_rate)
    if hasattr(torch.nn.functional, ATTENTION):  # since torch 2.0
        patch(torch.nn.functional, ATTENTION, _without_rate)
    patch(torch.Tensor, "bernoulli_", _expected_mask)
    patch(torch, "batch_norm", functools.partial(_normalise_rows, torch.layer_norm))


def _without_rate(plain: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    keywords = RATE_KEYWORDS & kwargs.keys()
    if any(isinstance(each, float) and each for each in args) or any(kwargs[name] for name in keywords):
        leave_sign("dropout")

    others = [0.0 if isinstance(each, float) else each for each in args]
    return plain(*others, **{**kwargs, **dict.fromkeys(keywords, 0.0)})


def _expected_mask(plain: Callable[..., Any], mask: Any, p: Any = 0.5, **kwargs: Any) -> Any:
    """Serves stochastic depth and other dropout in Python, which divide the mask by p next."""
    if not isinstance(p, float) or not mask.is_floating_point():
        return plain(mask, p, **kwargs)
    leave_sign("dropout")
    return mask.fill_(p)


def _normalise_rows(layer_norm: Callable[..., Any], plain: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Leaves the running statistics alone. It does not use them either, since at first they do not fit the data."""
    if kwargs or not args[5]:
        return plain(*args, **kwargs)
    leave_sign("batch-norm")

    x, weight, bias, _mean, _variance, _is_training, _momentum, eps, _uses_cudnn = args
    shape = [-1, *[1] * (x.dim() - 2)]
    result = layer_norm(x, x.shape[1:], eps=eps)
    if weight is not None:
        result = result * weight.view(shape)
    if bias is not None:
        result = result + bias.view(shape)
    return result.to(x.dtype)
