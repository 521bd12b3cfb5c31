"""prepare.py MODEL PACKAGE... checks the packages, and downloads the model unless its name is empty.

The last line of its output describes this Python, as JSON.
"""

from __future__ import annotations

import importlib
import importlib.metadata
import importlib.util
import json
import sys

# torchft 0.2.0 accepts later versions of OpenTelemetry, with which it cannot be imported.
REQUIREMENTS = {
    "torchft": "torchft==0.2.0 opentelemetry-sdk==1.39.1 opentelemetry-exporter-otlp-proto-http==1.39.1",
    "hivemind": "hivemind==1.1.12",
}


def remedy(packages: list[str]) -> str:
    if "horovod" in packages:
        return "choose a Python with -python whose Horovod uses MPICH, such as horovod=*=cpu_mpi_mpich* of conda-forge"

    requirements = " ".join(REQUIREMENTS.get(name, name) for name in packages)
    return f"choose another Python with -python, or run: {sys.executable} -m pip install {requirements}"


def check(packages: list[str]) -> None:
    missing = [name for name in packages if importlib.util.find_spec(name) is None]
    if missing:
        sys.exit(f"not installed: {', '.join(missing)}; {remedy(missing)}")

    # Importing also reads the files into the page cache, so that the first run starts no slower than the others.
    for name in packages:
        if name == "hivemind":
            continue  # only swarm.py can import it with every torch
        try:
            importlib.import_module(name)
        except Exception as error:
            sys.exit(f"cannot import {name}: {error}; {remedy([name])}")


def download(model: str) -> None:
    import transformers

    try:
        transformers.AutoModelForCausalLM.from_pretrained(model)
    except (OSError, ValueError) as error:
        sys.exit(f"-model: expected the name or folder of a causal language model, but cannot load {model}: {error}")


def main() -> None:
    model, *packages = sys.argv[1:]
    check(packages)
    if model:
        download(model)

    versions = ", ".join(f"{name} {importlib.metadata.version(name)}" for name in packages)
    print(json.dumps({"path": sys.executable, "versions": versions}))


main()
