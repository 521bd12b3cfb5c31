"""Deprecated: import Error from ringrun itself."""

from .core.errors import Error

__all__ = ["Error"]
