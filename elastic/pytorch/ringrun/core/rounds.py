"""What the loops with -local share; see local_session.py."""

from __future__ import annotations

import os

from .gradients import Gradients


def are_wanted() -> bool:
    """Returns whether the launcher has the option -local."""
    return os.environ.get("RINGRUN_LOCAL", "").strip() not in ("", "1")


def thawed_name(gradients: Gradients) -> str:
    """Returns the name of a parameter that is trained, but that the rounds do not average, since it was frozen at first."""
    return next((gradients.model.names[gradients.parameters[i]] for i in gradients.thawed()), "")
