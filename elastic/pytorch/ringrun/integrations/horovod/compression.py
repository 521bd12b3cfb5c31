"""Types in which gradients travel. ringrun's own codecs are chosen by -codec."""

from __future__ import annotations

from typing import Any

import torch


class Compressor:
    """Sends tensors as they are. Subclasses convert them."""

    @staticmethod
    def compress(tensor: torch.Tensor) -> tuple[torch.Tensor, Any]:
        """Returns the tensor to reduce, and what decompress needs."""
        return tensor, None

    @staticmethod
    def decompress(tensor: torch.Tensor, ctx: Any) -> torch.Tensor:
        """Converts the reduced tensor back."""
        return tensor


class FP16Compressor(Compressor):
    """Sends floats in 16 bits."""

    @staticmethod
    def compress(tensor: torch.Tensor) -> tuple[torch.Tensor, Any]:
        return (tensor.half() if tensor.is_floating_point() else tensor), tensor.dtype

    @staticmethod
    def decompress(tensor: torch.Tensor, ctx: Any) -> torch.Tensor:
        return tensor.to(ctx)


NoneCompressor = Compressor


class Compression:
    """The values of the argument compression."""

    none = NoneCompressor
    fp16 = FP16Compressor
