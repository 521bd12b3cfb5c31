"""Importing this package gives torch the accelerator "simulated". The package is then torch.simulated, like torch.cuda.

Each device has memory that the CPU cannot read, a generator, streams, and a thread for backward passes. Mistakes that a
GPU may hide always show:

- The target of a non-blocking copy to the host holds NaN until the host has waited for the copy.
- It stays NaN if the copy runs on a side stream, and its source is freed before that wait.
- Using a tensor on a stream that has not waited for its writer raises, as does changing pinned memory during its copy.

SIMULATED_DEVICES is the number of devices. SIMULATED_LACKS may name float64 and pinned_memory, which Apple's GPUs lack.
Speed, a GPU's rounding, sparse tensors and NCCL are not simulated.
"""

import ctypes
import fcntl
import functools
import hashlib
import os
import subprocess
import sys
from pathlib import Path

import torch
from torch import library as torch_library

NAME = "simulated"

# The operators that autocast runs in 16 bits, and in 32.
NARROWED = "addmm baddbmm bmm conv2d linear matmul mm scaled_dot_product_attention".split()
WIDENED = "cross_entropy_loss layer_norm log_softmax.int mse_loss softmax.int".split()


def compile_library():
    """Returns the path of the compiled device.cpp, which is kept among the tools of the tests."""
    source = Path(__file__).with_name("device.cpp")
    key = hashlib.sha256(source.read_bytes() + torch.__version__.encode()).hexdigest()
    folder = Path(os.environ["TEST_TOOLS"], NAME)
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"{key[:16]}.so"

    with open(folder / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            installed = torch.__path__[0]
            options = ["-std=c++23", "-O0", "-fPIC", "-shared", f"-I{installed}/include", f"-L{installed}/lib"]
            subprocess.run(["g++", *options, source, "-ltorch_cpu", "-lc10", "-o", folder / "new"], check=True)
            os.rename(folder / "new", path)
    return path


def variable(name):
    """Returns a variable of device.cpp, such as copies, stalls or peak_bytes. A stall is a wait of the host."""
    return ctypes.c_int64.in_dll(library, name)


def device_count():
    return variable("device_count").value


def is_available():
    return bool(device_count())


def is_initialized():
    return bool(variable("is_used").value)


def _is_in_bad_fork():
    return False


def current_device():
    return torch.accelerator.current_device_index()


def device(which):
    return torch.accelerator.device_index(torch.device(which).index)


def generator_of(which):
    index = torch.device(which).index
    return default_generators[current_device() if index is None else index]


def get_rng_state(device=NAME):
    return generator_of(device).get_state()


def set_rng_state(new_state, device=NAME):
    generator_of(device).set_state(new_state)


def manual_seed_all(seed):
    for generator in default_generators:
        generator.manual_seed(seed)


def get_amp_supported_dtype():
    return [torch.bfloat16, torch.float16]


def call_with_autocast(name, *args, **kwargs):
    dtype = torch.get_autocast_dtype(NAME) if name in NARROWED else torch.float32
    args = [each.to(dtype) if torch.is_tensor(each) and each.is_floating_point() else each for each in args]
    with torch.autocast(NAME, enabled=False):
        return functools.reduce(getattr, name.split("."), torch.ops.aten)(*args, **kwargs)


library = ctypes.CDLL(compile_library())
variable("device_count").value = int(os.environ.get("SIMULATED_DEVICES", 2))
for feature in ("float64", "pinned_memory"):
    variable(f"has_{feature}").value = feature not in os.environ.get("SIMULATED_LACKS", "")
library.install()

torch.utils.rename_privateuse1_backend(NAME)
torch._register_device_module(NAME, sys.modules[__name__])
default_generators = tuple(map(torch._C._accelerator_getDefaultGenerator, range(device_count())))

other_operators = torch_library.Library("_", "IMPL")
other_operators.fallback(torch_library.fallthrough_kernel, "AutocastPrivateUse1")
cast_operators = torch_library.Library("aten", "IMPL")
for operator in NARROWED + WIDENED:
    cast_operators.impl(operator, functools.partial(call_with_autocast, operator), "AutocastPrivateUse1")
