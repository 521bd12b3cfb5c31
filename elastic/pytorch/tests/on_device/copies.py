"""Checks the copies of transfers.py, and that the simulation notices each wait that is taken out of it."""

import inspect
import sys
import types

import chosen
import torch

from ringrun.core import devices, transfers

# Parts of transfers.py, and what they are replaced by.
MISTAKES = {
    "copy.event.synchronize()": "pass",
    "self._copies[0].event.query()": "True",
    "stream.wait_event(bucket.stream.record_event())": "pass",
    "flat if self._overlaps else None": "None",
    "bucket.stream != stream": "False",
}

device = torch.device(chosen.KIND, devices.count() - 1)
originals = [torch.randn(size) for size in (5000, 1, 0, 70000, *[3000] * 30)]
originals += [torch.randn(2, 3, 4, 5).to(memory_format=torch.channels_last), torch.randn(3, 4).T, torch.tensor(7)]
originals += [torch.randn(9).half(), torch.randn(9) > 0]


def is_right(module):
    tensors = [torch.empty_like(each, device=device) for each in originals]
    module.write(list(zip(tensors, originals)))
    results = module.on_host(tensors)

    # As in a backward pass, some tensors are computed on another stream.
    second = devices.copy_stream(device) and torch.Stream(device)
    download = module.Download(0, overlaps=True)
    for i, tensor in enumerate(tensors):
        results.append(torch.zeros_like(originals[i]))
        with devices.on_stream(second if i % 7 == 6 else None):
            download.add(tensor.clone(), results[-1].copy_)
    download.finish()
    return all(map(torch.equal, results, originals * 2))


def changed(old, new):
    source = inspect.getsource(transfers)
    assert source.count(old) == 1, old
    module = sys.modules["changed"] = types.ModuleType("changed")
    module.__package__ = transfers.__package__
    exec(source.replace(old, new), vars(module))
    return module


assert is_right(transfers)
assert is_right(changed("256 << 20", "1"))  # the most bytes under way
if chosen.KIND == "simulated" and devices.copy_stream(device) is not None:
    for old, new in MISTAKES.items():
        try:
            assert not is_right(changed(old, new)), old
        except RuntimeError as error:
            assert "race" in str(error)
        print("noticed without", old)
