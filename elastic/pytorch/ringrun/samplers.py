"""Deprecated: import Sampler from ringrun itself."""

from .auto.samplers import Sampler

__all__ = ["Sampler"]
