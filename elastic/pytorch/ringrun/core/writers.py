"""Audit events for writes that Python does not see. It imports no torch.

The files of a save are found whatever has written them; see integrations/written.py. The list below is for the rest: a
script that does not call save, and all that must know of a file before it is overwritten. Those are an early save, and
the spare of -recover.
"""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Iterator
from typing import Any, Callable

from .imports import when_imported

# The event comes before the write. Its argument is what the caller has passed as the file, which may be a buffer.
EVENT = "ringrun.write"

# This event comes before a save. Its argument is an ExitStack, which is closed after the save.
SAVE_EVENT = "ringrun.save"

# Functions that open a file in native code, with the position and the name of that argument. A missing one is skipped.
# The first was tried with torch 1.13 and 2.16, and those of TorchScript with 1.13.
NATIVE_WRITERS = {
    "torch:_C.PyTorchFileWriter.__init__": (1, "file_name"),  # torch.save, torch.export and torch.package
    "torch.jit._script:RecursiveScriptModule.save": (1, "f"),
    "torch.jit._script:RecursiveScriptModule._save_for_lite_interpreter": (1, "filename"),
    # Traced modules use the copies of those two methods that torch makes while it is imported.
    "torch.jit._script:ScriptModule.save": (1, "f"),
    "torch.jit._script:ScriptModule._save_for_lite_interpreter": (1, "filename"),
    "torch.jit._script:ScriptFunction.save": (1, "filename"),
    "safetensors:serialize_file": (1, "filename"),
    "tokenizers:Tokenizer.save": (1, "path"),
    "pyarrow.parquet:ParquetWriter.__init__": (1, "where"),
    "pandas:DataFrame.to_parquet": (1, "path"),  # pandas 3.1 gives ParquetWriter an open file without a name
    "cv2:imwrite": (0, "filename"),
}


@contextlib.contextmanager
def saving() -> Iterator[None]:
    """Surrounds the function that a script has passed to save."""
    with contextlib.ExitStack() as stack:
        sys.audit(SAVE_EVENT, stack)
        yield


def announce() -> None:
    """Makes those functions raise the EVENT from now on. After a second call they raise it twice."""
    for name, argument in NATIVE_WRITERS.items():
        module, _, attribute = name.partition(":")
        when_imported(module, functools.partial(_wrap_writer, attribute, *argument))
    when_imported("h5py", _wrap_hdf5)


def _wrap_writer(attribute: str, position: int, keyword: str, module: Any) -> None:
    *kinds, name = attribute.split(".")
    owner = module
    for kind in kinds:
        owner = getattr(owner, kind, None)
    plain: Callable[..., Any] | None = getattr(owner, name, None)
    if plain is None:
        return

    @functools.wraps(plain)
    def write(*args: Any, **kwargs: Any) -> Any:
        sys.audit(EVENT, args[position] if position < len(args) else kwargs.get(keyword))
        return plain(*args, **kwargs)

    with contextlib.suppress(TypeError):  # a native class may be immutable
        setattr(owner, name, write)


def _wrap_hdf5(h5py: Any) -> None:
    plain = h5py.File.__init__

    @functools.wraps(plain)
    def open_file(self: Any, name: Any, *args: Any, **kwargs: Any) -> None:
        mode = args[0] if args else kwargs.get("mode")
        if mode not in ("r", None):
            sys.audit(EVENT, name)
        plain(self, name, *args, **kwargs)

    h5py.File.__init__ = open_file
