"""The scripts of test_devices.py import this first. With PLAIN, torch trains by itself in place of ringrun."""

import importlib
import os
import sys

import torch

KIND = os.environ["TEST_DEVICE"]

if KIND == "simulated":
    importlib.import_module("simulated")
if os.environ.get("PLAIN"):
    sys.modules["ringrun"] = importlib.import_module("plain")

torch.backends.cudnn.allow_tf32 = False


def peak_bytes():
    return torch.simulated.variable("peak_bytes").value if KIND == "simulated" else torch.accelerator.max_memory_allocated()


def report(model):
    """Prints which device this worker has."""
    slot = os.environ.get("RINGRUN_SLOT") or os.environ.get("LOCAL_RANK", 0)
    print(f"slot {slot} of {torch.accelerator.device_count()} uses {next(model.parameters()).device}", file=sys.__stderr__)


def for_lightning():
    """Returns the accelerator as Lightning needs it."""
    import lightning

    class AnyAccelerator(lightning.pytorch.accelerators.CPUAccelerator):
        def setup_device(self, device):
            torch.accelerator.set_device_index(device)

        @staticmethod
        def get_parallel_devices(devices):
            return [torch.device(KIND, 0)]

    return AnyAccelerator()
