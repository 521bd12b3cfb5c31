"""A script for Lightning, which knows nothing of ringrun."""

import time

import lightning
import torch


class Model(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.weight = torch.nn.Parameter(torch.arange(6.0).view(3, 2))

    def training_step(self, x: torch.Tensor) -> torch.Tensor:
        time.sleep(0.03)  # for the checkpoint of each step
        return (x @ self.weight).square().mean()

    def configure_optimizers(self) -> torch.optim.Optimizer:
        return torch.optim.Adam(self.parameters(), 0.1)


loader = torch.utils.data.DataLoader(torch.arange(96.0).square().sin().view(32, 3), 8)
model = Model()
trainer = lightning.Trainer(max_epochs=3, accelerator="cpu", logger=False, enable_checkpointing=False, enable_progress_bar=False)
trainer.fit(model, loader)
print("result:", " ".join(f"{value:.6f}" for value in model.weight.flatten().tolist()))
