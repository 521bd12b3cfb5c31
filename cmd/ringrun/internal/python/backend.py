"""Deprecated: forwards pip to elastic/pytorch. A link would not do, since a Go module holds none."""

import importlib
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[4] / "elastic" / "pytorch"))
_backend = importlib.import_module("distribution.backend")

build_wheel = _backend.build_wheel
build_sdist = _backend.build_sdist
UnsupportedOperation = _backend.UnsupportedOperation
