"""What ringrun check changes in torch. sitecustomize.py loads this file, so it imports no torch."""

from __future__ import annotations

import functools
import os
from typing import Any

from ..core.imports import when_imported
from ..core.trials import IS_SIMPLIFIED, leave_sign
from . import check_layers


def install() -> None:
    """Is called once, before a script that the check has started."""
    # This replaces the seed that torch takes from the system, so that the runs of a script without a seed begin alike.
    # Each worker of a run still gets another, as it would without the check.
    seed = int(os.environ["RINGRUN_TRIAL_SEED"])
    when_imported("torch", lambda torch: torch.manual_seed(seed))
    when_imported("torch", _watch_autocast)
    if IS_SIMPLIFIED:
        when_imported("torch", check_layers.simplify)


def _watch_autocast(torch: Any) -> None:
    """Leaves a sign when the script first computes in 16 bits, which its weights do not show."""
    plain = torch.autocast.__enter__

    @functools.wraps(plain)
    def enter(self: Any) -> Any:
        if getattr(self, "_enabled", True):  # the attribute is in torch 1.13 to 2.16
            torch.autocast.__enter__ = plain
            leave_sign("autocast")
        return plain(self)

    torch.autocast.__enter__ = enter
