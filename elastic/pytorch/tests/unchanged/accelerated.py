"""A loop with Accelerate: accumulation, gathered metrics, and saved states."""

import argparse
import os

import torch
from accelerate import Accelerator
from accelerate.utils import gather_object, set_seed
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

parser = argparse.ArgumentParser()
parser.add_argument("--epochs", type=int, default=4)
parser.add_argument("--resume", action="store_true")
options = parser.parse_args()

accelerator = Accelerator(cpu=True, gradient_accumulation_steps=2)
print(f"rank {accelerator.process_index} is process {os.getpid()}")

set_seed(0)
inputs = torch.randn(2000, 32)
shuffling = torch.Generator()
loader = DataLoader(TensorDataset(inputs, inputs[:, :5].argmax(1)), 16, shuffle=True, generator=shuffling)
model = nn.Sequential(nn.Linear(32, 256), nn.Tanh(), nn.Dropout(0.1), nn.Linear(256, 5))
optimizer = torch.optim.AdamW(model.parameters())
schedule = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.999)
model, optimizer, loader, schedule = accelerator.prepare(model, optimizer, loader, schedule)

first_epoch = 0
if options.resume:
    saved_epoch = torch.load("epoch.pt")
    accelerator.load_state(f"state-{saved_epoch % 2}")
    first_epoch = saved_epoch + 1

for epoch in range(first_epoch, options.epochs):
    shuffling.manual_seed(epoch)
    right = 0
    for x, y in loader:
        with accelerator.accumulate(model):
            output = model(x)
            accelerator.backward(nn.functional.cross_entropy(output, y))
            optimizer.step()
            schedule.step()
            optimizer.zero_grad()
        right += accelerator.gather_for_metrics(output.argmax(1) == y).sum().item()
    accelerator.print(epoch, gather_object([right]))
    accelerator.save_state(f"state-{epoch % 2}")
    accelerator.save(epoch, "epoch.pt")

accelerator.wait_for_everyone()
torch.save(accelerator.unwrap_model(model).state_dict(), f"model-{accelerator.process_index}.pt")
accelerator.end_training()
