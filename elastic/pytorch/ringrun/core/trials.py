"""How a script differs in some runs of ringrun check."""

from __future__ import annotations

import functools
import os

_VARIANTS = os.environ.get("RINGRUN_TRIAL_VARIANT", "").split()

# Is set in the run that shows whether training draws random numbers that depend on how a batch is divided.
VARIES_SEEDS = "seeds" in _VARIANTS

# Is set in the runs that compare one peer with two, without dropout and batch norm.
IS_SIMPLIFIED = "simplified" in _VARIANTS


def seed_for_part(seed: int) -> int:
    """Returns the seed for such numbers. It is the given one in all other runs."""
    return seed + 1 if VARIES_SEEDS else seed


@functools.cache
def leave_sign(name: str) -> None:
    """Creates a file that tells the check what the script uses, if the check has started it; see run.go."""
    if "RINGRUN_TRIAL_SEED" in os.environ:
        os.close(os.open(os.path.join(os.environ["RINGRUN_TRIAL"], name), os.O_CREAT | os.O_WRONLY, 0o600))
