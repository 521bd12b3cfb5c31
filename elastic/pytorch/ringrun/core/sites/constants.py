"""The constants of a model may come from a site's data, as a mean and a deviation do. So none is sent unasked.

    per_site=   the constant stays at its site, and the state of the run has a blank for it
    common=     all sites get the first peer's, as they get its initial weights
    neither     the sites compare hashes before they send anything, and a difference is refused

Buffers with persistent=False always stay.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterable
from typing import Any

import torch

from ..buffers import Norm
from ..errors import refusal
from ..model import Entry, Model
from ..state.declared import Declared, digest_of
from ..state.inventory import listed
from ..state.schedules import is_scheduler
from ..state.storable import Encoder

HASH_BITS = 16  # a longer hash would let other sites find a small constant by trying


def entries_of(model: Model) -> list[Entry]:
    """Returns the persistent buffers and the frozen parameters, without the statistics of batch norm."""
    entries = model.vectors + model.matrices + model.empty + model.frozen_entries
    return [entry for entry in entries if not isinstance(entry.module, Norm)]


def is_named(name: str, names: Iterable[str]) -> bool:
    """Returns whether one of some names is this one, or that of something that contains it."""
    return any(f"{name}.".startswith(f"{each}.") for each in names)


def describe(declared: Declared, per_site: list[str], common: list[str]) -> dict[str, str]:
    """Returns the constants of sets.go. It refuses the names in common that stand for nothing."""
    hashes = {entry.name: digest_of([entry.tensor]) for entry in entries_of(declared.model)}
    hashes.update(digests_of_extras(declared))

    # The keys of schedulers depend on the version of torch, and the weights of an averaged model on its seed.
    objects = declared.objects()
    for name, digest in declared.digests_of_parts(with_optimizers=False).items():
        if not (is_scheduler(objects.get(name)) or isinstance(objects.get(name), torch.nn.Module)):
            hashes[name] = digest

    if unknown := [each for each in common if not any(is_named(name, [each]) for name in hashes)]:
        raise refusal(
            f"common= has {unknown[0]!r}, expected the name of a persistent buffer, a frozen parameter or a submodule with "
            f"any: the model has {listed(list(hashes)) or 'none'}"
        )
    if both := [name for name in hashes if is_named(name, per_site) and is_named(name, common)]:
        raise refusal(f"{listed(both)} is in both per_site= and common=: remove it from one")

    described = {name: str(digest % (1 << HASH_BITS)) for name, digest in hashes.items()}
    described.update((name, "common") for name in hashes if is_named(name, common))
    described.update((entry.name, "per site") for entry in declared.model.withheld)
    return described


def digests_of_extras(declared: Declared) -> dict[str, int]:
    """Returns a hash of each result of get_extra_state, which belongs to the state of the run."""
    return {name: _digest(content, name) for name, content in declared.supplement.extra_states().items()}


def _digest(content: Any, name: str) -> int:
    encoder = Encoder([])
    text = json.dumps(encoder.encode(content, name))
    return zlib.crc32(text.encode(), digest_of(encoder.tensors))
