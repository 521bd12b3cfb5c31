"""A script for Hugging Face's Trainer, which knows nothing of ringrun."""

import time

import torch
from transformers import Trainer, TrainingArguments


class Model(torch.nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.weight = torch.nn.Parameter(torch.arange(6.0).view(3, 2))

    def forward(self, x: torch.Tensor) -> dict[str, torch.Tensor]:
        time.sleep(0.03)  # for the checkpoint of each step
        return {"loss": (x @ self.weight).square().mean()}


rows = [{"x": x} for x in torch.arange(96.0).square().sin().view(32, 3)]
model = Model()
arguments = TrainingArguments(
    "output", per_device_train_batch_size=8, learning_rate=0.1, save_strategy="no", report_to=[], disable_tqdm=True, use_cpu=True
)
Trainer(model, arguments, train_dataset=rows).train()
print("result:", " ".join(f"{value:.6f}" for value in model.weight.flatten().tolist()))
