"""The Python side of ringrun doctor -devices; doctor_devices.go runs it in an empty folder.

    python -m ringrun.integrations.checkup alone     measures the copies, and trains with plain torch
    python -m ringrun.integrations.checkup worker    trains the same model in a run, whose first worker is killed

Each writes its findings to a JSON file.
"""

from __future__ import annotations

import json
import math
import sys
import time
from pathlib import Path
from typing import Any, Callable

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from ..core import devices, transfers, worker
from ..core.replica.replica import Replica

STEPS = 60
BATCH_SIZE = 64
COPIED_TENSORS = 16
COPIED_ELEMENTS = 1 << 20  # of each


def make_training(device: torch.device) -> tuple[nn.Module, torch.optim.Optimizer, DataLoader]:
    """Returns a model that needs several buckets, and whose training does not magnify rounding errors."""
    torch.manual_seed(0)
    inputs = torch.randn(STEPS * BATCH_SIZE, 128)
    model = nn.Sequential(nn.Linear(128, 128), nn.Tanh(), nn.Linear(128, 128), nn.Tanh(), nn.Linear(128, 8)).to(device)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.8)
    return model, optimizer, DataLoader(TensorDataset(inputs, inputs[:, :8].sin()), BATCH_SIZE)


def weights_of(model: nn.Module) -> torch.Tensor:
    """Returns all weights as one vector, without the copies that are being checked."""
    return torch.cat([p.detach().cpu().flatten() for p in model.parameters()])


def measure_copies(device: torch.device) -> dict[str, Any]:
    """Returns the bytes per second between a device and ordinary memory, by the way that the weights take."""
    sent = [torch.rand(COPIED_ELEMENTS) for _ in range(COPIED_TENSORS)]
    remote = [torch.zeros_like(each, device=device) for each in sent]
    received = list(map(torch.zeros_like, sent))

    def rate(copy: Callable[[transfers.Pairs], None], pairs: transfers.Pairs) -> float:
        least = math.inf
        for _ in range(3):
            began = time.perf_counter()
            copy(pairs)
            remote[-1][-1].item()  # waits for the device
            least = min(least, time.perf_counter() - began)
        return 4 * COPIED_ELEMENTS * COPIED_TENSORS / least

    return {
        "name": f"{device} {devices.model_name(device)}".strip(),
        "toDevice": rate(transfers.write, list(zip(remote, sent))),
        "toHost": rate(transfers.read, list(zip(received, remote))),
        "intact": all(map(torch.equal, sent, received)),
        "overlaps": devices.copy_stream(device) is not None,
    }


def train_alone() -> None:
    """Writes the weights that the workers must reach, and describes the devices."""
    device = devices.own_device()
    model, optimizer, loader = make_training(device)
    for inputs, targets in loader:
        optimizer.zero_grad()
        nn.functional.mse_loss(model(inputs.to(device)), targets.to(device)).backward()
        optimizer.step()
    torch.save(weights_of(model), "weights.pt")

    count = 0 if device == devices.CPU else devices.count()
    found = [measure_copies(torch.device(device.type, index)) for index in range(count)]
    Path("alone.json").write_text(json.dumps({"torch": torch.__version__, "devices": found}))


def train_as_worker() -> None:
    """Reports how far this worker ends from those weights."""
    device = devices.own_device()
    model, optimizer, loader = make_training(device)
    replica = Replica(model, optimizer)

    for inputs, targets in replica.batches(loader, epochs=1):
        if replica.backward(nn.functional.mse_loss(model(inputs.to(device)), targets.to(device))):
            replica.step()

    distance = (weights_of(model) - torch.load("weights.pt")).abs().max().nan_to_num(1e30)
    result = {"device": str(device), "distance": float(distance)}
    Path(f"worker-{worker.slot()}.json").write_text(json.dumps(result))


if __name__ == "__main__":
    {"alone": train_alone, "worker": train_as_worker}[sys.argv[1]]()
