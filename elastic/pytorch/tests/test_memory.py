"""The heap of a script, and the note about a model that does not fit."""

import os
import platform
import subprocess
import sys

import pytest
import torch
from harness import HANG_TIME, TESTS
from torch import nn

from ringrun.core import capacity
from ringrun.core.model import Model


def test_shortage_names_the_sizes():
    layer = nn.Linear(1000, 1000, bias=False)  # 4 MB
    model = Model([layer], [torch.optim.AdamW(layer.parameters())], staging=False)

    assert not capacity.shortage(model, 4, may_share=True, available=33_000_000)
    shared = capacity.shortage(model, 4, may_share=True, available=31_000_000)
    assert "31 MB of memory: its 4 workers need 32 MB" in shared
    assert "4 MB for weights, 20 MB for gradients, 8 MB for the optimizer" in shared
    assert "need 80 MB" in capacity.shortage(model, 4, may_share=False, available=33_000_000)
    assert "its worker needs 16 MB" in capacity.shortage(model, 1, may_share=True, available=1)


@pytest.mark.parametrize(
    "line, file", [("0::/job/step", "job/memory.max"), ("4:memory:/job/step", "memory/job/memory.limit_in_bytes")]
)
def test_the_limit_of_an_outer_control_group_counts(tmp_path, line, file):
    for name, text in {"groups": line, "job/step/memory.max": "max", file: "5000"}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert capacity.host_bytes(tmp_path / "groups", tmp_path) == 5000


STEPS = """
import torch
from ringrun.core import heap, pages

managed = heap.Heap(heap.LEAST_BYTES)
pages.trim_heap()
before = pages.private_bytes()
for megabytes in [64] * 6 + [512] + [64] * 2:
    managed.step()
    torch.ones(megabytes << 18)
print(pages.private_bytes() - before >> 20)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="not shared here")
@pytest.mark.parametrize("env, kept", [({}, range(60, 200)), ({"MALLOC_MMAP_THRESHOLD_": "131072"}, range(-30, 30))])
def test_the_heap_keeps_what_steps_need_unless_the_user_has_configured_it(env, kept):
    output = subprocess.check_output([sys.executable, "-c", STEPS], cwd=TESTS.parent, env={**os.environ, **env})
    assert int(output) in kept


EVALUATION = """
import time, torch
from ringrun.core import heap, pages

def evaluate():
    kept = []
    for _ in range(40):
        kept.append(torch.ones(320, 32000).argmax(1))
        while pages.private_bytes() - before > 400 << 20:  # the watching thread may be late
            time.sleep(0.01)

managed = heap.Heap(heap.LEAST_BYTES)
before = pages.private_bytes()
for _ in range(6):
    managed.step()
    evaluate()

# The steps that follow keep their pages again.
for _ in range(4):
    managed.step()
    torch.ones(64 << 18)
kept = pages.private_bytes()
pages.trim_heap()
assert kept - pages.private_bytes() > 60 << 20
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="not shared here")
def test_the_heap_is_bounded_between_steps():
    subprocess.run([sys.executable, "-c", EVALUATION], cwd=TESTS.parent, check=True, timeout=HANG_TIME)
