"""The hooks of PEP 517, with which pip and uv build a wheel from a checkout or a git URL."""

import os
import tempfile
from pathlib import Path

from . import binaries, wheels


class UnsupportedOperation(Exception):
    """By this exception PEP 517 lets a backend decline to build a source distribution."""


def build_wheel(wheel_directory: str, config_settings: object = None, metadata_directory: object = None) -> str:
    """Builds the wheel for this machine, and returns its file name."""
    target = binaries.native_target()
    with tempfile.TemporaryDirectory() as scratch:
        executable = binaries.build(target, Path(scratch), os.environ.get("GOFLAGS", ""))
        wheel = wheels.pack(target, executable, binaries.help_files(executable), Path(wheel_directory))
    return wheel.name


def build_sdist(sdist_directory: str, config_settings: object = None) -> str:
    """Declines, because the source of the wheel is the whole Go module."""
    raise UnsupportedOperation("ringrun has no source distribution besides its repository: build with --wheel")
