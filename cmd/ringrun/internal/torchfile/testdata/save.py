"""Writes files with torch into the current folder, each with a JSON file of what a reader must find in it."""

import argparse
import base64
import collections
import enum
import json
import random
import sys
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import nn

DTYPES = [
    "float64",
    "float32",
    "float16",
    "bfloat16",
    "int64",
    "int32",
    "int16",
    "int8",
    "uint64",
    "uint32",
    "uint16",
    "uint8",
    "bool",
    "complex64",
    "complex128",
    "float8_e4m3fn",
    "float8_e5m2",
    "float8_e4m3fnuz",
    "float8_e5m2fnuz",
    "float8_e8m0fnu",
]


class Color(enum.Enum):
    RED = 1


class Subclass(torch.Tensor):
    pass


class Call:
    def __reduce__(self) -> tuple:
        return print, ("hello",)


def summary(numbers: Any) -> str:
    total = 0xCBF29CE484222325  # FNV-1a
    for byte in "".join(f"{number}," for number in numbers).encode():
        total = (total ^ byte) * 0x100000001B3 % 2**64
    return f"<{len(numbers)} items with the hash {total:016x}>"


def leaves(value: Any, path: str = "") -> dict:
    if isinstance(value, (list, tuple)) and len(value) >= 8 and all(type(item) is int for item in value):
        return {path: summary(value)}
    if isinstance(value, (list, tuple)):
        value = dict(enumerate(value))
    if not isinstance(value, dict):
        return {path: value}

    found = {}
    for key, item in value.items():
        found.update(leaves(item, f"{path}.{key}" if path else str(key)))
    return found


def describe(value: Any) -> dict:
    if isinstance(value, np.generic):
        value = value.item()
    if isinstance(value, bytes):
        value = np.array(list(value), "u1")
    if isinstance(value, np.ndarray):
        if value.dtype.kind == "c":
            value = np.stack([value.real, value.imag], -1)
        return describe_tensor(value.dtype.name, value.shape, value.astype(value.dtype.newbyteorder("<")).tobytes())
    if not isinstance(value, torch.Tensor):
        return {"Integer": value} if type(value) is int else {"Scalar": value}

    value = value.detach().resolve_conj().resolve_neg()
    if value.is_complex():
        value = torch.view_as_real(value)
    flat = torch.empty(value.numel(), dtype=value.dtype).copy_(value.flatten())
    return describe_tensor(str(value.dtype).split(".")[1], value.shape, bytes(flat.view(torch.uint8).tolist()))


def describe_tensor(dtype: str, shape: tuple, data: bytes) -> dict:
    return {"Type": dtype, "Shape": list(shape), "Data": base64.b64encode(data).decode()}


def expect(name: str, want: Any, complete: bool = False) -> None:
    described = {path: describe(value) for path, value in leaves(want).items()}
    Path(name + ".json").write_text(json.dumps({"Complete": complete, "Leaves": described}))


def save(name: str, value: Any, want: Any = None) -> None:
    """Saves in all formats. Without want, a reader must find exactly the leaves of the value."""
    for protocol in range(2, 6):
        for container in "zip", "legacy":
            path = f"{name}-{protocol}.{container}"
            torch.save(value, path, pickle_protocol=protocol, _use_new_zipfile_serialization=container == "zip")
            expect(path, want or value, complete=want is None)


def save_tensors() -> None:
    x = torch.rand(3, 4, 5)
    save("bare", x, {"tensor": x})
    save("views", [x[1], x[:, 1:3], x.permute(2, 0, 1), x[1, 2, 3], x[3:, 4:], x[:1].expand(9, 4, 5), x[..., ::2]])
    save("columns", [*x.unbind(2), *reversed(x[1].unbind(1)), *x[0].unbind(1)])
    save("dtypes", {name: (9 * x).to(getattr(torch, name))[1].T for name in DTYPES if hasattr(torch, name)})
    save("wrapped", [nn.Parameter(x), x.as_subclass(Subclass)])
    if torch.__version__ >= "2":  # older versions lose these flags
        z = torch.complex(x, x + 1)
        save("conjugate", [z.conj(), z.clone().conj().imag])

    coo = x.to_sparse()
    csr = x[0].to_sparse_csr()
    save("sparse", [coo, csr], [[coo.indices(), coo.values()], [csr.crow_indices(), csr.col_indices(), csr.values()]])
    quantized = torch.quantize_per_tensor(x, 0.5, 3, torch.qint8)
    save("quantized", quantized, {"tensor": quantized.int_repr(), "quantizer.1": 0.5, "quantizer.2": 3})

    a = 100 * x.numpy()
    codes = ["f2", "f4", "f8", "i1", "i8", "u1", "b1"]
    save("arrays", [a.T, a.transpose(1, 2, 0), a[::2], a[:0], [a.astype(code) for code in [*codes, ">f4", ">c16"]]])
    save("numbers", [np.array(-3).astype(code)[()] for code in codes])


def save_objects() -> None:
    save("scalars", [None, True, -1, 300, 2**31, -(2**63), 0.1, "é", b"", b"\xff\x00"])
    save("lists", {"tokens": [list(range(n)) for n in (7, 8, 300)], "losses": [0.5] * 9})
    save("rng", {"python": random.getstate(), "numpy": np.random.get_state(), "cpu": torch.get_rng_state()})
    save("sets", [{"c", "a", "b"}, frozenset([9, 1]), {b"x"}], [["a", "b", "c"], [1, 9], [b"x"]])
    save("clash", {"a.b": 1, "a": {"b": 2}, (1, "x"): 2**64}, {"a.b": 2, "a.b~2": 1, "(1,x)": hex(2**64)})
    save("call", Call(), {"__class__": "builtins.print", "__args__.0": "hello"})

    args = argparse.Namespace(lr=0.1, color=Color.RED, last=collections.deque([4]), names=np.array(["a"], object))
    args.me = args
    want = {"lr": 0.1, "last.0": 4, "names.__state__.4.0": "a", "me": "<same as args>"}
    want["color.__args__"] = ["__main__.Color", "RED"] if Color.RED.__reduce_ex__(2)[0] is getattr else [1]
    save("namespace", {"args": args}, {"args": want})

    doubled: Any = 7
    for _ in range(80):
        doubled = [doubled, doubled]
    save("doubled", doubled, {".".join(80 * "0"): 7, "1": "<same as 0>"})


def save_training() -> None:
    model = nn.Sequential(nn.Linear(3, 2), nn.BatchNorm1d(2))
    optimizer = torch.optim.Adam([{"params": layer.parameters()} for layer in model])
    model(torch.rand(4, 3)).square().sum().backward()
    optimizer.step()

    save("checkpoint", {"model": model.state_dict(), "optimizer": optimizer.state_dict()})
    save("module", model, model.state_dict())
    save("optimizer", optimizer, {"state.#0": optimizer.state[model[0].weight]})

    if hasattr(torch.jit, "script"):
        torch.jit.script(model).save("script")
        expect("script", model.state_dict())

    if hasattr(torch.serialization, "set_crc32_options"):
        torch.serialization.set_crc32_options(False)
        save("unchecked", model.state_dict())


if __name__ == "__main__":
    if sys.argv[1:] == ["seeds"]:  # the files in this folder
        seed = {"w": torch.tensor([[65, 66], [67, 68]]).byte().T, "more": [np.ones(2), np.float32(1), {1, (2, 3)}]}
        torch.save(seed, "seed.zip")
        torch.save(seed, "seed.legacy", pickle_protocol=5, _use_new_zipfile_serialization=False)
    else:
        save_tensors()
        save_objects()
        save_training()
