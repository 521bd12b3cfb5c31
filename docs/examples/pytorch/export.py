"""Exports a model to ONNX after each epoch, for a server: ringrun -n 2 python3 export.py

It needs the packages onnx and onnxruntime. With torch 1.13, leave out dynamo=False.

Triton takes the directory "models" as its model repository, and can poll it for new versions:

    tritonserver --model-repository=models --model-control-mode=poll

vLLM takes a Hugging Face language model instead. Call model.save_pretrained("llm") and
tokenizer.save_pretrained("llm") in the function that you pass to replica.save, and run "vllm serve ./llm".

The export is tested with ONNX Runtime. Triton and vLLM have not been tried with ringrun.
"""

import tempfile
from pathlib import Path

import onnxruntime
import ringrun
import torch
from digits import Digits
from torch import nn
from torch.utils.data import DataLoader

REPOSITORY = Path("models/digits")


def export(model: nn.Module, step: int) -> None:
    """Writes the model's graph and weights as a new version, which is named after the step."""
    version = REPOSITORY / str(step)
    if version.exists():  # a resumed run may repeat a save
        return
    staging = Path(tempfile.mkdtemp(prefix="staging-", dir="."))
    staging.chmod(0o755)  # the server may run as another user
    torch.onnx.export(
        model,
        (torch.zeros(1, 1, 16, 16),),
        str(staging / "model.onnx"),
        dynamo=False,
        input_names=["pixels"],
        output_names=["logits"],
        dynamic_axes={"pixels": {0: "rows"}, "logits": {0: "rows"}},
    )
    REPOSITORY.mkdir(parents=True, exist_ok=True)
    staging.rename(version)  # a server never sees half of a model


def predict(images: torch.Tensor) -> torch.Tensor:
    """Returns the logits that ONNX Runtime computes with the newest version."""
    newest = max(REPOSITORY.iterdir(), key=lambda version: int(version.name))
    session = onnxruntime.InferenceSession(str(newest / "model.onnx"))
    (logits,) = session.run(None, {"pixels": images.numpy()})
    return torch.from_numpy(logits)


loader = DataLoader(Digits(1280, seed=1), batch_size=64, shuffle=True)
model = nn.Sequential(nn.Flatten(), nn.Linear(256, 128), nn.ReLU(), nn.Dropout(0.1), nn.Linear(128, 10))
optimizer = torch.optim.Adam(model.parameters(), lr=0.005)

replica = ringrun.Replica(model, optimizer)
for x, y in replica.batches(loader, epochs=2):
    if replica.backward(nn.functional.cross_entropy(model(x), y)):
        replica.step()
        if replica.ends_epoch:
            replica.save(lambda: export(model, replica.steps))  # only one peer writes

if REPOSITORY.exists():  # only on the host of the peer that has written
    images, labels = next(iter(DataLoader(Digits(500, seed=2), batch_size=500)))
    print(f"accuracy with ONNX Runtime: {(predict(images).argmax(1) == labels).float().mean():.3f}")
