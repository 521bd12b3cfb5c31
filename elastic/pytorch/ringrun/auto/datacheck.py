"""Finds the data of a script that has no DataLoader, so that the peers can compare them."""

from __future__ import annotations

import json
import math

from ..core.errors import is_script_file, script_line
from ..core.fingerprints import PROBED, Fingerprint, summary
from ..core.serial import is_numpy
from . import source, values
from .place import Here

ROWS = 1024  # of a tensor that holds a data set


def of_variables(here: Here, count: int) -> Fingerprint:
    """Returns the fingerprint of the tensors and arrays with count rows that the script takes rows from."""
    fields = {}
    for level in here.site.levels:
        if not is_script_file(level.code.co_filename):
            continue
        variables = {**here.frames[level.depth].f_globals, **here.variables(level)}
        for name in sorted(source.module_scope(level.code.co_filename).indexed & variables.keys()):
            value = variables[name]
            if (values.is_tensor(value) or is_numpy(value)) and value.shape[:1] == (count,):
                rows = max(min(ROWS, (1 << 20) // max(math.prod(value.shape[1:]), 1)), PROBED)
                fields[name] = [summary(value[:: max(count // rows, 1)])]
    return Fingerprint(fields, script_line(), json.dumps(here.turns()))
