"""Deprecated: import Ring and join from ringrun itself."""

from .auto.api import Ring, join

__all__ = ["Ring", "join"]
