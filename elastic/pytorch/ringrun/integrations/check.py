"""What ringrun check changes in torch. sitecustomize.py loads this file, so it imports no torch."""

from __future__ import annotations

import functools
import os
from typing import Any

from ..core.imports import when_imported


def install() -> None:
    """Is called once, before a script that the check has started."""
    # This replaces the seed that torch takes from the system, so that the runs of a script without a seed begin alike.
    # Each worker of a run still gets another, as it would without the check.
    seed = int(os.environ["RINGRUN_TRIAL_SEED"])
    when_imported("torch", lambda torch: torch.manual_seed(seed))
    when_imported("torch", _watch_autocast)


def _watch_autocast(torch: Any) -> None:
    """Creates a file when the script first computes in 16 bits, which its weights do not show; see runner.go."""
    plain = torch.autocast.__enter__
    sign = os.path.join(os.environ["RINGRUN_TRIAL"], "autocast")

    @functools.wraps(plain)
    def enter(self: Any) -> Any:
        if getattr(self, "_enabled", True):  # the attribute is in torch 1.13 to 2.16
            torch.autocast.__enter__ = plain
            open(sign, "w").close()
        return plain(self)

    torch.autocast.__enter__ = enter
