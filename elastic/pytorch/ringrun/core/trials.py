"""The random numbers of a script in the runs of ringrun check."""

from __future__ import annotations

import os

# Is set in the run that shows whether training draws random numbers that depend on how a batch is divided.
VARIES_SEEDS = os.environ.get("RINGRUN_TRIAL_VARIANT") == "seeds"


def seed_for_part(seed: int) -> int:
    """Returns the seed for such numbers. It is the given one in all other runs."""
    return seed + 1 if VARIES_SEEDS else seed
