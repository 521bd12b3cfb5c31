"""Replaces a copy of ringrun beside a script by the package of the launcher, which matches the peer.

Copies of all releases run the file that RINGRUN_MODULE names, in their own namespace and with __file__ set to it.
"""

import importlib.util
import os
import sys

_spec = importlib.util.spec_from_file_location(__name__, os.path.join(os.path.dirname(__file__), "ringrun", "__init__.py"))
assert _spec is not None and _spec.loader is not None
sys.modules[__name__] = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(sys.modules[__name__])
